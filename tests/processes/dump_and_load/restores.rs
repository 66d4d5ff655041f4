//! Which value a key has after a load.

use super::{Nodes, Process, lines, wait_until};
use std::process::Command;

#[test]
fn the_last_line_of_a_key_wins() {
    let nodes = Nodes::start(1, 1);
    let file = ["first", "second", "last"].map(|value| lines(0..9_000, value)).concat();
    let dated = file.replace('}', ",\"written\":\"5.1\"}");
    for (command, file) in
        [("load", &dated), ("load", &file), ("load --missing", &file), ("load --replace", &dated)]
    {
        nodes.check(command, file, 0, "27,000 keys");
        assert_eq!(nodes.dump().matches("last").count(), 9_000, "{command}");
        nodes.check("wipeout", "", 0, "");
    }
    nodes.check("load", &(lines([1], "b") + &lines([1], "a")), 0, "1 applied; 1 superseded");
    assert_eq!(nodes.check("get k1", "", 0, ""), "a");
}

#[test]
fn missing_and_replace_restore_siblings() {
    let mut nodes = Nodes::start(2, 2);
    for key in ["deleted", "changed"] {
        for value in [b"one", b"two"] {
            nodes.client.put_with_context(key.as_bytes(), value, 0, b"").unwrap();
        }
    }
    let dump = nodes.dump();
    nodes.check("load", &dump, 0, "0 applied; 2 already up to date");
    nodes.client.remove(b"deleted").unwrap();
    nodes.client.put(b"changed", b"new", 0).unwrap();
    nodes.check("load", &dump, 0, "0 applied; 2 skipped");
    nodes.check("load --missing", &dump, 0, "1 applied; 1 skipped because the key exists");
    assert_eq!(nodes.values("deleted"), ["two", "one"]);
    assert_eq!(nodes.values("changed"), ["new"]);
    nodes.check("load --replace", &dump, 0, "2 applied");
    assert_eq!(nodes.values("changed"), ["two", "one"]);
    let context = nodes.client.get_siblings(b"changed").unwrap().unwrap().context;
    nodes.client.put_with_context(b"changed", b"merged", 0, &context).unwrap();
    assert_eq!(nodes.values("changed"), ["merged"]);
}

#[test]
fn the_newer_dump_wins_after_a_wipeout() {
    let mut nodes = Nodes::start(2, 2);
    let keys = ["plain", "set", "becomes-set", "becomes-plain"];
    let [old, new] = [("old", [false, true, false, true]), ("new", [false, true, true, false])].map(
        |(value, are_siblings)| {
            for (key, is_siblings) in keys.map(str::as_bytes).into_iter().zip(are_siblings) {
                nodes.client.remove(key).unwrap();
                if is_siblings {
                    nodes.client.put_with_context(key, value.as_bytes(), 0, b"").unwrap();
                } else {
                    nodes.client.put(key, value.as_bytes(), 0).unwrap();
                }
            }
            nodes.dump()
        },
    );
    nodes.client.wipeout(nodes.addresses[1]).unwrap();
    nodes.check("load", &old, 0, "0 applied; 4 skipped");
    for (first, second, message) in [(&old, &new, "4 applied"), (&new, &old, "0 applied; 4 skipped")] {
        nodes.check("wipeout", "", 0, "");
        nodes.check("load", first, 0, "4 applied");
        nodes.check("load", second, 0, message);
        assert_eq!(keys.map(|key| nodes.values(key)), [["new"]; 4]);
    }
}

#[test]
fn restored_keys_outlive_the_tombstones_in_an_old_directory_and_keep_their_order() {
    let mut nodes = Nodes::with_data(2, 2, "--hint-keep-s 10");
    let [old, middle, new] = ["old", "middle", "new"].map(|value| {
        nodes.check("put-many", &lines(0..10, value), 0, "");
        nodes.client.put_with_context(b"set", value.as_bytes(), 0, b"").unwrap();
        nodes.dump()
    });
    let keys = Vec::from_iter((0..10).map(|number| format!("k{number}")));
    nodes.check(&format!("remove-many set {}", keys.join(" ")), "", 0, "");
    let data = nodes.data.as_ref().unwrap().path().join(nodes.addresses[1].port().to_string());
    let copy = data.with_extension("copy");
    nodes.kill(1);
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
    nodes.processes[1] = Process::spawn(&mut nodes.serve(nodes.addresses[1]));
    nodes.spawn();
    wait_until(|| nodes.check("load", &middle, 0, "").is_empty() && nodes.dump().lines().count() == 13);
    nodes.check("load", &middle, 0, "0 applied; 11 already up to date");
    nodes.check("load", &nodes.dump(), 0, "0 applied; 11 already up to date");
    nodes.check("load", &old, 0, "0 applied; 11 skipped");
    nodes.check("load", &new, 0, "11 applied");

    nodes.kill(1);
    std::fs::remove_dir_all(&data).and_then(|()| std::fs::rename(&copy, &data)).unwrap();
    nodes.processes[1] = Process::spawn(&mut nodes.serve(nodes.addresses[1]));
    nodes.spawn();
    assert_eq!(nodes.dump().matches(r#""value":"new""#).count(), 10);
    assert_eq!(nodes.values("set"), ["new", "middle", "old"]);
}

#[test]
fn a_future_timestamp_does_not_reach_the_cluster() {
    let mut nodes = Nodes::start(1, 1);
    let line = lines([1], "loaded").replace('}', &format!(",\"written\":\"{}.1\"}}", u64::MAX));
    nodes.check("load", &line, 0, "1 applied; 1 had a future timestamp");
    nodes.client.put(b"k1", b"later", 0).unwrap();
    assert_eq!(nodes.values("k1"), ["later"]);
}

#[test]
fn a_truncated_dump_fails_both_commands() {
    let nodes = Nodes::start(1, 1);
    let truncated = format!("{{\"violet_dump\":1}}\n{}", lines(0..3, "v"));
    nodes.check("put-many", &truncated, 2, "Nothing was stored");
    nodes.check("load", &truncated, 2, "Records before that line: 3 applied");
}
