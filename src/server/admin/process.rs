//! The standard `process_*` metrics of Prometheus client libraries, from `/proc`. Other systems have none.

use parking_lot::Mutex;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;

/// The unit of the times in `/proc`, which Linux fixes for user space.
const TICKS_PER_SECOND: f64 = 100.0;

/// The process metrics for `/metrics`. A figure that cannot be read is left out.
pub(super) fn text() -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let (stat, status) = (read("/proc/self/stat"), read("/proc/self/status"));
    let seconds = |field| Some(stat_field(&stat, field)? / TICKS_PER_SECOND);
    let cpu = seconds(14).zip(seconds(15)).map(|(user, system)| user + system);
    let started = named(&read("/proc/stat"), "btime ").zip(seconds(22)).map(|(boot, since)| boot + since);
    let bytes = |name| Some(named(&status, name)? * 1024.0);
    // The listing has a descriptor of its own.
    let open = fs::read_dir("/proc/self/fd").ok().map(|entries| entries.count().saturating_sub(1) as f64);
    let limit = open.and(getrlimit(Resource::Nofile).current).map(|limit| limit as f64);
    [
        ("cpu_seconds_total", "counter", "User and system CPU time.", cpu),
        (
            "wakeups_total",
            "counter",
            "Times that a thread has slept and woken (voluntary context switches).",
            wakeups(),
        ),
        (
            "run_queue_seconds_total",
            "counter",
            "Time that runnable threads have waited for a CPU, summed over the threads.",
            run_queue_seconds(),
        ),
        ("resident_memory_bytes", "gauge", "Resident set size.", bytes("VmRSS:")),
        ("virtual_memory_bytes", "gauge", "Size of the address space.", bytes("VmSize:")),
        ("open_fds", "gauge", "Open file descriptors.", open),
        ("max_fds", "gauge", "Limit on open file descriptors.", limit),
        ("threads", "gauge", "Threads of the process.", named(&status, "Threads:")),
        ("start_time_seconds", "gauge", "Unix time at which the process started.", started),
    ]
    .into_iter()
    .filter_map(|(name, kind, help, value)| {
        Some(format!(
            "# HELP process_{name} {help}\n# TYPE process_{name} {kind}\nprocess_{name} {}\n",
            value?
        ))
    })
    .collect()
}

/// The process's CPU time and resident memory, for STATS. A test client on another host has no other way to learn them.
pub(crate) fn usage() -> violet_stats::Process {
    /// It reveals a restart, which a PID in a container does not. JSON's readers keep 53 bits.
    static INSTANCE: std::sync::LazyLock<u64> =
        std::sync::LazyLock::new(|| std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64);
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    violet_stats::Process {
        cpu_ns: (cpu.tv_sec * 1_000_000_000 + cpu.tv_nsec) as u64,
        instance: Some(*INSTANCE),
        resident_bytes: named(&status, "VmRSS:").map(|kib| kib as u64 * 1024),
    }
}

fn wakeups() -> Option<f64> {
    static COUNTER: Mutex<ThreadSum> = Mutex::new(ThreadSum::new());
    COUNTER.lock().update(by_thread("status", |status| named(status, "voluntary_ctxt_switches:")))
}

fn run_queue_seconds() -> Option<f64> {
    static COUNTER: Mutex<ThreadSum> = Mutex::new(ThreadSum::new());
    let nanos =
        COUNTER.lock().update(by_thread("schedstat", |times| times.split(' ').nth(1)?.parse().ok()))?;
    Some(nanos / 1e9)
}

/// A figure from a file of each thread, by thread ID.
fn by_thread(file: &str, parse: fn(&str) -> Option<f64>) -> BTreeMap<OsString, f64> {
    let tasks = fs::read_dir("/proc/self/task").into_iter().flatten().flatten();
    tasks
        .filter_map(|task| {
            Some((task.file_name(), parse(&fs::read_to_string(task.path().join(file)).ok()?)?))
        })
        .collect()
}

/// The sum of a per-thread counter. `/proc` loses the count of a thread that ends, but the sum must neither fall nor
/// stall.
struct ThreadSum {
    total: f64,
    last: BTreeMap<OsString, f64>,
}

impl ThreadSum {
    const fn new() -> Self {
        Self { total: 0.0, last: BTreeMap::new() }
    }

    fn update(&mut self, now: BTreeMap<OsString, f64>) -> Option<f64> {
        let growth =
            now.iter().map(|(thread, count)| (count - self.last.get(thread).unwrap_or(&0.0)).max(0.0));
        self.total += growth.reduce(|a, b| a + b)?;
        self.last = now;
        Some(self.total)
    }
}

/// A field by its number in proc_pid_stat(5). The second is the program's name, which may contain anything.
fn stat_field(stat: &str, number: usize) -> Option<f64> {
    stat.rsplit_once(')')?.1.split_whitespace().nth(number - 3)?.parse().ok()
}

/// The number after a name that begins a line.
fn named(text: &str, name: &str) -> Option<f64> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_name_does_not_shift_the_fields() {
        let stat = "7 (a) b (c) S 1 7 7 0 -1 4194560 9 0 0 0 250 50 0 0 20 0 6 0 1234 8192 2";
        assert_eq!(
            [14, 15, 22, 30].map(|it| stat_field(stat, it)),
            [Some(250.0), Some(50.0), Some(1234.0), None]
        );
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_process_has_all_figures() {
        let (text, now) = (text(), std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64());
        let value = |name: &str| named(&text, &format!("process_{name} ")).unwrap();
        assert!((now - 86_400.0..now + 2.0).contains(&value("start_time_seconds")), "{text}");
        assert!(
            1e6 < value("resident_memory_bytes")
                && value("resident_memory_bytes") < value("virtual_memory_bytes")
        );
        assert!(0.0 <= value("run_queue_seconds_total"));
        assert!(3.0 <= value("open_fds") && value("open_fds") < value("max_fds"), "{text}");
        assert!(1.0 <= value("threads") && 0.0 <= value("cpu_seconds_total"), "{text}");
    }

    #[test]
    fn a_sum_keeps_growing_after_a_thread_ends() {
        let mut sum = ThreadSum::new();
        assert_eq!(sum.update([("1".into(), 5.0), ("2".into(), 90.0)].into()), Some(95.0));
        assert_eq!(sum.update(BTreeMap::new()), None);
        assert_eq!(sum.update([("1".into(), 7.0)].into()), Some(97.0));
    }
}
