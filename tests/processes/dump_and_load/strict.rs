//! Clusters with `consistency=strict`: the data tools, changing modes, and restarts of all nodes.

use super::snapshots::scratch;
use super::{Nodes, Process, feed, finish, lines, wait_until};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::process::Stdio;
use violet_client::members::import::{self, Outcome};
use violet_client::members::line::Line;
use violet_client::members::questions::{self, Copied};
use violet_client::members::{Version, key};
use violet_client::{Client, Key, Value};

const STRICT: &str = "--consistency strict";

impl Nodes {
    /// Ends all nodes at once.
    pub(super) fn stop_all(&mut self, signal: Signal) {
        self.processes.iter().for_each(|process| process.signal(signal));
        self.processes.drain(..).for_each(|mut process| _ = process.child.wait().unwrap());
    }

    /// A field of a node's strict status.
    pub(super) fn strict(&mut self, index: usize, field: &str) -> serde_json::Value {
        let stats = self.client.stats(self.addresses[index]).unwrap_or_default();
        serde_json::from_str::<serde_json::Value>(&stats).unwrap_or_default()["strict"][field].take()
    }

    /// Checks that the first node refuses its directory under other settings.
    fn check_refused_as(&mut self, settings: &'static str) {
        self.stop_all(Signal::TERM);
        self.settings = settings;
        let node = self.serve(self.addresses[0]).stderr(Stdio::piped()).stdin(Stdio::piped()).spawn();
        finish(node.unwrap(), "", 2, "the data was written in the other mode");
    }
}

/// The lines of a dump, without the part of the timestamp that names the writer.
fn records(dump: &str) -> BTreeSet<String> {
    let record = |line: &str| {
        let mut json: serde_json::Value = serde_json::from_str(line).unwrap();
        json["written"] = json["written"].as_str().and_then(|written| written.split('.').next()).into();
        json.to_string()
    };
    dump.lines().map(record).collect()
}

#[test]
fn a_cluster_changes_modes_by_snapshot_and_restore() {
    let [(_first, with_set), (_second, plain), (_third, back)] = [scratch(), scratch(), scratch()];
    let (mut available, mut strict) = (Nodes::with_data(1, 1, ""), Nodes::with_data(3, 2, STRICT));
    available.check("load", &lines(0..1_000, "v"), 0, "");
    available.client.put(b"\xff", &[0xfe; 10_000], 7).unwrap();
    for value in [b"one", b"two"] {
        available.client.put_with_context(b"set", value, 0, &[]).unwrap();
    }
    available.check(&format!("snapshot {with_set}"), "", 0, "");
    strict.check(&format!("restore {with_set}"), "", 2, "nothing was restored: key \"set\" has siblings");
    strict.check(&format!("load {with_set}/records.jsonl"), "", 2, "nothing was loaded");
    let set = available.check("dump --prefix set", "", 0, "");
    strict.check("load", &set, 2, "line 2: key \"set\" has siblings");

    // The key stays a set, with one value.
    available.client.put(b"set", b"plain", 3).unwrap();
    available.check(&format!("snapshot {plain}"), "", 0, "");
    strict.check(&format!("restore {plain}"), "", 0, "1,002 applied");
    let (restored, original) = (records(&strict.dump()), records(&available.dump()));
    assert!(restored.symmetric_difference(&original).all(|line| line.contains("\"set\"")));
    let set = strict.client.get(b"set").unwrap().unwrap();
    assert_eq!((&set.bytes[..], set.version), (&b"plain"[..], 3));
    strict.check(&format!("restore {plain}"), "", 4, "the cluster is not empty");
    available.check_refused_as(STRICT);

    strict.client.remove(b"k0").unwrap();
    strict.client.put(b"k1", b"changed", 0).unwrap();
    strict.check(&format!("snapshot {back}"), "", 0, "1,001 keys");
    let available = Nodes::with_data(1, 1, "");
    available.check(&format!("restore {back}"), "", 0, "1,001 applied");
    assert_eq!(available.dump().lines().collect::<BTreeSet<_>>(), strict.dump().lines().collect());
    strict.check_refused_as("");
}

#[test]
fn a_load_keeps_newer_values_and_restores_deleted_keys() {
    let mut nodes = Nodes::with_data(2, 2, STRICT);
    for key in ["same", "changed", "deleted"] {
        nodes.client.put(key.as_bytes(), b"old", 0).unwrap();
    }
    let dump = nodes.dump();
    nodes.client.put(b"changed", b"new", 0).unwrap();
    nodes.client.remove(b"deleted").unwrap();
    nodes.check("load", &dump, 0, "1 applied; 1 already up to date; 1 skipped because the key was written");
    nodes.check("load", &dump.replace("\"old\"", "\"edited\""), 0, "2 applied; 1 skipped");
    nodes.client.remove(b"deleted").unwrap();
    nodes.check("load --missing", &dump, 0, "1 applied; 2 skipped because the key exists");
    let values = |nodes: &Nodes| {
        ["same", "changed", "deleted"].map(|key| nodes.check(&format!("get {key}"), "", 0, ""))
    };
    assert_eq!(values(&nodes), ["edited", "new", "old"]);
    nodes.check("load --replace", &dump, 0, "3 applied");
    assert_eq!(values(&nodes), ["old"; 3]);

    // The requests of the default mode would bypass the chain.
    let (placement, value) = (nodes.placement(), Some(Value { bytes: b"v", version: 0 }));
    let (partition, version) = (placement.partition_of(b"k") as u16, Version { time: 1, writer: 1 });
    let record = Copied { partition, key: Key::parse(b"k").unwrap(), version, value, is_set: false };
    let mut request = Vec::new();
    import::begin_request(placement.version(), &mut request);
    questions::push_record(&mut request, &record);
    for node in &nodes.addresses {
        let mut line = Line::open(*node, &key::development()).unwrap();
        assert_eq!(import::decode_response(&line.ask(&request).unwrap()).unwrap().0, [Outcome::NotReplica]);
    }
    nodes.check("get k", "", 1, "");

    // The input is more than a pipe holds and less than a batch, so the load has begun and sent nothing.
    let mut load = nodes.command("load --wait-seconds 2");
    feed(&mut load, &lines(0..1_000, &"v".repeat(200)));
    nodes.kill(1);
    finish(load, "", 3, "Confirmed so far: 0 applied");
}

#[test]
fn the_tools_follow_the_chains_through_a_crash_and_a_return() {
    let (mut nodes, (_parent, path)) = (Nodes::with_data(3, 3, STRICT), scratch());
    nodes.check("load", &lines(0..200, "old"), 0, "200 applied");
    let mut load = nodes.command("load");
    // More than a pipe holds, so the load is under way.
    feed(&mut load, &lines(200..3_000, "new"));
    nodes.kill(2);
    finish(load, "", 0, "2,800 applied");
    let deleted: Vec<String> = (0..100).map(|number| format!("k{number}")).collect();
    let removed = nodes.client.remove_many(&Vec::from_iter(deleted.iter().map(String::as_bytes)));
    assert!(removed.iter().all(Result::is_ok), "{removed:?}");

    // It returns with the deleted keys, and without the new ones.
    nodes.processes[2] = Process::spawn(&mut nodes.serve(nodes.addresses[2]));
    wait_until(|| nodes.strict(2, "quorum") == true);
    let dump = nodes.command("dump");
    nodes.check(&format!("snapshot {path}"), "", 0, "2,900 keys");
    let dump = finish(dump, "", 0, "2,900 keys");
    assert_eq!(records(&dump), records(&nodes.check(&format!("dump --snapshot {path}"), "", 0, "")));
    assert_eq!((dump.matches("old").count(), dump.matches("new").count()), (100, 2_800));
}

/// Writes keys in batches, and deletes the first. Returns a check that reads them all back.
pub(super) fn fill(nodes: &mut Nodes) -> impl Fn(&mut Nodes) + use<> {
    let keys: Vec<Vec<u8>> = (0..200).map(|number| format!("k{number}").into_bytes()).collect();
    let values: Vec<Vec<u8>> = keys.iter().map(|key| key.repeat(100)).collect();
    let puts = Vec::from_iter(keys.iter().zip(&values).map(|(key, value)| (&key[..], &value[..], 0)));
    assert!(nodes.client.put_many(&puts).iter().all(Result::is_ok));
    assert!(nodes.client.remove(&keys[0]).unwrap());
    move |nodes| {
        let read = nodes.client.get_many(&Vec::from_iter(keys.iter().map(Vec::as_slice)));
        let read = read.into_iter().map(|stored| stored.unwrap().map(|stored| stored.bytes));
        assert!(read.eq([None].into_iter().chain(values[1..].iter().cloned().map(Some))));
    }
}

#[test]
fn keys_survive_a_clean_stop_but_are_unavailable_after_a_crash_of_all_nodes() {
    let mut nodes = Nodes::with_data(3, 3, "--consistency strict --values disk");
    let check = fill(&mut nodes);
    nodes.stop_all(Signal::TERM);
    nodes.spawn();
    check(&mut nodes);

    nodes.stop_all(Signal::KILL);
    nodes.processes =
        nodes.addresses.iter().map(|address| Process::spawn(&mut nodes.serve(*address))).collect();
    wait_until(|| nodes.strict(0, "lost_partitions") == 64);
    std::thread::scope(|scope| {
        for (node, key) in nodes.addresses.iter().zip(["k0", "k1", "never written"]) {
            scope.spawn(move || Client::new(vec![*node]).unwrap().get(key.as_bytes()).unwrap_err());
        }
        let dump =
            nodes.check("dump --keys --wait-seconds 1", "", 3, "64 of 64 partitions could not be read");
        assert_eq!(dump, "");
    });
}

#[test]
fn with_sync_durability_a_cluster_returns_alone_after_a_crash_of_all_nodes() {
    let mut nodes = Nodes::with_data(3, 3, "--consistency strict --durability sync");
    let check = fill(&mut nodes);
    nodes.check("load", &lines(1_000..1_200, "loaded"), 0, "200 applied");
    nodes.stop_all(Signal::KILL);
    nodes.spawn();
    check(&mut nodes);
    assert_eq!(nodes.dump().matches("loaded").count(), 200);
}

#[test]
fn a_node_that_receives_nothing_logs_the_loss_of_its_quorum() {
    let mut nodes = Nodes::with_data(3, 2, STRICT);
    nodes.client.put(b"key", b"value", 0).unwrap();
    nodes.stop_all(Signal::TERM);
    let log = nodes.data.as_ref().unwrap().path().join("stderr");
    let mut survivor = nodes.serve(nodes.addresses[0]);
    nodes.processes.push(Process::spawn(survivor.stderr(std::fs::File::create(&log).unwrap())));
    nodes.spawn();
    wait_until(|| nodes.client.put(b"key", b"value", 0).is_ok());
    let start = std::fs::read_to_string(&log).unwrap().len();
    (1..3).for_each(|index| nodes.kill(index));
    wait_until(|| std::fs::read_to_string(&log).unwrap()[start..].contains("no majority of the voters"));
}
