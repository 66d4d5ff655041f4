//! `violet-client health` names each cause on real processes, and finds nothing in a healthy cluster of any mode.

mod cluster;
mod latency;

use crate::fixture::{Process, TIMEOUT, free_address, wait_until};
use cluster::Cluster;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use violet_cli_support::signals::uninterrupted;

const STRICT: &str = "--data=DATA --consistency=strict --durability=sync";
const BACKUPS: &str = "--data=DATA --replicas=1 --backups=2";

/// Writes keys of 8 KiB until a condition holds, and ignores refusals.
fn fill_until(cluster: &Cluster, mut is_done: impl FnMut() -> bool) {
    let (mut client, mut keys) = (cluster.client(), 0_u32..);
    wait_until("the cluster to fill", || {
        keys.by_ref().take(100).for_each(|key| _ = client.put(&key.to_le_bytes(), &[7; 8 << 10], 0));
        is_done()
    });
}

#[test]
fn a_healthy_cluster_names_its_mode() {
    for (count, flags, mode) in [
        (1, "", "1 of 1 members alive; mode: available, 3 replicas, memory only"),
        (
            2,
            "--data=DATA --values=disk --replicas=2",
            "available, 2 replicas, fsync before reply, values on disk",
        ),
        (3, STRICT, "strict, 3 replicas, fsync before reply"),
        (4, BACKUPS, "strict, 1 master and 2 backups, buffered log"),
    ] {
        let cluster = Cluster::healthy(count, flags);
        let verdict = cluster.await_healthy();
        assert!(verdict.starts_with("healthy: ") && verdict.contains(&format!("{mode}\n")), "{verdict}");
        assert_eq!(verdict.ends_with("each key has 1 of 3\n"), count == 1, "{verdict}");
        let mode = mode.rsplit("mode: ").next().expect("a part");
        cluster.await_admin(0, "/cluster.json", mode);
        wait_until("top to name the mode and the owners of memory", || {
            let top = String::from_utf8_lossy(&cluster.run(&["top", "--once"]).stdout).into_owned();
            top.contains(&format!("\nmode: {mode}\n")) && top.contains("\nmemory: engine ")
        });
    }
}

#[test]
fn a_full_cache_is_healthy() {
    let cluster = Cluster::healthy(3, "--when-full=evict --replicas=2");
    fill_until(&cluster, || 2_000.0 < cluster.total("violet_records_evicted_total"));
    assert!(cluster.await_healthy().ends_with("mode: cache (evicts when full), 2 replicas, memory only\n"));
}

#[test]
fn no_answer_is_not_the_same_as_unhealthy() {
    let output = Cluster::new(1, "").run(&["--deadline-ms=200", "health"]);
    assert_eq!((output.status.code(), &output.stdout[..]), (Some(3), &b""[..]));
    assert_eq!(Cluster::new(1, "").run(&["health", "--wait=86401"]).status.code(), Some(2));
}

#[test]
fn blocked_tcp_is_named_before_any_transfer_needs_it() {
    let mut cluster = Cluster::new(3, "");
    cluster.set_fault("tcp", true);
    (0..3).for_each(|node| cluster.start(node, &[]));
    cluster.await_problem("tcp-blocked", &cluster.addresses[1].to_string(), "for TCP");
    cluster.await_admin(0, "/stats", "no answer over TCP");
    cluster.await_admin(0, "/metrics", "\nviolet_members_tcp_unreachable 2\n");
    cluster.set_fault("tcp", false);
    cluster.await_healthy();
}

#[test]
fn a_wrong_system_clock_is_named_until_it_is_corrected() {
    let mut cluster = Cluster::new(3, "");
    (1..3).for_each(|node| cluster.nodes[node] = Some(Process::spawn(&mut cluster.command(node))));
    cluster.nodes[0] = Some(Process::spawn(cluster.command(0).env("CLOCK_STEPPED", cluster.file("step"))));
    cluster.await_healthy();
    cluster.set_fault("step", true);
    cluster.await_problem("clock-offset", " (+3", "Correct the system time");
    cluster.await_admin(0, "/stats", "is +3600 s from the median");
    cluster.await_admin(0, "/metrics", "\nviolet_clock_within_limit 0\n");
    cluster.set_fault("step", false);
    cluster.await_healthy();
}

#[test]
fn a_replacement_that_cannot_refill_leaves_partitions_under_replicated_and_tells_systemd() {
    let mut cluster = Cluster::healthy(3, "");
    fill_until(&cluster, || 1_000.0 < cluster.total("violet_keys"));
    cluster.nodes[2] = None;
    cluster.await_problem("member-down", &cluster.addresses[2].to_string(), "forget");

    cluster.set_fault("tcp", true);
    let manager = UnixDatagram::bind(cluster.file("notify")).expect("a socket");
    manager.set_read_timeout(Some(TIMEOUT)).expect("a socket");
    cluster.nodes[2] = Some(Process::spawn(cluster.command(2).env("NOTIFY_SOCKET", cluster.file("notify"))));
    let mut messages = std::iter::repeat_with(|| {
        let mut message = [0; 8_192];
        let length = uninterrupted(|| manager.recv(&mut message)).expect("a message");
        String::from_utf8_lossy(&message[..length]).into_owned()
    });
    let first = messages.find(|it| it == "READY=1" || it.contains("TCP")).expect("the iterator is endless");
    assert!(first.starts_with("STATUS=Not ready: ") && first.contains("EXTEND_TIMEOUT_USEC"), "{first}");
    std::thread::scope(|scope| {
        // The queue of the socket is short.
        let ready = scope.spawn(|| messages.find(|it| it == "READY=1"));
        cluster.await_problem("under-replicated", "partitions", "TCP");
        cluster.await_problem("impaired", "replication is stalled", "for TCP");
        cluster.set_fault("tcp", false);
        ready.join().expect("it was told");
    });
    drop(manager);
    cluster.await_healthy();
}

#[test]
fn a_stalled_disk_is_named() {
    let cluster = Cluster::healthy(3, "--data=DATA --durability=buffered");
    cluster.set_fault("fsync1", true);
    cluster.client().put(b"key", b"value", 0).expect("stored");
    cluster.await_problem("impaired", &format!("{} (its disk is stalled", cluster.addresses[1]), "disk");
    cluster.set_fault("fsync1", false);
    cluster.await_healthy();
}

#[test]
fn a_strict_minority_has_unavailable_partitions() {
    let mut cluster = Cluster::healthy(3, STRICT);
    (cluster.nodes[1], cluster.nodes[2]) = (None, None);
    cluster.addresses.truncate(1);
    cluster.await_problem("unavailable", "(64)", "Start the members");
    cluster.await_problem("no-quorum", &cluster.addresses[0].to_string(), "violet-client recover");
}

#[test]
fn a_strict_cluster_that_crashed_without_fsyncs_needs_recover() {
    let mut cluster = Cluster::healthy(3, "--data=DATA --consistency=strict --durability=buffered");
    cluster.client().put(b"key", b"value", 0).expect("stored");
    cluster.nodes.iter().flatten().for_each(|node| node.signal(rustix::process::Signal::STOP));
    cluster.nodes.fill_with(|| None);
    (0..3).for_each(|node| cluster.start(node, &[]));
    cluster.await_problem("lost", "(64)", "violet-client recover");
    cluster.await_problem("not-ready", "partitions are lost", "log");
    cluster.await_admin(0, "/readyz", "64 partitions are lost until `violet-client recover`");
}

#[test]
fn voters_in_one_site_are_named() {
    let mut cluster = Cluster::new(3, STRICT);
    (0..3).for_each(|node| cluster.start(node, &["--site", ["east", "east", "west"][node]]));
    cluster.await_problem("voter-sites", "its loss stops the cluster", "three sites");
}

#[test]
fn too_little_room_to_lose_a_node_is_named() {
    let cluster = Cluster::healthy(3, "--replicas=2");
    fill_until(&cluster, || cluster.total("violet_failover_fits") < 3.0);
    cluster.await_problem("failover-capacity", "127.0.0.1:", "Add nodes");
}

#[test]
fn listed_servers_outside_the_cluster_are_named() {
    let (mut cluster, alone) = (Cluster::healthy(2, ""), Cluster::healthy(1, ""));
    let never_started = free_address();
    cluster.addresses.splice(..0, [alone.addresses[0], never_started]);
    cluster.await_problem("outside-cluster", &format!("members: {}", alone.addresses[0]), "seeds");
    cluster.await_problem("server-silent", &never_started.to_string(), "server list");
}

#[test]
fn a_member_that_was_wiped_alone_is_named() {
    let cluster = Cluster::healthy(3, "");
    fill_until(&cluster, || 0.0 < cluster.total("violet_keys"));
    cluster.client().wipeout(cluster.addresses[1]).expect("wiped");
    cluster.await_problem("wiped", &cluster.addresses[1].to_string(), "empty directory");
}

#[test]
fn a_member_with_another_client_key_is_named() {
    let mut cluster = Cluster::new(2, "");
    fs::write(cluster.file("key"), "0123456789abcdef0123456789abcdef").expect("a file");
    let key = cluster.file("key");
    fs::write(cluster.file("peer"), "fedcba9876543210fedcba9876543210").expect("a file");
    let peer = format!("--cluster-key-file={}", cluster.file("peer").display());
    cluster.start(0, &[&peer]);
    cluster.start(1, &[&peer, "--client-key-file", &key.to_string_lossy()]);
    let other = cluster.addresses.pop().expect("two members");
    cluster.await_problem("no-statistics", &other.to_string(), "client key");
}

/// Waits until `set` fails, and checks that it names the cause over UDP and over a stream.
fn await_item_refusal(cluster: &Cluster, cause: &str) {
    for value in ["v".to_owned(), "v".repeat(70_000)] {
        wait_until("a refusal with its cause", || {
            let output = cluster.run(&["--deadline-ms=1500", "set", "key", &value]);
            String::from_utf8_lossy(&output.stderr).contains(&format!(" refuses items: {cause}"))
        });
    }
}

fn await_set(cluster: &Cluster) {
    wait_until("items to be answered", || cluster.run(&["set", "key", "v"]).status.success());
}

#[test]
fn the_survivor_of_three_names_the_missing_members_and_serves_once_they_are_forgotten() {
    let mut cluster = Cluster::healthy(3, "");
    await_set(&cluster);
    cluster.nodes[1..].iter_mut().flatten().for_each(Process::kill);
    await_item_refusal(&cluster, "no majority without 127.");
    cluster.await_problem("no-majority", &cluster.addresses[1].to_string(), "stopped for good");
    for address in &cluster.addresses[1..] {
        assert!(cluster.run(&["forget", &address.to_string()]).status.success());
    }
    await_set(&cluster);
}

#[test]
fn a_new_node_names_its_missing_seeds() {
    let mut cluster = Cluster::new(3, "");
    cluster.start(0, &[]);
    await_item_refusal(&cluster, "no answer from the seeds 127.");
    cluster.await_problem("no-majority", &cluster.addresses[1].to_string(), "first start");
    cluster.start(1, &[]);
    await_set(&cluster);
}

#[test]
fn an_absent_member_that_alone_has_some_items_is_named() {
    let memcached = free_address();
    let mut cluster = Cluster::new(3, "--replicas=1");
    cluster.start(0, &["--memcached", &memcached.to_string()]);
    (1..3).for_each(|node| cluster.start(node, &[]));
    cluster.await_healthy();
    await_set(&cluster);
    cluster.nodes[2].iter_mut().for_each(Process::kill);
    let absent = cluster.addresses[2].to_string();
    cluster.await_problem("items-absent", &absent, "stopped for good");
    cluster.await_admin(
        0,
        "/stats",
        &format!("some partitions refuse items: the newest items may be only on {absent}"),
    );
    let mut connection = BufReader::new(TcpStream::connect(memcached).expect("it listens"));
    let refused = (0..200).find(|key| {
        let mut reply = String::new();
        connection.get_mut().write_all(format!("delete {key}\r\n").as_bytes()).expect("it reads");
        connection.read_line(&mut reply).expect("it answers");
        reply.starts_with("SERVER_ERROR not executed, because only absent members")
    });
    let key = refused.expect("a key of the absent member").to_string();
    let output = cluster.run(&["--deadline-ms=1500", "get", &key]);
    assert!(String::from_utf8_lossy(&output.stderr).contains(&format!("only on {absent}")), "{output:?}");
    assert!(cluster.run(&["forget", &absent]).status.success());
    wait_until("the item to be answered", || cluster.run(&["set", &key, "v"]).status.success());
}

#[test]
fn a_restart_with_fewer_nodes_names_the_others_while_it_waits_for_them() {
    let mut cluster = Cluster::healthy(3, "--data=DATA");
    await_set(&cluster);
    cluster.nodes.iter_mut().flatten().for_each(Process::kill);
    cluster.start(0, &["--await-members-s=600"]);
    wait_until("a refusal with its cause", || {
        let output = cluster.run(&["--deadline-ms=1500", "get", "key"]);
        String::from_utf8_lossy(&output.stderr).contains(" refuses items: no majority without 127.")
    });
    cluster.await_problem("no-majority", &cluster.addresses[2].to_string(), "To run fewer nodes");
    (1..3).for_each(|node| cluster.start(node, &[]));
    await_set(&cluster);
}
