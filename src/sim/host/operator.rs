//! What an operator does to a machine: backup, restore, and changes of its clock and settings.

use super::{Host, keeper};

impl Host {
    /// Takes a crash-consistent copy of the disk.
    pub fn back_up(&mut self) {
        self.backup = self.disk.clone();
    }

    /// Kills the process and puts the last backup in place of the disk.
    ///
    /// # Panics
    /// If the backup is damaged.
    pub fn restore(&mut self) {
        self.crash();
        self.disk = self.backup.clone();
        self.kept = keeper::contents(&mut self.disk).expect("the backup is intact");
    }

    /// Moves the clock. Only for a machine without a process: the clock of a process never steps.
    pub fn shift_clock(&mut self, nanos: i64) {
        self.plan.skew_nanos += nanos;
    }

    /// Changes the `replicas` setting of its next process.
    pub fn configure_replicas(&mut self, replicas: usize) {
        self.plan.config.replicas = replicas;
    }
}
