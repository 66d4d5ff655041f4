//! The [compound faults](crate::faults::compound) of `rolling`, which has one fault at a time and so no plan.

use super::Stage;
use crate::faults::Fault;
use crate::faults::compound::{self, FullStop, LOSS_MAX};
use violet_base::time::Duration;
use violet_link::Rng;

/// A stop and start of all nodes takes at most this long, apart from their handovers.
const FULL_STOP_WITHIN: Duration = Duration::from_secs(12);

impl Stage {
    /// Sometimes injects heavy loss or stops all nodes, until that fault has ended. Returns whether it did.
    pub(super) fn disturb_between_changes(&mut self, rng: &mut Rng) -> bool {
        let steps = match rng.index(4) {
            0 if self.compound.heavy_loss => {
                let [begin, end] = compound::heavy_loss(self.world.hosts.len(), rng);
                vec![(Duration::ZERO, begin), (rng.time(LOSS_MAX / 4, LOSS_MAX), end)]
            }
            1 if self.compound.full_stop => {
                let stop = FullStop { seed: rng.roll(), within: FULL_STOP_WITHIN, is_clean: true };
                Fault::StopAll(stop).strike(&mut self.world, &mut self.tally)
            }
            _ => return false,
        };
        let begun = self.world.now;
        for (after, fault) in steps {
            self.world.run_until(begun + after);
            fault.strike(&mut self.world, &mut self.tally);
        }
        true
    }

    /// Sometimes stalls a node, just before a change.
    pub(super) fn stall_beside_change(&mut self, rng: &mut Rng) {
        if self.compound.stalls && rng.chance(500_000) {
            compound::stall(rng.index(self.first), rng).strike(&mut self.world, &mut self.tally);
        }
    }
}
