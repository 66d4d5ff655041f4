//! The metrics show what clients feel. Only lower bounds are asserted, which a slow host cannot break.

use super::{BACKUPS, Cluster, STRICT};
use crate::fixture::wait_until;
use std::time::Duration;

/// Above the bucket below, with room for a request that reaches its node late.
const STALL: Duration = Duration::from_millis(300);
const FAST: &str = "0.134217728";

fn slow_samples(cluster: &Cluster, histogram: &str) -> f64 {
    // In this order, a sample that arrives meanwhile cannot count as slow.
    let all = cluster.total(&format!("violet_{histogram}_duration_seconds_count"));
    all - cluster.total(&format!("violet_{histogram}_duration_seconds_bucket{{le=\"{FAST}\"}}"))
}

/// One member's fsync delays the writes of a few keys. The members take turns, because one may be no master's backup.
fn check_slow_fsync(count: usize, flags: &str) {
    let cluster = Cluster::healthy(count, flags);
    let before = ["commit", "fsync"].map(|histogram| slow_samples(&cluster, histogram));
    let (mut client, mut keys) = (cluster.client(), 0_u32..);
    let mut faults = (0..count).cycle().map(|member| format!("fsync{member}"));
    wait_until("slow samples", || {
        let fault = faults.next().expect("they cycle");
        cluster.set_fault(&fault, true);
        std::thread::scope(|scope| {
            scope.spawn(|| {
                std::thread::sleep(STALL);
                cluster.set_fault(&fault, false);
            });
            keys.by_ref().take(8).for_each(|key| _ = client.put(&key.to_le_bytes(), b"value", 0));
        });
        before[0] < slow_samples(&cluster, "commit") && before[1] < slow_samples(&cluster, "fsync")
    });
}

#[test]
fn a_commit_includes_the_own_fsync() {
    check_slow_fsync(1, "--data=DATA --durability=sync");
    check_slow_fsync(1, STRICT);
}

#[test]
fn a_commit_includes_the_replicas() {
    check_slow_fsync(3, "--data=DATA --durability=sync --hint-after-ms=1000");
    check_slow_fsync(3, STRICT);
}

#[test]
fn a_commit_includes_the_backups() {
    check_slow_fsync(4, &format!("{BACKUPS} --durability=sync"));
}

/// Single requests and batches are counted, whichever node answers them.
fn check_counts(count: usize, flags: &str, needs_members: bool) {
    let cluster = Cluster::healthy(count, flags);
    let mut client = cluster.client();
    let keys: Vec<[u8; 4]> = (0_u32..40).map(u32::to_le_bytes).collect();
    keys[..30].iter().for_each(|key| client.put(key, b"value", 0).expect("stored"));
    keys.iter().for_each(|key| _ = client.get(key).expect("answered"));
    let hex: Vec<String> = (0_u32..40).map(|key| format!("{:08x}", key.swap_bytes())).collect();
    let arguments = ["get-many", "--key-hex"].into_iter().chain(hex.iter().map(String::as_str));
    cluster.run(&arguments.collect::<Vec<_>>());
    let expected =
        [("read_hits_total", 60.0), ("read_misses_total", 20.0), ("commit_duration_seconds_count", 30.0)];
    for (name, count) in expected {
        let total = || cluster.total(&format!("violet_{name}"));
        wait_until(name, || count <= total());
        // A retry may count again, but the replicas must not.
        assert!(total() < 2.0 * count, "{name}: {}", total());
    }
    assert_eq!(0.0 < cluster.total("violet_remote_read_duration_seconds_count"), needs_members);
}

#[test]
fn one_node_counts_each_request_in_the_default_mode() {
    check_counts(1, "", false);
    check_counts(4, "", true);
}

#[test]
fn one_node_counts_each_request_in_the_strict_modes() {
    check_counts(3, STRICT, true);
    check_counts(4, BACKUPS, true);
}
