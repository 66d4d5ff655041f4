//! Builds the node and replays its log, which it repairs if necessary. If the data does not fit, it tries again in ways that need less memory.

use super::clock::Clock;
use super::data::{self, DataError};
use super::disk::{Disk, Opening, repair};
use super::heartbeat::ReportingSlots;
use super::warn;
use crate::config::Config;
use crate::control::{Control, Planes};
use crate::log::{Damage, Geometry, ReplayError, SEGMENT_BYTES, Superseded};
use crate::metrics::Metrics;
use crate::node::disk::{Restored, new_log};
use crate::node::healing::has_other_copies;
use crate::node::persisted_state::PersistedState;
use crate::node::{Boot, memory};
use std::sync::Arc;

/// A node with its data.
pub(super) struct Loaded {
    pub(super) planes: Planes,
    pub(super) metrics: Arc<Metrics>,
    pub(super) disk: Option<(Disk, Restored)>,
}

/// Loads the node. If necessary it skips superseded records, and then lowers the settings that reserve memory for threads.
pub(super) fn load_to_fit(
    config: &mut Config,
    boot: &mut Boot,
    clock: Clock,
    on_progress: impl Fn(),
) -> Result<Loaded, DataError> {
    let mut superseded = Superseded::default();
    let mut loaded = load(config, boot, clock, (&superseded, &on_progress));
    // More memory means a larger log buffer, for which `values=disk` reserves more of the disk.
    if let Some(&ReplayError::DiskLimit { needed_mib }) = refusal(&loaded)
        && boot.log.as_ref().is_some_and(|log| SEGMENT_BYTES < log.limit_bytes())
    {
        boot.log = Some(Arc::new(new_log(config, Geometry::STANDARD, SEGMENT_BYTES)));
        loaded = Ok(load(config, boot, clock, (&superseded, &on_progress))?);
        warn(&format!(
            "the stored data leaves no disk space for the log buffer of this memory-mib, so the node runs with a smaller \
             one; raise disk-mib to at least {needed_mib} or delete keys, then restart it"
        ));
    }
    if let Some(path) = config.data.as_deref().filter(|_| exceeds_memory(&loaded)) {
        let slots = &mut ReportingSlots { slots: &mut data::files(path)?, on_read: &on_progress };
        // If even this fails, the first error stands.
        superseded = Superseded::find(slots, (config.memory_mib << 20) as usize / 2).unwrap_or_default();
    }
    if !superseded.is_empty() {
        loaded = load(config, boot, clock, (&superseded, &on_progress));
    }
    let (wanted_workers, reserved_mib) = (config.workers, memory::reserved_bytes(config).div_ceil(1 << 20));
    if !exceeds_memory(&loaded) || reserved_mib == 0 {
        return loaded;
    }
    *config = memory::without_reservation(config);
    let loaded = load(config, boot, clock, (&superseded, &on_progress))?;
    warn(&format!(
        "the stored data leaves no memory for workers={wanted_workers} and their buffers, so the node runs with one worker \
         and at most the default batch sizes; raise memory-mib by {} or delete keys, then restart it",
        reserved_mib + reserved_mib.div_ceil(4) + 2
    ));
    Ok(loaded)
}

fn exceeds_memory(loaded: &Result<Loaded, DataError>) -> bool {
    matches!(refusal(loaded), Some(ReplayError::MemoryLimit))
}

fn refusal(loaded: &Result<Loaded, DataError>) -> Option<&ReplayError> {
    match loaded {
        Err(DataError::Damaged { source: Damage::Refused { source, .. }, .. }) => Some(source),
        _ => None,
    }
}

fn load(
    config: &Config,
    boot: &mut Boot,
    clock: Clock,
    (superseded, on_progress): (&Superseded, &dyn Fn()),
) -> Result<Loaded, DataError> {
    let seeds = boot.members.clone();
    let may_heal = &|stored: &PersistedState| has_other_copies(config, &seeds, stored);
    let opening = Opening { config, seed: boot.seed, superseded, may_heal };
    match (replay(opening, boot, clock, on_progress), &config.data) {
        (Err(cause), Some(path)) if cause.is_repairable() => {
            let slots = repair(path, cause, boot.seed, may_heal, on_progress)?;
            let loaded = replay(opening, boot, clock, on_progress);
            boot.log.iter().for_each(|log| log.note_startup_repairs(slots));
            loaded
        }
        (loaded, _) => loaded,
    }
}

fn replay(
    opening: Opening<'_>,
    boot: &mut Boot,
    clock: Clock,
    on_progress: &dyn Fn(),
) -> Result<Loaded, DataError> {
    let config = opening.config;
    // An earlier attempt has used the log.
    boot.log = boot.log.take().map(|log| Arc::new(new_log(config, Geometry::STANDARD, log.limit_bytes())));
    let metrics = Arc::new(Metrics::default());
    let planes = Control::start(config, boot, Arc::clone(&metrics));
    let start = |(path, log)| Disk::start(path, &planes.node, log, opening, clock, on_progress);
    let disk = config.data.as_deref().zip(boot.log.as_ref()).map(start).transpose()?;
    Ok(Loaded { planes, metrics, disk })
}
