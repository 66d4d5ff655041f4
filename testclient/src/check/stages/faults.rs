//! The stages `crash` and `suspend`: acknowledged writes must survive when servers are killed or paused under load.
//!
//! Each client writes keys of its own and reads any. They ask only servers that are to survive, as a client with a list
//! of live servers would. The first server of the list is never touched.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use super::{identity, keys, storage};
use crate::servers::given::{GivenServers, Obstacle};
use crate::session::cluster::{Cluster, Finding, StageResult, fail, precondition};
use crate::session::judge::Judge;
use crate::session::judge::traffic::{Kind, Traffic};
use crate::settings::KillMode;
use violet_measure::load::Plan;
use violet_measure::values::Sizes;

const CLIENTS: usize = 8;
const KEYS: u64 = 480;
/// How long the load runs before the fault, and at least how long after a crash.
const LOAD_BEFORE: Duration = Duration::from_secs(1);
const LOAD_AFTER: Duration = Duration::from_secs(3);
/// How long the members may take to agree which of them are alive.
const AGREEMENT: Duration = Duration::from_secs(10);
const AGREEMENT_POLL: Duration = Duration::from_millis(200);
/// How long reads through resumed servers go on, from the moment they resume.
const READS_AFTER_RESUME: Duration = Duration::from_secs(3);

/// Stores fresh keys through `via`, and returns their judge.
fn written_keys(cluster: &mut Cluster, via: &[usize]) -> Result<Arc<Judge>, Finding> {
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(1_000));
    storage::prepare(cluster, &judge, via)?;
    Ok(Arc::new(judge))
}

/// Lets clients write and read through `via` while `fault` happens, and judges what they read.
fn under_load<T>(
    cluster: &mut Cluster,
    judge: &Arc<Judge>,
    via: &[usize],
    when: &str,
    fault: impl FnOnce(&mut Cluster) -> Result<T, Finding>,
) -> Result<T, Finding> {
    let plan = Plan {
        servers: cluster.servers.clone(),
        format: cluster.format,
        waits: cluster.waits(),
        clients: CLIENTS,
        rest: Duration::ZERO,
        window: None,
        overload_restarts_max: 10,
        redraw_server: false,
        seed: cluster.random.next(),
    };
    let kind = Kind {
        clients: CLIENTS,
        rest: Duration::ZERO,
        numbers: 0..KEYS,
        more: 0..0,
        removes: false,
        via: via.to_vec(),
        split: None,
        seed: cluster.random.next(),
    };
    let traffic = Traffic::start(plan, judge, &kind)?;
    let outcome = fault(cluster);
    let tally = traffic.stop()?;
    let outcome = outcome?;
    let seen = judge.seen().clone();
    cluster.note(format!(
        "load: {} requests, {} unanswered, errors by code {:?}, max {:.0} ms; {} correct reads of own writes",
        tally.counts().sent,
        tally.counts().timed_out,
        tally.errors(cluster.format),
        tally.latency_ms(100.0),
        seen.right,
    ));
    seen.insist(when)?;
    Ok(outcome)
}

/// Picks random live servers to fail, but never the first.
fn victims(cluster: &mut Cluster) -> Result<Vec<usize>, Finding> {
    let mut candidates: Vec<usize> = cluster.live().into_iter().filter(|&server| server != 0).collect();
    let count = cluster.options.fault_nodes.unwrap_or(if cluster.servers.len() < 5 { 1 } else { 2 });
    if count == 0 || candidates.len() < count {
        let have = candidates.len();
        return Err(Finding::Skip(format!("needs {count} servers besides the first, but there are {have}")));
    }
    for index in 0..count {
        let other = index + cluster.random.below(candidates.len() - index);
        candidates.swap(index, other);
    }
    candidates.truncate(count);
    Ok(candidates)
}

fn names(cluster: &Cluster, servers: &[usize]) -> String {
    servers.iter().map(|&server| cluster.servers[server].to_string()).collect::<Vec<_>>().join(", ")
}

/// Waits until all servers in `on` report `expected` members. Returns the time since `since`, or zero if they lack the
/// command.
fn agreement(
    cluster: &mut Cluster,
    on: &[usize],
    expected: usize,
    since: Instant,
) -> Result<Duration, Finding> {
    loop {
        let wrong = match identity::counts(cluster) {
            Ok(counts) => {
                let wrong = counts.into_iter().filter(|(server, _)| on.contains(server));
                wrong.filter(|&(_, count)| usize::try_from(count) != Ok(expected)).collect::<Vec<_>>()
            }
            Err(Finding::Skip(_)) => return Ok(Duration::ZERO),
            Err(other) => return Err(other),
        };
        let Some(&(server, count)) = wrong.first() else { return Ok(since.elapsed()) };
        if AGREEMENT < since.elapsed() {
            let seconds = AGREEMENT.as_secs();
            let place = cluster.servers[server];
            return fail(format!(
                "{seconds} s later {place} reports {count} members, expected {expected} ({} servers are wrong)",
                wrong.len()
            ));
        }
        thread::sleep(AGREEMENT_POLL);
    }
}

/// Kills servers under load.
pub fn crash(cluster: &mut Cluster) -> StageResult {
    let victims = victims(cluster)?;
    let mode = cluster.options.kill_mode;
    // Servers of some course years do not support GETPID.
    let pids = identity::pids(cluster).unwrap_or_default();
    let given = given_servers(cluster, pids);
    if mode == KillMode::Kill9 {
        given.check_local(&victims).map_err(finding)?;
    }
    let survivors: Vec<usize> =
        cluster.live().into_iter().filter(|server| !victims.contains(server)).collect();
    let judge = written_keys(cluster, &survivors)?;
    let agreed = under_load(cluster, &judge, &survivors, "while servers died", |cluster| {
        thread::sleep(LOAD_BEFORE);
        if cluster.stop.is_set() {
            return Err(Finding::Undecided("interrupted".to_owned()));
        }
        let since = Instant::now();
        for &victim in &victims {
            let ended = match mode {
                KillMode::Kill9 => given.kill(&[victim]),
                KillMode::Shutdown => given.shut_down(&[victim]),
            };
            // A server that is slow to end must not be reported as an unexpected death later.
            if !matches!(ended, Err(Obstacle::OutOfReach(_))) {
                cluster.killed.push(victim);
            }
            ended.map_err(finding)?;
            cluster.crashed.push((cluster.servers[victim], since));
        }
        cluster.note(format!("killed {} ({mode:?})", names(cluster, &victims)));
        let agreed = agreement(cluster, &survivors, survivors.len(), since)?;
        thread::sleep(LOAD_AFTER.saturating_sub(since.elapsed()));
        Ok(agreed)
    })?;
    cluster.note(format!("members agreed after {:.1} s", agreed.as_secs_f64()));
    keys::read_all(cluster, &judge, &survivors)?.insist("after servers died")?;
    keys::put_all(cluster, &judge, &survivors)?;
    keys::read_all(cluster, &judge, &survivors)?.insist("written again after servers died")
}

fn given_servers(cluster: &Cluster, pids: BTreeMap<usize, i32>) -> GivenServers {
    GivenServers::new(cluster.servers.clone(), cluster.format, pids)
}

/// Skips the stage if the fault cannot be injected from here, and fails it if the server did not comply.
fn finding(obstacle: Obstacle) -> Finding {
    match obstacle {
        Obstacle::OutOfReach(text) => Finding::Skip(text),
        Obstacle::Defied(text) => Finding::Fail(text),
    }
}

/// Stops servers under load, resumes them, and reads through them at once.
pub fn suspend(cluster: &mut Cluster) -> StageResult {
    let victims = victims(cluster)?;
    let pids = precondition("pid", identity::pids(cluster))?;
    let mut given = given_servers(cluster, pids);
    given.check_local(&victims).map_err(finding)?;
    let everyone = cluster.live();
    let survivors: Vec<usize> = everyone.iter().copied().filter(|server| !victims.contains(server)).collect();
    let judge = written_keys(cluster, &survivors)?;
    cluster.note(format!("paused {}", names(cluster, &victims)));
    let pause = Duration::from_secs(cluster.options.suspend_seconds);
    under_load(cluster, &judge, &survivors, "while servers were paused", |cluster| {
        thread::sleep(LOAD_BEFORE);
        let since = Instant::now();
        given.stop(&victims).map_err(finding)?;
        // Paused servers cannot reply, so treat them as killed until they resume.
        cluster.killed.extend(&victims);
        let agreed = match pause < AGREEMENT {
            true => Ok(None),
            false => agreement(cluster, &survivors, survivors.len(), since).map(Some),
        };
        if agreed.is_ok() {
            cluster.stop.sleep(pause.saturating_sub(since.elapsed()));
        }
        cluster.killed.retain(|server| !victims.contains(server));
        if let Some(agreed) = agreed? {
            cluster.note(format!("members agreed after {:.1} s", agreed.as_secs_f64()));
        }
        Ok(())
    })?;
    keys::read_all(cluster, &judge, &survivors)?.insist("before the paused servers resume")?;
    given.resume()?;
    after_resume(cluster, &judge, &victims, &everyone)
}

fn after_resume(cluster: &mut Cluster, judge: &Judge, victims: &[usize], everyone: &[usize]) -> StageResult {
    let resumed = Instant::now();
    let mut silent = 0;
    while resumed.elapsed() < READS_AFTER_RESUME {
        let seen = keys::read_all(cluster, judge, victims)?;
        silent += seen.without_value();
        // Timeouts and errors are acceptable while a server catches up, but a stale or missing value never is.
        if seen.fault_text().is_some() {
            seen.insist("through a server that has just resumed")?;
        }
    }
    let agreed = agreement(cluster, everyone, everyone.len(), resumed)?;
    cluster.note(format!(
        "members agreed at most {:.1} s after the resume; {silent} reads through resumed servers got no value at first",
        agreed.as_secs_f64()
    ));
    keys::read_all(cluster, judge, everyone)?.insist("after the resume")?;
    keys::put_all(cluster, judge, victims)?;
    keys::read_all(cluster, judge, everyone)?.insist("written through resumed servers")
}
