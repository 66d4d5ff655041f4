//! Builds the node and replays its log, which it repairs if necessary. If the data does not fit, it tries again in ways that need less memory.

use crate::persistence::data::{self, DataError};
use crate::persistence::disk::{Disk, Opening, repair};
use crate::persistence::progress::ReportingSlots;
use crate::system::clock::Clock;
use crate::warn;
use std::path::Path;
use std::sync::Arc;
use violet_base::config::Config;
use violet_base::metrics::Metrics;
use violet_core::control::{Control, Planes};
use violet_core::node::disk::{Restored, new_log};
use violet_core::node::metadata::healing::has_other_copies;
use violet_core::node::metadata::persisted_state::PersistedState;
use violet_core::node::{Boot, Node, memory};
use violet_store::log::{Damage, Geometry, Log, ReplayError, SEGMENT_BYTES, Slots, Superseded};

/// A node with its data.
pub(crate) struct Loaded<T> {
    pub(crate) planes: Planes,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) disk: Option<T>,
}

/// The steps of a load that touch the data directory. A start and its [dry run](super::dry_run) share all others.
pub(crate) trait Source {
    /// The result of a successful replay.
    type Opened;

    fn replay(
        &self,
        path: &Path,
        node: &Arc<Node>,
        log: &Arc<Log>,
        opening: Opening<'_>,
    ) -> Result<Self::Opened, DataError>;

    /// Returns the number of repaired slots, or `cause` if there is no repair.
    fn repair(&mut self, path: &Path, cause: DataError, opening: Opening<'_>) -> Result<usize, DataError>;

    /// Lends the slots for reading.
    fn read<T>(&self, path: &Path, read: impl FnOnce(&mut dyn Slots) -> T) -> Result<T, DataError>;
}

/// The source of a real start.
pub(crate) struct Startup<F> {
    pub(crate) clock: Clock,
    pub(crate) on_progress: F,
}

impl<F: Fn()> Source for Startup<F> {
    type Opened = (Disk, Restored);

    fn replay(
        &self,
        path: &Path,
        node: &Arc<Node>,
        log: &Arc<Log>,
        opening: Opening<'_>,
    ) -> Result<Self::Opened, DataError> {
        Disk::start(path, node, log, opening, self.clock, &self.on_progress)
    }

    fn repair(&mut self, path: &Path, cause: DataError, opening: Opening<'_>) -> Result<usize, DataError> {
        repair(path, cause, opening.seed, opening.may_heal, &self.on_progress)
    }

    fn read<T>(&self, path: &Path, read: impl FnOnce(&mut dyn Slots) -> T) -> Result<T, DataError> {
        Ok(read(&mut ReportingSlots { slots: &mut data::files(path)?, on_read: &self.on_progress }))
    }
}

/// Loads the node. If necessary it skips superseded records, and then lowers the settings that reserve memory for threads.
pub(crate) fn load_to_fit<S: Source>(
    config: &mut Config,
    boot: &mut Boot,
    source: &mut S,
) -> Result<Loaded<S::Opened>, DataError> {
    let mut superseded = Superseded::default();
    let mut loaded = load(config, boot, &superseded, source);
    // More memory means a larger log buffer, for which `values=disk` reserves more of the disk.
    if let Some(&ReplayError::DiskLimit { needed_mib }) = refusal(&loaded)
        && boot.log.as_ref().is_some_and(|log| SEGMENT_BYTES < log.limit_bytes())
    {
        boot.log = Some(Arc::new(new_log(config, Geometry::STANDARD, SEGMENT_BYTES)));
        loaded = Ok(load(config, boot, &superseded, source)?);
        warn(&format!(
            "the stored data leaves no disk space for the log buffer of this memory-mib, so the node runs with a smaller \
             one; raise disk-mib to at least {needed_mib} or delete keys, then restart it"
        ));
    }
    if let Some(path) = config.data.as_deref().filter(|_| exceeds_memory(&loaded)) {
        let bytes_max = (config.memory_mib << 20) as usize / 2;
        // If even this fails, the first error stands.
        superseded = source.read(path, |slots| Superseded::find(slots, bytes_max).unwrap_or_default())?;
    }
    if !superseded.is_empty() {
        loaded = load(config, boot, &superseded, source);
    }
    if exceeds_memory(&loaded) && memory::has_long_queue(config) {
        *config = memory::with_short_queue(config);
        loaded = load(config, boot, &superseded, source);
        if loaded.is_ok() {
            warn(
                "the stored data leaves no memory for the long job channel of inline-batch=0, so the node runs with a short \
                 one and sheds sooner; raise memory-mib by an eighth or delete keys, then restart it",
            );
        }
    }
    let (wanted_workers, reserved_mib) = (config.workers, memory::reserved_bytes(config).div_ceil(1 << 20));
    if !exceeds_memory(&loaded) || reserved_mib == 0 {
        return loaded;
    }
    *config = memory::without_reservation(config);
    let loaded = load(config, boot, &superseded, source)?;
    warn(&format!(
        "the stored data leaves no memory for workers={wanted_workers} and their buffers, so the node runs with one worker \
         and at most the default batch sizes; raise memory-mib by {} or delete keys, then restart it",
        reserved_mib + reserved_mib.div_ceil(4) + 2
    ));
    Ok(loaded)
}

fn exceeds_memory<T>(loaded: &Result<T, DataError>) -> bool {
    matches!(refusal(loaded), Some(ReplayError::MemoryLimit))
}

fn refusal<T>(loaded: &Result<T, DataError>) -> Option<&ReplayError> {
    match loaded {
        Err(DataError::Damaged { source: Damage::Refused { source, .. }, .. }) => Some(source),
        _ => None,
    }
}

fn load<S: Source>(
    config: &Config,
    boot: &mut Boot,
    superseded: &Superseded,
    source: &mut S,
) -> Result<Loaded<S::Opened>, DataError> {
    let seeds = boot.members.clone();
    let may_heal = &|stored: &PersistedState| has_other_copies(config, &seeds, stored);
    let opening = Opening { config, seed: boot.seed, superseded, may_heal };
    match (replay(opening, boot, source), &config.data) {
        (Err(cause), Some(path)) if cause.is_repairable() => {
            let slots = source.repair(path, cause, opening)?;
            let loaded = replay(opening, boot, source);
            boot.log.iter().for_each(|log| log.note_startup_repairs(slots));
            loaded
        }
        (loaded, _) => loaded,
    }
}

fn replay<S: Source>(
    opening: Opening<'_>,
    boot: &mut Boot,
    source: &S,
) -> Result<Loaded<S::Opened>, DataError> {
    let config = opening.config;
    // An earlier attempt has used the log.
    boot.log = boot.log.take().map(|log| Arc::new(new_log(config, Geometry::STANDARD, log.limit_bytes())));
    let metrics = Arc::new(Metrics::default());
    let planes = Control::start(config, boot, Arc::clone(&metrics));
    let start = |(path, log)| source.replay(path, &planes.node, log, opening);
    let disk = config.data.as_deref().zip(boot.log.as_ref()).map(start).transpose()?;
    Ok(Loaded { planes, metrics, disk })
}
