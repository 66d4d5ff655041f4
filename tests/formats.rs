//! What a released version has stored opens in this one. Each text file in `formats/` has the pages of a data directory that are not empty.
//! The module `releases` opens the archives there.
//! The property tests in `fuzz/` check that the parsers of all formats withstand malformed input.
#![cfg(target_os = "linux")]

mod fixture;
mod fuzz;
#[path = "formats/releases.rs"]
mod releases;

use fixture::{Process, free_address, serve};
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, SystemTime};
use violet_client::{Client, Format};

/// Bytes of a slot in format 1.
const SLOT_BYTES: u64 = 8 << 20;

/// Makes the directory that was recorded: a line has the file, where a page begins in it, and the page in hex.
fn restore(recorded: &str, directory: &Path) {
    for line in recorded.lines() {
        let [name, at, hex] = line.split(' ').collect::<Vec<_>>()[..] else { panic!("no page: {line}") };
        let file = File::options().create(true).truncate(false).write(true).open(directory.join(name));
        let file = file.expect("a slot");
        file.set_len(SLOT_BYTES).expect("room");
        file.write_all_at(&unhex(hex), at.parse().expect("a number")).expect("written");
    }
}

fn unhex(hex: &str) -> Vec<u8> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).expect("text"), 16).expect("hex");
    hex.as_bytes().chunks(2).map(byte).collect()
}

/// Starts a node on a recorded directory, and returns it with its address.
fn start(fixture: &str, directory: &Path, flags: &[&str]) -> (Process, SocketAddr) {
    let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats").join(fixture);
    restore(&fs::read_to_string(recorded).expect("the record"), directory);
    let address = free_address();
    (Process::start(serve(address).arg("--data").arg(directory).args(flags)), address)
}

#[test]
fn strict_data_of_format_1_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    let (_node, address) = start("log-1-strict.txt", directory.path(), &["--consistency", "strict"]);
    let mut client = Client::new(vec![address]).expect("a client");
    let mut get = |key: &[u8]| client.get(key).expect("it answers").map(|stored| stored.bytes);
    assert_eq!((get(b"color"), get(b"gone")), (Some(b"violet".to_vec()), None));
}

#[test]
fn items_of_record_format_2_open_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    let (_node, address) = start("log-1-items.txt", directory.path(), &[]);
    let mut client = Client::new(vec![address]).expect("a client");
    let mut get = |key: &[u8]| {
        client.get_item(key).expect("it answers").map(|item| (item.value, item.flags, item.ttl.is_some()))
    };
    assert_eq!(get(&[b'n'; 250]), Some((b"long".to_vec(), 7, false)));
    // This item expires in July 2036.
    let is_alive = SystemTime::now() < SystemTime::UNIX_EPOCH + Duration::from_secs(2_100_000_000);
    assert_eq!(get(b"lasting"), is_alive.then(|| (b"x".to_vec(), 0, true)));
    assert_eq!(get(b"count"), Some((b"42".to_vec(), 0, false)));
    assert_eq!(get(b"flushed"), None);
}

#[test]
fn data_of_format_1_opens_whole() {
    let directory = tempfile::tempdir().expect("a directory");
    let (_node, address) = start("log-1.txt", directory.path(), &[]);
    let new_client = || Client::new(vec![address]).expect("a client");
    let mut client = new_client();
    let mut get =
        |key: &[u8]| client.get(key).expect("it answers").map(|stored| (stored.bytes, stored.version));
    assert_eq!(get(b"color"), Some((b"violet".to_vec(), 8)));
    assert_eq!(get(b"bytes"), Some(((0..700).map(|byte| byte as u8).collect(), 0)));
    assert_eq!((get(b"gone"), get(b"never")), (None, None));
    let siblings = client.get_siblings(b"siblings").expect("it answers").expect("they are there");
    let mut values: Vec<&[u8]> = siblings.values.iter().map(|value| &value.bytes[..]).collect();
    values.sort();
    assert_eq!(values, [b"one", b"two"]);
    let raw = new_client().with_format(Format::Raw).get(b"raw").expect("it answers");
    assert_eq!(raw.map(|stored| stored.bytes), Some(b"r".to_vec()));
}
