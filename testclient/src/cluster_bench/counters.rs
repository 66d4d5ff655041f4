//! What processes have used so far, as the kernel counts it.

use std::fs;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::machine::processor_nanos;

/// Counts at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Processor time of the processes.
    pub processor_nanos: u64,
    /// Switches between their threads and others.
    pub switches: u64,
    /// UDP datagrams and TCP segments that this machine has sent, whoever did.
    pub packets: u64,
    /// IP fragments created in this thread's network namespace.
    pub fragments: u64,
}

impl Counters {
    /// Reads them.
    pub fn look(pids: &[u32]) -> Self {
        let tables = fs::read_to_string("/proc/thread-self/net/snmp").unwrap_or_default();
        Self {
            processor_nanos: processor_nanos(pids).unwrap_or_default(),
            switches: pids.iter().map(|&pid| switches_of(pid)).sum(),
            packets: sent(&tables, "Udp:", "OutDatagrams") + sent(&tables, "Tcp:", "OutSegs"),
            fragments: sent(&tables, "Ip:", "FragCreates"),
        }
    }

    /// What has come since.
    pub fn since(&self, before: &Self) -> Self {
        Self {
            processor_nanos: self.processor_nanos.saturating_sub(before.processor_nanos),
            switches: self.switches.saturating_sub(before.switches),
            packets: self.packets.saturating_sub(before.packets),
            fragments: self.fragments.saturating_sub(before.fragments),
        }
    }
}

fn switches_of(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let of_thread = |thread: fs::DirEntry| -> u64 {
        let status = fs::read_to_string(thread.path().join("status")).unwrap_or_default();
        let lines = status.lines().filter_map(|line| line.split_once("_ctxt_switches:"));
        lines.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).sum()
    };
    threads.map(of_thread).sum()
}

/// A figure of `/proc/net/snmp`, where a line of names stands above one of numbers.
fn sent(tables: &str, protocol: &str, name: &str) -> u64 {
    let mut lines = tables.lines().filter(|line| line.starts_with(protocol));
    let found = lines.next().zip(lines.next()).and_then(|(names, numbers)| {
        let place = names.split_whitespace().position(|word| word == name)?;
        numbers.split_whitespace().nth(place)?.parse().ok()
    });
    found.unwrap_or_default()
}

/// A running count of system calls.
pub struct Counting(Child);

/// Begins to count the system calls of processes for this long; `None` where `perf` cannot.
pub fn count_calls(pids: &[u32], time: Duration) -> Option<Counting> {
    let pids = pids.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    let mut perf = Command::new("perf");
    perf.args(["stat", "-x", ",", "-e", "raw_syscalls:sys_enter", "-p", &pids, "--", "sleep"]);
    perf.arg(format!("{:.3}", time.as_secs_f64()));
    perf.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().ok().map(Counting)
}

impl Counting {
    /// How many there were.
    pub fn finish(self) -> Option<u64> {
        let output = self.0.wait_with_output().ok()?;
        let text = String::from_utf8_lossy(&output.stderr);
        let line = text.lines().find(|line| line.contains("sys_enter"))?;
        line.split(',').next()?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_found_by_their_names() {
        let tables = "Tcp: InSegs OutSegs\nTcp: 5 6\nUdp: InDatagrams NoPorts OutDatagrams\nUdp: 7 8 9\n";
        assert_eq!((sent(tables, "Udp:", "OutDatagrams"), sent(tables, "Tcp:", "OutSegs")), (9, 6));
        assert_eq!(sent(tables, "Udp:", "Others"), 0);
    }

    #[test]
    fn own_switches_are_counted() {
        let own = [std::process::id()];
        // A thread of another test that exits between two samples takes its count with it.
        assert!((0..1_000).any(|_| {
            let before = Counters::look(&own);
            std::thread::sleep(Duration::from_millis(5));
            0 < Counters::look(&own).since(&before).switches
        }));
    }
}
