//! Presents every secret at every entry point, from inside and outside `allow-clients`, and tries every kind of operation.

use super::client::Client as Tcp;
use super::node::{Node, Setup};
use std::time::Duration;
use violet_client::members::line::{Credential, Line};
use violet_client::members::{import, key, operations};
use violet_client::{AccessKey, Client, Command, Counter, Entry, Format, Operation, Output, Refusal};

const SECRETS: [&str; 10] =
    ["none", "wrong", "cluster", "client", "read-only", "backup", "writer", "reader", "admin", "metrics"];
const WRITES: [&str; 4] = ["set", "increment", "touch", "remove"];

/// What each secret may do at each kind of entry point. All else must be refused. `change` stands for all [`WRITES`].
const RIGHTS: [(&str, &str, &str); 10] = [
    ("native", "cluster", "get change scan stats administer"),
    ("native", "client", "get change scan stats"),
    ("native", "read-only", "get scan stats"),
    ("native", "backup", "get scan stats"),
    ("bulk", "cluster", "copy load administer"),
    ("bulk", "backup", "copy"),
    ("memcached", "writer", "get change"),
    ("memcached", "reader", "get"),
    ("admin", "admin", "stats profile"),
    ("admin", "metrics", "stats"),
];

/// Tries an operation on [`KEY`], and returns whether that was allowed; `None` if the entry point lacks it.
type Attempt = fn(&Node, &str, &str, &str) -> Option<bool>;

const ENTRY_POINTS: [(&str, &[&str], Attempt); 4] = [
    (
        "native",
        &[
            "datagram",
            "raw",
            "batch",
            "pieces",
            "stream",
            "encrypted datagram",
            "encrypted batch",
            "encrypted pieces",
            "encrypted stream",
        ],
        native,
    ),
    ("bulk", &["as cluster key", "as backup key"], bulk),
    ("memcached", &["text", "meta", "binary"], memcached),
    ("admin", &["http"], admin),
];

/// It needs no padding in the raw format.
const KEY: &str = "a-key-of-exactly-thirty-two-byte";

fn text_of(secret: &str) -> String {
    format!("the-long-secret-of-{secret}")
}

fn cluster_key(secret: &str) -> [u8; 32] {
    key::parse("".as_ref(), text_of(secret).as_bytes()).unwrap().0
}

fn client_of(node: &Node, secret: &str) -> Client {
    let client = Client::new(vec![node.address()]).unwrap().with_datagram_bytes(1_232).unwrap();
    match secret {
        "none" => client,
        "cluster" => client.with_cluster_key(&cluster_key(secret)),
        _ => client.with_client_key(AccessKey::client(text_of(secret).as_bytes()).unwrap()),
    }
}

fn native(node: &Node, entry: &str, secret: &str, operation: &str) -> Option<bool> {
    let client =
        client_of(node, secret).with_format(if entry == "raw" { Format::Raw } else { Format::Protobuf });
    let (mut client, entry) = match entry.strip_prefix("encrypted ") {
        Some(_) if secret == "none" => return None,
        Some(entry) => (client.with_encryption(), entry),
        None => (client, entry),
    };
    let (key, value) = (
        KEY.as_bytes(),
        &vec![
            b'7';
            match entry {
                "pieces" => 5_000,
                "stream" => 70_000,
                _ => 1,
            }
        ],
    );
    let mut ask =
        |operation| Some(Refusal::of(client.ask(node.address(), operation).unwrap().status).is_none());
    let command = match (operation, entry) {
        ("set", _) => Command::Set(Entry { key, value, ..Entry::default() }),
        ("get", "stream") => Command::Get(b"large"),
        (_, "pieces" | "stream") => return None,
        ("get", _) => Command::Get(key),
        ("increment", _) => Command::Increment(Counter { key, delta: 1, initial: None, ttl: None }),
        ("touch", _) => Command::Touch { key, ttl: Some(Duration::from_secs(900)) },
        ("remove", _) => Command::Remove(key),
        (_, "batch") => return None,
        ("scan", _) => Command::Scan { prefix: b"", cursor: b"" },
        ("stats", _) => return ask(Operation::GetStats),
        // The last member cannot leave, so this is harmless.
        ("administer", _) => return ask(Operation::Leave),
        _ => return None,
    };
    let result = match entry {
        "batch" => client.batch(&[command, Command::Get(b"other")]).unwrap().remove(0),
        _ => client.execute(command),
    };
    Some(result.is_ok_and(|output| output != Output::NoSuchKey))
}

fn bulk(node: &Node, entry: &str, secret: &str, operation: &str) -> Option<bool> {
    let credential = match (entry, secret) {
        ("as cluster key", "backup") | ("as backup key", "cluster") => return None,
        ("as cluster key", _) => Credential::cluster(&cluster_key(secret)),
        _ => Credential::backup(&AccessKey::client(text_of(secret).as_bytes()).unwrap()),
    };
    let mut request = Vec::new();
    match operation {
        "copy" => request.extend(import::STATUS),
        "load" => import::begin_request(0, &mut request),
        "administer" => request.push(operations::CANCEL_LEAVE),
        _ => return None,
    }
    Some(Line::connect(node.address(), &credential).and_then(|mut line| line.ask(&request)).is_ok())
}

fn memcached(node: &Node, entry: &str, secret: &str, operation: &str) -> Option<bool> {
    let (text, meta, (opcode, extras)): (_, _, (u8, &[u8])) = match operation {
        "get" => ("get K", "mg K", (0, &[])),
        "set" => ("set K 0 0 1\r\n7", "ms K 1\r\n7", (1, &[0; 8])),
        "increment" => ("incr K 1", "ma K", (5, &[1; 20])),
        "touch" => ("touch K 900", "mg K T900", (0x1c, &[0, 0, 9, 0])),
        "remove" => ("delete K", "md K", (4, &[])),
        _ => return None,
    };
    let mut client = node.plain();
    if entry == "binary" {
        if secret != "none" {
            client.try_binary(0x21, &[], "PLAIN", &format!("\0user\0{}", text_of(secret)));
        }
        return Some(client.try_binary(opcode, extras, KEY, "").is_some_and(|(status, _)| status == 0));
    }
    if secret != "none" {
        client.log_in(&format!("user {}", text_of(secret)));
    }
    let reply = client.ask(&if entry == "meta" { meta } else { text }.replace('K', KEY));
    Some(!reply.is_empty() && !reply.contains("ERROR"))
}

fn admin(node: &Node, _: &str, secret: &str, operation: &str) -> Option<bool> {
    let path = match operation {
        "stats" => "/stats",
        "profile" => "/profile?seconds=0",
        _ => return None,
    };
    let token = if secret == "none" { String::new() } else { text_of(secret) };
    Some(matches!(Tcp::plain(node.setup.admin).http(path, &token).0, 200 | 400))
}

fn start(is_listed: bool) -> Node {
    let setup = Setup::new();
    let mut flags = format!(
        "LOGIN --admin-commands=key --allow-clients={}",
        if is_listed { "127.0.0.1" } else { "127.0.0.9" }
    );
    for setting in
        ["cluster-key", "client-key", "read-only-key", "backup-key", "admin-token", "metrics-token"]
    {
        setup.write(setting, &text_of(setting.rsplit_once('-').unwrap().0));
        flags += &format!(" --{setting}-file={setting}");
    }
    setup.write("users", &format!("user:{}", text_of("writer")));
    setup.write("readers", &format!("user:{}", text_of("reader")));
    setup.start(&flags)
}

#[test]
fn every_secret_has_exactly_its_rights_at_every_entry_point() {
    let (mut wrong, mut tried) = (Vec::new(), 0);
    for is_listed in [true, false] {
        let node = start(is_listed);
        let mut operator = client_of(&node, "cluster");
        operator.set(b"large", &vec![1; 70_000], 0, None).unwrap();
        operator.set(KEY.as_bytes(), b"1", 0, None).unwrap();
        let entries = ENTRY_POINTS
            .iter()
            .flat_map(|(port, entries, attempt)| entries.iter().map(move |it| (*port, it, attempt)));
        for ((port, entry, attempt), secret) in
            entries.flat_map(|entry| SECRETS.map(|secret| (entry, secret)))
        {
            let is_admitted = is_listed || secret == "cluster" || port == "admin";
            let rights =
                RIGHTS.iter().find(|it| is_admitted && (it.0, it.1) == (port, secret)).map_or("", |it| it.2);
            for operation in
                WRITES.into_iter().chain(["get", "scan", "stats", "administer", "copy", "load", "profile"])
            {
                let Some(was_allowed) = attempt(&node, entry, secret, operation) else { continue };
                let is_write = WRITES.contains(&operation);
                let may = rights.contains(if is_write { "change" } else { operation });
                let has_changed = operator
                    .get_item(KEY.as_bytes())
                    .unwrap()
                    .is_none_or(|it| it.value != b"1" || it.ttl.is_some());
                if (was_allowed, has_changed) != (may, may && is_write) {
                    wrong.push(format!("{port} {entry}, {secret}, listed: {is_listed}, {operation}: allowed: {was_allowed}, changed: {has_changed}"));
                }
                if has_changed {
                    operator.set(KEY.as_bytes(), b"1", 0, None).unwrap();
                }
                tried += 1;
            }
        }
    }
    assert!(wrong.is_empty() && 1_000 < tried, "of {tried}:\n{}", wrong.join("\n"));
}
