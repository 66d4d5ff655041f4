//! Publishes what operators see of `backups`, so that readers wait for none of the controller's locks.

use super::recovery::describe_gap;
use super::{ControllerState, LogController};
use crate::cluster::Turn;
use crate::requests::strict::chains::Chains;
use crate::requests::strict::ramcloud::RamCloud;
use crate::requests::strict::status::BackupStatus;
use std::sync::atomic::Ordering::Relaxed;
use violet_base::events::Level;
use violet_store::backup::LogId;
use violet_store::backup::space::BackupSpace;

impl LogController {
    pub(super) fn publish_report(
        &self,
        turn: &mut Turn<'_>,
        cloud: &RamCloud,
        ControllerState { recovery, .. }: &ControllerState,
        chains: &Chains,
    ) {
        let Some(logs) = &chains.logs else { return };
        let mut status =
            BackupStatus { backups: cloud.backups, members: logs.live.len(), ..BackupStatus::default() };
        if let Some(it) = &cloud.master.lock().replicator {
            (status.is_writable, status.log_bytes, status.segments) =
                (it.is_healthy(), it.bytes(), it.closed.count() + 1);
            status.under_replicated_segments = it.closed.under_replicated();
        }
        let store = cloud.store.lock();
        ((status.copies, status.copy_bytes), status.damaged_copies) = (store.usage(), store.damaged());
        status.is_disk_full = store.space().is_some_and(BackupSpace::is_full);
        drop(store);
        (status.log_free_bytes, status.is_log_full) =
            (cloud.admission.free_bytes.load(Relaxed), cloud.refuses_growth());
        status.replayed_segments = recovery.replay.as_ref().map_or((0, 0), |it| it.segments);
        let gap_of = |log: &LogId| Some(recovery.dead.get(log)?.inventory.findings.as_ref()?.plan.gap);
        status.missing =
            logs.dead.iter().find_map(|(log, dead)| Some(describe_gap(turn.view, *log, dead, gap_of(log)??)));
        let has_gap = logs.dead.keys().filter_map(|log| Some((*log, gap_of(log)?.is_some()))).collect();
        let reads = cloud.cache.try_lock().map(|cache| cache.reads);
        let report = &mut *cloud.report.lock();
        status.segments_read = reads.unwrap_or(report.status.segments_read);
        match (status.under_replicated_segments, report.short_since) {
            (0, Some(since)) if status.is_writable => {
                let text = format!(
                    "backups: every segment of this node's log has its copies again, after {} ms",
                    turn.now.since(since).as_millis()
                );
                turn.outbox.say(Level::Info, "rereplication-done", text);
                report.short_since = None;
            }
            (count @ 1.., None) => {
                turn.outbox.say(
                    Level::Info,
                    "rereplication-begun",
                    format!("backups: segments of this node's log that need another copy: {count}"),
                );
                report.short_since = Some(turn.now);
            }
            _ => {}
        }
        (report.status, report.has_gap, report.is_full) =
            (status, has_gap, turn.now < recovery.is_full_until);
    }
}
