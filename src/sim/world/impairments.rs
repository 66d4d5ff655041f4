//! Disks that hang or are read-only while their process keeps running.
//!
//! Invariant: the fault log has a node as out for as long as it has such a disk or has withdrawn.

use super::World;
use crate::sim::fault_log::{Outage, OutageKind, Window};
use crate::sim::host::DiskState;
use crate::time::Duration;

/// A running controller takes a step within this time.
const STEP_MAX: Duration = Duration::from_millis(200);

impl World {
    /// Changes the state of a machine's disk.
    pub fn set_disk(&mut self, node: usize, state: DiskState) {
        self.write_down(format!("disk n{node} {}", state.name()));
        self.hosts[node].set_disk(state);
    }

    /// Extends the outage of a node that is impaired.
    pub(super) fn note_impairment(&mut self, node: usize) {
        let (host, now) = (&mut self.hosts[node], self.now);
        if host.has_withdrawn() {
            host.resumed_at = host.resumed_at.max(now);
        } else if host.disk_state() == DiskState::Working {
            return;
        }
        let outages = &mut self.history.faults.outages;
        let last = outages.iter_mut().rfind(|it| it.node == node && it.kind == OutageKind::Impaired);
        match last.filter(|it| now <= it.window.until) {
            Some(outage) => {
                outage.window.until = now + STEP_MAX;
                host.note_disk_delay(outage.window.until.since(outage.window.since));
            }
            None => outages.push(Outage {
                node,
                kind: OutageKind::Impaired,
                window: Window { since: now, until: now + STEP_MAX },
            }),
        }
    }
}
