//! What this program knows about the machine it runs on: its own processor time, the load average,
//! and the processes of local servers. All from `/proc`; elsewhere the answer is "unknown".
//!
//! A signal goes only to a process that owns the UDP port of the server that reported it.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, kill_process};
use violet_cli_support::process::{self, Status};

pub use rustix::process::Signal;

/// The polling interval while waiting for a process to exit.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The length of each paused and each running period of a [`HalfStopped`] process.
const HALF_PERIOD: Duration = Duration::from_millis(10);

/// Seconds of processor time that this process has used so far.
pub fn processor_seconds() -> Option<f64> {
    Status::of(std::process::id() as i32).map(|own| own.processor_seconds)
}

/// CPU time of the whole machine, in ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticks {
    all: u64,
    stolen: u64,
}

impl Ticks {
    /// Reads `/proc/stat`.
    pub fn now() -> Option<Self> {
        Self::parse(&read("/proc/stat"))
    }

    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu ")?;
        // user nice system idle iowait irq softirq steal; guest time is already included in user.
        let ticks: Vec<u64> = line.split_whitespace().take(8).map_while(|word| word.parse().ok()).collect();
        Some(Self { all: ticks.iter().sum(), stolen: *ticks.get(7)? })
    }

    /// The share of CPU time that the hypervisor took between two readings.
    pub fn steal_share(before: Option<Self>, after: Option<Self>) -> Option<f64> {
        let (before, after) = before.zip(after)?;
        let all = after.all.checked_sub(before.all).filter(|&all| 0 < all)?;
        Some(after.stolen.saturating_sub(before.stolen) as f64 / all as f64)
    }
}

/// The trimmed contents of a kernel file; empty if it cannot be read.
pub fn read(path: &str) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// The CPU's model name.
pub fn cpu_model() -> Option<String> {
    let info = read("/proc/cpuinfo");
    let (_, name) = info.lines().find_map(|line| line.strip_prefix("model name")?.split_once(':'))?;
    Some(name.trim().to_owned())
}

/// The kernel release, as `uname -r` prints it.
pub fn kernel_release() -> String {
    read("/proc/sys/kernel/osrelease")
}

/// The memory that new processes can use.
pub fn available_mib() -> Option<f64> {
    let kib: f64 =
        read("/proc/meminfo").split_once("MemAvailable:")?.1.split_whitespace().next()?.parse().ok()?;
    Some(kib / 1024.0)
}

/// A counter in the text of `/proc/net/snmp`, where a line of names precedes a line of numbers; 0 if absent.
pub fn snmp_counter(snmp: &str, protocol: &str, name: &str) -> u64 {
    let mut lines = snmp.lines().filter(|line| line.starts_with(protocol)).map(str::split_whitespace);
    let (Some(names), Some(numbers)) = (lines.next(), lines.next()) else { return 0 };
    names
        .zip(numbers)
        .find(|&(word, _)| word == name)
        .and_then(|(_, number)| number.parse().ok())
        .unwrap_or(0)
}

/// The one-minute load average.
pub fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

/// The kernel lists sockets page by page, and can skip one if another is closed meanwhile. So one read proves no absence.
const SOCKET_TABLE_READS: usize = 10;

/// Whether the process has a UDP socket on this port, in a network namespace that has this IP address.
pub fn owns_udp_port(pid: i32, address: SocketAddr) -> bool {
    let ip = address.ip().to_canonical();
    // Every namespace has its own loopback, and we reach only ours.
    let net = if ip.is_loopback() { "/proc/net".to_owned() } else { format!("/proc/{pid}/net") };
    // A remote server's PID and port may also be those of a local process.
    let table = if ip.is_ipv4() { "fib_trie" } else { "if_inet6" };
    if !ip.is_loopback() && !lists_as_local(&read(&format!("{net}/{table}")), ip) {
        return false;
    }
    let files = Vec::from_iter(process::open_files(pid.cast_unsigned()));
    (0..SOCKET_TABLE_READS)
        .flat_map(|_| udp_inodes(&net, address.port()))
        .any(|inode| files.iter().any(|target| target.to_string_lossy() == format!("socket:[{inode}]")))
}

/// Whether the text of `fib_trie` (IPv4) or `if_inet6` (IPv6) has `ip` as the address of an interface.
fn lists_as_local(table: &str, ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let heading = format!("{ip}\n");
            table.split("-- ").any(|leaf| leaf.starts_with(&heading) && leaf.contains("/32 host LOCAL"))
        }
        IpAddr::V6(ip) => table.contains(&format!("{:032x} ", ip.to_bits())),
    }
}

fn udp_inodes(net: &str, port: u16) -> Vec<String> {
    let wanted = format!(":{port:04X}");
    let tables = [format!("{net}/udp"), format!("{net}/udp6")];
    let lines = tables.iter().filter_map(|table| fs::read_to_string(table).ok());
    lines
        .flat_map(|table| {
            table
                .lines()
                .filter_map(|line| {
                    let fields: Vec<&str> = line.split_whitespace().collect();
                    let local = fields.get(1)?;
                    local.ends_with(&wanted).then(|| fields.get(9).map(|&inode| inode.to_owned()))?
                })
                .collect::<Vec<_>>()
        })
        .collect()
}

/// Signals a local server's process, after checking that `pid` owns the server's port.
///
/// # Errors
/// A sentence that says why the signal was not sent.
pub fn signal(pid: i32, server: SocketAddr, signal: Signal) -> Result<()> {
    if pid <= 1 || pid.unsigned_abs() == std::process::id() {
        bail!("{server} reports process {pid}, which cannot be a server");
    }
    ensure!(owns_udp_port(pid, server), "process {pid} does not own the port of {server}");
    let Some(process) = Pid::from_raw(pid) else { bail!("there is no process {pid}") };
    kill_process(process, signal).with_context(|| format!("cannot signal process {pid} of {server}"))
}

/// A watchdog that resumes paused processes even if this program is killed. It is a shell that waits for EOF on a pipe
/// from this process and then sends SIGCONT.
#[derive(Debug)]
pub struct ResumeWatch {
    shell: Child,
}

impl ResumeWatch {
    /// Starts watching over these processes, before they are stopped.
    ///
    /// # Errors
    /// If the watchdog's shell cannot be started.
    pub fn start(pids: &[i32]) -> Result<Self> {
        let pids: Vec<String> = pids.iter().map(ToString::to_string).collect();
        // The terminal's Ctrl-C goes to the shell too; it must outlive that.
        let script = format!("trap '' INT TERM HUP; read line; kill -CONT {} 2>/dev/null", pids.join(" "));
        let shell = Command::new("sh").args(["-c", &script]).stdin(Stdio::piped()).spawn();
        shell.map(|shell| Self { shell }).context("cannot start the watchdog that resumes paused processes")
    }
}

impl Drop for ResumeWatch {
    fn drop(&mut self) {
        drop(self.shell.stdin.take());
        // The shell exits at the EOF on its input. A failed wait cannot be remedied.
        let _ = self.shell.wait();
    }
}

/// Server processes paused with SIGSTOP. They resume when this is dropped or the program dies.
#[derive(Debug)]
pub struct Stopped {
    processes: Vec<(i32, SocketAddr)>,
    _watch: ResumeWatch,
}

impl Stopped {
    /// Stops these processes, all or none.
    ///
    /// # Errors
    /// If the watchdog cannot be started or a process cannot be paused.
    pub fn stop(processes: Vec<(i32, SocketAddr)>) -> Result<Self> {
        let pids: Vec<i32> = processes.iter().map(|&(pid, _)| pid).collect();
        let stopped = Self { processes, _watch: ResumeWatch::start(&pids)? };
        stopped.processes.iter().try_for_each(|&(pid, place)| signal(pid, place, Signal::STOP))?;
        Ok(stopped)
    }

    /// Resumes the processes with SIGCONT.
    ///
    /// # Errors
    /// If a process cannot be signalled, for example because it has exited.
    pub fn resume(self) -> Result<()> {
        let results = self.processes.iter().map(|&(pid, place)| signal(pid, place, Signal::CONT));
        // Collecting first signals every process before an error is returned.
        results.collect::<Vec<_>>().into_iter().collect()
    }
}

/// Alternates SIGSTOP and SIGCONT until dropped, so that a process is paused half of the time.
#[derive(Debug)]
pub struct HalfStopped {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    _watch: ResumeWatch,
}

impl HalfStopped {
    /// Starts pausing the child `pid`. No other code may reap it meanwhile.
    ///
    /// # Errors
    /// If the watchdog's shell cannot be started.
    pub fn start(pid: Pid) -> Result<Self> {
        let watch = ResumeWatch::start(&[pid.as_raw_nonzero().get()])?;
        let over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&over);
        let thread = thread::spawn(move || {
            // The process is our child and is not reaped while this runs, so its PID cannot be reused.
            let send = |signal| kill_process(pid, signal);
            while !seen.load(Ordering::Relaxed) {
                let stopped = send(Signal::STOP);
                thread::sleep(HALF_PERIOD);
                if stopped.and(send(Signal::CONT)).is_err() {
                    return;
                }
                thread::sleep(HALF_PERIOD);
            }
        });
        Ok(Self { over, thread: Some(thread), _watch: watch })
    }
}

impl Drop for HalfStopped {
    fn drop(&mut self) {
        self.over.store(true, Ordering::Relaxed);
        // If the thread panicked, the watchdog still resumes the node.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Waits up to `limit` for a process to exit, and returns whether it did. It need not be our child.
pub fn await_end(pid: i32, limit: Duration) -> bool {
    let since = Instant::now();
    // A zombie counts as exited.
    while Status::of(pid).is_some_and(|status| !status.has_ended()) {
        if limit < since.elapsed() {
            return false;
        }
        thread::sleep(EXIT_POLL_INTERVAL);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_tables_are_parsed() {
        assert_eq!(Ticks::parse("cpu  1 2 3 4 5 6 7 8 9 10\ncpu0 1 1\n"), Some(Ticks { all: 36, stolen: 8 }));
        let snmp = "Tcp: InSegs OutSegs\nTcp: 5 6\nUdp: InDatagrams NoPorts OutDatagrams\nUdp: 7 8 9\n";
        let counters =
            [("Udp:", "OutDatagrams"), ("Tcp:", "OutSegs"), ("Udp:", "Others"), ("Ip:", "FragCreates")];
        assert_eq!(counters.map(|(protocol, name)| snmp_counter(snmp, protocol, name)), [9, 6, 0, 0]);
    }
    use std::net::UdpSocket;

    #[test]
    fn the_owner_of_a_port_is_known_and_a_stranger_is_never_signalled() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let own = std::process::id() as i32;
        assert!(owns_udp_port(own, address));
        assert!(!owns_udp_port(1, address) || own == 1);
        assert!(signal(own, address, Signal::STOP).is_err(), "never itself");
        let mut stranger = Command::new("sleep").arg("60").spawn().unwrap();
        let refused = signal(stranger.id() as i32, address, Signal::KILL);
        stranger.kill().unwrap();
        stranger.wait().unwrap();
        assert!(refused.unwrap_err().to_string().contains("does not own the port"));
        assert!(!owns_udp_port(own, SocketAddr::from(([203, 0, 113, 1], address.port()))), "another host");
    }

    #[test]
    fn the_owner_of_a_port_is_known_while_other_sockets_close() {
        let bind = |count| Vec::from_iter((0..count).map(|_| UdpSocket::bind("127.0.0.1:0").unwrap()));
        let sockets = bind(100);
        let is_owned =
            |socket: &UdpSocket| owns_udp_port(std::process::id() as i32, socket.local_addr().unwrap());
        std::thread::scope(|scope| {
            let checks = scope.spawn(|| sockets.iter().cycle().take(1_000).all(is_owned));
            while !checks.is_finished() {
                drop(bind(20));
            }
            assert!(checks.join().unwrap());
        });
    }

    #[test]
    fn only_interface_addresses_are_local() {
        let table = "+-- 10.0.0.0/24 2 0 2\n |-- 10.0.0.1\n /32 link UNICAST\n |-- 10.0.0.12\n /32 host LOCAL\n\
                     fd000000000000000000000000000002 04 40 00 82 eth0";
        let addresses = ["10.0.0.12", "fd00::2", "10.0.0.1", "10.0.0.0", "fd00::3"];
        assert_eq!(
            addresses.map(|ip| lists_as_local(table, ip.parse().unwrap())),
            [true, true, false, false, false]
        );
    }

    #[test]
    fn processor_time_and_load_can_be_read() {
        assert!(processor_seconds().is_some());

        assert!(load_average().is_some());
    }
}
