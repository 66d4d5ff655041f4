//! Loads a data directory as a start would, for `violet serve --check`.
//!
//! Invariant: nothing is written or locked. A repair applies only to the bytes that are read.

use super::loading::Source;
use crate::persistence::backups::SegmentFiles;
use crate::persistence::data::{self, DataError, Files};
use crate::persistence::disk::{Opening, plan_repair};
use crate::system::clock::Clock;
use crate::warn;
use std::path::Path;
use std::sync::Arc;
use violet_core::node::Node;
use violet_store::log::{Log, RepairPlan, Slots};

/// The source of a dry run.
#[derive(Default)]
pub(crate) struct DryRun {
    repair: Option<RepairPlan>,
}

impl Source for DryRun {
    type Opened = ();

    fn replay(
        &self,
        path: &Path,
        node: &Arc<Node>,
        log: &Arc<Log>,
        opening: Opening<'_>,
    ) -> Result<(), DataError> {
        self.read(path, |slots| opening.replay((path, slots), node, log, Clock::start(), &|| {}))??;
        if 0 < node.backups.copies() { SegmentFiles::of(path).load_existing(node, &|| {}) } else { Ok(()) }
    }

    fn repair(&mut self, path: &Path, cause: DataError, opening: Opening<'_>) -> Result<usize, DataError> {
        self.repair = plan_repair(&mut data::unlocked_damaged_files(path)?, opening.seed, opening.may_heal);
        let Some(plan) = &self.repair else { return Err(cause) };
        warn(&format!("data: {cause}; a start will repair the log"));
        Ok(plan.changed_slots().count())
    }

    fn read<T>(&self, path: &Path, read: impl FnOnce(&mut dyn Slots) -> T) -> Result<T, DataError> {
        Ok(match &self.repair {
            Some(plan) => read(&mut plan.over(&mut data::unlocked_damaged_files(path)?)),
            // A start fails on a slot that it cannot open for writing.
            None => read(&mut Files::open(path, true)?),
        })
    }
}
