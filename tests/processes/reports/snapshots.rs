//! A snapshot or restore that has reported success survives a power cut.

use super::*;

fn violet_client(node: &Node, action: &str, snapshot: &Path) -> Command {
    let mut command = Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
    command.args(["--servers", &node.address.to_string(), action]).arg(snapshot);
    command
}

/// ClickHouse/ClickHouse#111320, #111331 and #116316: neither a backup's files nor their names were fsynced.
#[test]
fn a_snapshot_is_fsynced_in_order_or_removed() {
    let directory = tempfile::tempdir().expect("a directory");
    let root = directory.path().canonicalize().expect("it exists");
    let library = held_back::build(&root, "backup_disk", include_str!("backup_disk.c")).expect("cc exists");
    let mut node = Node::new(&root.join("data"), &[]);
    put(&mut node.start(), 0..10, b"value");
    let take = |(fsync, write): (usize, usize)| {
        let mut command = violet_client(&node, "snapshot", &root.join("backups/monday"));
        command
            .env("LD_PRELOAD", &library)
            .env("FULL_AT_FSYNC", fsync.to_string())
            .env("FULL_AT_WRITE", write.to_string())
            .output()
            .expect("it is built")
    };
    for full_at in (1..=6).map(|fsync| (fsync, 0)).chain([(0, 1), (0, 2)]) {
        let output = take(full_at);
        let errors = String::from_utf8_lossy(&output.stderr);
        assert_eq!((output.status.code(), errors.lines().count()), (Some(2), 1), "{errors}");
        assert!(errors.contains("No space left") && !root.join("backups").exists(), "{errors}");
    }
    let calls =
        String::from_utf8(take((0, 0)).stdout).expect("text").replace(&root.display().to_string(), "ROOT");
    expect_test::expect![[r#"
        fsync ROOT/backups/monday/records.jsonl
        fsync ROOT/backups/monday/manifest.json.tmp
        fsync ROOT/backups/monday
        rename to ROOT/backups/monday/manifest.json
        fsync ROOT/backups/monday
        fsync ROOT/backups
        fsync ROOT
    "#]]
    .assert_eq(&calls);
}

/// ClickHouse/ClickHouse#111321: a restore was acknowledged before its data was fsynced.
#[test]
fn a_restore_waits_for_the_fsync() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::new(&directory.path().join("data"), &["--flush-ms", "1000"]);
    let mut client = node.start();
    let snapshot = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/snapshot-1");
    assert!(violet_client(&node, "restore", &snapshot).output().expect("it is built").status.success());
    let stats = client.stats(node.address).expect("it answers");
    let parsed: serde_json::Value = serde_json::from_str(&stats).expect("JSON");
    // The snapshot's records take over 200 bytes. Only the short notes of the next checkpoints may follow the fsync.
    assert!(parsed["disk"]["unsafe_bytes"].as_u64().expect("a number") < 150, "{stats}");
}

#[test]
fn a_restore_onto_a_full_disk_changes_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let library = held_back::build(directory.path(), "small_disk", include_str!("small_disk.c"));
    let mut node = Node::new(&directory.path().join("data"), &[]);
    node.environment = vec![("LD_PRELOAD", library.expect("cc exists").into())];
    node.start();
    let snapshot = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/snapshot-1");
    let output = violet_client(&node, "restore", &snapshot).output().expect("it is built");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert_eq!((output.status.code(), errors.lines().count()), (Some(4), 1), "{errors}");
    assert!(errors.contains("of disk space, and 1.0 MiB are free"), "{errors}");
    let stats = node.client().stats(node.address).expect("it answers");
    assert!(stats.contains("\"keys\":0"), "{stats}");
}
