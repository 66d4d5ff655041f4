//! A simulated machine with a damaged log: its scrub, and the repair before its next start.
//!
//! Neither runs on a disk that was never harmed, where they would only cost time.

use super::{Host, keeper};
use crate::disk::{Disk, Harm, Spot};
use violet_base::time::Instant;
use violet_core::node::Boot;
use violet_core::node::metadata::healing::has_other_copies;
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_store::log::{Damage, Loaded, Log, RepairPlan, Scrubber, load};

/// The scrub of a process, and its check of the files.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    scrubber: Scrubber,
    due_at: Instant,
}

impl Scrub {
    pub(super) fn step(&mut self, now: Instant, disk: &Disk, log: &Log, mib_per_s: u64) {
        disk.lost_slots().for_each(|slot| _ = log.note_damaged_slot(slot));
        if disk.is_harmed() && 0 < mib_per_s && self.due_at <= now {
            let step =
                self.scrubber.step(log, mib_per_s, &mut |slot, at, bytes| disk.read_at(slot, at, bytes));
            self.due_at = now + step.pause;
        }
    }
}

impl Host {
    /// Damages its log, whether or not it runs. Returns whether the log has such a spot.
    pub fn harm_log(&mut self, harm: Harm, spot: Spot<'_>) -> bool {
        let is_harmed = self.disk.harm(harm, spot);
        if is_harmed && self.process.is_none() {
            self.kept = keeper::contents(&mut self.disk).unwrap_or_default();
        }
        is_harmed
    }

    /// Prepares a harmed disk for the replay. The error is why the process exits instead.
    pub(super) fn repair_log(&mut self, boot: &Boot) -> Result<(), Damage> {
        if !self.disk.is_harmed() {
            return Ok(());
        }
        let (stored, _) = PersistedState::peek(&mut self.disk)?.unwrap_or_default();
        if has_other_copies(&self.plan.config, &boot.members, &stored) {
            repair(&mut self.disk, boot.seed)
        } else {
            verify(&mut self.disk)?.map(Loaded::unless_salvaged).transpose().map(drop)
        }
    }
}

/// Repairs a log if replay would refuse it.
pub(super) fn repair(disk: &mut Disk, new_id: u64) -> Result<(), Damage> {
    if verify(disk).is_err() {
        let plan = RepairPlan::plan(disk, new_id)?;
        plan.changed_slots().for_each(|slot| disk.replace(&plan, slot));
    }
    Ok(())
}

fn verify(disk: &mut Disk) -> Result<Option<Loaded>, Damage> {
    load(disk, &Log::new(0, 0), &mut |_| Ok(()))
}
