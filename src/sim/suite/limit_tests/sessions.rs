//! Sessions free counter results and strict completion records, and their delayed duplicates stay rejected.

use super::*;

/// The sequence number of the first increment, which is high enough for strict mode to track the session.
const FIRST: u32 = 100;
const KEYS: u32 = 64;

fn counter(number: u32) -> Key {
    key_of(&format!("k{}", number % KEYS))
}

impl Cluster {
    /// Sends increments, each of which acknowledges those before it. Returns how many are executed.
    fn count_up(&mut self, via: usize, numbers: impl Iterator<Item = u32>) -> u64 {
        let executed = |it: &Self| {
            it.0.living().iter().map(|node| it.count(*node, Metric::WritesCoordinated)).sum::<u64>()
        };
        let before = executed(self);
        for number in numbers {
            self.ask(via, increment(in_session(FIRST + number), counter(number)));
            self.0.run_for(Duration::from_millis(1));
        }
        self.0.run_for(Duration::from_millis(100));
        executed(self) - before
    }
}

#[test]
fn a_connection_frees_its_results_and_records_on_every_replica() {
    for mode in [DEFAULT, STRICT, BACKUPS] {
        let mut cluster = Cluster::new(3, mode);
        let sets: String = (0..20).map(|key| format!("set n{key} 0 0 1 noreply\r\n0\r\n")).collect();
        let increments: String = (0..4_000).map(|it| format!("incr n{} 1\r\n", it % 20)).collect();
        let connection = cluster.0.send_memcached(0, (sets + &increments).as_bytes());
        cluster.0.run_for(Duration::from_secs(8));
        let expected: String = (0..4_000).map(|it| format!("{}\r\n", it / 20 + 1)).collect();
        assert!(cluster.0.sessions[connection].received == expected.as_bytes(), "{mode:?}");
        for node in (0..3).map(|node| cluster.node(node)) {
            let records = if mode == DEFAULT { 0 } else { node.protocol().completion_bytes() };
            let bytes = [node.replica().numbers.bytes(), records];
            assert!(bytes.iter().all(|bytes| *bytes < 4_000), "{mode:?}: {bytes:?}");
        }
    }
}

/// Three of four nodes run, and each counter is incremented once. After the event, returns whether a delayed duplicate of
/// those increments executes. New ones must.
fn repeats_after(mode: &[(&str, &str)], bugs: Bugs, event: impl FnOnce(&mut World)) -> bool {
    let plan = Cluster::plan(&[mode, &[("reply-window-ms", "30000")]].concat(), bugs);
    let mut cluster = Cluster::with_plans(vec![plan; 4], 3);
    cluster.0.found_configuration();
    assert_eq!(cluster.count_up(0, 0..KEYS), u64::from(KEYS));
    event(&mut cluster.0);
    cluster.0.run_for(Duration::from_secs(5));
    // In the default mode, a coordinator counts the unacknowledged last one when it resumes it.
    let repeated = cluster.count_up(0, 0..KEYS - 1);
    assert_eq!(cluster.count_up(0, KEYS..2 * KEYS), u64::from(KEYS), "{mode:?}");
    0 < repeated
}

fn join(world: &mut World) {
    world.join(3, 0);
    world.run_for(Duration::from_secs(6));
}

fn restart_all(world: &mut World) {
    let nodes = world.living();
    nodes.iter().for_each(|node| world.stop(*node));
    nodes.iter().for_each(|node| world.start(*node));
    world.run_for(Duration::from_secs(3));
}

#[test]
fn acknowledged_increments_stay_rejected_after_a_failover() {
    for mode in [DEFAULT, STRICT, BACKUPS] {
        for is_injected in [false, true] {
            let bugs = Bugs { retired_requests_run_again: is_injected && mode != DEFAULT, ..Bugs::default() };
            let event = |world: &mut World| {
                join(world);
                world.crash(1);
            };
            assert_eq!(repeats_after(mode, bugs, event), bugs.retired_requests_run_again, "{mode:?}");
        }
    }
}

#[test]
fn a_newcomer_copies_the_sessions() {
    for mode in [STRICT, BACKUPS] {
        assert!(!repeats_after(mode, Bugs::default(), join), "{mode:?}");
    }
}

#[test]
fn a_newcomer_logs_the_sessions() {
    let unreplicated = &[STRICT, &[("replicas", "1")]].concat()[..];
    for mode in [STRICT, unreplicated, BACKUPS] {
        let event = |world: &mut World| {
            join(world);
            restart_all(world);
        };
        assert!(!repeats_after(mode, Bugs::default(), event), "{mode:?}");
    }
}

#[test]
fn a_newcomer_misses_no_record_while_sessions_free_others() {
    for is_injected in [false, true] {
        let bugs = Bugs { frozen_records_are_freed: is_injected, ..Bugs::default() };
        let plan =
            Cluster::plan(&[STRICT, &[("replicas", "1"), ("reply-window-ms", "60000")]].concat(), bugs);
        let mut cluster = Cluster::with_plans(vec![plan; 2], 0);
        cluster.0.hosts[0].limits.entries_per_page = 1;
        cluster.0.join(0, 0);
        cluster.0.run_for(Duration::from_secs(3));
        // Each write acknowledges an old one in another partition.
        let write = |sequence| {
            let id = SessionId { session: 1, sequence, lag: 2_001 }.encode();
            put(u128::from_be_bytes(id.0), counter(sequence % 8))
        };
        let others = || (0..1_000).map(|number| put(number.into(), counter(number % 8)));
        for (number, datagram) in (0..).zip(others().chain((0..6_000).map(write))) {
            if number == 3_000 {
                cluster.0.join(1, 0);
            }
            cluster.ask(0, datagram);
            cluster.0.run_for(Duration::from_millis(1));
        }
        let before = cluster.count(1, Metric::WritesCoordinated);
        others().for_each(|datagram| _ = cluster.ask(0, datagram));
        assert!(0 < before);
        assert_eq!(before < cluster.count(1, Metric::WritesCoordinated), is_injected);
    }
}
