//! Kernel counters around a sample: CPU time in nanoseconds, UDP drops and steal time.
//!
//! Processor time is the sum of the scheduler's per-thread run times, since the tick counters of `/proc/stat` are too
//! coarse for a second and wrong at times. What *others* used is the same sum over all other processes; processes that
//! end within a sample are missed. Deliberately not here: hardware counters.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, Instant};

use serde::Serialize;
use violet_cli_support::process;

use crate::machine::{self, Ticks, read, snmp_counter};

/// The kernel's counts at one moment.
#[derive(Clone, Debug)]
pub struct Snapshot {
    at: Instant,
    /// Nanoseconds of processor time by process and thread. By thread, because a process's sum would fall
    /// when one of its threads ends.
    run_nanos: HashMap<(u32, u32), u64>,
    ticks: Option<Ticks>,
    receive_buffer_errors: u64,
    drops: HashMap<u16, u64>,
}

/// What happened between two snapshots.
#[derive(Clone, Copy, Debug, Default)]
pub struct Between {
    /// The time between the snapshots.
    pub elapsed: Duration,
    /// The CPU time of all processes except the server and this program.
    pub others_nanos: u64,
    /// Share of all processors' time that the hypervisor took.
    pub steal_share: f64,
    /// Datagrams that found a full buffer, on all sockets of the machine.
    pub receive_buffer_errors: u64,
    /// Datagrams that the server's sockets dropped.
    pub server_drops: u64,
    /// Datagrams that the generator's sockets dropped.
    pub client_drops: u64,
}

impl Snapshot {
    /// Reads everything. It takes some milliseconds, so it is taken outside the measured time.
    pub fn take() -> Self {
        let threads = |pid| process::thread_cpu_nanos(pid).map(move |(thread, nanos)| ((pid, thread), nanos));
        Self {
            drops: udp_drops(),
            run_nanos: process::all().into_iter().flat_map(threads).collect(),
            ticks: Ticks::now(),
            receive_buffer_errors: snmp_counter(&read("/proc/net/snmp"), "Udp:", "RcvbufErrors"),
            at: Instant::now(),
        }
    }

    /// The difference to a later snapshot.
    pub fn until(&self, later: &Self, server: u32, server_port: u16, client_ports: &[u16]) -> Between {
        let drops = |port: u16| {
            let count = |snapshot: &Self| snapshot.drops.get(&port).copied().unwrap_or(0);
            count(later).saturating_sub(count(self))
        };

        Between {
            elapsed: later.at - self.at,
            others_nanos: self.spent(later, |pid| pid != server && pid != std::process::id()),
            steal_share: Ticks::steal_share(self.ticks, later.ticks).unwrap_or(0.0),
            receive_buffer_errors: later.receive_buffer_errors.saturating_sub(self.receive_buffer_errors),
            server_drops: drops(server_port),
            client_drops: client_ports.iter().map(|&port| drops(port)).sum(),
        }
    }

    /// The CPU nanoseconds used between the two snapshots by the processes whose PID satisfies `counts`.
    fn spent(&self, later: &Self, counts: impl Fn(u32) -> bool) -> u64 {
        let spent = |(thread, &after): (&(u32, u32), &u64)| {
            // A new thread, including one that reuses a thread ID, has used all its CPU time since the first snapshot.
            let before = self.run_nanos.get(thread).copied().filter(|&before| before <= after);
            after - before.unwrap_or(0)
        };
        later.run_nanos.iter().filter(|((pid, _), _)| counts(*pid)).map(spent).sum()
    }
}

/// Drops of the IPv4 sockets, by local port.
fn udp_drops() -> HashMap<u16, u64> {
    let mut drops = HashMap::new();
    for line in read("/proc/net/udp").lines().skip(1) {
        if let Some((port, count)) = parse_udp_line(line) {
            *drops.entry(port).or_default() += count;
        }
    }
    drops
}

fn parse_udp_line(line: &str) -> Option<(u16, u64)> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let port = u16::from_str_radix(fields.get(1)?.split_once(':')?.1, 16).ok()?;
    Some((port, fields.get(12)?.parse().ok()?))
}

/// The description of the machine in a benchmark result.
#[derive(Clone, Debug, Serialize)]
pub struct Machine {
    /// The CPU's model name.
    pub processor: String,
    /// The number of logical CPUs.
    pub processors: usize,
    /// As `uname -r`.
    pub kernel: String,
    /// The transparent huge page mode: always, madvise or never.
    pub large_pages: String,
    /// The revision of the sources, when there is a repository.
    pub commit: String,
}

impl Machine {
    /// Reads the description from `/proc`, `/sys` and `git`.
    pub fn look() -> Self {
        let info = read("/proc/cpuinfo");

        let large = read("/sys/kernel/mm/transparent_hugepage/enabled");
        let chosen = large.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
        Self {
            processor: machine::cpu_model().unwrap_or("unknown".to_owned()),
            processors: info.lines().filter(|line| line.starts_with("processor")).count(),
            kernel: machine::kernel_release(),
            large_pages: chosen.map_or("unknown", |(mode, _)| mode).to_owned(),
            commit: commit(),
        }
    }
}

impl fmt::Display for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { processor, processors, kernel, commit, .. } = self;
        write!(f, "{processor}, {processors} CPUs, Linux {kernel}, commit {commit}")
    }
}

fn commit() -> String {
    let describe = ["describe", "--always", "--dirty", "--abbrev=12"];
    let output = std::process::Command::new("git").args(describe).output();
    match output {
        Ok(output) if output.status.success() => String::from_utf8_lossy(&output.stdout).trim().to_owned(),
        _ => "unknown".to_owned(),
    }
}

/// How much of a process's `MADV_HUGEPAGE` memory is backed by transparent huge pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LargePages {
    /// Resident anonymous bytes in mappings that asked for huge pages.
    pub advised_bytes: u64,
    /// The part of `advised_bytes` that is on huge pages.
    pub large_bytes: u64,
}

impl LargePages {
    /// Reads a process's `smaps`.
    pub fn of(pid: u32) -> Self {
        Self::parse(&process::read(pid, "smaps").unwrap_or_default())
    }

    fn parse(smaps: &str) -> Self {
        let (mut anonymous, mut large) = (0, 0);
        let mut sum = Self { advised_bytes: 0, large_bytes: 0 };
        let kilobytes = |rest: &str| rest.trim().trim_end_matches(" kB").parse::<u64>().unwrap_or(0) << 10;
        for line in smaps.lines() {
            match line.split_once(':') {
                Some(("Anonymous", rest)) => anonymous = kilobytes(rest),
                Some(("AnonHugePages", rest)) => large = kilobytes(rest),
                // `VmFlags` is a mapping's last line, and `hg` means `MADV_HUGEPAGE`.
                Some(("VmFlags", rest)) if rest.split(' ').any(|flag| flag == "hg") => {
                    sum.advised_bytes += anonymous;
                    sum.large_bytes += large;
                }
                _ => {}
            }
        }
        sum
    }

    /// The fraction of advised memory that is on huge pages; `None` if there is no advised memory.
    pub fn share(self) -> Option<f64> {
        (0 < self.advised_bytes).then(|| self.large_bytes as f64 / self.advised_bytes as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_tables_are_read() {
        let line = "  514: 0100007F:1F90 00000000:0000 07 00000000:00000000 00:00000000 00000000     0        0 1 2 0 99";
        assert_eq!(parse_udp_line(line), Some((8080, 99)));
        assert_eq!(parse_udp_line("nonsense"), None);
    }

    #[test]
    fn large_pages_are_counted_where_they_were_asked_for() {
        let smaps = "1-2 rw-p\nAnonymous:  2048 kB\nAnonHugePages:  2048 kB\nVmFlags: rd wr hg\n\
                     2-3 rw-p\nAnonymous:  2048 kB\nAnonHugePages:  0 kB\nVmFlags: rd wr hg\n\
                     3-4 rw-p\nAnonymous:  4096 kB\nAnonHugePages:  4096 kB\nVmFlags: rd wr\n";
        let found = LargePages::parse(smaps);
        assert_eq!(found, LargePages { advised_bytes: 4 << 20, large_bytes: 2 << 20 });
        assert_eq!((found.share(), LargePages::parse("").share()), (Some(0.5), None));
    }

    #[test]
    fn own_time_grows_and_is_not_anothers() {
        let before = Snapshot::take();
        let started = process::this_thread_cpu_nanos().unwrap();
        while process::this_thread_cpu_nanos().unwrap() < started + 20_000_000 {}
        let after = Snapshot::take();
        assert!(20_000_000 <= before.spent(&after, |pid| pid == std::process::id()));
        assert_eq!(before.spent(&after, |pid| pid == u32::MAX), 0);
    }
}
