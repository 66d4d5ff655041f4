//! What the kernel tells of a process, where there is `/proc`.

use std::fs;

/// Ticks in a second; a constant of the Linux interface, whatever the kernel's own.
const TICKS_PER_SECOND: f64 = 100.0;

/// A process at one moment.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Status {
    /// `R` runs, `S` sleeps, `T` is stopped, `Z` has ended and was not waited for, …
    pub state: char,
    /// When it was started, in ticks since the machine was. A later process of the same number has another.
    pub start_ticks: u64,
    /// Processor time that it has used.
    pub processor_seconds: f64,
}

impl Status {
    /// Of the process of that number, if there is one.
    #[must_use]
    pub fn of(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The program's name stands in brackets and may hold anything, brackets too; so fields count from the last one.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |field: usize| fields.get(field)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            start_ticks: number(19)?,
            processor_seconds: (number(11)? + number(12)?) as f64 / TICKS_PER_SECOND,
        })
    }

    /// Whether it has ended, and only its number is still taken.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_knows_itself_and_no_stranger() {
        if cfg!(target_os = "linux") {
            let own = Status::of(std::process::id() as i32).expect("it runs");
            assert!(!own.has_ended() && 0 < own.start_ticks);
        }
        assert_eq!(Status::of(i32::MAX), None);
    }
}
