//! Delta debugging (Zeller and Hildebrandt 2002): drops steps, writes and settings for as long as a script fails.
//!
//! Invariant: the result fails.

use super::plan::{Plan, Step};
use std::collections::BTreeMap;

/// The most scripts that are played for one failure: about ten CPU seconds.
const PLAYS_MAX: usize = 200;

/// A smaller plan whose script still `fails`.
pub(super) fn shrink(plan: Plan, fails: impl FnMut(&str) -> bool) -> Plan {
    let mut shrinker = Shrinker { verdicts: BTreeMap::from([(plan.render(), true)]), plan, fails };
    loop {
        let before = shrinker.plan.render();
        shrinker.reduce(|plan| Some(&mut plan.steps));
        shrinker.reduce(|plan| Some(&mut plan.cluster.optional));
        for step in (0..shrinker.plan.steps.len()).rev() {
            shrinker.reduce(|plan| {
                if let Step::Write { writes, .. } = &mut plan.steps[step] { Some(writes) } else { None }
            });
        }
        if shrinker.plan.render() == before {
            return shrinker.plan;
        }
    }
}

struct Shrinker<F> {
    plan: Plan,
    fails: F,
    /// Many plans have the same script.
    verdicts: BTreeMap<String, bool>,
}

impl<F: FnMut(&str) -> bool> Shrinker<F> {
    /// Tries a list of the plan without each half, then each quarter and so on, from the end.
    fn reduce<T>(&mut self, list: impl Fn(&mut Plan) -> Option<&mut Vec<T>>) {
        let length = |plan: &mut Plan| list(plan).map_or(0, |list| list.len());
        let mut size = length(&mut self.plan).div_ceil(2);
        while 0 < size {
            for end in (1..=length(&mut self.plan)).rev().step_by(size) {
                let mut smaller = self.plan.clone();
                list(&mut smaller)
                    .into_iter()
                    .for_each(|list| drop(list.drain(end.saturating_sub(size)..end)));
                self.adopt_if_failing(smaller);
            }
            size /= 2;
        }
    }

    fn adopt_if_failing(&mut self, plan: Plan) {
        let may_play = self.verdicts.len() <= PLAYS_MAX;
        if *self.verdicts.entry(plan.render()).or_insert_with_key(|text| may_play && (self.fails)(text)) {
            self.plan = plan;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command;
    use crate::faults::profile::FaultProfile;
    use crate::runs::generator::draw;

    fn plan() -> Plan {
        let options = command::request(&command::command().get_matches_from(["sim"]), None).options;
        draw::plan(&options, FaultProfile::Scripts)
    }

    #[test]
    fn only_what_a_failure_needs_is_left() {
        let shrunk = shrink(plan(), |text| text.contains("set k3 via n0"));
        assert!(matches!(&shrunk.steps[..], [Step::Write { writes, .. }] if writes.len() == 1), "{shrunk:?}");
        assert!(shrunk.cluster.optional.is_empty());
    }

    #[test]
    fn shrinking_plays_a_limited_number_of_scripts() {
        let (long, mut plays) = (Plan { steps: (0..500).map(|ms| Step::Run { ms }).collect(), ..plan() }, 0);
        let shrunk = shrink(long, |_| {
            plays += 1;
            false
        });
        assert_eq!((plays, shrunk.steps.len()), (PLAYS_MAX, 500));
    }
}
