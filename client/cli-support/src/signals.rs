//! Signal dispositions that a process inherits, and system calls that a signal interrupts.
//!
//! A shell ignores SIGINT in its background jobs, and `nohup` ignores SIGHUP. A program must not catch those signals.

use std::io;

/// The default signal of `kill`. It targets one process, so parents do not ignore it to shield their children.
const SIGTERM: i32 = 15;

/// The subset of `signals` that the process may catch: SIGTERM, and any that is not ignored.
#[must_use]
pub fn heeded(signals: &[i32]) -> Vec<i32> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    signals.iter().copied().filter(|signal| *signal == SIGTERM || !is_ignored(*signal, &status)).collect()
}

/// Repeats a system call that fails with `EINTR`. Linux never restarts a receive that has a timeout, and even an ignored
/// SIGCHLD interrupts one while another thread is starting a process.
///
/// # Errors
/// The call's first other error.
pub fn uninterrupted<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

/// Whether the `SigIgn` mask in this `/proc/PID/status` text has the signal; false if there is no mask.
fn is_ignored(signal: i32, status: &str) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_interrupted_call_is_repeated() {
        let mut kinds = [io::ErrorKind::Interrupted, io::ErrorKind::TimedOut].into_iter();
        let result: io::Result<()> = uninterrupted(|| Err(kinds.next().unwrap().into()));
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
    }

    #[test]
    fn the_kernels_mask_counts_signals_from_one() {
        let status = "Name:\tviolet\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001002\n";
        let ignored: Vec<i32> = (1..=64).filter(|signal| is_ignored(*signal, status)).collect();
        assert_eq!(ignored, [2, 13]);
        assert!(!is_ignored(2, ""));
    }
}
