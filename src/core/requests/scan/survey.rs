//! Describes this node's copies to the front end of a scan.

use super::Scanner;
use super::cursor::WIDTH_MAX;
use crate::cluster::Turn;
use crate::ids::MemberId;
use crate::peer::scan::{CopyReport, Coverage, Stamp, Survey};
use crate::replica::completeness::REPAIRED_WITHIN;
use crate::time::Instant;
use std::ops::Range;
use xxhash_rust::xxh3::xxh3_64;

impl Scanner<'_> {
    pub(super) fn survey(&self, turn: &Turn<'_>, window: Range<u16>) -> Survey {
        let (replica, view) = (&self.shared.replica, turn.view);
        let window = (window.start..window.end.min(view.partitions())).take(WIDTH_MAX.into());
        if let Some(strict) = self.strict {
            let report = |partition| {
                Some(CopyReport {
                    partition,
                    coverage: Coverage::Complete,
                    stamp: strict.vouched_stamp(partition)?,
                    root: 0,
                })
            };
            return Survey { copies: window.filter_map(report).collect(), hinted: Vec::new() };
        }
        let witnessed = replica.witnesses.partitions(|key| view.partition_of(key.as_bytes()));
        let report = |partition| {
            let (stamp, mut coverage) = (self.stamp(turn, partition), self.coverage(turn, partition));
            // The client of a witnessed write may have its reply before the write arrives here.
            if witnessed.contains(partition) {
                coverage = coverage.max(Coverage::Lacking);
            }
            let root = replica.digest(partition).root();
            let matters =
                coverage != Coverage::Stale || root != 0 || view.is_replica_of(partition, view.me());
            matters.then_some(CopyReport { partition, coverage, stamp, root })
        };
        let hinted = replica.hints.owners().into_iter().map(|member| member.0).collect();
        Survey { copies: window.filter_map(report).collect(), hinted }
    }

    /// Whether a copy still has every live key that it had when a survey gave it this stamp.
    pub(super) fn is_unchanged(&self, turn: &Turn<'_>, partition: u16, stamp: Stamp) -> bool {
        match self.strict {
            _ if turn.view.partitions() <= partition => false,
            _ if inject!(self.shared.replica, scans_ignore_stamps) => true,
            Some(strict) => strict.vouched_stamp(partition) == Some(stamp),
            None => self.coverage(turn, partition).is_current() && self.stamp(turn, partition) == stamp,
        }
    }

    fn coverage(&self, turn: &Turn<'_>, partition: u16) -> Coverage {
        let (shared, view) = (self.shared, turn.view);
        let completeness = &shared.replica.completeness;
        let is_replica = |member: MemberId| {
            view.is_settled() && view.index_of(member).is_some_and(|it| view.is_replica_of(partition, it))
        };
        // A write that did not fit marks its copy as lacking only at the next comparison.
        let refused_at = Instant::from_nanos(completeness.refused_until());
        let has_refused =
            Instant::ZERO < refused_at && shared.clock.latest(turn.now).since(refused_at) <= REPAIRED_WITHIN;
        if completeness.is_orphaned(partition) && !inject!(shared.replica, scans_ignore_orphans) {
            Coverage::Orphaned
        } else if !shared.rules.state(view, partition).has_current_records()
            && !inject!(shared.replica, scans_trust_syncing_copies)
        {
            Coverage::Stale
        } else if completeness.lacks_from(partition, |source| !is_replica(source)) {
            Coverage::Lacking
        } else if completeness.is_lacking(partition) || has_refused {
            Coverage::Partial
        } else {
            Coverage::Complete
        }
    }

    fn stamp(&self, turn: &Turn<'_>, partition: u16) -> Stamp {
        let (states, replica) = (&self.shared.states, &self.shared.replica);
        let history = [
            self.scans.first_token,
            states.round(),
            turn.view.layout(),
            replica.wiped_at(),
            replica.completeness.losses(partition),
        ];
        xxh3_64(history.map(u64::to_le_bytes).as_flattened()) as Stamp
    }
}
