//! Finds, signals and terminates the processes of a network namespace, allowing for PID reuse.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::thread;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use violet_cli_support::process::Status;

/// The grace period between SIGTERM and SIGKILL.
const GRACE: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// A process, identified by PID and start time because PIDs are reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    /// The process id.
    pub pid: i32,
    /// The start time, in clock ticks since boot.
    pub start_ticks: u64,
    /// Whether the process leads its own process group. Signals then go to the whole group.
    pub leads_group: bool,
}

impl Process {
    /// Looks a running process up.
    pub fn of(pid: i32, leads_group: bool) -> Option<Self> {
        Some(Self { pid, start_ticks: start_ticks(pid)?, leads_group })
    }

    /// Whether this very process still runs.
    pub fn is_alive(&self) -> bool {
        start_ticks(self.pid) == Some(self.start_ticks)
    }

    /// Its program's name, as far as the kernel keeps it: 15 bytes.
    pub fn name(&self) -> String {
        fs::read_to_string(format!("/proc/{}/comm", self.pid)).unwrap_or_default().trim_end().to_owned()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        // A process group may outlive its leader, but its id is known to be ours only while the leader is alive.
        let target = Pid::from_raw(self.pid);
        let _ended_meanwhile = if self.leads_group { killpg(target, signal) } else { kill(target, signal) };
    }
}

/// The start time of a process, or `None` if it has exited. Zombies count as exited.
fn start_ticks(pid: i32) -> Option<u64> {
    Status::of(pid).filter(|status| !status.has_ended()).map(|status| status.start_ticks)
}

/// All processes in the network namespaces with these inodes, except the caller.
pub fn living_in(inodes: &BTreeSet<u64>) -> BTreeSet<Process> {
    let own = i32::try_from(std::process::id()).unwrap_or_default();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let lives_there = |pid: &i32| {
        let inode = fs::metadata(format!("/proc/{pid}/ns/net")).map(|namespace| namespace.ino());
        inode.is_ok_and(|inode| inodes.contains(&inode))
    };
    pids.filter(|pid| *pid != own).filter(lives_there).filter_map(|pid| Process::of(pid, false)).collect()
}

/// Sends SIGTERM to the processes that `find` returns, and after a grace period SIGKILL to all that it still finds,
/// including new ones. Returns the processes that got SIGTERM, and the survivors.
pub fn end_all(find: impl Fn() -> BTreeSet<Process>) -> [BTreeSet<Process>; 2] {
    const ROUNDS_MAX: usize = 50;
    let asked = find();
    for process in &asked {
        process.signal(Signal::SIGTERM);
        // A stopped process handles SIGTERM only after SIGCONT.
        process.signal(Signal::SIGCONT);
    }
    let until = Instant::now() + GRACE;
    while Instant::now() < until && asked.iter().any(Process::is_alive) {
        thread::sleep(LOOK_EVERY);
    }
    for _ in 0..ROUNDS_MAX {
        let left = find();
        if left.is_empty() {
            break;
        }
        left.iter().for_each(|process| process.signal(Signal::SIGKILL));
        thread::sleep(LOOK_EVERY);
    }
    [asked, find()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_known_by_its_start() {
        let own = Process::of(i32::try_from(std::process::id()).expect("small"), false).expect("runs");
        assert!(own.is_alive());
        assert!(!Process { start_ticks: own.start_ticks + 1, ..own }.is_alive());
        assert_eq!(Process::of(i32::MAX, false), None);
    }

    #[test]
    fn a_suspended_process_is_ended_by_being_asked() {
        let mut child = std::process::Command::new("sleep").arg("60").spawn().expect("sleep is everywhere");
        let process = Process::of(i32::try_from(child.id()).expect("small"), false).expect("runs");
        process.signal(Signal::SIGSTOP);
        let [asked, left] = end_all(|| Some(process).into_iter().filter(Process::is_alive).collect());
        assert_eq!((asked.len(), left.len()), (1, 0));
        let status = child.wait().expect("ended");
        assert_eq!(std::os::unix::process::ExitStatusExt::signal(&status), Some(Signal::SIGTERM as i32));
    }
}
