//! What made other stores lose data, or kept them from starting again, happens to Violet here. Each test names the public reports
//! that it follows.
//!
//! Power cuts, a disk that fails and an old copy of a directory are in `make endure` and the simulator.
#![cfg(target_os = "linux")]

mod read_only;
mod snapshots;
mod sync;

use crate::fixture::{Process, TIMEOUT, free_address, serve, violet, wait_until};
use crate::held_back::{self, HeldBack};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use violet_client::{Client, Error, Operation, RetryPolicy, Status};

/// Bytes of a slot, and of a page of it.
const SLOT_BYTES: usize = 8 << 20;
const PAGE_BYTES: usize = 4_096;
/// A value that takes more than a page.
const VALUE_BYTES: usize = 9_000;

/// A node with a data directory. Its process is killed at the end.
struct Node {
    address: SocketAddr,
    data: PathBuf,
    options: Vec<String>,
    environment: Vec<(&'static str, OsString)>,
    process: Option<Process>,
}

impl Node {
    fn new(data: &Path, options: &[&str]) -> Self {
        Self {
            address: free_address(),
            data: data.to_owned(),
            options: options.iter().map(ToString::to_string).collect(),
            environment: Vec::new(),
            process: None,
        }
    }

    /// The same node with another directory. At another address it would be one that has moved.
    fn with(&self, data: &Path) -> Self {
        let mut node = Self::new(data, &[]);
        node.address = self.address;
        node
    }

    fn command(&self) -> Command {
        let mut command = serve(self.address);
        // Most of these faults strike between a reply and its fsync. A flag overrides the variable.
        command.env("VIOLET_DURABILITY", "buffered").args(["--memory-mib", "64", "--data"]);
        command.arg(&self.data).args(&self.options).envs(self.environment.iter().cloned());
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command
    }

    /// Starts its process, which takes requests a little later.
    fn begin(&mut self) {
        self.process = Some(Process::spawn(&mut self.command()));
    }

    fn await_ready(&mut self) {
        let mut client = client(&[self.address], Duration::from_millis(100));
        let process = self.process.as_mut().expect("it was begun");
        wait_until("the node is ready", || {
            if let Some(status) = process.child.try_wait().expect("a child") {
                panic!("the node exited, {status}: {}", process.read_stderr());
            }
            client.alive(self.address).is_ok()
        });
    }

    fn start(&mut self) -> Client {
        self.begin();
        self.await_ready();
        self.client()
    }

    fn client(&self) -> Client {
        client(&[self.address], TIMEOUT)
    }

    fn kill(&mut self) {
        self.process = None;
    }

    /// Kills it when everything is written that it has acknowledged: what is younger may be lost.
    fn kill_when_written(&mut self) {
        self.await_stats("\"waiting_bytes\":0,");
        self.kill();
    }

    /// Ends it in order.
    fn end(&mut self) {
        self.process.take().expect("it runs").stop();
    }

    /// Waits for its process to exit, and returns the exit code and stderr.
    fn await_exit(&mut self) -> (Option<i32>, String) {
        let mut process = self.process.take().expect("it was started");
        (process.wait().code(), process.read_stderr())
    }

    fn await_stats(&self, expected: &str) {
        let mut client = self.client();
        wait_until(expected, || client.stats(self.address).expect("it answers").contains(expected));
    }

    /// The one line with which it does not start. It leaves its slots as they are.
    fn refusal(&mut self) -> String {
        let before = slots(&self.data);
        self.begin();
        let (status, errors) = self.await_exit();
        assert_eq!((status, errors.lines().count()), (Some(2), 1), "{errors}");
        assert!(slots(&self.data) == before, "a slot was changed: {errors}");
        errors.replace(&self.data.display().to_string(), "DIR").trim_end().to_owned()
    }

    /// The number of the oldest segment of its log. It does not run.
    fn oldest_segment(&self) -> u64 {
        let output = violet(&["log"]).arg(&self.data).output();
        let said = String::from_utf8(output.expect("the binary runs").stdout).expect("text");
        let segments = said.lines().find_map(|line| line.strip_prefix("segments: ")).expect("the segments");
        segments.split(' ').next().and_then(|number| number.parse().ok()).expect("a number")
    }
}

/// A client that repeats a request for this long.
fn client(servers: &[SocketAddr], patience: Duration) -> Client {
    let wait = patience.min(Duration::from_millis(500));
    let waits = vec![wait; (patience.as_millis() / wait.as_millis()) as usize];
    let policy = RetryPolicy { waits, ..RetryPolicy::course_2019() };
    Client::new(servers.to_vec()).expect("a client").with_policy(policy)
}

fn key(number: u32) -> [u8; 4] {
    number.to_le_bytes()
}

fn put(client: &mut Client, numbers: impl IntoIterator<Item = u32>, value: &[u8]) {
    numbers.into_iter().for_each(|number| client.put(&key(number), value, 0).expect("stored"));
}

fn get(client: &mut Client, number: u32) -> Option<Vec<u8>> {
    let (key, mut found) = (violet_client::Key::parse(&key(number)).expect("it is short"), None);
    // A node that has just started may ask its clients to come back later.
    wait_until("a GET is answered", || {
        let Ok((_, reply)) = client.ask_any(Operation::Get { key }) else { return false };
        found = (reply.status == Status::Success).then(|| reply.value.unwrap_or_default());
        matches!(reply.status, Status::Success | Status::NoSuchKey)
    });
    found
}

/// How many of these keys have this value.
fn count(client: &mut Client, numbers: impl IntoIterator<Item = u32>, value: Option<&[u8]>) -> usize {
    numbers.into_iter().filter(|number| get(client, *number).as_deref() == value).count()
}

/// The slots of a directory.
fn slots(data: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let files = fs::read_dir(data).expect("a directory").map(|entry| entry.expect("an entry").path());
    let slots = files.filter(|path| path.is_file() && path.extension().is_some_and(|it| it == "slot"));
    slots.map(|path| (path.clone(), fs::read(&path).expect("a slot"))).collect()
}

fn copy_of(data: &Path) -> tempfile::TempDir {
    let copy = tempfile::tempdir().expect("a directory");
    for entry in fs::read_dir(data).expect("a directory").flatten() {
        fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("copied");
    }
    copy
}

fn write_at(slot: &Path, at: usize, bytes: &[u8]) {
    let file = File::options().write(true).open(slot).expect("a slot");
    file.write_all_at(bytes, at as u64).expect("written");
}

/// Nodes of one cluster, each with a directory of its own below this one.
fn cluster(directory: &Path, count: usize, options: &[&str]) -> Vec<Node> {
    let node = |number: usize| Node::new(&directory.join(number.to_string()), options);
    let mut nodes: Vec<Node> = (0..count).map(node).collect();
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.to_string()).collect();
    for node in &mut nodes {
        node.options.extend(["--servers".to_owned(), addresses.join(",")]);
    }
    nodes
}

/// Starts those that do not run, and waits until the cluster has nothing to mend.
fn start_all(nodes: &mut [Node]) {
    nodes.iter_mut().filter(|node| node.process.is_none()).for_each(Node::begin);
    nodes.iter_mut().for_each(Node::await_ready);
    let alive = format!("\"members_alive\":{},", nodes.len());
    let expected =
        [&alive, "\"catching_up\":false", "\"hints\":0,", "\"layout_settled\":true", "\"unsettled\":0"];
    let mut client = nodes[0].client();
    let mut rests = |node: &Node| {
        let stats = client.stats(node.address).expect("it answers");
        expected.iter().all(|expected| stats.contains(expected))
    };
    // Right after a change no node knows of it yet.
    let mut looks = 0;
    wait_until("the cluster is at rest", || {
        looks = if nodes.iter().all(&mut rests) { looks + 1 } else { 0 };
        looks == 3
    });
}

#[test]
fn a_removed_key_stays_away_while_the_log_turns() {
    // basho/bitcask#82: a merge dropped a removal while an older file still had the value, which was back after a restart.
    // dgraph-io/badger#2286: a key was removed while the collector of garbage moved its value, which then counted as the newer one.
    const REMOVED: u32 = 50;
    const BUSY: u32 = 400;
    let directory = tempfile::tempdir().expect("a directory");
    // Few partitions are looked through soon, and young requests keep little of the log.
    let mut node = Node::new(directory.path(), &["--partitions-log2", "6", "--reply-window-ms", "1000"]);
    let mut client = node.start();
    put(&mut client, 0..REMOVED, b"removed");
    (0..REMOVED).for_each(|number| assert!(client.remove(&key(number)).expect("it answers")));
    put(&mut client, [REMOVED], b"kept");
    let mut busy: BTreeMap<u32, Option<u8>> = BTreeMap::new();
    let mut step = 0_u32;
    for life in 1.. {
        assert!(life < 40, "the log does not turn");
        for _ in 0..2_000 {
            step += 1;
            let (number, value) = (REMOVED + 1 + step * 7 % BUSY, step as u8);
            if (step / BUSY + step).is_multiple_of(3) {
                client.remove(&key(number)).expect("it answers");
                busy.insert(number, None);
            } else {
                put(&mut client, [number], &[value; VALUE_BYTES]);
                busy.insert(number, Some(value));
            }
        }
        node.kill_when_written();
        let oldest = node.oldest_segment();
        client = node.start();
        assert_eq!(count(&mut client, 0..REMOVED, None), REMOVED as usize, "life {life}");
        assert_eq!(get(&mut client, REMOVED).as_deref(), Some(&b"kept"[..]), "life {life}");
        for (number, value) in &busy {
            let expected = value.map(|value| vec![value; VALUE_BYTES]);
            assert!(get(&mut client, *number) == expected, "life {life}: key {number}, {value:?}");
        }
        // Nothing is left of the segments that had the first values and their removals.
        if 3 < oldest {
            return;
        }
    }
}

#[test]
fn a_wipe_out_is_kept_by_all_and_reaches_who_was_away() {
    // fjall-rs/fjall#241: emptying a partition was not noted in the journal, and a restart brought everything back.
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes = cluster(directory.path(), 3, &[]);
    start_all(&mut nodes);
    let mut client = nodes[0].client();
    put(&mut client, 0..200, b"old");
    nodes[2].kill_when_written();
    for node in &nodes[..2] {
        client.wipeout(node.address).expect("it answers");
    }
    put(&mut client, 200..210, b"new");
    nodes[..2].iter_mut().for_each(Node::kill_when_written);
    start_all(&mut nodes);
    for node in &nodes {
        let mut client = node.client();
        assert_eq!(count(&mut client, 0..200, None), 200);
        assert_eq!(count(&mut client, 200..210, Some(b"new")), 10);
    }
}

#[test]
fn what_was_removed_elsewhere_does_not_come_back_with_its_old_replica() {
    // scylladb/scylladb#14823: data moved to a new node and was removed there; the old owner crashed, and its log had it still.
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes = cluster(directory.path(), 3, &["--replicas", "1"]);
    start_all(&mut nodes);
    put(&mut nodes[0].client(), 0..600, b"value");
    let first = nodes[0].address.to_string();
    nodes.push(Node::new(&directory.path().join("new"), &["--replicas", "1", "--servers", &first]));
    start_all(&mut nodes);
    let mut client = nodes[3].client();
    let is_removed = |number: &u32| !number.is_multiple_of(3);
    (0..600).filter(is_removed).for_each(|number| {
        client.remove(&key(number)).expect("it answers");
    });
    client.ask(nodes[3].address, Operation::Leave).expect("it answers");
    let mut gone = nodes.pop().and_then(|mut node| node.process.take()).expect("it ran");
    assert!(gone.wait().success());
    nodes.iter_mut().for_each(Node::kill_when_written);
    start_all(&mut nodes);
    for node in &nodes {
        let mut client = node.client();
        assert_eq!(count(&mut client, (0..600).filter(is_removed), None), 400);
        assert_eq!(count(&mut client, (0..600).step_by(3), Some(b"value")), 200);
    }
}

#[test]
fn a_node_with_flipped_bits_gets_everything_from_the_others() {
    // nats-io/nats-server#7549: flipped bits in the files of a minority of nodes cost the whole cluster acknowledged messages.
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes = cluster(directory.path(), 3, &[]);
    start_all(&mut nodes);
    put(&mut nodes[0].client(), 0..300, &[7; VALUE_BYTES]);
    nodes[1].end();
    let slot = nodes[1].data.join("0001.slot");
    let log = fs::read(&slot).expect("a slot");
    let at = log.windows(VALUE_BYTES).position(|bytes| bytes == [7; VALUE_BYTES]).expect("a value");
    // More than parity can correct.
    write_at(&slot, at, &[7 ^ 1; 16]);
    start_all(&mut nodes);
    nodes[1].await_stats("\"keys\":300,");
    for node in &nodes {
        assert_eq!(count(&mut node.client(), 0..300, Some(&[7; VALUE_BYTES])), 300);
    }
}

#[test]
fn whatever_stands_in_the_last_page_the_node_starts_with_all_before_it() {
    // redis/redis#5177, valkey-io/valkey#1148: a power cut left zeros at the end of the log, and the server did not load it.
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::new(directory.path(), &[]);
    let mut client = node.start();
    put(&mut client, 0..100, b"before");
    node.await_stats("\"waiting_bytes\":0,");
    put(&mut client, 100..200, b"last");
    node.kill_when_written();
    let log = fs::read(directory.path().join("0001.slot")).expect("a slot");
    let is_written = |page: &[u8]| page.iter().any(|byte| *byte != 0);
    let last = log.chunks(PAGE_BYTES).rposition(is_written).expect("something was written") * PAGE_BYTES;
    let older = &log[last - PAGE_BYTES..last];
    let noise: Vec<u8> =
        (0..PAGE_BYTES as u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    for page in [&[0; PAGE_BYTES][..], &noise, older] {
        let copy = copy_of(directory.path());
        write_at(&copy.path().join("0001.slot"), last, page);
        let mut node = node.with(copy.path());
        let mut client = node.start();
        assert_eq!(count(&mut client, 0..100, Some(b"before")), 100);
        let kept = count(&mut client, 100..200, Some(b"last")) as u32;
        assert_eq!(count(&mut client, 100..100 + kept, Some(b"last")) as u32, kept, "as it once was");
    }
}

#[test]
fn a_slot_that_was_made_and_not_begun_does_no_harm() {
    // logcabin/logcabin#221: an empty file that a crash had left was taken for damage at every start.
    // basho/bitcask#136: such a file held up all writes.
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::new(directory.path(), &[]);
    put(&mut node.start(), 0..100, b"value");
    node.kill_when_written();
    let next = format!("{:04}.slot", slots(directory.path()).len() + 1);
    for bytes in [0, 1, SLOT_BYTES / 2, SLOT_BYTES] {
        let (copy, new) = (copy_of(directory.path()), tempfile::tempdir().expect("a directory"));
        fs::write(copy.path().join(&next), vec![0; bytes]).expect("written");
        fs::write(new.path().join("0001.slot"), vec![0; bytes]).expect("written");
        for (data, expected) in [(copy.path(), 100), (new.path(), 0)] {
            let mut node = node.with(data);
            put(&mut node.start(), [100], b"new");
            node.kill_when_written();
            let mut client = node.start();
            assert_eq!(count(&mut client, 0..100, Some(b"value")), expected, "{bytes} bytes");
            assert_eq!(count(&mut client, [100], Some(b"new")), 1, "{bytes} bytes");
        }
    }
}

#[test]
fn what_cannot_be_read_is_named_and_neither_skipped_nor_begun_anew() {
    // facebook/rocksdb#6288: what could not be read in an older file was taken for the end of the log, and later files were applied.
    // microsoft/garnet PR 2153: a server that could read nothing began empty, and then removed what it had not read.
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::new(directory.path(), &[]);
    put(&mut node.start(), 0..1_600, &[7; VALUE_BYTES]);
    node.end();
    let refusal_after = |change: &dyn Fn(&Path)| {
        let copy = copy_of(directory.path());
        change(copy.path());
        node.with(copy.path()).refusal()
    };
    let first = |data: &Path| data.join("0001.slot");

    // The first segment ends before its last batch, as if nothing had followed.
    let log = fs::read(first(directory.path())).expect("a slot");
    let begins_batch = |page: &[u8]| page[8..].starts_with(b"VltB");
    let last = log.chunks(PAGE_BYTES).rposition(begins_batch).expect("a batch") * PAGE_BYTES;
    let damaged = format!(
        "violet: data: DIR: 0001.slot is damaged from byte {last} on. Restore a backup, or keep what is readable with \
         `violet log DIR --accept-loss NEW_DIR`"
    );
    assert_eq!(refusal_after(&|data| write_at(&first(data), last, &vec![0; SLOT_BYTES - last])), damaged);
    let cut = |data: &Path| {
        File::options().write(true).open(first(data)).and_then(|file| file.set_len(last as u64))
    };
    assert_eq!(refusal_after(&|data| cut(data).expect("cut")), damaged);

    let unreadable = refusal_after(&|data| {
        fs::remove_file(first(data)).expect("removed");
        fs::create_dir(first(data)).expect("made");
    });
    assert!(unreadable.starts_with("violet: data: DIR: 0001.slot cannot be read: "), "{unreadable}");
    let headless = refusal_after(&|data| {
        slots(data).keys().for_each(|slot| write_at(slot, 0, &[7; PAGE_BYTES]));
    });
    assert!(
        headless.starts_with("violet: data: DIR: segment 1 is missing; cannot identify 0001.slot, "),
        "{headless}"
    );
}

#[test]
fn a_full_disk_takes_removals_and_restarts_and_new_keys_when_it_has_room_again() {
    // scylladb/scylladb#6653, etcd-io/etcd#3591: after the disk had been full the server did not start any more.
    let directory = tempfile::tempdir().expect("a directory");
    let full = directory.path().join("full");
    let library = held_back::build(directory.path(), "full_disk", include_str!("reports/full_disk.c"));
    let library = library.expect("Rust links with cc, too");
    let mut node = Node::new(&directory.path().join("data"), &[]);
    node.environment = vec![("LD_PRELOAD", library.into()), ("DISK_IS_FULL", full.clone().into())];
    let mut client = node.start();
    put(&mut client, 0..2_000, &[1; VALUE_BYTES]);
    fs::write(&full, "").expect("written");
    let mut next = 2_000;
    let refused = loop {
        match client.put(&key(next), &[1; VALUE_BYTES], 0) {
            Ok(()) => next += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(refused, Error::Refused { status: Status::OutOfSpace, .. }), "{refused}");
    node.await_stats("\"full\":true");
    put(&mut client, 0..10, b"replaced");
    (10..20).for_each(|number| {
        client.remove(&key(number)).expect("it answers");
    });
    for _ in 0..10 {
        node.kill_when_written();
        client = node.start();
        put(&mut client, 0..10, b"replaced");
    }
    assert_eq!(count(&mut client, 0..10, Some(b"replaced")), 10);
    assert_eq!(count(&mut client, 10..20, None), 10);
    assert_eq!(count(&mut client, 20..next, Some(&[1; VALUE_BYTES])), next as usize - 20);
    fs::remove_file(&full).expect("removed");
    wait_until("a new key is taken", || client.put(&key(next), b"new", 0).is_ok());
}

#[test]
fn a_cluster_starts_again_without_one_that_never_comes() {
    // rabbitmq/rabbitmq-server#2472: all were killed at once, and each that came back waited for the others and gave up.
    let directory = tempfile::tempdir().expect("a directory");
    let mut nodes = cluster(directory.path(), 3, &["--await-members-s", "2"]);
    start_all(&mut nodes);
    put(&mut nodes[0].client(), 0..200, b"value");
    nodes.iter_mut().for_each(Node::kill_when_written);
    nodes.truncate(2);
    nodes.iter_mut().for_each(Node::begin);
    nodes.iter_mut().for_each(Node::await_ready);
    for node in &nodes {
        assert_eq!(count(&mut node.client(), 0..200, Some(b"value")), 200);
    }
}

#[test]
fn a_node_whose_clock_was_set_back_replaces_what_it_wrote_before() {
    // slatedb/slatedb#323: after a restart with an earlier clock, new writes counted as older than those that were there.
    let directory = tempfile::tempdir().expect("a directory");
    let clocks = HeldBack::new(directory.path(), true).expect("Rust links with cc, too");
    let mut node = Node::new(&directory.path().join("data"), &[]);
    put(&mut node.start(), 0..20, b"old");
    node.end();
    node.environment = clocks.environment();
    clocks.by(Duration::from_secs(60)).expect("written");
    let mut client = node.start();
    let process = node.process.as_ref().expect("it runs").pid();
    assert!(clocks.reach(process), "or nothing is shown here");
    put(&mut client, 0..10, b"new");
    (10..20).for_each(|number| assert!(client.remove(&key(number)).expect("it answers")));
    for _ in 0..2 {
        assert_eq!(count(&mut client, 0..10, Some(b"new")), 10);
        assert_eq!(count(&mut client, 10..20, None), 10);
        node.kill_when_written();
        node.environment.clear();
        client = node.start();
    }
}

#[test]
fn a_full_node_starts_again_within_its_memory() {
    // scylladb/scylladb#2098: a server ran out of memory while it read a log that was longer than what stood at the end.
    let directory = tempfile::tempdir().expect("a directory");
    let mut node = Node::new(directory.path(), &[]);
    let mut client = node.start();
    let is_stored = |number: &u32| client.put(&key(*number), &[0; VALUE_BYTES], 0).is_ok();
    let keys = (0..).take_while(is_stored).count() as u32;
    for value in 1..=2 {
        put(&mut client, 0..keys, &[value; VALUE_BYTES]);
    }
    node.kill_when_written();
    client = node.start();
    assert_eq!(count(&mut client, 0..keys, Some(&[2; VALUE_BYTES])), keys as usize);
    let process = node.process.as_ref().expect("it runs").child.id();
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("it runs");
    let peak =
        status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB")).expect("a line");
    let peak_mib = peak.trim().parse::<u32>().expect("a number") / 1_024;
    assert!(peak_mib < 128, "{peak_mib} MiB with memory-mib 64");
}
