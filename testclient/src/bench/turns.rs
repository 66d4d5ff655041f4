//! Suspends the clusters that wait for their turn. Fifteen idle nodes would take a fifth of a core from the one that is measured.

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// Failure timeouts longer than the other clusters' turns, so that Violet does not treat the pause as a fault.
const LONG_TIMEOUTS: [&str; 2] = ["suspect-after-ms=30000", "fence-after-ms=25000"];

/// Adds [`LONG_TIMEOUTS`] to the user's settings, unless they set one of those or there is only one node.
pub fn with_long_timeouts(settings: &[String], nodes: usize) -> Vec<String> {
    let is_set = |own: &&str| settings.iter().any(|it| it.split('=').next() == own.split('=').next());
    let applies = 1 < nodes && !LONG_TIMEOUTS.iter().any(is_set);
    settings.iter().cloned().chain(LONG_TIMEOUTS.into_iter().filter(|_| applies).map(String::from)).collect()
}

/// Resumes these child processes, runs `work` once they are ready, and pauses them. A single server is never paused,
/// because it uses little CPU when idle.
pub fn take<T>(
    pids: &[u32],
    await_ready: impl FnOnce() -> Result<()>,
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    if pids.len() < 2 {
        return work();
    }
    signal(pids, Signal::CONT)?;
    await_ready().context("the cluster is not ready for its turn")?;
    let result = work()?;
    signal(pids, Signal::STOP).map(|()| result)
}

fn signal(pids: &[u32], signal: Signal) -> Result<()> {
    let mut pids = pids.iter().filter_map(|pid| Pid::from_raw(pid.cast_signed()));
    pids.try_for_each(|pid| kill_process(pid, signal)).context("cannot suspend or resume a server")
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{WaitOptions, waitpid};

    #[test]
    fn a_cluster_runs_only_during_its_turn() {
        let children = [(); 2].map(|()| std::process::Command::new("sleep").arg("60").spawn().unwrap());
        let change = |options| waitpid(Some(Pid::from_child(&children[1])), options).unwrap().unwrap().1;
        let pids = children.each_ref().map(std::process::Child::id);
        take(&pids, || Ok(()), || Ok(())).unwrap();
        assert!(change(WaitOptions::UNTRACED).stopped());
        assert!(take(&pids, || Ok(()), || Ok(change(WaitOptions::CONTINUED).continued())).unwrap());
        children.into_iter().for_each(|mut child| _ = child.kill().and(child.wait()));
    }

    #[test]
    fn the_timeouts_of_the_user_stay() {
        assert_eq!(with_long_timeouts(&[], 3), LONG_TIMEOUTS);
        assert_eq!(with_long_timeouts(&["suspect-after-ms=900".into()], 3), ["suspect-after-ms=900"]);
    }
}
