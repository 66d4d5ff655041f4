//! `load --as-of` and `--skip-invalid`.

use super::{Nodes, lines, wait_until};
use std::time::{Duration, UNIX_EPOCH};

fn load_as_of(ago: Duration) -> String {
    format!("load --as-of {}", (UNIX_EPOCH.elapsed().unwrap() - ago).as_secs_f64())
}

/// The command for a moment between the writes before this call and those after it.
fn load_as_of_now() -> String {
    // Cluster time advances in ticks.
    let margin = Duration::from_millis(300);
    std::thread::sleep(2 * margin);
    load_as_of(margin)
}

fn value(nodes: &mut Nodes, key: &str) -> Option<String> {
    nodes.client.get(key.as_bytes()).unwrap().map(|stored| String::from_utf8(stored.bytes).unwrap())
}

#[test]
fn later_writes_and_deletes_win_over_dated_records() {
    for settings in ["", "--when-full evict"] {
        let mut nodes = Nodes::with_settings(3, 3, settings);
        nodes.client.set(b"k0", b"earlier", 0, None).unwrap();
        let load = load_as_of_now();
        nodes.client.set(b"k1", b"later", 0, None).unwrap();
        assert!(!nodes.client.remove(b"k2").unwrap());
        let input = lines(0..4, "first") + &lines([3], "second");
        nodes.check(&load, &input, 0, "2 applied; 1 superseded by another line; 2 skipped because");
        let values = ["k0", "k1", "k2", "k3"].map(|key| value(&mut nodes, key).unwrap_or_default());
        assert_eq!(values, ["first", "later", "", "second"]);
    }
}

#[test]
fn dating_is_refused_where_tombstones_cannot_tell() {
    let (input, mut nodes) = (lines(0..3, "v"), Nodes::start(1, 1));
    nodes.check(&load_as_of(Duration::from_secs(3_601)), &input, 4, "older than the 3600 s");
    nodes.check(&load_as_of(Duration::from_secs(3_000)), &input, 4, "all nodes have started since");
    nodes.check("load --as-of 2200-01-01T00:00:00Z", &input, 4, "later than the cluster's time");
    nodes.check("load --as-of yesterday", &input, 2, "expected Unix seconds");
    nodes.check("load --as-of 1 --missing", &input, 2, "cannot be used with");
    let load = load_as_of_now();
    let exported = r#"{"key":"k1","value":"v","written":"1700000000000000000.8000000000000000"}"#;
    nodes.check(&format!("{load} --skip-invalid"), exported, 2, "exported before --as-of");
    nodes.client.remove(b"k1").unwrap();
    nodes.check(&load, &input, 4, "it is the only node");
    let load = load_as_of_now();
    nodes.check("wipeout", "", 0, "");
    nodes.check(&load, &input, 4, "wipeout");
    assert_eq!(nodes.keys(), [].into());
    Nodes::with_data(3, 3, "--consistency strict").check(&load, &input, 4, "strict mode keeps none");
}

#[test]
fn dating_is_refused_after_deletes_beyond_the_tombstone_budget() {
    let (mut nodes, mut count) = (Nodes::with_settings(2, 2, "--memory-mib 32"), 0);
    let load = load_as_of_now();
    wait_until(|| {
        let keys = Vec::from_iter((count..count + 2_000).map(|number| format!("k{number}")));
        nodes.client.remove_many(&Vec::from_iter(keys.iter().map(String::as_bytes)));
        count += keys.len();
        nodes.memory(0, "tombstones") + 2_000 < count as u64 && 20_000 < count
    });
    nodes.check(&load, &lines(0..count, "v"), 4, "had no room for the tombstone");
    assert_eq!(nodes.keys(), [].into());
}

#[test]
fn a_collected_expiry_stops_only_lines_that_were_exported_before_it() {
    let mut nodes = Nodes::start(2, 2);
    let load = load_as_of_now();
    nodes.client.set(b"k0", b"brief", 0, Some(Duration::from_millis(1))).unwrap();
    wait_until(|| (0..2).all(|node| nodes.memory(node, "keys") + nodes.memory(node, "tombstones") == 0));
    nodes.check(&load, &lines([0], "lasting"), 4, "straight into load. No deleted key is back");
    let now = UNIX_EPOCH.elapsed().unwrap().as_nanos();
    nodes.check(&load, &format!(r#"{{"key":"k1","value":"v","written":"{now}.1"}}"#), 0, "1 applied");
    assert_eq!(nodes.keys(), [1].into());
    let written = &load["load --as-of ".len()..][..10];
    assert!(nodes.dump().contains(&format!(r#""written":"{written}"#)));
}

#[test]
fn invalid_lines_are_listed_and_skipped() {
    let nodes = Nodes::start(1, 1);
    let (large, endless) = (lines([1], &"v".repeat(2 << 20)), lines([3], &"v".repeat(9 << 20)));
    let records =
        [lines([0], "v"), large, "junk\n".into(), lines([2], "v"), endless, lines([4], "v")].concat();
    let input = format!("{{\"violet_dump\":1}}\n{records}{{\"end\":true,\"keys\":6}}\n");
    for message in [
        "line 3: value: 2097152 bytes",
        "line 4: invalid JSON",
        "line 6: it is longer",
        "3 skipped as invalid",
    ] {
        nodes.check("load --skip-invalid", &input, 2, message);
    }
    assert_eq!(nodes.keys(), [0, 2, 4].into());
    nodes.check("load --skip-invalid", &lines([5], "v"), 0, "1 applied");
    nodes.check("load --skip-invalid", "{\"violet_dump\":1}\njunk\n", 2, "truncated");
    nodes.check(
        "load --skip-invalid",
        &("{\"violet_dump\":2}\n".to_owned() + &lines([6], "v")),
        2,
        "too new",
    );
    assert_eq!(nodes.keys(), [0, 2, 4, 5].into());
}

#[test]
fn unsigned_flags_load_as_they_are() {
    let mut nodes = Nodes::start(1, 1);
    for (command, fields) in [("load", ""), ("load", " "), ("set-many", ""), ("batch", r#""op":"set","#)] {
        let line = |flags: u64| format!(r#"{{{fields}"key":"k","value":"v","version":{flags}}}"#);
        nodes.client.remove(b"k").unwrap();
        nodes.check(command, &line(1 << 32), 2, "32-bit integer");
        nodes.check(command, &line(u32::MAX.into()), 0, "");
        assert_eq!(nodes.client.get_item(b"k").unwrap().unwrap().flags, u32::MAX);
    }
}

#[test]
fn a_prefix_that_looks_like_a_pattern_gets_a_hint() {
    let nodes = Nodes::start(1, 1);
    nodes.check("load", r#"{"key":"a*b","value":"v"}"#, 0, "");
    for command in ["scan", "dump --prefix"] {
        for (prefix, has_hint) in [("k*", true), ("a*", false), ("k", false)] {
            let output = nodes.command(&format!("{command} {prefix}")).wait_with_output().unwrap();
            assert!(output.status.success());
            assert_eq!(String::from_utf8_lossy(&output.stderr).contains("not a pattern"), has_hint);
        }
    }
}
