//! Loads and restores that meet a floor, eviction or expiry.

use super::snapshots::scratch;
use super::{Nodes, lines, wait_until};
use sha2::{Digest, Sha256};
use std::fs;
use violet_client::members::import::{self, NodeStatus, STATUS};
use violet_client::members::line::Line;
use violet_client::members::{Version, key, questions};

const CACHE: &str = "--when-full evict --memory-mib 32";
/// In 2020.
const LONG_AGO_NANOS: u64 = 1_600_000_000_000_000_000;
const DAY_NANOS: u64 = 86_400_000_000_000;

fn dated(lines: &str, time: u64) -> String {
    lines.replace('}', &format!(",\"written\":\"{time}.1\"}}"))
}

fn expired(lines: &str) -> String {
    lines.replace('}', ",\"expires\":1600000000000}")
}

/// Writes a snapshot without a cluster, which would reclaim expired items.
fn write_snapshot(path: &str, records: &str) {
    let hash = |text: &str| Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let fields = format!(
        r#"{{"violet_snapshot":1,"time":"1","members":1,"keys":{},"records_bytes":{},"records_sha256":"{}""#,
        records.lines().count(),
        records.len(),
        hash(records)
    );
    fs::create_dir_all(path).unwrap();
    fs::write(format!("{path}/records.jsonl"), records).unwrap();
    fs::write(
        format!("{path}/manifest.json"),
        format!(r#"{fields},"manifest_sha256":"{}"}}"#, hash(&fields)),
    )
    .unwrap();
}

impl Nodes {
    fn floor(&self) -> u64 {
        let mut line = Line::open(self.addresses[0], &key::development()).unwrap();
        NodeStatus::decode(&line.ask(&STATUS).unwrap()).unwrap().wiped_at
    }
}

#[test]
fn a_cache_that_was_loaded_after_a_wipeout_evicts_a_few_of_the_oldest_keys() {
    let (mut nodes, value) = (Nodes::with_settings(1, 1, CACHE), "v".repeat(9_000));
    let dump = dated(&lines(0..500, &value), LONG_AGO_NANOS)
        + &dated(&lines(500..1_000, &value), LONG_AGO_NANOS + 100 * DAY_NANOS);
    nodes.check("wipeout", "", 0, "");
    nodes.check("load", &dump, 0, "1,000 applied");
    nodes.check("load", &dump, 0, "0 applied; 1,000 already up to date");
    let floor = nodes.floor();
    let has_evicted = (1_000..5_000).any(|number| {
        nodes.client.put(format!("k{number}").as_bytes(), value.as_bytes(), 0).unwrap();
        number % 10 == 0 && floor < nodes.floor()
    });
    assert!(has_evicted);
    wait_until(|| nodes.keys().range(0..500).count() < 500);
    let keys = nodes.keys();
    assert!(100 < keys.range(0..500).count() && keys.range(500..1_000).count() == 500, "{keys:?}");
}

#[test]
fn a_write_from_just_after_the_floor_outlives_a_load() {
    let mut nodes = Nodes::start(1, 1);
    nodes.check("wipeout", "", 0, "");
    let record = questions::Copied {
        partition: nodes.placement().partition_of(b"k1") as u16,
        key: violet_client::Key::parse(b"k1").unwrap(),
        version: Version { time: nodes.floor() + 1, writer: u64::MAX / 2 },
        value: Some(violet_client::Value { bytes: b"new", version: 0 }),
        is_set: false,
    };
    let mut request = Vec::new();
    import::begin_request(nodes.placement().version(), &mut request);
    questions::push_record(&mut request, &record);
    Line::open(nodes.addresses[0], &key::development()).unwrap().ask(&request).unwrap();
    nodes.check("load", &dated(&lines(1..3, "old"), LONG_AGO_NANOS), 0, "1 applied; 1 skipped");
    nodes.check("load", &nodes.dump(), 0, "0 applied; 2 already up to date");
    assert_eq!(nodes.values("k1"), ["new"]);
}

#[test]
fn a_cache_keeps_the_newest_keys_of_a_larger_snapshot() {
    let (nodes, (_parent, path), value) = (Nodes::with_settings(1, 1, CACHE), scratch(), "v".repeat(9_000));
    let line =
        |number: usize| dated(&lines([number], &value), LONG_AGO_NANOS + number as u64 * DAY_NANOS / 10);
    write_snapshot(&path, &(0..3_000).rev().map(line).collect::<String>());
    nodes.check(&format!("restore {path}"), "", 0, "The cache is full, and has evicted the oldest");
    assert_eq!(nodes.keys().range(2_500..).count(), 500);
    nodes.check(&format!("restore {path} --merge"), "", 4, "Pass --missing");
    assert_eq!(nodes.keys().range(2_500..).count(), 500);
    nodes.check(&format!("restore {path} --merge --replace --prefix k3"), "", 0, "111 applied");
    assert_eq!(nodes.keys().range(300..400).count(), 100);
}

#[test]
fn expired_items_take_no_room_and_still_supersede_older_values() {
    let (_parent, path) = scratch();
    let records = expired(&lines(0..600, &"v".repeat(50_000))) + &lines([600], "live");
    write_snapshot(&path, &dated(&records, LONG_AGO_NANOS));
    for mut nodes in [
        Nodes::with_settings(1, 1, "--memory-mib 32"),
        Nodes::with_data(1, 1, "--memory-mib 32 --consistency strict"),
    ] {
        nodes.check(&format!("restore {path}"), "", 0, " 1 applied; 600 expired");
        assert_eq!([nodes.memory(0, "keys"), nodes.memory(0, "tombstones")], [1, 0]);
        nodes.check("load", &(dated(&lines([1], "older"), 5) + &lines([2], "newer")), 0, "2 applied");
        nodes.check(&format!("restore {path} --merge"), "", 0, "599 expired");
        assert_eq!(nodes.keys(), [2, 600].into());
        nodes.check("load", &expired(&lines([2], "v")), 0, "0 applied; 1 expired");
        assert_eq!(nodes.keys(), [600].into());
    }
}
