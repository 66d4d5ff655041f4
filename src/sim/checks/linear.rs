//! A linearizability check for the history of one key (Wing and Gong 1993, with
//! Lowe's memoization of visited states).
//!
//! Requests whose outcome is not known may take effect at any time after they were made, or never. The search is
//! bounded; a history with too much concurrency is *unknown*, not wrong.

use std::collections::BTreeSet;
use violet_base::time::Instant;

/// What one request did, as a step on the state "which value is there".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It wrote this value.
    Write(u32),
    /// It removed a value, and found one.
    Remove,
    /// It removed nothing, or read nothing: there was no value.
    SawNone,
    /// It read this value.
    Saw(u32),
    /// It was a removal whose outcome is not known.
    MayRemove,
}

/// One request.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// When it was made.
    pub invoked: Instant,
    /// When it was answered; if it is optional, the last moment at which it can take effect.
    pub returned: Instant,
    /// It may never have taken effect.
    pub is_optional: bool,
    /// What it did.
    pub effect: Effect,
}

/// What the search found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Some sequential order explains all replies.
    Linearizable,
    /// No order explains all replies. Holds the index of the request at which the longest order gets stuck.
    Not(usize),
    /// The search reached its step limit.
    Unknown,
}

type State = Option<u32>;

fn step(state: State, effect: Effect) -> Option<State> {
    match effect {
        Effect::Write(value) => Some(Some(value)),
        Effect::Remove => state.map(|_| None),
        Effect::SawNone => state.is_none().then_some(None),
        Effect::Saw(value) => (state == Some(value)).then_some(state),
        Effect::MayRemove => Some(None),
    }
}

/// Looks for an order of the requests, which are sorted by their start. The key begins without a value.
#[must_use]
pub fn check(spans: &[Span], steps_max: usize) -> Verdict {
    assert!(spans.is_sorted_by_key(|span| span.invoked));
    // Answered requests must be put in order; open ones may be left out.
    let certain = spans.iter().filter(|span| !span.is_optional).count();
    let mut search = Search { spans, taken: vec![0; spans.len().div_ceil(64)], tried: BTreeSet::new() };
    search.run(certain, steps_max)
}

struct Search<'a> {
    spans: &'a [Span],
    taken: Vec<u64>,
    tried: BTreeSet<(Vec<u64>, State)>,
}

/// A backtracking point: the request that was appended to the order, and the state before it.
struct Choice {
    index: usize,
    before: State,
}

impl Search<'_> {
    fn run(&mut self, certain: usize, steps_max: usize) -> Verdict {
        let mut choices: Vec<Choice> = Vec::new();
        let (mut state, mut from, mut done, mut best) = (None, 0, 0, (0, 0));
        for _ in 0..steps_max {
            if done == certain {
                return Verdict::Linearizable;
            }
            if let Some((index, after)) = self.next_choice(state, from) {
                choices.push(Choice { index, before: state });
                done += usize::from(self.is_certain(index));
                state = after;
                from = self.first_open();
                continue;
            }
            let stuck = self.candidates().min_by_key(|index| self.spans[*index].returned);
            best = best.max((done, stuck.unwrap_or_default()));
            let Some(choice) = choices.pop() else { return Verdict::Not(best.1) };
            self.flip(choice.index);
            done -= usize::from(self.is_certain(choice.index));
            state = choice.before;
            from = choice.index + 1;
        }
        Verdict::Unknown
    }

    fn is_certain(&self, index: usize) -> bool {
        !self.spans[index].is_optional
    }

    fn is_taken(&self, index: usize) -> bool {
        self.taken[index / 64] >> (index % 64) & 1 == 1
    }

    fn flip(&mut self, index: usize) {
        self.taken[index / 64] ^= 1 << (index % 64);
    }

    fn first_open(&self) -> usize {
        let word = self.taken.iter().position(|word| *word != u64::MAX).unwrap_or(self.taken.len());
        word * 64 + self.taken.get(word).map_or(0, |word| word.trailing_ones() as usize)
    }

    /// Whether the order already has a request that began after this one could last take effect.
    fn has_expired(&self, span: Span) -> bool {
        let later = self.spans.partition_point(|other| other.invoked <= span.returned);
        (later..self.spans.len()).any(|index| self.is_taken(index))
    }

    /// The answered requests that may come next.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        let mut earliest_return = Instant::FAR;
        let open = (self.first_open()..self.spans.len())
            .filter(|index| !self.is_taken(*index) && self.is_certain(*index));
        open.take_while(move |index| {
            earliest_return = earliest_return.min(self.spans[*index].returned);
            self.spans[*index].invoked <= earliest_return
        })
    }

    /// Takes the next request that may come first and leads to a new state of the search. An optional one is taken only
    /// if an answered one needs it, which avoids trying all their subsets.
    fn next_choice(&mut self, state: State, from: usize) -> Option<(usize, State)> {
        let candidates: Vec<Span> = self.candidates().map(|index| self.spans[index]).collect();
        let earliest_return = candidates.iter().map(|span| span.returned).min()?;
        for index in from..self.spans.partition_point(|span| span.invoked <= earliest_return) {
            let span = self.spans[index];
            let Some(after) = step(state, span.effect).filter(|_| !self.is_taken(index)) else { continue };
            let needs_it =
                |next: &Span| step(state, next.effect).is_none() && step(after, next.effect).is_some();
            if span.is_optional && (!candidates.iter().any(needs_it) || self.has_expired(span)) {
                continue;
            }
            self.flip(index);
            if self.tried.insert((self.taken.clone(), after)) {
                return Some((index, after));
            }
            self.flip(index);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Effect::{MayRemove, Remove, Saw, SawNone, Write};

    fn verdict(spans: &[(u64, u64, Effect)]) -> Verdict {
        let at = |time: u64| if time == 0 { Instant::FAR } else { Instant::from_nanos(time) };
        let span = |&(invoked, returned, effect): &_| Span {
            invoked: at(invoked),
            returned: at(returned),
            effect,
            is_optional: returned == 0,
        };
        check(&spans.iter().map(span).collect::<Vec<_>>(), 10_000)
    }

    #[test]
    fn what_could_have_happened_is_accepted() {
        use Verdict::Linearizable;
        assert_eq!(verdict(&[]), Linearizable);
        assert_eq!(
            verdict(&[(1, 2, Write(1)), (3, 4, Saw(1)), (5, 6, Remove), (7, 8, SawNone)]),
            Linearizable
        );
        // Overlapping: the read may come before or after the second write.
        for seen in [1, 2] {
            assert_eq!(verdict(&[(1, 2, Write(1)), (3, 9, Write(2)), (4, 5, Saw(seen))]), Linearizable);
        }
        // A write without an answer may take effect late, or never.
        for last in [Saw(1), Saw(2)] {
            let spans = [(1, 0, Write(1)), (2, 3, Write(2)), (4, 5, Saw(2)), (6, 7, last)];
            assert_eq!(verdict(&spans), Linearizable);
        }
        assert_eq!(
            verdict(&[(1, 2, Write(1)), (3, 0, MayRemove), (4, 5, Saw(1)), (6, 7, SawNone)]),
            Linearizable
        );
    }

    #[test]
    fn what_cannot_have_happened_is_refused() {
        let spans = [(1, 2, Write(1)), (3, 4, Write(2)), (5, 6, Saw(1))];
        assert_eq!(verdict(&spans), Verdict::Not(2));
        let spans = [(1, 2, Write(1)), (3, 4, SawNone)];
        assert_eq!(verdict(&spans), Verdict::Not(1));
        let spans = [(1, 2, Write(1)), (3, 9, Write(2)), (4, 5, Saw(2)), (6, 7, Saw(1))];
        assert!(matches!(verdict(&spans), Verdict::Not(_)), "new, then old");
        // One write cannot happen twice.
        let spans = [(1, 0, Write(1)), (2, 3, Saw(1)), (4, 5, Write(2)), (6, 7, Saw(2)), (8, 9, Saw(1))];
        assert!(matches!(verdict(&spans), Verdict::Not(_)));
        assert!(matches!(verdict(&[(1, 2, Write(1)), (3, 4, Remove), (5, 6, Remove)]), Verdict::Not(_)));
    }

    #[test]
    fn a_long_history_is_quick_and_an_entangled_one_has_an_end() {
        let mut spans: Vec<(u64, u64, Effect)> = Vec::new();
        for number in 0..2_000u64 {
            spans.push((number * 10 + 1, number * 10 + 15, Write(number as u32)));
        }
        assert_eq!(verdict(&spans), Verdict::Linearizable);
        let mut spans: Vec<_> = (0..40).map(|number| (1 + number, 1_000, Write(number as u32))).collect();
        spans.push((2_000, 2_001, SawNone));
        assert_eq!(verdict(&spans), Verdict::Unknown);
    }
}
