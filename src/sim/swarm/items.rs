//! What a run with `--items` adds: the [item load](crate::sim::item_load), and which of its checks the run's faults allow.

use super::Stage;
use crate::sim::history::Action;
use crate::sim::item_load::ItemLoad;
use crate::sim::profile::FaultProfile::{Clocks, Everything, Full, Guests};
use crate::time::Instant;

impl Stage {
    pub(super) fn add_items(&mut self, until: Instant) {
        if self.config.format == 2 {
            let has_large_values = self.config.backups == 0 && self.profile != Full;
            self.world.add_items(ItemLoad::new(self.world.rng("items", 0), until, has_large_values));
        }
    }

    pub(super) fn check_items(&mut self) {
        let Some(mut load) = self.world.items.take() else { return };
        load.probe(&mut self.world);
        let has_wiped = self.world.history.ops.iter().any(|op| matches!(op.action, Action::Wipe { .. }));
        let is_exact =
            if self.is_strict() { !self.has_recovered() } else { self.is_harmless() && !has_wiped };
        // These profiles freeze or move the clocks of most nodes, and with them the median.
        let has_steady_clocks = !matches!(self.profile, Guests | Everything | Clocks);
        self.violations.extend(load.check(is_exact, has_steady_clocks));
    }
}
