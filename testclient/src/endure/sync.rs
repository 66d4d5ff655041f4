//! `durability=sync`: switching to it by a rolling restart, and running it on a slow disk.

use std::fs;
use std::time::{Duration, Instant};

use violet_client::{Client, Operation, Status};
use violet_stats::Stats;

use super::held_back::build;
use super::kept::{cut_power, directory_of, give_directories};
use super::restarts::{end, roll};
use super::trial::{Tolerance, Trial};
use crate::session::cluster::{Finding, StageResult};

/// How long the disk is slow. It outlasts `forget-after-ms`.
const SLOW_SECONDS: u64 = 15;
/// The GET latency limit: a twentieth of the fsync delay in `slow_disk.c`. It applies to p95, because a few keys share
/// their entry in the log's offset table with a pending write.
const READ_TIME_MAX: Duration = Duration::from_millis(100);
const READ_EVERY: Duration = Duration::from_millis(2);

/// A rolling restart under load goes to sync, back to buffered and to sync again. Power cuts then lose nothing.
pub fn switch(trial: &mut Trial) -> StageResult {
    cut_power(trial, None, |trial, everyone| {
        let to_sync = |trial: &mut Trial, node, when: &str| end_and_set(trial, node, when, "sync");
        let back = |trial: &mut Trial, node, when: &str| end_and_set(trial, node, when, "buffered");
        roll(trial, everyone, &[("switch", to_sync), ("switch back", back), ("second switch", to_sync)])
    })
}

fn end_and_set(trial: &mut Trial, node: usize, when: &str, durability: &str) {
    end(trial, node, when);
    let data = format!("data={}", directory_of(trial, node).display());
    trial.nodes.set(node, &[&data, &format!("durability={durability}")]);
}

/// redis/redis#990: a slow fsync stalled all requests. Here one node's fsyncs take 2 s under load.
pub fn slow_disk(trial: &mut Trial) -> StageResult {
    let everyone: Vec<usize> = (0..trial.nodes.addresses().len()).collect();
    give_directories(trial, &everyone)?;
    let library =
        build(trial.nodes.directory(), "slow_disk", include_str!("slow_disk.c")).map_err(Finding::skip)?;
    let flag = library.with_file_name("disk-is-slow");
    // Remove the previous run's flag file, if any.
    let _ = fs::remove_file(&flag);
    trial
        .nodes
        .set_environment(0, vec![("LD_PRELOAD", library.into()), ("DISK_IS_SLOW", flag.clone().into())]);
    trial.start_cluster(&everyone)?;
    trial.fill()?;
    let (traffic, lost_before) = (trial.load(&everyone)?, members_lost(trial)?);
    fs::write(&flag, "").map_err(undecided)?;
    let times = time_reads(trial, trial.seconds_or(SLOW_SECONDS))?;
    fs::remove_file(&flag).map_err(undecided)?;
    let since = Instant::now();
    let slowest = trial.end_load(traffic)?.latency_ms(100.0);
    trial.judge_load("slow disk");

    let [p50, p95] = [50, 95].map(|percent| times[times.len() * percent / 100]);
    trial.figure("GET p50 through the slow node", p50.as_secs_f64() * 1e3, "ms");
    trial.figure("GET p95 through the slow node", p95.as_secs_f64() * 1e3, "ms");
    trial.claim(p95 <= READ_TIME_MAX, || format!("GETs of unchanged keys were slow: p95 {p95:?}"));
    let has_waited = READ_TIME_MAX.as_secs_f64() * 1e3 < slowest;
    trial
        .claim(has_waited, || "no write waited for the slow disk, so the scenario tested nothing".to_owned());
    let lost = members_lost(trial)?.saturating_sub(lost_before);
    trial.claim(lost == 0, || format!("a node was declared down {lost} times"));
    trial.await_healed("fast again", &everyone);
    trial.sweep("fast again", &everyone, since, Tolerance::None)?;
    trial.check_processes();
    Ok(())
}

/// The sorted latencies of GETs through node 0, of keys that the load does not write. A failure counts as the slowest.
fn time_reads(trial: &Trial, time: Duration) -> Result<Vec<Duration>, Finding> {
    let mut client = Client::new(trial.addresses(&[0])).map_err(undecided)?;
    let (started, mut times) = (Instant::now(), Vec::new());
    for number in (trial.busy()..trial.judge.keys.count).cycle() {
        let asked = Instant::now();
        let reply = client.ask_any(Operation::Get { key: trial.judge.keys.key(number) });
        let is_answered = reply.is_ok_and(|(_, it)| matches!(it.status, Status::Success | Status::NoSuchKey));
        times.push(if is_answered { asked.elapsed() } else { time });
        if time <= started.elapsed() {
            times.sort_unstable();
            return Ok(times);
        }
        std::thread::sleep(READ_EVERY);
    }
    Err(Finding::Undecided("the load writes all keys; raise --keys".to_owned()))
}

/// How often any node has declared another down.
fn members_lost(trial: &Trial) -> Result<u64, Finding> {
    let mut client = Client::new(trial.nodes.addresses()).map_err(undecided)?;
    let lost = |node| {
        let stats = Stats::parse(&client.stats(node).map_err(undecided)?).unwrap_or_default();
        stats.counter("members_lost").ok_or_else(|| undecided("a node does not report members_lost"))
    };
    trial.nodes.addresses().into_iter().map(lost).sum()
}

fn undecided(error: impl ToString) -> Finding {
    Finding::Undecided(error.to_string())
}
