//! A linearizability search for one key with unique values (just-in-time linearization, Lowe 2017).
//!
//! It sweeps over the replies in order of time and keeps every configuration that explains the history so far. Its cost
//! depends on the number of concurrent writes, and hardly on that of unanswered ones: those that no read has seen are
//! interchangeable, so a configuration only counts how many it has used.

use crate::checks::history::OpId;
use std::collections::{BTreeMap, BTreeSet};
use violet_base::sorted::CompactSort;
use violet_base::time::Instant;

/// The search gives up if one reply leads to more configurations. That takes about 15 concurrent writes.
const CONFIGURATIONS_MAX: usize = 200_000;

/// A stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Value {
    /// The value that this PUT wrote.
    Of(OpId),
    /// A value that no read returns.
    Unread,
}

/// What a request did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Write(Value),
    /// It removed a value.
    Remove,
    /// It found this and changed nothing.
    Read(Option<Value>),
    /// It may write an unread value at any later time.
    MayWrite,
    /// It may remove a value at any later time.
    MayRemove,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Request {
    pub(super) id: OpId,
    pub(super) invoked: Instant,
    /// [`Instant::FAR`] if its effect is optional.
    pub(super) returned: Instant,
    pub(super) effect: Effect,
}

/// The request at whose reply the search ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    Unexplained(OpId),
    Undecided(OpId),
}

/// Numbers of optional mutations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Optional {
    writes: usize,
    removes: usize,
}

/// The result of an order of the requests so far.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Configuration {
    value: Option<Value>,
    /// The open requests that have taken effect.
    applied: BTreeSet<OpId>,
}

/// Configurations, each with the least numbers of optional mutations that lead to it.
#[derive(Default)]
struct Frontier(BTreeMap<Configuration, Vec<Optional>>);

impl Frontier {
    /// Returns whether that adds a possibility.
    fn insert(&mut self, configuration: Configuration, used: Optional) -> bool {
        let is_within = |a: Optional, b: Optional| a.writes <= b.writes && a.removes <= b.removes;
        let known = self.0.entry(configuration).or_default();
        if known.iter().any(|other| is_within(*other, used)) {
            return false;
        }
        known.retain(|other| !is_within(used, *other));
        known.push(used);
        true
    }

    fn into_vec(self) -> Vec<(Configuration, Optional)> {
        let each = |(it, used): (Configuration, Vec<_>)| used.into_iter().map(move |used| (it.clone(), used));
        self.0.into_iter().flat_map(each).collect()
    }
}

/// Looks for an order of the requests, which are sorted by their start, from one of the initial values.
pub(super) fn check(initial: &[Option<Value>], requests: &[Request]) -> Result<(), Failure> {
    let mut replies: Vec<&Request> = requests.iter().filter(|it| it.returned != Instant::FAR).collect();
    replies.compact_sort_by_key(|request| request.returned);
    let (mut sweep, mut frontier) = (Sweep::default(), Frontier::default());
    for &value in initial {
        frontier.insert(Configuration { value, applied: BTreeSet::new() }, Optional::default());
    }
    let mut upcoming = requests.iter().peekable();
    for reply in replies {
        while let Some(request) = upcoming.next_if(|request| request.invoked <= reply.returned) {
            match request.effect {
                Effect::MayWrite => sweep.available.writes += 1,
                Effect::MayRemove => sweep.available.removes += 1,
                Effect::Write(_) | Effect::Remove | Effect::Read(_) => sweep.open.push(*request),
            }
        }
        frontier = sweep.complete(frontier, reply.id)?;
        sweep.open.retain(|request| request.id != reply.id);
    }
    Ok(())
}

#[derive(Default)]
struct Sweep {
    /// Requests that have begun and whose reply is still to come.
    open: Vec<Request>,
    /// Optional mutations that have begun.
    available: Optional,
}

impl Sweep {
    /// Extends each order until it includes this request.
    fn complete(&self, frontier: Frontier, id: OpId) -> Result<Frontier, Failure> {
        let (mut pending, mut visited, mut next) =
            (frontier.into_vec(), Frontier::default(), Frontier::default());
        while let Some((mut configuration, used)) = pending.pop() {
            // A read changes nothing, so the earliest moment that explains it is as good as any.
            let reads =
                self.open.iter().filter(|request| request.effect == Effect::Read(configuration.value));
            configuration.applied.extend(reads.map(|request| request.id));
            if configuration.applied.remove(&id) {
                next.insert(configuration, used);
            } else if visited.insert(configuration.clone(), used) {
                pending
                    .extend(self.open.iter().filter_map(|request| self.apply(request, &configuration, used)));
            }
            if CONFIGURATIONS_MAX < visited.0.len() {
                return Err(Failure::Undecided(id));
            }
        }
        if next.0.is_empty() { Err(Failure::Unexplained(id)) } else { Ok(next) }
    }

    /// Appends a request to an order, after an optional mutation if it needs one.
    fn apply(
        &self,
        request: &Request,
        to: &Configuration,
        mut used: Optional,
    ) -> Option<(Configuration, Optional)> {
        if to.applied.contains(&request.id) {
            return None;
        }
        let value = match request.effect {
            Effect::Write(value) => Some(value),
            Effect::Remove => {
                used.writes += usize::from(to.value.is_none());
                None
            }
            Effect::Read(None) => {
                used.removes += usize::from(to.value.is_some());
                None
            }
            Effect::Read(Some(_)) | Effect::MayWrite | Effect::MayRemove => return None,
        };
        let mut applied = to.applied.clone();
        applied.insert(request.id);
        (used.writes <= self.available.writes && used.removes <= self.available.removes)
            .then_some((Configuration { value, applied }, used))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checks::linear::{self, Span, Verdict};
    use violet_link::Rng;

    /// The general search of [`linear`] is the reference.
    #[test]
    fn random_histories_get_the_verdict_of_the_general_search() {
        let mut legal = 0;
        for seed in 0..3_000 {
            let (mut rng, mut now) = (Rng::new(seed), 1);
            let (mut requests, mut spans, mut writes) = (Vec::new(), Vec::new(), Vec::new());
            for id in 0..8 {
                now += rng.below(4);
                let (effect, reference) = match (rng.index(8), writes.len()) {
                    (0, _) => (Effect::MayWrite, linear::Effect::Write(id as u32)),
                    (1, _) => (Effect::MayRemove, linear::Effect::MayRemove),
                    (2, _) => (Effect::Remove, linear::Effect::Remove),
                    (3, _) => (Effect::Read(None), linear::Effect::SawNone),
                    (4 | 5, count @ 1..) => {
                        let put = writes[rng.index(count)];
                        (Effect::Read(Some(Value::Of(put))), linear::Effect::Saw(put as u32))
                    }
                    _ => {
                        writes.push(id);
                        (Effect::Write(Value::Of(id)), linear::Effect::Write(id as u32))
                    }
                };
                let is_optional = matches!(effect, Effect::MayWrite | Effect::MayRemove);
                let invoked = Instant::from_nanos(now);
                let returned =
                    if is_optional { Instant::FAR } else { Instant::from_nanos(now + rng.below(7)) };
                requests.push(Request { id, invoked, returned, effect });
                spans.push(Span { invoked, returned, is_optional, effect: reference });
            }
            let is_legal = linear::check(&spans, usize::MAX) == Verdict::Linearizable;
            assert_eq!(check(&[None], &requests).is_ok(), is_legal, "{requests:#?}");
            legal += usize::from(is_legal);
        }
        assert!((600..2_400).contains(&legal), "{legal}");
    }
}
