//! Applies a [`RepairPlan`] to a data directory before the node starts from it.
//!
//! Invariant: a slot is replaced by a rename, so a crash leaves it either damaged or repaired. That needs the space of one slot.

use super::{is_full, report};
use crate::persistence::data::{DataError, Files, damaged_files, open_file};
use crate::persistence::progress::ReportingSlots;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_store::log::{PAGE_BYTES, RepairPlan, SEGMENT_BYTES, Slots, slot_name};

/// The temporary file that holds a repaired slot until it is complete.
const STAGING_NAME: &str = "repairing";

/// Repairs a directory that failed to load with `cause`, and returns how many slots it has replaced.
///
/// # Errors
/// `cause`, with nothing modified, unless the damage can be repaired and the node `may_heal`. Or an I/O error.
pub(crate) fn repair(
    path: &Path,
    cause: DataError,
    new_id: u64,
    may_heal: &dyn Fn(&PersistedState) -> bool,
    on_read: &dyn Fn(),
) -> Result<usize, DataError> {
    let mut files = damaged_files(path)?;
    let slots = &mut ReportingSlots { slots: &mut files, on_read };
    let Some(plan) = plan_repair(slots, new_id, may_heal) else { return Err(cause) };
    crate::logging::stderr::write(format!("violet: data: {cause}\n"));
    let mut spares = plan.free.clone();
    for slot in plan.changed_slots() {
        replace(path, &plan, &mut files, slot, &mut spares).map_err(|error| DataError::io(path, error))?;
        on_read();
    }
    let names: Vec<String> = plan.changed_slots().map(slot_name).collect();
    let result =
        if plan.is_lossless() { "no entry was lost" } else { "other replicas must restore the lost entries" };
    report(path, &format!("rewrote {}; {result}. Check the disk", names.join(", ")));
    Ok(names.len())
}

/// The repair, if the damage allows one and the node `may_heal`.
pub(crate) fn plan_repair(
    slots: &mut dyn Slots,
    new_id: u64,
    may_heal: &dyn Fn(&PersistedState) -> bool,
) -> Option<RepairPlan> {
    let plan = RepairPlan::plan(slots, new_id).ok()?;
    let (stored, _) = PersistedState::peek(&mut plan.over(slots)).ok()?.unwrap_or_default();
    may_heal(&stored).then_some(plan)
}

/// Replaces one slot. On a full disk it takes the space of spare slots, which the node allocates again later.
fn replace(
    path: &Path,
    plan: &RepairPlan,
    files: &mut Files,
    slot: u32,
    spares: &mut Vec<u32>,
) -> io::Result<()> {
    let (staging, mut bytes) = (path.join(STAGING_NAME), Vec::new());
    let length = if plan.free.contains(&slot) { PAGE_BYTES } else { SEGMENT_BYTES };
    plan.over(files).read(slot, length, &mut bytes)?;
    while let Err(error) = write(&staging, &bytes) {
        let Some(spare) = spares.pop().filter(|_| is_full(&error)) else {
            // A failed cleanup is ignored, because the write error is more useful.
            let _ = fs::remove_file(&staging);
            return Err(error);
        };
        write(&path.join(slot_name(spare)), &[])?;
    }
    files.close(slot);
    fs::rename(&staging, path.join(slot_name(slot)))?;
    File::open(path)?.sync_all()
}

fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = open_file(path, true, true)?;
    file.set_len(0)?;
    file.write_all(bytes)?;
    file.sync_all()
}
