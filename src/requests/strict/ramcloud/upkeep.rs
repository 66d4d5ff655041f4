//! The controller's work on this node's log: its beginning and end, and cleaning.
//!
//! Invariant: a log begins with an empty engine, or with the data that it alone has logged.

use super::copies::Copies;
use super::{Control, RamCloud};
use crate::backup::LogId;
use crate::backup::cleaner::{Cleaner, Pass};
use crate::backup::replicator::{Replicator, Settings};
use crate::backup::scatter::Scatter;
use crate::cluster::Turn;
use crate::events::Level;
use crate::ids::MemberId;
use crate::metrics::Metric;
use crate::requests::strict::chains::Chains;
use crate::requests::strict::completions::Completions;
use crate::requests::strict::{Strict, newcomer};
use crate::storage::Cursor;
use crate::time::{Duration, Instant};

/// How often the cleaner is asked for work.
const REVIEW_EVERY: Duration = Duration::from_millis(50);
/// Index pages that the cleaner visits in one step.
const PAGES_PER_STEP: usize = 256;

/// The controller's state for one log.
#[derive(Debug)]
pub(super) struct Upkeep {
    pub(super) log: LogId,
    pub(super) copies: Copies,
    cleaner: Cleaner,
    /// The running pass, and where it continues.
    pass: Option<(Pass, u16, Cursor)>,
    reviewed_at: Instant,
}

impl Strict {
    pub(super) fn segment_bytes(&self, cloud: &RamCloud) -> usize {
        cloud.buffers.segment_bytes.min(self.shared.replica.limits().segment_bytes_max)
    }

    /// The log into which this node copies partitions. An offer is void once that has ended.
    pub(in super::super) fn copying_log(&self, cloud: &RamCloud) -> Option<LogId> {
        cloud.control.lock().upkeep.as_ref().map(|upkeep| upkeep.log)
    }

    /// Drops the data of a log that has ended, and all work on it.
    pub(super) fn reset_data(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        control: &mut Control,
        copies: &mut newcomer::Copies,
    ) {
        let replica = &self.shared.replica;
        turn.outbox.count(Metric::LogsEnded);
        let text = format!(
            "backups: the cluster has declared this node dead and recovers its partitions; it drops its {} keys and rejoins",
            replica.usage().keys
        );
        turn.outbox.say(Level::Warn, "deposed", text);
        (control.upkeep, control.recovery) = Default::default();
        copies.abandon();
        for partition in 0..self.slots.count() {
            let slot = &mut *self.slots.lock(partition);
            slot.link.withdraw(slot.link.epoch());
            self.pacing.change(&mut slot.completions, |completions| *completions = Completions::default());
        }
        replica.partitions_held().into_iter().for_each(|partition| replica.forget_partition(partition));
        cloud.log.discard();
    }

    /// Begins the log that the register lists for this process, if any.
    pub(super) fn begin_log(&self, turn: &Turn<'_>, cloud: &RamCloud) -> Option<Upkeep> {
        let mut master = cloud.master.lock();
        let (log, segment_bytes, reply_window) =
            (master.due_log()?, self.segment_bytes(cloud), self.shared.settings.reply_window);
        let settings = Settings {
            backups: cloud.backups,
            is_sync: cloud.is_sync,
            segment_bytes,
            reply_window,
            bugs: self.injected(),
        };
        let scatter = Scatter::new(
            turn.view.current().site_of(MemberId(self.me)),
            self.process().incarnation ^ log.since,
        );
        master.replicator = Some(Replicator::new(log, cloud.log.written(), settings, scatter));
        let cleaner = Cleaner::new(turn.now, &cloud.log, segment_bytes, reply_window);
        Some(Upkeep { log, copies: Copies::default(), cleaner, pass: None, reviewed_at: Instant::ZERO })
    }

    /// Returns whether more is due within milliseconds.
    pub(super) fn continue_upkeep(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        control: &mut Control,
        chains: &Chains,
    ) -> bool {
        let Some(upkeep) = &mut control.upkeep else { return false };
        let mut master = cloud.master.lock();
        let Some(replicator) = master.replicator.as_mut().filter(|it| it.is_healthy()) else { return false };
        if upkeep.pass.is_none() && REVIEW_EVERY <= turn.now.since(upkeep.reviewed_at) {
            upkeep.reviewed_at = turn.now;
            let live_bytes = self.shared.replica.logged_bytes();
            upkeep.pass = upkeep
                .cleaner
                .review(turn.now, &cloud.log, replicator, live_bytes)
                .map(|pass| (pass, 0, Cursor::default()));
        }
        // Re-replication yields to a replay, because partitions are unavailable until that ends.
        let members = || self.candidates(turn.view, chains);
        if replicator.is_writable() && !control.recovery.is_urgent(turn.now, chains) {
            upkeep.copies.plan(turn.now, replicator, members);
        }
        drop(master);
        upkeep.copies.send(turn, &mut control.asks);
        self.clean(turn.now, cloud, upkeep);
        upkeep.pass.is_some() || upkeep.copies.is_busy()
    }

    fn clean(&self, now: Instant, cloud: &RamCloud, upkeep: &mut Upkeep) {
        let Some((Pass { epoch, is_early }, partition, cursor)) = &mut upkeep.pass else { return };
        for _ in (0..PAGES_PER_STEP).take_while(|_| cloud.log.admits_background()) {
            let next = self.shared.replica.compact(*partition, *epoch, *cursor);
            if next.is_none() && *is_early {
                self.log_records_again(now, *partition);
            }
            (*partition, *cursor) = (*partition + u16::from(next.is_none()), next.unwrap_or_default());
            if *partition == self.slots.count() {
                upkeep.cleaner.on_passed(&cloud.log);
                (upkeep.pass, upkeep.reviewed_at) = (None, Instant::ZERO);
                return;
            }
        }
    }
}
