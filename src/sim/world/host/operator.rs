//! What an operator does to a machine: backup, restore, and changes of its address, clock and settings.

use super::{Host, State, keeper};
use crate::disk::Disk;
use std::net::SocketAddr;
use violet_base::config::{Config, Setting};
use violet_base::ids::MemberId;
use violet_base::time::Instant;

impl Host {
    /// Begins a graceful shutdown of its process.
    pub fn shut_down(&mut self, now: Instant) {
        let now = self.local(now);
        self.process.iter_mut().for_each(|process| process.control.shut_down(now));
    }

    /// Whether that is complete, or cannot proceed.
    #[must_use]
    pub fn may_exit(&self, now: Instant) -> bool {
        self.state != State::Up
            || self.process.as_ref().is_none_or(|process| process.control.may_exit(self.local(now)))
    }

    /// Takes a crash-consistent copy of the disk.
    pub fn back_up(&mut self) {
        self.backup = self.disk.clone();
    }

    /// Answers a request of `violet-client snapshot` at once; `None` if no process runs or it refuses.
    #[must_use]
    pub fn answer_snapshot(&self, request: &[u8]) -> Option<Vec<u8>> {
        let node = &self.process.as_ref().filter(|_| self.state == State::Up)?.node;
        let mut read = |slot, at, bytes: &mut [u8]| self.disk.read_at(slot, at, bytes);
        let mut response = Vec::new();
        node.bulk.answer_bulk(MemberId::PROGRAM, request, &mut read, &mut response).then_some(response)
    }

    /// Kills the process and puts the last backup in place of the disk.
    ///
    /// # Panics
    /// If the backup is damaged.
    pub fn restore(&mut self) {
        self.replace_disk(self.backup.clone());
    }

    /// A crash-consistent copy of the disk.
    #[must_use]
    pub fn copy_disk(&self) -> Disk {
        self.disk.clone()
    }

    /// Kills the process and installs another disk.
    ///
    /// # Panics
    /// If that is damaged.
    pub fn replace_disk(&mut self, disk: Disk) {
        self.crash();
        self.disk = disk;
        self.kept = keeper::contents(&mut self.disk).expect("the copy is intact");
    }

    /// Changes the address of its next process.
    pub fn set_address(&mut self, address: SocketAddr) {
        (self.address, self.plan.config.listen) = (address, address);
    }

    /// Changes what its seed list resolves to. A running process notices at once.
    pub fn rename_seeds(&mut self, now: Instant, rename: impl Fn(SocketAddr) -> SocketAddr) {
        self.members.iter_mut().for_each(|seed| *seed = rename(*seed));
        let (now, is_listening) = (self.local(now), self.state == State::Up && !self.is_preempted());
        if let Some(process) = self.process.as_mut().filter(|_| is_listening) {
            process.control.update_seeds(now, &self.members, true);
        }
    }

    /// Moves the clock. Only for a machine without a process: the clock of a process never steps.
    pub fn shift_clock(&mut self, nanos: i64) {
        self.plan.skew_nanos += nanos;
    }

    /// Steps the system clock. Only the next process starts from the new time.
    pub fn step_system_clock(&mut self, nanos: i64) {
        self.system_step_nanos += nanos;
    }

    /// Replaces the settings of its next process, except for the address.
    pub fn set_config(&mut self, config: &Config) {
        self.plan.config = Config { listen: self.address, ..config.clone() };
    }

    /// Changes a setting of its next process.
    ///
    /// # Errors
    /// The name or the value is invalid.
    pub fn configure(&mut self, name: &str, value: &str) -> Result<(), String> {
        let setting = Setting::named(name).map_err(|error| error.to_string())?;
        setting
            .apply(&mut self.plan.config, value)
            .then_some(())
            .ok_or_else(|| format!("allowed: {}", setting.allowed()))
    }
}
