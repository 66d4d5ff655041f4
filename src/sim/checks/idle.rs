//! The invariant against metastable failures: without load and faults, the traffic between nodes returns to its idle rate.

use crate::world::World;
use violet_base::metrics::Metric;
use violet_base::metrics::traffic::FrameKind;
use violet_base::time::Duration;

/// The time that a cluster gets for it.
pub const IDLE_WITHIN: Duration = Duration::from_secs(15);
/// The period that must be quiet. Every retry has a shorter interval.
const QUIET_FOR: Duration = Duration::from_secs(1);
/// The bytes per second of heartbeats, gossip and reports: for each node, and for each of its peers.
const NODE_BYTES: u64 = 10_000;
const PEER_BYTES: u64 = 2_500;
/// One round of anti-entropy takes this much for each partition and pair of its replicas, and may fall into the period.
const COMPARISON_BYTES: u64 = 40;

/// What the living nodes have sent each other: the bytes of each kind, and their retries.
fn sent(world: &World) -> Vec<(&'static str, u64)> {
    let all =
        || world.living().into_iter().filter_map(|node| Some(&world.hosts[node].process.as_ref()?.metrics));
    let frames =
        FrameKind::ALL.map(|(kind, name)| (name, all().map(|metrics| metrics.sent(kind).bytes).sum()));
    let retries =
        [Metric::Retransmissions, Metric::ResendsAvoided, Metric::ResendsDelayed, Metric::ControlResends];
    let retries = all().flat_map(|metrics| retries.map(|metric| metrics.total(metric))).sum();
    [("retries", retries), ("bulk", world.bulk_bytes)].into_iter().chain(frames).collect()
}

/// Runs until the nodes have been idle for a period.
///
/// # Errors
/// What they sent in the last period, if that has not happened within [`IDLE_WITHIN`].
pub fn await_idle(world: &mut World) -> Result<(), String> {
    let (nodes, config) = (world.living().len() as u64, world.hosts[0].config());
    // With backups, the log cleaner sends the survivors of the last writes only after their reply window.
    let cleaning_after =
        if config.backups == 0 { Duration::ZERO } else { Duration::from_millis(config.reply_window_ms) };
    let deadline = world.now + cleaning_after + IDLE_WITHIN;
    let comparisons = (config.replicas * (config.replicas - 1)) << config.partitions_log2;
    let bytes_max = nodes * (NODE_BYTES + PEER_BYTES * nodes) + COMPARISON_BYTES * comparisons as u64;
    loop {
        let before = sent(world);
        world.run_for(QUIET_FOR);
        let period = sent(world)
            .into_iter()
            .zip(before)
            .map(|((name, after), (_, before))| (name, after.saturating_sub(before)));
        let mut period: Vec<_> = period.collect();
        if period[0].1 == 0 && period[1..].iter().map(|(_, bytes)| bytes).sum::<u64>() <= bytes_max {
            return Ok(());
        }
        if deadline <= world.now {
            period.retain(|(_, amount)| *amount != 0);
            return Err(format!(
                "idle is {bytes_max} bytes a second and no retries, but the nodes sent {period:?}"
            ));
        }
    }
}
