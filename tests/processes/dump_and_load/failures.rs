//! Dumps and loads with large partitions, layout changes and dead nodes.

use super::{Nodes, feed, finish, lines, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeSet;
use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use violet_client::members::line::Line;
use violet_client::members::questions::{self, Copied};
use violet_client::members::{Version, import, key};
use violet_client::{Key, Value};

#[track_caller]
fn assert_complete(dump: &str, count: usize) {
    let keys: Vec<_> =
        dump.lines().filter_map(|line| line.strip_prefix("{\"key\":")?.split(',').next()).collect();
    assert_eq!((keys.len(), keys.iter().collect::<BTreeSet<_>>().len()), (count, count));
    assert!(dump.ends_with(&format!("\"keys\":{count},\"unread_partitions\":0}}\n")));
}

#[test]
fn a_partition_of_many_pages_is_dumped_in_full() {
    let mut nodes = Nodes::start(1, 1);
    let placement = nodes.placement();
    let numbers = (0..).filter(|number| placement.partition_of(format!("k{number}").as_bytes()) == 0);
    nodes.check("load", &lines(numbers.take(60_000), "v"), 0, "60,000 applied");
    assert_complete(&nodes.dump(), 60_000);
    assert_complete(&nodes.check("dump --prefix k", "", 0, ""), 60_000);
}

#[test]
fn dump_reads_the_cluster_key_from_standard_input() {
    let nodes = Nodes::start(1, 1);
    nodes.check("load", &lines(0..5, "v"), 0, "5 applied");
    assert_complete(&nodes.check("--cluster-key-file - dump", "development only, loopback only", 0, ""), 5);
}

#[test]
fn a_refused_key_is_explained_by_its_invisible_characters() {
    let key = "development only, loopback only \n";
    Nodes::start(1, 1).check(
        "--cluster-key-file - dump",
        key,
        4,
        "has trailing whitespace, which is part of the key",
    );
}

#[test]
fn dump_and_load_follow_a_layout_change() {
    let (mut nodes, value) = (Nodes::start(1, 1), "v".repeat(200));
    // Both commands block on their pipes while the cluster grows.
    let mut load = nodes.command("load");
    feed(&mut load, &lines(0..10_000, &value));
    nodes.grow(1);
    finish(load, &lines(10_000..20_000, &value), 0, "20,000 applied");
    let mut dump = nodes.command("dump");
    dump.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    nodes.grow(1);
    assert_complete(&finish(dump, "", 0, ""), 20_000);
}

#[test]
fn other_replicas_cover_for_a_dead_node() {
    let mut nodes = Nodes::start(3, 3);
    nodes.check("load", &lines(0..500, "v"), 0, "");
    nodes.kill(0);
    assert_complete(&nodes.dump(), 500);
    nodes.check("load", &lines(500..900, "v"), 0, "400 applied");
    assert_complete(&nodes.dump(), 900);
}

#[test]
fn a_dump_without_any_replica_of_a_partition_fails() {
    let mut nodes = Nodes::start(2, 1);
    nodes.check("load", &lines(0..500, "v"), 0, "");
    nodes.kill(1);
    let dump = nodes.check("dump --wait-seconds 1", "", 3, "the dump is incomplete");
    assert!(
        dump.contains("\"value\"")
            && dump.contains("\"end\":true")
            && !dump.contains("\"unread_partitions\":0")
    );
}

#[test]
fn a_dump_takes_the_newest_of_differing_replicas() {
    let mut nodes = Nodes::start(2, 2);
    nodes.check("load", &lines(0..100, "old").replace('}', ",\"written\":\"5.1\"}"), 0, "");
    let (placement, mut request) = (nodes.placement(), Vec::new());
    import::begin_request(placement.version(), &mut request);
    for number in 0..100 {
        let key = Key::parse(format!("k{number}").as_bytes()).unwrap();
        let (partition, version) =
            (placement.partition_of(key.as_bytes()) as u16, Version { time: 6, writer: 1 });
        let value = Some(Value { bytes: b"new", version: 0 });
        questions::push_record(&mut request, &Copied { partition, key, version, value, is_set: false });
    }
    Line::open(nodes.addresses[1], &key::development()).unwrap().ask(&request).unwrap();
    let dump = nodes.dump();
    assert_complete(&dump, 100);
    assert_eq!(dump.matches("new").count(), 100);
}

#[test]
fn an_interrupted_load_reports_its_progress() {
    let nodes = Nodes::start(1, 1);
    let mut load = nodes.command("load");
    feed(&mut load, &lines(0..20_000, "v"));
    let _open_input = load.stdin.take();
    wait_until(|| !nodes.keys().is_empty());
    kill_process(Pid::from_child(&load), Signal::TERM).unwrap();
    let output = load.wait_with_output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(stderr.contains("the load is incomplete: it was interrupted. Confirmed so far:"), "{stderr}");
    assert_eq!(output.status.signal(), Some(Signal::TERM.as_raw()));
}

#[test]
fn a_wipeout_needs_every_member_in_its_list() {
    let nodes = Nodes::start(2, 1);
    nodes.check("load", &lines(0..100, "v"), 0, "100 applied");
    let [first, second] = [0, 1].map(|index| nodes.addresses[index].to_string());
    finish(Nodes::command_at(&first, "wipeout"), "", 4, &format!("add {second} to --servers"));
    assert_eq!(nodes.keys().len(), 100);
    nodes.check("wipeout", "", 0, "");
    assert_eq!(nodes.keys().len(), 0);
}
