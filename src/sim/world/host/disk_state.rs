//! Faults of a whole disk that its process survives.

use super::Host;
use violet_base::time::Duration;

/// Whether a disk does its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskState {
    /// It does.
    Working,
    /// No task ends, except while a process starts.
    Hung,
    /// Every write fails.
    ReadOnly,
}

impl DiskState {
    /// The state with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Working, Self::Hung, Self::ReadOnly].into_iter().find(|state| state.name() == name)
    }

    /// Its name in scripts.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Working => "works",
            Self::Hung => "hangs",
            Self::ReadOnly => "is read-only",
        }
    }
}

impl Host {
    /// The state of its disk.
    #[must_use]
    pub fn disk_state(&self) -> DiskState {
        self.disk_state
    }

    /// Changes that.
    pub fn set_disk(&mut self, state: DiskState) {
        if [std::mem::replace(&mut self.disk_state, state), state].contains(&DiskState::ReadOnly) {
            self.fill_disk(state == DiskState::ReadOnly);
            self.disk.limit_writes((state == DiskState::ReadOnly).then_some(0));
        }
    }

    /// Whether damage was injected into its log.
    #[must_use]
    pub fn is_harmed(&self) -> bool {
        self.disk.is_harmed()
    }

    /// Records that its disk may have kept a write waiting for this long.
    pub fn note_disk_delay(&mut self, delay: Duration) {
        self.slow_disk.1 = self.slow_disk.1.max(delay);
    }

    /// Whether its process is out of service because it is impaired.
    #[must_use]
    pub fn has_withdrawn(&self) -> bool {
        let node = self.process.as_ref().map(|process| &process.node);
        node.is_some_and(|node| {
            node.states().condition().is_ejected() && node.watchdog.impairment().is_some()
        })
    }
}
