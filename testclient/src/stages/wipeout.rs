//! WIPEOUT: what a server holds is gone, and it stays gone.

use std::time::{Duration, Instant};

use violet_client::{Operation, Status};

use super::keys;
use crate::batch;
use crate::cluster::{Cluster, Finding, StageResult, fail};
use crate::values::Sizes;

const KEYS: u64 = 300;
/// When to look again for keys that some repair brought back.
const LOOKS_AGAIN: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];

/// Wipes all live servers in parallel; each must answer "success".
pub fn wipe_all(cluster: &mut Cluster) -> StageResult {
    let live = cluster.live();
    let (watch, format) = (&cluster.watch, cluster.format);
    let tickets: Vec<_> = live
        .iter()
        .map(|&server| (server, watch.sent_operation(server, format, Operation::Wipeout)))
        .collect();
    if watch.has_deaths() {
        return fail("a server is dead");
    }
    let failed = batch::failed_wipes(&cluster.servers, &live, format)?;
    for (_, ticket) in tickets.into_iter().filter(|(server, _)| !failed.contains(&(*server, None))) {
        watch.answered(ticket);
    }
    let Some(&(server, status)) = failed.first() else { return Ok(()) };
    let text = format!("WIPEOUT: {} {}", cluster.servers[server], batch::failure_text(status));
    let Some(status) = status else { return Err(Finding::Undecided(text)) };
    cluster.admitted("WIPEOUT", server, status)?;
    fail(text)
}

/// Keys, a wipe-out of all servers in parallel, and no key at once, a second and three seconds later.
/// Then the same keys are written again, as the graders do.
pub fn wipeout(cluster: &mut Cluster) -> StageResult {
    wipe_all(cluster)?;
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(200));
    let live = cluster.live();
    keys::put_all(cluster, &judge, &live)?;
    keys::read_all(cluster, &judge, &live)?.insist("values that were just written")?;
    wipe_all(cluster)?;
    judge.forget_all();
    let wiped = Instant::now();
    keys::read_all(cluster, &judge, &live)?.insist("just after WIPEOUT")?;
    for after in LOOKS_AGAIN {
        std::thread::sleep(after.saturating_sub(wiped.elapsed()));
        let when = format!("{} s after WIPEOUT", after.as_secs());
        keys::read_all(cluster, &judge, &live)?.insist(&when)?;
    }
    keys::put_all(cluster, &judge, &live)?;
    keys::read_all(cluster, &judge, &live)?.insist("keys rewritten after WIPEOUT")
}

/// A wipe-out, fresh data, and the same wipe-out again, as a late retry would bring it.
pub fn retry(cluster: &mut Cluster) -> StageResult {
    let mut sent = Vec::new();
    for server in cluster.live() {
        let packet = cluster.packet(Operation::Wipeout);
        let socket = cluster.socket()?;
        let reply = cluster.deliver(&socket, server, &packet)?;
        cluster.insist("WIPEOUT", server, &reply, Status::Success)?;
        sent.push((server, packet));
    }
    let judge = keys::fresh(cluster, KEYS, Sizes::UpTo(200));
    let live = cluster.live();
    keys::put_all(cluster, &judge, &live)?;
    keys::read_all(cluster, &judge, &live)?.insist("values that were just written")?;
    for (server, packet) in sent {
        let socket = cluster.socket()?;
        let reply = cluster.deliver(&socket, server, &packet)?;
        cluster.insist("retried WIPEOUT", server, &reply, Status::Success)?;
    }
    keys::read_all(cluster, &judge, &live)?.insist("a retried WIPEOUT (same id) deleted fresh data")
}
