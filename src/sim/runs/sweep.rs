//! `violet sim --sweep`: varies the severity and length of single faults, and checks that each costs no more than its own length.
//!
//! Four nodes get a steady load, mostly of PUTs. Clients retry after a timeout, and take
//! "overloaded" for a failure. A case is a mode, a fault, its place and its length. The mode `dead`
//! is the default mode beside a crashed member. A fault hits `one` member or `all`; loss can also
//! hit only the links `in` to that member or `out` of it. A cut is one-way (`out`) or two-way
//! (`one`). It takes one `link`, all `links` that avoid n0, or those across a `bridge`.
//!
//! The constants below state the claims. Goodput counts as back when, in every 100 ms, 95% of the
//! new requests succeed within 150 ms.
//!
//! A row counts the `failed` requests, and the `late` ones that took 150 ms or more. `recovery` is
//! the time from the end of the fault to the last sync, and `back in` the time to the return of
//! goodput. The notes name the ejected members and the mechanisms that shed.
//!
//! See "Fault sweep" in docs/tools/simulator.md for the commands.

mod case;
mod trial;

pub use case::Case;

use crate::Bugs;
use std::collections::BTreeMap;
use trial::Outcome;
use violet_base::time::Duration;

/// A claim of the sweep.
pub const PARTIAL_LOSS: &str = "brief partial loss fails no more requests than total loss";
/// A claim of the sweep.
pub const GOODPUT_RETURNS: &str = "goodput is back within a second";
/// A claim of the sweep.
pub const NO_BYSTANDER: &str = "no member outside the fault is ejected";
/// A claim of the sweep.
pub const CUT_IS_HIDDEN: &str = "from 10 s into a cut, no request fails or reads a stale value";

/// The longest packet loss that is compared with total loss: with chains, and in the default mode.
const BRIEF_WITH_CHAINS: Duration = Duration::from_secs(1);
const BRIEF: Duration = Duration::from_secs(3);
/// Partial loss may fail this many more requests than total loss, which is 1% of a second's load.
const FAILURES_TOLERATED: usize = trial::REQUESTS_PER_SECOND as usize / 100;
/// The time that goodput gets to return, after the fault and any sync or recovery.
const RETURNS_WITHIN: Duration = Duration::from_secs(1);

/// The first line of the table.
pub const HEADING: &str = "case                                failed    late  recovery   back in  notes";

/// Runs cases, each at most once.
#[derive(Debug)]
pub struct Sweep {
    seed: u64,
    bugs: Bugs,
    outcomes: BTreeMap<Case, Outcome>,
}

/// The result of one case.
#[derive(Debug)]
pub struct Row {
    case: Case,
    outcome: Outcome,
    /// The claims that the case has broken.
    pub violations: Vec<&'static str>,
}

impl Sweep {
    /// A sweep whose nodes have these bugs.
    #[must_use]
    pub fn new(seed: u64, bugs: Bugs) -> Self {
        Self { seed, bugs, outcomes: BTreeMap::new() }
    }

    /// Runs a case, and the one with total loss that it is compared with.
    pub fn check(&mut self, case: Case) -> Row {
        let outcome = self.outcome(case);
        let brief = if case.is_default_mode() { BRIEF } else { BRIEF_WITH_CHAINS };
        let total_loss = case.with_total_loss().filter(|_| case.length <= brief).map(|it| self.outcome(it));
        let claims = [
            (PARTIAL_LOSS, total_loss.is_none_or(|it| outcome.failed <= it.failed + FAILURES_TOLERATED)),
            (
                GOODPUT_RETURNS,
                outcome.goodput_after.is_some_and(|it| it <= outcome.recovery + RETURNS_WITHIN),
            ),
            (CUT_IS_HIDDEN, outcome.wrong_despite_relays == 0),
            (NO_BYSTANDER, outcome.ejected.iter().all(|node| case.affects(*node))),
        ];
        let broken = claims.into_iter().filter(|(_, holds)| !holds).map(|(claim, _)| claim);
        Row { case, violations: broken.chain(outcome.violations.iter().copied()).collect(), outcome }
    }

    fn outcome(&mut self, case: Case) -> Outcome {
        self.outcomes.entry(case).or_insert_with(|| trial::run(case, self.seed, self.bugs)).clone()
    }
}

impl std::fmt::Display for Row {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Outcome { failed, late, recovery, goodput_after, ejected, shed, .. } = &self.outcome;
        let [recovery, goodput] = [Some(*recovery), *goodput_after]
            .map(|time| time.map_or("never".into(), |time| format!("{:.1} s", time.as_secs_f64())));
        write!(out, "{:<34}{failed:>8}{late:>8}{recovery:>10}{goodput:>10}", self.case.to_string())?;
        ejected.iter().try_for_each(|node| write!(out, "  n{node} ejected"))?;
        shed.iter().try_for_each(|(reason, count)| write!(out, "  {reason} {count}"))?;
        self.violations.iter().try_for_each(|claim| write!(out, "\n  FAILED: {claim}"))
    }
}
