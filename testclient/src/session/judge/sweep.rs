//! Reads every readable key through every node, again and again, until everything is right.
//!
//! A full pass reads every pair of key and node. Wrong or unanswered reads are repeated until they are correct. Another
//! full pass must then confirm the result, because a correct key may regress. The time to get there is reported as
//! "converged after". Transient wrong replies are counted separately from lasting ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use violet_client::Format;

use super::reads::{self, Pair};
use super::writes::Via;
use super::{Fault, Judge, Observations};

/// The attempt timeouts of a read. An unanswered read is repeated in the next pass.
const WAITS: [Duration; 3] =
    [Duration::from_millis(300), Duration::from_millis(700), Duration::from_millis(1_500)];
/// The pause before failed reads are repeated.
const PASS_PAUSE: Duration = Duration::from_millis(100);

/// What a sweep found.
#[derive(Clone, Debug, Default)]
pub struct Swept {
    /// How long after the event everything was right and stayed so; `None` if not within the limit.
    pub converged_after: Option<Duration>,
    /// The number of reads in all passes.
    pub reads: u64,
    /// The outcomes of the reads in all passes.
    pub seen: Observations,
    /// The last pass alone: what did not become right within the limit.
    pub lasting: Observations,
    /// The number of keys for which replies differed in the last full pass, even if each reply was allowed.
    pub disagreed: u64,
    /// The keys that some node reported as missing in the last full pass, correctly or not.
    pub absent: BTreeSet<u64>,
}

impl Swept {
    /// The keys that were wrongly missing in any pass.
    pub fn missing_keys(&self) -> BTreeSet<u64> {
        self.seen.faults.keys.get(&Fault::Missing).into_iter().flatten().copied().collect()
    }
}

/// What to read, and how long to go on.
#[derive(Clone, Debug)]
pub struct Task<'a> {
    /// The addresses of all servers, which `via` indexes.
    pub servers: &'a [SocketAddr],
    /// The format.
    pub format: Format,
    /// The nodes to read through.
    pub via: &'a [usize],
    /// The time of the event from which convergence is measured.
    pub since: Instant,
    /// The time allowed for convergence, from `since`.
    pub limit: Duration,
}

/// Reads until everything is right, or the limit has passed.
///
/// # Errors
/// Sockets cannot be opened.
pub fn until_right(task: &Task<'_>, judge: &Judge) -> Result<Swept> {
    let numbers = judge.readable();
    let all = || numbers.clone().flat_map(|number| task.via.iter().map(move |&via| (via, number)));
    let via = Via { servers: task.servers, format: task.format, nodes: task.via };
    let mut swept = Swept::default();
    let mut pairs: Vec<Pair> = all().collect();
    let mut right_at = None;
    loop {
        let is_whole = pairs.len() == numbers.end as usize * task.via.len();
        swept.reads += pairs.len() as u64;
        let pass = reads::read_once(&via, judge, pairs, &WAITS)?;
        swept.seen.add(&pass.seen);
        swept.lasting = pass.seen;
        if is_whole {
            swept.disagreed = pass.disagreed;
            swept.absent = pass.absent;
        }
        let now = task.since.elapsed();
        if pass.not_right.is_empty() && is_whole {
            swept.converged_after = Some(right_at.unwrap_or(now));
            return Ok(swept);
        }
        if task.limit < now {
            return Ok(swept);
        }
        if pass.not_right.is_empty() {
            right_at = Some(now);
            pairs = all().collect();
        } else {
            right_at = None;
            pairs = pass.not_right;
            std::thread::sleep(PASS_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::planted::{Defect, Store};
    use super::super::writes::write_once;
    use super::super::{KeySet, OperationKind};
    use super::*;
    use violet_measure::values::{Random, Sizes};

    const COUNT: u64 = 20;

    /// Writes all keys twice, removes the first half, and sweeps.
    fn swept(defect: Defect, limit: Duration) -> Swept {
        let store = Store::start(defect);
        let (servers, format, mut random) = ([store.address], Format::Protobuf, Random::new(3));
        let judge = Judge::new(KeySet::drawn(&mut random, COUNT, Sizes::Fixed(30)), format);
        let via = Via { servers: &servers, format, nodes: &[0] };
        for (operation, count) in
            [(OperationKind::Put, COUNT), (OperationKind::Put, COUNT), (OperationKind::Remove, COUNT / 2)]
        {
            write_once(&via, &judge, &mut random, operation, 0..count).unwrap();
        }
        let task = Task { servers: &servers, format, via: &[0], since: Instant::now(), limit };
        until_right(&task, &judge).unwrap()
    }

    #[test]
    fn everything_right_is_one_pass() {
        let swept = swept(Defect::None, Duration::from_secs(60));
        assert!(swept.converged_after.is_some());
        assert_eq!((swept.reads, swept.seen.right, swept.disagreed), (COUNT, COUNT, 0));
        assert!(swept.absent.iter().copied().eq(0..COUNT / 2), "what was removed");
        assert_eq!(swept.seen.fault_text(), None);
    }

    #[test]
    fn what_becomes_right_is_found_and_confirmed_and_its_faults_are_kept() {
        let swept = swept(Defect::MissesAtFirst(2), Duration::from_secs(60));
        assert!(swept.converged_after.is_some());
        let missing = swept.missing_keys().len() as u64;
        assert_eq!((swept.seen.faults.counts[&Fault::Missing], missing), (COUNT, COUNT / 2));
        assert_eq!(swept.lasting.fault_text(), None);
        // All, twice those that were missing, and all again.
        assert_eq!(swept.reads, 3 * COUNT);
    }

    #[test]
    fn a_lost_write_a_stale_value_and_a_resurrected_removal_last() {
        for (defect, fault) in [
            (Defect::LosesWrites(7), Fault::Missing),
            (Defect::KeepsOld(5), Fault::Stale),
            (Defect::KeepsRemoved(3), Fault::Revived),
        ] {
            let swept = swept(defect, Duration::ZERO);
            assert_eq!(swept.converged_after, None, "{defect:?}");
            assert_eq!(
                swept.lasting.faults.counts.keys().copied().collect::<Vec<_>>(),
                [fault],
                "{defect:?}"
            );
        }
    }
}
