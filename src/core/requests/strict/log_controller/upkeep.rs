//! The controller's work on this node's log: its beginning and end, and cleaning.
//!
//! Invariant: a log begins with an empty engine, or with the data that it alone has logged.

use super::copies::Copies;
use super::{ControllerState, LogController};
use crate::cluster::Turn;
use crate::requests::strict::chains::Chains;
use crate::requests::strict::completions::Completions;
use crate::requests::strict::ramcloud::RamCloud;
use violet_base::events::Level;
use violet_base::ids::MemberId;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_store::backup::LogId;
use violet_store::backup::cleaner::{Cleaner, Pass};
use violet_store::backup::replicator::{Replicator, Settings};
use violet_store::backup::scatter::Scatter;
use violet_store::backup::space::{Contents, Quota};
use violet_store::storage::Cursor;

/// How often the cleaner is asked for work.
const REVIEW_EVERY: Duration = Duration::from_millis(50);
/// With less write credit than this, the log is reviewed at every tick, unless it has not grown for `IDLE_AFTER`.
const AMPLE_CREDIT_BYTES: u64 = 32 << 20;
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// A completion record takes up to this many times its memory in the log.
const LOGGED_COMPLETION_FACTOR: u64 = 3;
/// Index pages that the cleaner visits in one step.
const PAGES_PER_STEP: usize = 256;

/// The controller's state for one log.
#[derive(Debug)]
pub(super) struct Upkeep {
    pub(super) log: LogId,
    pub(super) copies: Copies,
    cleaner: Cleaner,
    /// The running cleaner pass, with the partition and cursor at which it continues.
    pass: Option<(Pass, u16, Cursor)>,
    reviewed_at: Instant,
    /// The log's end offset at the last review, and when a review last saw it grow.
    grown: (u64, Instant),
    /// Writes may use up their credit before the next regular review.
    is_tight: bool,
    /// The pass waits for the next review at this log offset, so that epochs stay short.
    clean_until: u64,
}

impl LogController {
    /// The log into which this node copies partitions. An offer is void once that has ended.
    pub(in super::super) fn copying_log(&self) -> Option<LogId> {
        self.controller.lock().upkeep.as_ref().map(|upkeep| upkeep.log)
    }

    /// Ends all work on a log that has ended, and begins to drop its data.
    pub(super) fn reset_data(
        &self,
        turn: &mut Turn<'_>,
        controller: &mut ControllerState,
        abandon_copies: impl FnOnce(),
    ) {
        let replica = &self.shared.replica;
        turn.outbox.count(Metric::LogsEnded);
        let text = format!(
            "backups: the cluster has declared this node dead and recovers its partitions; it drops its {} keys and rejoins",
            replica.usage().keys
        );
        turn.outbox.say(Level::Warn, "deposed", text);
        (controller.upkeep, controller.recovery) = Default::default();
        abandon_copies();
        for partition in 0..self.slots.count() {
            let slot = &mut *self.slots.lock(partition);
            slot.chain.withdraw(slot.chain.epoch());
            self.pacing.change(&mut slot.completions, |completions| *completions = Completions::default());
        }
        controller.is_resetting = true;
    }

    /// Frees as much of an ended log's data as one tick may. Returns whether some is left.
    pub(super) fn continue_reset(&self, cloud: &RamCloud) -> bool {
        let replica = &self.shared.replica;
        let is_empty =
            replica.partitions_held().into_iter().all(|partition| replica.drop_partition(partition));
        cloud.log.discard();
        !is_empty
    }

    /// Whether the data of an ended log is still being freed, so that nothing may be copied here.
    pub(in super::super) fn is_resetting(&self) -> bool {
        self.ramcloud.is_some() && self.controller.lock().is_resetting
    }

    /// Begins the log that the register lists for this process, if any.
    pub(super) fn begin_log(&self, turn: &Turn<'_>, cloud: &RamCloud) -> Option<Upkeep> {
        let mut master = cloud.master.lock();
        let (log, segment_bytes, reply_window) =
            (master.due_log()?, self.backup.segment_bytes(cloud), self.shared.settings.reply_window);
        let settings = Settings {
            backups: cloud.backups,
            is_sync: cloud.is_sync,
            segment_bytes,
            reply_window,
            bugs: self.shared.replica.injected(),
        };
        let scatter = Scatter::new(
            turn.view.current().site_of(MemberId(self.me)),
            self.published.process().incarnation ^ log.since,
        );
        master.replicator = Some(Replicator::new(log, cloud.log.written(), settings, scatter));
        let cleaner = Cleaner::new(turn.now, &cloud.log, segment_bytes, reply_window);
        Some(Upkeep {
            log,
            copies: Copies::default(),
            cleaner,
            pass: None,
            reviewed_at: Instant::ZERO,
            grown: Default::default(),
            is_tight: false,
            clean_until: 0,
        })
    }

    /// Advances cleaning, audits and re-replication. Returns whether more work is due within milliseconds.
    pub(super) fn continue_upkeep(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        controller: &mut ControllerState,
        chains: &Chains,
    ) -> bool {
        let Some(upkeep) = &mut controller.upkeep else { return false };
        let mut master = cloud.master.lock();
        let Some(replicator) = master.replicator.as_mut().filter(|it| it.is_healthy()) else { return false };
        let (now, members) = (turn.now, || self.master.candidates(turn.view, chains));
        if (upkeep.is_tight && upkeep.reviewed_at < now) || REVIEW_EVERY <= now.since(upkeep.reviewed_at) {
            upkeep.reviewed_at = now;
            if let Some(quota) = self.quota(cloud, &members()) {
                self.review_log(now, cloud, upkeep, replicator, quota);
            }
        }
        // Re-replication yields to a replay, because partitions are unavailable until that ends. Audits free space for it.
        let may_copy = !controller.recovery.is_urgent(now, chains);
        if replicator.is_writable() && (may_copy || upkeep.is_tight || cloud.log.is_behind()) {
            upkeep.copies.plan(now, replicator, may_copy, members);
        }
        drop(master);
        upkeep.copies.send(turn, &mut controller.asks);
        self.clean(turn.now, cloud, upkeep);
        upkeep.pass.is_some() || upkeep.copies.is_busy() || upkeep.is_tight
    }

    /// Decides what to clean and which writes to admit.
    fn review_log(
        &self,
        now: Instant,
        cloud: &RamCloud,
        upkeep: &mut Upkeep,
        replicator: &mut Replicator,
        quota: Quota,
    ) {
        let (log, end) = (&*cloud.log, cloud.log.end());
        let contents = Contents {
            log_bytes: replicator.bytes() + log.waiting_bytes() as u64,
            live_bytes: self.shared.replica.logged_bytes(),
            completion_bytes: LOGGED_COMPLETION_FACTOR * self.pacing.record_bytes() as u64,
        };
        upkeep.cleaner.review(now, log, replicator, contents, quota);
        if upkeep.pass.is_none() {
            let pass = upkeep.cleaner.begin_pass(now, log, replicator, contents, quota);
            upkeep.pass = pass.map(|pass| (pass, 0, Cursor::default()));
        }
        let credit = self.admit_writes(now, cloud, contents, quota, upkeep.cleaner.has_room(now));
        if upkeep.grown.0 < end {
            upkeep.grown = (end, now);
        }
        upkeep.is_tight = credit < AMPLE_CREDIT_BYTES && now.since(upkeep.grown.1) < IDLE_AFTER;
        upkeep.clean_until = end + quota.step_bytes().min(quota.spare_bytes);
    }

    fn clean(&self, now: Instant, cloud: &RamCloud, upkeep: &mut Upkeep) {
        let Some((Pass { epoch, is_early }, partition, cursor)) = &mut upkeep.pass else { return };
        for _ in (0..PAGES_PER_STEP).take_while(|_| {
            cloud.log.admits_background(upkeep.is_tight) && cloud.log.end() < upkeep.clean_until
        }) {
            let next = self.shared.replica.compact(*partition, *epoch, *cursor);
            if next.is_none() && *is_early {
                self.dedup.log_records_again(now, *partition);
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
