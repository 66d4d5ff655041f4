//! Reads process statistics from `/proc`, where it exists.

use std::path::PathBuf;
use std::{fs, io};

/// `USER_HZ`, the unit of times in `/proc`. It does not depend on the kernel's tick rate.
const TICKS_PER_SECOND: f64 = 100.0;

/// Fields of `/proc/PID/stat`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Status {
    /// The process state: `R` running, `S` sleeping, `T` stopped, `Z` zombie, and so on.
    pub state: char,
    /// The start time in ticks since boot, which distinguishes processes that reuse a PID.
    pub start_ticks: u64,
    /// User plus system CPU time.
    pub processor_seconds: f64,
}

impl Status {
    /// Reads the status of a process; `None` if it does not exist or cannot be read.
    #[must_use]
    pub fn of(pid: i32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The command name is in parentheses and may itself contain them, so count fields from the last one.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let number = |field: usize| fields.get(field)?.parse::<u64>().ok();
        Some(Self {
            state: fields.first()?.chars().next()?,
            start_ticks: number(19)?,
            processor_seconds: (number(11)? + number(12)?) as f64 / TICKS_PER_SECOND,
        })
    }

    /// Whether the process is a zombie or dead.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        matches!(self.state, 'Z' | 'X')
    }
}

/// The contents of `/proc/PID/FILE`.
#[must_use]
pub fn read(pid: u32, file: &str) -> Option<String> {
    fs::read_to_string(format!("/proc/{pid}/{file}")).ok()
}

/// The first number after `label` in a file of labelled lines, such as `status` or `io`.
#[must_use]
pub fn field(pid: u32, file: &str, label: &str) -> Option<u64> {
    first_number(read(pid, file)?.lines().find_map(|line| line.strip_prefix(label))?)
}

/// The resident set size.
#[must_use]
pub fn rss_bytes(pid: u32) -> Option<u64> {
    Some(field(pid, "status", "VmRSS:")? << 10)
}

/// The largest resident set size since the start or the last [`reset_peak_rss`].
#[must_use]
pub fn peak_rss_bytes(pid: u32) -> Option<u64> {
    Some(field(pid, "status", "VmHWM:")? << 10)
}

/// Resets the peak resident set size to the current one.
///
/// # Errors
/// If the process does not exist or belongs to another user.
pub fn reset_peak_rss(pid: u32) -> io::Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// The IDs of all processes.
#[must_use]
pub fn all() -> Vec<u32> {
    numbered_entries("/proc").unwrap_or_default()
}

/// The thread IDs of a process.
///
/// # Errors
/// If the process does not exist.
pub fn threads(pid: u32) -> io::Result<Vec<u32>> {
    numbered_entries(&format!("/proc/{pid}/task"))
}

/// The ID and the CPU time of each live thread.
pub fn thread_cpu_nanos(pid: u32) -> impl Iterator<Item = (u32, u64)> {
    let nanos = move |thread| first_number(&read(pid, &format!("task/{thread}/schedstat"))?);
    threads(pid).into_iter().flatten().filter_map(move |thread| Some((thread, nanos(thread)?)))
}

/// The total CPU time of the live threads of these processes; `None` if one of the processes cannot be read.
#[must_use]
pub fn cpu_nanos(pids: &[u32]) -> Option<u64> {
    let of_process = |&pid| thread_cpu_nanos(pid).map(|(_, nanos)| nanos).reduce(|sum, nanos| sum + nanos);
    pids.iter().map(of_process).sum()
}

/// The CPU time of the calling thread.
#[must_use]
pub fn this_thread_cpu_nanos() -> Option<u64> {
    first_number(&fs::read_to_string("/proc/thread-self/schedstat").ok()?)
}

/// The voluntary and involuntary context switches of the live threads.
#[must_use]
pub fn context_switches(pid: u32) -> u64 {
    let of_thread = |thread| {
        let status = read(pid, &format!("task/{thread}/status"))?;
        Some(status.split("_ctxt_switches:").skip(1).filter_map(first_number).sum::<u64>())
    };
    threads(pid).into_iter().flatten().filter_map(of_thread).sum()
}

/// The targets of the open file descriptors, such as `socket:[INODE]`.
pub fn open_files(pid: u32) -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    entries.filter_map(|entry| fs::read_link(entry.path()).ok())
}

fn first_number(text: &str) -> Option<u64> {
    text.split_whitespace().next()?.parse().ok()
}

fn numbered_entries(directory: &str) -> io::Result<Vec<u32>> {
    let entries = fs::read_dir(directory)?.flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn counters_exist_only_for_a_live_process() {
        let own = std::process::id();
        assert!(all().contains(&own) && threads(own).unwrap().contains(&own));
        assert!(0 < rss_bytes(own).unwrap() && 0 < peak_rss_bytes(own).unwrap());
        assert!(cpu_nanos(&[own]).is_some() && this_thread_cpu_nanos().is_some());
        assert!(open_files(own).next().is_some());
        assert_eq!(field(own, "status", "Pid:"), Some(own.into()));
        assert_eq!((cpu_nanos(&[own, u32::MAX]), rss_bytes(u32::MAX)), (None, None));
    }

    #[test]
    fn a_process_knows_itself_and_no_stranger() {
        if cfg!(target_os = "linux") {
            let own = Status::of(std::process::id() as i32).expect("it runs");
            assert!(!own.has_ended() && 0 < own.start_ticks);
        }
        assert_eq!(Status::of(i32::MAX), None);
    }
}
