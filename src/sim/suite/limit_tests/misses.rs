//! One replica answers a miss only while it is complete. In each case node 2 lacks a value that the others have.

use super::batches::{batch, statuses_in};
use super::*;
use violet_sim::disk::{Harm, Spot};

const REPAIRED_WITHIN: Duration = Duration::from_secs(45);

fn get(key: Key) -> Vec<u8> {
    request(0, Operation::Get { key })
}

impl Cluster {
    /// Stores a write on these nodes only. Returns whether all had room.
    fn plant(&self, nodes: &[usize], key: Key, bytes: Option<&[u8]>) -> bool {
        let (version, value) = (
            Version { time: self.0.now.as_nanos(), writer: 1 },
            bytes.map(|bytes| Value { bytes, version: 0 }),
        );
        let write = Write { key, version, value, form: Form::Plain, request: RequestKey(0) };
        let partition = self.node(0).view().partition_of(key.as_bytes());
        nodes
            .iter()
            .all(|node| self.node(*node).replica().replace(partition, &write) == WriteOutcome::Applied)
    }

    /// Whether node 2 answers misses in all partitions without another member.
    fn answers_misses_alone(&mut self) -> bool {
        (0..400).all(|number| {
            status(&self.handle(2, CLIENT, &get(key_of(&format!("absent{number}")))))
                == Some(Status::NoSuchKey)
        })
    }

    fn assert_becomes_complete(mut self) {
        self.0.run_for(REPAIRED_WITHIN);
        assert!(self.answers_misses_alone());
    }
}

/// Node 2 must not report a miss for the key that it lacks.
fn check(settings: &[(&str, &str)], cause_gap: impl Fn(&mut Cluster) -> Key) -> Cluster {
    let plans = ["48", "48", "32"]
        .map(|mib| Cluster::plan(&[settings, &[("memory-mib", mib)]].concat(), Bugs::default()));
    let mut cluster = Cluster::with_plans(plans.into(), 3);
    let key = cause_gap(&mut cluster);
    assert!(cluster.0.hosts[2].record(&key).is_none());
    // Neither is delivered, because read repair would close the gap.
    let [single, mut batched] =
        [get(key), batch([get(key)])].map(|datagram| cluster.handle(2, CLIENT, &datagram));
    batched.retain(|(to, _)| *to == CLIENT);
    assert_ne!(status(&single), Some(Status::NoSuchKey));
    assert!(statuses_in(Format::Protobuf, &batched).is_empty());
    cluster
}

fn write_to_the_others(cluster: &mut Cluster) -> Key {
    assert!(cluster.plant(&[0, 1], key_of("k"), Some(b"v")));
    key_of("k")
}

#[test]
fn a_remote_miss_takes_one_read() {
    let mut cluster = Cluster::new(5, &[("fan-out", "1")]);
    let host = &cluster.0.hosts[0];
    let is_remote = |key: &Key| !host.preference_list(key).0[..3].contains(&host.address);
    let (key, address) =
        ((0..).map(|number| key_of(&format!("k{number}"))).find(is_remote).unwrap(), host.address);
    for datagram in [get(key), batch([get(key)])] {
        let (to, read) = cluster.handle(0, CLIENT, &datagram).remove(0);
        let replica = cluster.0.hosts.iter().position(|host| host.address == to).unwrap();
        let (back, result) = cluster.handle(replica, address, &read).remove(0);
        assert!(back == CLIENT || matches!(cluster.handle(0, to, &result)[..], [(CLIENT, _)]));
    }
}

#[test]
fn a_quorum_rule_needs_more_than_one_miss() {
    check(&[("write-rule", "quorum")], write_to_the_others);
    check(&[("read-rule", "quorum")], write_to_the_others);
}

#[test]
fn a_replica_that_has_refused_a_write_is_incomplete_until_it_has_room() {
    let keys = || (0..).map(|number| key_of(&format!("k{number}")));
    let mut cluster =
        check(&[], |cluster| keys().find(|key| !cluster.plant(&[0, 1, 2], *key, Some(&[7; 9_000]))).unwrap());
    cluster.0.run_for(REPAIRED_WITHIN);
    assert!(!cluster.answers_misses_alone());
    assert!(keys().take(1_000).all(|key| cluster.plant(&[0, 1, 2], key, None)));
    cluster.assert_becomes_complete();
}

#[test]
fn a_wiped_replica_is_incomplete_until_the_older_values_are_replaced() {
    let mut cluster = check(&[], |cluster| {
        for datagram in [put(1, key_of("k")), request(2, Operation::Wipeout)] {
            cluster.ask(2, datagram);
            cluster.0.run_for(REPAIRED_WITHIN);
        }
        key_of("k")
    });
    cluster.ask(0, put(3, key_of("k")));
    cluster.assert_becomes_complete();
}

#[test]
fn a_replica_is_incomplete_while_another_is_unreachable() {
    let mut cluster = check(&[], |cluster| {
        cluster.0.pause(0);
        cluster.0.run_for(Duration::from_secs(2));
        write_to_the_others(cluster)
    });
    cluster.0.resume(0);
    cluster.assert_becomes_complete();
}

#[test]
fn a_resumed_replica_is_incomplete_until_it_has_synced() {
    let cluster = check(&[], |cluster| {
        cluster.0.pause(2);
        cluster.0.run_for(Duration::from_secs(1));
        cluster.0.resume(2);
        write_to_the_others(cluster)
    });
    cluster.assert_becomes_complete();
}

#[test]
fn a_salvaged_replica_reports_no_miss_and_becomes_complete() {
    let mut cluster = Cluster::new(3, &[("data", "yes")]);
    for (name, value) in [("k", "precious"), ("l", "later")] {
        assert!(cluster.plant(&[0, 1, 2], key_of(name), Some(value.as_bytes())));
        cluster.0.run_for(Duration::from_secs(3));
    }
    cluster.0.crash(2);
    assert!(cluster.0.harm_log(2, Harm::Garble, Spot::At(b"precious")));
    cluster.0.start(2);
    assert!(cluster.0.hosts[2].record(&key_of("k")).is_none());
    for _ in 0..1_000 {
        cluster.0.run_for(Duration::from_millis(2));
        assert_ne!(status(&cluster.ask(2, get(key_of("k")))), Some(Status::NoSuchKey));
    }
    cluster.assert_becomes_complete();
}
