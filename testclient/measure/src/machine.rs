//! What this program knows about the machine it runs on: its own processor time, the load average,
//! and the processes of servers on loopback. All from `/proc`; elsewhere the answer is "unknown".
//!
//! A signal goes only to a process that owns the UDP port of the server that reported it.

use std::fs;
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, kill_process};
use violet_cli_support::process::Status;

pub use rustix::process::Signal;

/// How often a process is looked at that shall end.
const END_LOOK: Duration = Duration::from_millis(20);
/// How long a process stands still and runs, in turn, that does both.
const HALF_PERIOD: Duration = Duration::from_millis(10);

/// Seconds of processor time that this process has used so far.
pub fn processor_seconds() -> Option<f64> {
    Status::of(std::process::id() as i32).map(|own| own.processor_seconds)
}

/// Processor time that these processes have used so far, in nanoseconds, all their threads together; `None` where the
/// kernel does not tell. Threads that have ended are not in it, also when they end just now; nodes have none.
pub fn processor_nanos(pids: &[u32]) -> Option<u64> {
    let of_thread = |entry: fs::DirEntry| -> Option<u64> {
        let text = fs::read_to_string(entry.path().join("schedstat")).ok()?;
        text.split(' ').next()?.parse().ok()
    };
    let of_process = |pid: &u32| -> Option<u64> {
        let threads = fs::read_dir(format!("/proc/{pid}/task")).ok()?;
        threads.filter_map(|entry| of_thread(entry.ok()?)).reduce(|sum, nanos| sum + nanos)
    };
    pids.iter().map(of_process).sum()
}

/// The number after `label` in a file such as `/proc/PID/io`.
pub fn proc_number(path: &str, label: &str) -> Option<u64> {
    fs::read_to_string(path).ok()?.split_once(label)?.1.split_whitespace().next()?.parse().ok()
}

/// The same in MiB, for files that count in KiB, such as `/proc/PID/status`.
pub fn proc_mib(path: &str, label: &str) -> Option<f64> {
    proc_number(path, label).map(|kib| kib as f64 / 1024.0)
}

/// The one-minute load average.
pub fn load_average() -> Option<f64> {
    fs::read_to_string("/proc/loadavg").ok()?.split(' ').next()?.parse().ok()
}

/// Whether a process of this id exists.
pub fn process_exists(pid: i32) -> bool {
    0 < pid && fs::metadata(format!("/proc/{pid}")).is_ok()
}

/// Whether the process has a UDP socket bound to this address, or to its port on every address.
pub fn owns_udp_port(pid: i32, address: SocketAddr) -> bool {
    let inodes = udp_inodes(address.port());
    let Ok(entries) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    entries.flatten().any(|entry| {
        fs::read_link(entry.path()).is_ok_and(|target| {
            let target = target.to_string_lossy();
            inodes.iter().any(|inode| target == format!("socket:[{inode}]"))
        })
    })
}

fn udp_inodes(port: u16) -> Vec<String> {
    let wanted = format!(":{port:04X}");
    let tables = ["/proc/net/udp", "/proc/net/udp6"];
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

/// Sends a signal to the process behind a server, after making sure that it is that.
///
/// # Errors
/// A sentence that says why the signal was not sent.
pub fn signal(pid: i32, server: SocketAddr, signal: Signal) -> Result<()> {
    ensure!(server.ip().is_loopback(), "{server} is not on loopback");
    if pid <= 1 || pid.unsigned_abs() == std::process::id() {
        bail!("{server} reports process {pid}, which cannot be a server");
    }
    ensure!(owns_udp_port(pid, server), "process {pid} does not own the port of {server}");
    let Some(process) = Pid::from_raw(pid) else { bail!("there is no process {pid}") };
    kill_process(process, signal).with_context(|| format!("cannot signal process {pid} of {server}"))
}

/// Sees to it that stopped processes go on even if this program is killed: a shell that waits for the
/// end of a pipe, which the kernel closes with us, and then sends SIGCONT.
#[derive(Debug)]
pub struct ResumeWatch {
    shell: Child,
}

impl ResumeWatch {
    /// Starts watching over these processes, before they are stopped.
    ///
    /// # Errors
    /// A sentence, when there is no shell.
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
        // The shell ends by itself once its input has; there is nothing to do if it did not.
        let _ = self.shell.wait();
    }
}

/// Stopped processes of servers. They go on when this is dropped, however the program ends.
#[derive(Debug)]
pub struct Stopped {
    processes: Vec<(i32, SocketAddr)>,
    _watch: ResumeWatch,
}

impl Stopped {
    /// Stops these processes, all or none.
    ///
    /// # Errors
    /// A sentence, when one cannot be stopped.
    pub fn stop(processes: Vec<(i32, SocketAddr)>) -> Result<Self> {
        let pids: Vec<i32> = processes.iter().map(|&(pid, _)| pid).collect();
        let stopped = Self { processes, _watch: ResumeWatch::start(&pids)? };
        stopped.processes.iter().try_for_each(|&(pid, place)| signal(pid, place, Signal::STOP))?;
        Ok(stopped)
    }

    /// Lets them go on.
    ///
    /// # Errors
    /// A sentence, when one is gone.
    pub fn resume(self) -> Result<()> {
        let results = self.processes.iter().map(|&(pid, place)| signal(pid, place, Signal::CONT));
        // All are tried before the first error counts.
        results.collect::<Vec<_>>().into_iter().collect()
    }
}

/// A process that is stopped and continued in turn, and so stands still half of the time, until this is dropped.
#[derive(Debug)]
pub struct HalfStopped {
    over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    _watch: ResumeWatch,
}

impl HalfStopped {
    /// Begins. No other code may wait for the process meanwhile.
    ///
    /// # Errors
    /// There is no shell to resume it if this program is killed.
    pub fn start(pid: Pid) -> Result<Self> {
        let watch = ResumeWatch::start(&[pid.as_raw_nonzero().get()])?;
        let over = Arc::new(AtomicBool::new(false));
        let seen = Arc::clone(&over);
        let thread = thread::spawn(move || {
            // The process is our child and is not waited for while this runs, so the id is its own.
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
        // One that panicked has ended, too; the watch resumes the node.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Waits for the end of a process that may be another's child; whether it has ended in this time.
pub fn await_end(pid: i32, limit: Duration) -> bool {
    let since = Instant::now();
    // One that its parent has not asked about yet has ended all the same.
    while Status::of(pid).is_some_and(|status| !status.has_ended()) {
        if limit < since.elapsed() {
            return false;
        }
        thread::sleep(END_LOOK);
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert!(
            signal(own, "192.0.2.1:1".parse().unwrap(), Signal::STOP)
                .unwrap_err()
                .to_string()
                .contains("loopback")
        );
    }

    #[test]
    fn processor_time_and_load_can_be_read() {
        assert!(processor_seconds().is_some());
        assert!(processor_nanos(&[std::process::id()]).is_some_and(|nanos| 0 < nanos));
        assert_eq!(processor_nanos(&[u32::MAX]), None);
        assert!(load_average().is_some());
        assert!(process_exists(std::process::id() as i32));
        assert!(!process_exists(-1));
    }
}
