//! WIPEOUT: what a server holds is gone, and it stays gone.

use std::time::{Duration, Instant};

use violet_client::{Operation, Status};

use super::{keys, storage};
use crate::session::cluster::{Cluster, Finding, StageResult, fail, precondition};
use crate::session::watch;
use violet_measure::batch;
use violet_measure::load::{Ask, Call};
use violet_measure::values::Sizes;

const KEYS: u64 = 300;
/// The times after a WIPEOUT at which to check that repair has not resurrected keys.
const RECHECK_DELAYS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];

/// Wipes all live servers in parallel; each must answer "success".
pub fn wipe_all(cluster: &mut Cluster) -> StageResult {
    let (live, format) = (cluster.live(), cluster.format);
    let (mut queue, mut failed) = (live.iter(), Vec::new());
    watch::run_batch(
        Some(&cluster.watch),
        &cluster.servers,
        format,
        &batch::wipe_waits(format),
        live.len().max(1),
        |_| queue.next().map(|&server| (Call { server, ask: Ask::Wipeout }, server)),
        |server, end| failed.extend((end.status() != Some(Status::Success)).then(|| (server, end.status()))),
    )?;
    if cluster.watch.has_deaths() {
        return fail("a server is dead");
    }
    let Some(&(server, status)) = failed.first() else { return Ok(()) };
    let text = format!("WIPEOUT: {} {}", cluster.servers[server], batch::failure_text(status));
    let Some(status) = status else { return Err(Finding::Undecided(text)) };
    cluster.admitted("WIPEOUT", server, status)?;
    fail(text)
}

/// Stores keys, wipes all servers in parallel, and checks that the keys are gone after 0, 1 and 3 s. Then rewrites the
/// same keys, as the graders do.
pub fn wipeout(cluster: &mut Cluster) -> StageResult {
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(200));
    let live = cluster.live();
    storage::prepare(cluster, &judge, &live)?;
    wipe_all(cluster)?;
    judge.forget_all();
    let wiped = Instant::now();
    keys::read_all(cluster, &judge, &live)?.insist("just after WIPEOUT")?;
    for after in RECHECK_DELAYS {
        std::thread::sleep(after.saturating_sub(wiped.elapsed()));
        let when = format!("{} s after WIPEOUT", after.as_secs());
        keys::read_all(cluster, &judge, &live)?.insist(&when)?;
    }
    keys::put_all(cluster, &judge, &live).map_err(|finding| finding.during("after WIPEOUT"))?;
    keys::read_all(cluster, &judge, &live)?.insist("keys rewritten after WIPEOUT")
}

/// Checks that a late retry of a WIPEOUT does not delete data written since the original.
pub fn retry(cluster: &mut Cluster) -> StageResult {
    let mut sent = Vec::new();
    for server in cluster.live() {
        let packet = cluster.packet(Operation::Wipeout);
        let socket = cluster.socket()?;
        let reply = cluster.deliver(&socket, server, &packet)?;
        precondition("wipeout", cluster.insist("WIPEOUT", server, &reply, Status::Success))?;
        sent.push((server, packet));
    }
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(200));
    let live = cluster.live();
    storage::prepare(cluster, &judge, &live)?;
    for (server, packet) in sent {
        let socket = cluster.socket()?;
        let reply = cluster.deliver(&socket, server, &packet)?;
        cluster.insist("retried WIPEOUT", server, &reply, Status::Success)?;
    }
    keys::read_all(cluster, &judge, &live)?.insist("a retried WIPEOUT (same id) deleted fresh data")
}
