//! A node with a data directory: what the next process finds there, and what is said when the directory cannot be used.
#![cfg(target_os = "linux")]

mod identity;
mod slow_replay;
mod values_on_disk;

use crate::fixture::{self, Process, free_address, refusal_of, violet};
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use violet_cli_support::signals::uninterrupted;
use violet_client::Client;
use violet_client::wire::{self, Format, Key, MessageId, Operation, Request, Status, Value};

/// What was acknowledged so long before a kill must be there: 10 ms and a busy machine.
const PROMISED_AFTER: Duration = Duration::from_millis(150);

fn serve(data: &Path, address: SocketAddr) -> Command {
    let mut command = fixture::serve(address);
    // These tests are about what reaches the disk after the reply.
    command.arg("--durability=buffered");
    command.args(["--memory-mib", "64", "--data"]).arg(data).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn start(data: &Path, address: SocketAddr) -> Process {
    start_command(serve(data, address))
}

/// Starts a node with data. Its first line, `startup[0]`, reports what it restored.
fn start_command(mut command: Command) -> Process {
    let node = Process::start(&mut command);
    assert_eq!(node.startup.len(), 2, "{:?}", node.startup);
    node
}

/// The one line of a node that does not start.
fn refusal(data: &Path, address: SocketAddr) -> String {
    refusal_of(&mut serve(data, address))
}

fn client(address: SocketAddr) -> Client {
    Client::new(vec![address]).expect("a client")
}

fn get(client: &mut Client, key: &str) -> Option<Vec<u8>> {
    client.get(key.as_bytes()).expect("it answers").map(|stored| stored.bytes)
}

#[test]
fn what_was_acknowledged_outlives_every_kill() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let mut client = client(address);
    // By key: when each value was acknowledged; an empty one stands for a removal.
    let mut written: BTreeMap<u32, Vec<(Instant, Vec<u8>)>> = BTreeMap::new();
    let mut number = 0_u32;
    for life in 0..8_u64 {
        let mut node = start(directory.path(), address);
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(120 + 40 * life) {
            number += 1;
            let key = number % 97;
            let value = if number.is_multiple_of(5) {
                vec![]
            } else {
                vec![number as u8; 1 + number as usize % 9_000]
            };
            let name = format!("k{key}");
            if value.is_empty() {
                client.remove(name.as_bytes()).expect("it answers");
            } else {
                client.put(name.as_bytes(), &value, 0).expect("it answers");
            }
            written.entry(key).or_default().push((Instant::now(), value));
        }
        node.child.kill().expect("it runs");
        let killed = Instant::now();
        drop(node);
        let node = start(directory.path(), address);
        for (key, values) in &mut written {
            let found = get(&mut client, &format!("k{key}")).unwrap_or_default();
            let durable =
                values.iter().rposition(|(at, _)| PROMISED_AFTER <= killed - *at).unwrap_or_default();
            let place = values.iter().rposition(|(_, value)| *value == found);
            let kept = place.is_some_and(|place| durable <= place) || (found.is_empty() && durable == 0);
            assert!(
                kept,
                "life {life}: k{key} has {} bytes, {} writes, {durable} of them safe",
                found.len(),
                values.len()
            );
            *values = vec![(killed, found)];
        }
        drop(node);
    }
}

#[test]
fn a_wipe_out_and_the_end_by_command_are_kept_and_retries_are_known() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let mut client = client(address);
    let node = start(directory.path(), address);
    assert_eq!(node.startup[0], "violet: data: 0 keys restored, the log takes 8 MiB");
    client.put(b"before", b"1", 0).expect("stored");
    // A request by hand, and one that replaces what it wrote. The raw format has keys of this length.
    let key = [b'k'; 32];
    let put = |value: &'static [u8]| Operation::Put {
        key: Key::parse(&key).expect("a key"),
        value: Value { bytes: value, version: 0 },
    };
    let socket = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    socket.set_read_timeout(Some(Duration::from_secs(5))).expect("a time-out");
    let ask = |operation: Operation<'_>, id: u8| {
        let mut datagram = Vec::new();
        let request = Request { format: Format::Raw, id: MessageId([id; 16]), operation };
        wire::encode_request(&request, &mut datagram);
        socket.send_to(&datagram, address).expect("sent");
        let mut buffer = [0; 2_000];
        let bytes = uninterrupted(|| socket.recv(&mut buffer)).expect("a reply");
        assert_eq!(
            wire::decode_response(Format::Raw, 1, &buffer[..bytes]).expect("a reply").status,
            Status::Success
        );
    };
    ask(Operation::Wipeout, 3);
    client.put(b"after", b"2", 0).expect("stored");
    ask(put(b"old"), 1);
    ask(put(b"new"), 2);
    client.shutdown(address).expect("it says that it ends");
    drop(node);
    let (status, said) = log_command(directory.path(), &["--key", "after"]);
    assert!(status == 0 && said.lines().count() == 1 && said.contains("a value of 1 bytes"), "{said}");

    let node = start(directory.path(), address);
    assert!(node.startup[0].starts_with("violet: data: 2 keys restored"), "{}", node.startup[0]);
    assert_eq!((get(&mut client, "before"), get(&mut client, "after")), (None, Some(b"2".to_vec())));
    ask(put(b"old"), 1);
    ask(Operation::Wipeout, 3);
    let found = client.get(&key).expect("it answers").map(|stored| stored.bytes);
    assert_eq!(found, Some(b"new".to_vec()), "a repeat is not executed again");
}

/// The exit status of `violet log`, and what it says.
fn log_command(data: &Path, options: &[&str]) -> (i32, String) {
    let output = violet(&["log"]).arg(data).args(options).output().expect("the binary runs");
    let said = [output.stdout, output.stderr].concat();
    (output.status.code().unwrap_or(-1), String::from_utf8(said).expect("text"))
}

#[test]
fn the_history_of_a_key_is_found_whichever_clients_wrote_it() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let node = start(directory.path(), address);
    let mut raw_key = [0; 32];
    raw_key[..5].copy_from_slice(b"color");
    client(address).put(&raw_key, b"red", 0).expect("stored");
    client(address).shutdown(address).expect("it says that it ends");
    drop(node);
    let (status, said) = log_command(directory.path(), &["--key", "color", "--format", "raw"]);
    assert!(status == 0 && said.contains("a value of 3 bytes"), "{said}");
    let (status, said) = log_command(directory.path(), &["--key", "color"]);
    assert!(status == 0 && said == "the log has no entries for this key\n", "{said}");
}

#[test]
fn a_folder_without_a_log_is_told_from_a_log_without_entries() {
    let directory = tempfile::tempdir().expect("a directory");
    let shown = directory.path().display().to_string();
    let look = |path: &Path| {
        let (status, said) = log_command(path, &[]);
        (status, said.replace(&shown, "DIR"))
    };
    assert_eq!(look(directory.path()), (2, "violet: DIR: no log in this directory\n".into()));
    for node in ["node-1", "node-0", "other"] {
        std::fs::create_dir(directory.path().join(node)).expect("a folder");
    }
    // What a node leaves that ended before it wrote anything.
    std::fs::write(directory.path().join("node-0/lock"), "1\n").expect("a file");
    std::fs::write(directory.path().join("node-1/lock"), "2\n").expect("a file");
    let expected = "violet: DIR: no log in this directory; found logs in DIR/node-0, DIR/node-1\n";
    assert_eq!(look(directory.path()), (2, expected.into()));
    assert_eq!(look(&directory.path().join("node-0")), (0, "the log is empty\n".into()));
}

#[test]
fn an_orderly_end_loses_nothing() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let mut node = start(directory.path(), address);
    client(address).put(b"last", b"value", 0).expect("stored");
    node.stop();
    let node = start(directory.path(), address);
    assert_eq!(get(&mut client(address), "last"), Some(b"value".to_vec()));
    drop(node);
}

#[test]
fn a_node_whose_disk_fails_ends_although_nobody_reads_what_it_says() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let data = directory.path().join("data");
    let mut node = Process::spawn(serve(&data, address).args(["--log-requests", "on"]));
    let mut client = client(address);
    assert!((0..20).any(|_| client.put(b"key", b"value", 0).is_ok()), "it does not answer");
    // Each is written down by a hundred bytes at least, and a pipe takes 64 KiB.
    for _ in 0..2_000 {
        client.put(b"key", b"value", 0).expect("it is taken");
    }
    std::fs::remove_dir_all(&data).expect("it is ours");
    let status = node.wait();
    assert_eq!(status.code(), Some(5));
}

#[test]
fn a_directory_belongs_to_its_process_also_when_the_lock_was_removed() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let node = start(directory.path(), address);
    std::fs::remove_file(directory.path().join("lock")).expect("it is there");
    let line = refusal(directory.path(), free_address());
    assert!(line.ends_with("belongs to a running process, whose lock was removed"), "{line}");
    let (status, said) = log_command(directory.path(), &[]);
    assert!(status == 2 && said.contains("belongs to a running process"), "{said}");
    drop(node);
    drop(start(directory.path(), address));
}

#[test]
fn a_copy_with_holes_gets_its_room_back() {
    const SLOT_BYTES: u64 = 8 << 20;
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    drop(start(directory.path(), address));
    // Nothing but zeros was in it, and some tools copy none.
    let slot = directory.path().join("0002.slot");
    std::fs::File::create(&slot).and_then(|file| file.set_len(SLOT_BYTES)).expect("a slot");
    let room = || std::fs::metadata(&slot).expect("it is there").blocks() * 512;
    assert!(room() < SLOT_BYTES);
    let node = start(directory.path(), address);
    assert!(SLOT_BYTES <= room(), "{} bytes", room());
    drop(node);
}

fn checksums(data: &Path) -> BTreeMap<PathBuf, u64> {
    let slots = std::fs::read_dir(data).expect("a directory").map(|entry| entry.expect("an entry").path());
    let slots = slots.filter(|path| path.extension().is_some_and(|extension| extension == "slot"));
    let sum = |path: &PathBuf| xxhash_rust::xxh3::xxh3_64(&std::fs::read(path).expect("a file"));
    slots.map(|path| (path.clone(), sum(&path))).collect()
}

/// What a node says to a directory that was changed, and that it leaves all slots as they are.
fn refusal_after(data: &Path, change: impl FnOnce(&Path)) -> String {
    let copy = tempfile::tempdir().expect("a directory");
    for entry in std::fs::read_dir(data).expect("a directory").flatten() {
        std::fs::copy(entry.path(), copy.path().join(entry.file_name())).expect("copied");
    }
    change(copy.path());
    let before = checksums(copy.path());
    let line = refusal(copy.path(), free_address());
    assert_eq!(checksums(copy.path()), before, "{line}");
    line.replace(&copy.path().display().to_string(), "DIR")
}

#[test]
fn a_directory_that_cannot_be_used_is_named_and_left_alone() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let data = directory.path();
    let node = start(data, address);
    let mut client = client(address);
    // More than a segment, and time for a sync between.
    for number in 0..1_600_u32 {
        client.put(&number.to_le_bytes(), &[7; 9_000], 0).expect("stored");
        if number.is_multiple_of(400) {
            std::thread::sleep(Duration::from_millis(150));
        }
    }
    let line = refusal(data, free_address());
    assert!(line.ends_with(&format!("belongs to the running process {}", node.child.id())), "{line}");
    let (status, said) = log_command(data, &[]);
    assert!(status == 2 && said.contains("belongs to the running process"), "{said}");
    client.shutdown(address).expect("it says that it ends");
    drop(node);
    let (status, said) = log_command(data, &[]);
    assert!(status == 0 && said.contains("1600 values") && said.ends_with("nothing is damaged\n"), "{said}");

    let change = |slot: &'static str, change: fn(&mut Vec<u8>)| {
        move |data: &Path| {
            let mut bytes = std::fs::read(data.join(slot)).expect("a slot");
            change(&mut bytes);
            std::fs::write(data.join(slot), bytes).expect("written");
        }
    };
    let remedy = "Restore a backup, or keep what is readable with `violet log DIR --accept-loss NEW_DIR`";
    let check =
        |line: String, expected: &str| assert_eq!(line, format!("violet: data: DIR: {expected}. {remedy}"));
    let flip = |bytes: &mut Vec<u8>| bytes[100_000..104_096].fill(1);
    let line = refusal_after(data, change("0001.slot", flip));
    assert!(line.starts_with("violet: data: DIR: 0001.slot is damaged from byte "), "{line}");
    check(
        refusal_after(data, change("0001.slot", |bytes| bytes.truncate(1 << 20))),
        "0001.slot is damaged from byte 1048576 on",
    );
    check(refusal_after(data, change("0001.slot", |bytes| bytes.fill(0))), "segment 1 is missing");
    check(
        refusal_after(data, change("0001.slot", |bytes| bytes[20] ^= 1)),
        "segment 1 is missing; cannot identify 0001.slot",
    );
    let remove =
        |name: &'static str| move |data: &Path| std::fs::remove_file(data.join(name)).expect("removed");
    check(refusal_after(data, remove("0001.slot")), "0001.slot is missing");
    check(refusal_after(data, remove("0002.slot")), "0002.slot is missing");
    let no_file = |data: &Path| {
        std::fs::remove_file(data.join("lock"))
            .and_then(|()| std::fs::create_dir(data.join("lock")))
            .expect("made");
    };
    assert_eq!(
        refusal_after(data, no_file),
        "violet: data: DIR: lock cannot be opened: Is a directory (os error 21)"
    );

    // A file that somebody has put there is no slot.
    std::fs::copy(data.join("0001.slot"), data.join("0001 (copy).slot")).expect("copied");
    let (status, said) = log_command(data, &[]);
    assert!(status == 0 && said.contains("1600 values"), "{said}");

    // Whoever has no other copy may take what is left.
    let damaged = tempfile::tempdir().expect("a directory");
    for entry in std::fs::read_dir(data).expect("a directory").flatten() {
        std::fs::copy(entry.path(), damaged.path().join(entry.file_name())).expect("copied");
    }
    change("0001.slot", flip)(damaged.path());
    let new = damaged.path().join("new");
    let (status, said) = log_command(damaged.path(), &["--accept-loss", &new.display().to_string()]);
    assert!(status == 0 && said.contains("lost: unreadable entries in 0001.slot;"), "{said}");
    // A part of it, as a full disk leaves one, has another name.
    let unfinished = damaged.path().join("other.unfinished");
    std::fs::create_dir(&unfinished).expect("made");
    let other = damaged.path().join("other");
    let (status, said) = log_command(damaged.path(), &["--accept-loss", &other.display().to_string()]);
    assert!(status == 2 && said.contains("other.unfinished already exists") && !other.exists(), "{said}");
    let (status, said) = log_command(&new, &[]);
    let values = said.lines().find_map(|line| line.trim().strip_suffix(" values")).expect("a count");
    let values: u32 = values.parse().expect("a number");
    assert!(
        status == 0 && (1_300..1_600).contains(&values) && said.ends_with("nothing is damaged\n"),
        "{said}"
    );
    let node = start(&new, address);
    assert!(
        node.startup[0].starts_with(&format!("violet: data: {values} keys restored")),
        "{}",
        node.startup[0]
    );
    drop(node);

    // A flipped header byte costs nothing, and a missing file only its own entries.
    let accept_loss =
        |name: &str| log_command(data, &["--accept-loss", &damaged.path().join(name).display().to_string()]);
    change("0001.slot", |bytes| bytes[20] ^= 1)(data);
    let (status, said) = accept_loss("header");
    assert!(status == 0 && said.contains("lost: nothing"), "{said}");
    remove("0001.slot")(data);
    let (status, said) = accept_loss("missing");
    assert!(status == 0 && said.contains("1 missing segments") && !said.contains("wrote 0"), "{said}");

    let file = data.join("0002.slot");
    assert!(refusal(&file, address).starts_with(&format!("violet: data: {}: ", file.display())));
}

#[test]
fn a_node_with_data_and_one_without_are_members_of_one_cluster() {
    let (directory, address) = (tempfile::tempdir().expect("a directory"), free_address());
    let _node = start(directory.path(), address);
    let mut command = fixture::serve(free_address());
    command.args(["--servers", &address.to_string()]);
    let _joining = Process::spawn(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let mut client = client(address);
    let is_joined = |_| {
        std::thread::sleep(Duration::from_millis(100));
        matches!(client.membership_count(address), Ok(2))
    };
    assert!((0..200).any(is_joined));
}
