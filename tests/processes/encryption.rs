//! Keys, their roles and encryption on real nodes, through the command line and the client library.

use crate::fixture::{Process, TIMEOUT, cluster, free_address, ports, refusal_of, serve, violet, wait_until};
use serde_json::Value;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;
use violet_client::members::line::{Credential, Line};
use violet_client::members::{import, operations, recovery};
use violet_client::{AccessKey, Client, Error, ItemError};

/// The files that a [`Site`] starts with, each with `.key` appended. The cluster key is `peer.key`, because
/// `violet-client` would pick up a `cluster.key` by itself.
const KEYS: [&str; 8] =
    ["peer", "client", "read-only", "backup", "old-peer", "old-client", "old-read-only", "old-backup"];
const ROLES: &str = "client-key-file=client.key read-only-key-file=read-only.key backup-key-file=backup.key";
const REQUIRE: &str = "client-encryption=require";
/// Only a stream carries a value of this length.
const LARGE_BYTES: usize = 200_000;
/// The exit code of `violet-client` for a refusal.
const REFUSED: i32 = 4;

/// A directory with generated keys, in which nodes and clients run.
struct Site {
    process: Option<Process>,
    directory: TempDir,
    address: SocketAddr,
}

impl Site {
    fn new() -> Self {
        let site = Self { process: None, directory: TempDir::new().unwrap(), address: free_address() };
        for name in KEYS {
            assert!(site.violet(&["keygen", &format!("{name}.key")]).status().unwrap().success());
        }
        fs::write(site.path("large"), "x".repeat(LARGE_BYTES)).unwrap();
        site
    }

    /// One node with a key for each role, and these further settings.
    fn node(settings: &str) -> Self {
        let mut site = Self::new();
        site.start(&format!("{ROLES} {settings}"));
        site
    }

    /// Members that require their clients to encrypt. Their admin ports follow their own.
    fn cluster(nodes: u16, flags: &[&str]) -> Self {
        let (mut site, port) = (Self::new(), ports::free(2 * nodes));
        let mut command = cluster(nodes, port, &site.path("nodes"));
        command.current_dir(&site.directory).args(["--admin-port", &(port + nodes).to_string()]).args(flags);
        command.args(ROLES.split(' ').chain([REQUIRE]).flat_map(|setting| ["--set", setting]));
        site.process = Some(Process::start_cluster(&mut command));
        site.address.set_port(port);
        site
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap()
    }

    fn violet(&self, arguments: &[&str]) -> Command {
        let mut command = violet(arguments);
        command.current_dir(&self.directory);
        command
    }

    fn serve(&self, settings: &str) -> Command {
        let mut command = serve(self.address);
        command.current_dir(&self.directory).arg("--cluster-key-file=peer.key");
        command.args(settings.split_whitespace().map(|setting| format!("--{setting}")));
        command
    }

    /// Starts the node, or kills and restarts it. Its stderr is in `log`.
    fn start(&mut self, settings: &str) {
        self.process = None;
        self.process =
            Some(Process::start(self.serve(settings).stderr(File::create(self.path("log")).unwrap())));
    }

    /// Runs `violet-client`, checks its exit code, and returns its stdout followed by its stderr.
    #[track_caller]
    fn run(&self, arguments: &str, code: i32) -> String {
        let mut command =
            Command::new(Path::new(env!("CARGO_BIN_EXE_violet")).with_file_name("violet-client"));
        command.env_clear().env("VIOLET_SERVERS", self.address.to_string()).current_dir(&self.directory);
        let output = command.args(arguments.split_whitespace()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert_eq!(output.status.code(), Some(code), "{arguments}: {text:.500}");
        // A node that has just started holds items back.
        text.replace("violet-client: no reply yet, still trying …\n", "")
    }

    #[track_caller]
    fn check(&self, arguments: &str, code: i32, expected: &str) {
        let text = self.run(arguments, code);
        assert!(text.contains(expected), "{arguments}: {text:.500}");
    }

    fn key(&self, name: &str) -> AccessKey {
        AccessKey::read_client(&self.path(&format!("{name}.key"))).unwrap()
    }

    fn encrypting_client(&self) -> Client {
        Client::new(vec![self.address]).unwrap().with_client_key(self.key("client")).with_encryption()
    }

    fn count(&self, group: &str, metric: &str) -> u64 {
        let stats: Value = self.encrypting_client().stats(self.address).unwrap().parse().unwrap();
        stats.pointer(&format!("/{group}/{metric}")).and_then(Value::as_u64).unwrap()
    }
}

/// Returns the whole response.
fn http_get(port: u16, path: &str, token: &str) -> String {
    let (mut stream, mut response) =
        (TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap(), String::new());
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn keygen_creates_a_private_file_or_prints_and_never_overwrites() {
    let site = Site::new();
    let written = site.read("client.key");
    assert_eq!(fs::metadata(site.path("client.key")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(refusal_of(&mut site.violet(&["keygen", "client.key"])).contains("client.key"));
    assert_eq!(site.read("client.key"), written);
    let printed = String::from_utf8(site.violet(&["keygen"]).output().unwrap().stdout).unwrap();
    for line in [&written, &printed] {
        let digits = line.strip_suffix('\n').unwrap();
        assert!(digits.len() == 64 && digits.bytes().all(|it| it.is_ascii_hexdigit()), "{line}");
    }
    assert_ne!(written, printed);
}

#[test]
fn generated_keys_serve_every_role_and_only_a_guessable_one_causes_a_warning() {
    let (mut site, admin) = (Site::new(), free_address());
    site.start(&format!("{ROLES} admin-commands=key admin={admin} admin-token-file=old-client.key"));
    site.run("--client-key-file client.key put k v", 0);
    site.run("--cluster-key-file peer.key wipeout", 0);
    assert!(
        http_get(admin.port(), "/metrics", site.read("old-client.key").trim()).starts_with("HTTP/1.1 200")
    );
    assert!(http_get(admin.port(), "/metrics", site.read("client.key").trim()).starts_with("HTTP/1.1 401"));
    assert!(!site.read("log").contains("guessable"));

    fs::write(site.path("backup.key"), "correct horse battery staple\n").unwrap();
    site.start(ROLES);
    wait_until("the warning", || {
        site.read("log").contains("backup-key-file: the key in backup.key looks guessable")
    });
    assert_eq!(site.read("log").matches("guessable").count(), 1);
}

#[test]
fn a_key_in_two_roles_is_refused_at_startup() {
    let site = Site::new();
    for (client, read_only, backup, expected) in [
        ("peer", "read-only", "backup", "client-key-file: this is the cluster key"),
        ("client", "peer", "backup", "read-only-key-file: this is the cluster key"),
        ("client", "read-only", "peer", "backup-key-file: this is the cluster key"),
        ("client", "client", "backup", "read-only-key-file: this is also the key of client-key-file"),
        ("client", "read-only", "client", "backup-key-file: this is also the key of client-key-file"),
        ("client", "backup", "backup", "read-only-key-file: this is also the key of backup-key-file"),
        ("client", "old-client", "backup", "this is also the key of accepted-client-key-file"),
    ] {
        let refusal = refusal_of(&mut site.serve(&format!(
            "client-key-file={client}.key read-only-key-file={read_only}.key backup-key-file={backup}.key \
             accepted-client-key-file=old-client.key"
        )));
        assert!(refusal.contains(expected), "{refusal}");
    }
    fs::write(site.path("disguised"), format!("\u{feff}{}", site.read("peer.key"))).unwrap();
    for (settings, expected) in [
        ("backup-key-file=disguised", "backup-key-file: this is also the key of cluster-key-file"),
        ("metrics-token-file=peer.key", "metrics-token-file: this is also the key of cluster-key-file"),
        ("metrics-token-file=client.key client-key-file=client.key", "also the key of client-key-file"),
    ] {
        let refusal = refusal_of(
            &mut site.serve(&format!("admin=127.0.0.1:0 admin-token-file=old-peer.key {settings}")),
        );
        assert!(refusal.contains(expected), "{refusal}");
    }
}

#[test]
fn a_node_that_would_send_plaintext_is_refused_with_the_remedy() {
    let site = Site::new();
    for settings in ["peer-encryption=accept", "peer-encryption=accept check"] {
        let refusal = refusal_of(&mut site.serve(settings));
        assert!(refusal.contains("members always encrypt; remove the setting"), "{refusal}");
    }
    for value in ["auto", "send", "require"] {
        assert!(site.serve(&format!("peer-encryption={value} check")).output().unwrap().status.success());
    }
}

#[test]
fn a_read_only_key_reads_everything_and_changes_nothing() {
    let site = Site::node("");
    site.run("--client-key-file client.key put small 7", 0);
    site.run("--client-key-file client.key set large --file large", 0);
    let get = r#"{"op":"get","key":"small"}"#;
    fs::write(site.path("reads"), format!("{get}\n{get}\n")).unwrap();
    fs::write(site.path("mixed"), format!("{}\n{get}\n", r#"{"op":"remove","key":"large"}"#)).unwrap();
    for key in ["--client-key-file read-only.key", "--client-key-file read-only.key --encrypt"] {
        for write in [
            "put small 8",
            "remove small",
            "remove-many small large",
            "incr small",
            "touch small --ttl 1ms",
            "set small --file large",
            "wipeout",
            "shutdown",
            "leave",
        ] {
            site.check(&format!("{key} {write}"), REFUSED, "the key is read-only");
        }
        site.check(&format!("{key} batch mixed"), REFUSED, r#""value":"7""#);
        assert_eq!(site.run(&format!("{key} get small"), 0), "7");
        assert!(site.run(&format!("{key} get large"), 0) == site.read("large"));
        for read in ["scan", "get-many small large", "batch reads"] {
            assert_eq!(site.run(&format!("{key} {read}"), 0).lines().count(), 2, "{key} {read}");
        }
    }
}

#[test]
fn a_backup_key_copies_the_data_and_changes_nothing() {
    let site = Site::node(&format!("{REQUIRE} data=data"));
    site.run("--client-key-file client.key --encrypt put k v", 0);
    // The flag implies encryption, and stops the lookup of this file.
    fs::copy(site.path("peer.key"), site.path("cluster.key")).unwrap();
    let key = "--backup-key-file backup.key";
    let dump = site.run(&format!("{key} dump"), 0);
    fs::write(site.path("dump"), dump.lines().find(|line| line.contains(r#""value":"v""#)).unwrap()).unwrap();
    site.run(&format!("{key} snapshot snapshot"), 0);
    site.check("verify snapshot", 0, "intact: 1 key");
    for command in ["load dump", "restore --merge snapshot", "forget n1", "recover", "leave --cancel"] {
        site.check(&format!("{key} {command}"), REFUSED, "the backup key cannot write or administer");
    }
    for command in ["put k w", "leave", "wipeout", "shutdown"] {
        site.check(&format!("{key} {command}"), REFUSED, "the key is read-only");
    }

    // The command line refuses the first group itself, so the library sends their requests.
    let (mut load, before) = (Vec::new(), site.count("counters", "refused_privilege"));
    import::begin_request(0, &mut load);
    let requests: [&[u8]; 5] = [
        &load,
        &[operations::FORGET, b'n'],
        &recovery::request(false),
        &[operations::CHANGE_REPLICAS, 1],
        &[operations::CANCEL_LEAVE],
    ];
    for request in requests {
        let mut line = Line::connect(site.address, &Credential::backup(&site.key("backup"))).unwrap();
        assert!(line.ask(&import::STATUS).is_ok() && line.ask(request).is_err(), "{request:?}");
    }
    wait_until("the count", || before + 5 <= site.count("counters", "refused_privilege"));
    assert_eq!(site.run(&format!("{key} get k"), 0), "v");
}

/// A timeout would have another exit code or message.
#[test]
fn a_wrong_key_is_named() {
    let site = Site::node("admin-commands=key");
    for mode in ["", "--encrypt"] {
        for (arguments, code, expected) in [
            ("--client-key-file old-client.key get k", REFUSED, "wrong client key"),
            ("--client-key-file old-client.key set k --file large", REFUSED, "wrong client key"),
            ("--cluster-key-file old-client.key wipeout", REFUSED, "wrong cluster key"),
            ("--client-key-file client.key wipeout", REFUSED, "wrong cluster key"),
            ("--cluster-key-file old-client.key dump", REFUSED, "wrong cluster key"),
            (
                "--cluster-key-file old-client.key --client-key-file client.key dump",
                REFUSED,
                "--cluster-key-file matches",
            ),
            ("--backup-key-file old-backup.key dump", REFUSED, "--backup-key-file"),
            ("--backup-key-file read-only.key dump", REFUSED, "--backup-key-file matches"),
        ] {
            site.check(&format!("{mode} {arguments}"), code, expected);
        }
    }
}

#[test]
fn a_plaintext_client_is_told_to_encrypt_and_is_counted() {
    let site = Site::node(REQUIRE);
    for command in ["get k", "put k v", "get-many a b", "scan", "stats", "top --once"] {
        let before = site.count("ledger/lost", "refused_plaintext");
        site.check(&format!("--client-key-file client.key {command}"), REFUSED, "pass --encrypt");
        wait_until(command, || before < site.count("ledger/lost", "refused_plaintext"));
    }
    site.check("--client-key-file client.key set k --file large", REFUSED, "pass --encrypt");
    wait_until("the stream", || 0 < site.count("counters", "streams_refused"));
    for command in ["dump", "replicas 2", "hot"] {
        site.check(&format!("--cluster-key-file peer.key {command}"), REFUSED, "pass --encrypt");
    }
    site.check("--encrypt get k", 2, "--encrypt needs --client-key-file");
    assert_eq!(site.count("counters", "client_unencrypted"), 0);
}

#[test]
fn accepted_keys_keep_their_roles_until_the_rotation_ends() {
    let accepted =
        ["client", "read-only", "backup"].map(|role| format!("accepted-{role}-key-file=old-{role}.key"));
    let mut site = Site::node(&format!("{REQUIRE} {} accepted-key-file=old-peer.key", accepted.join(" ")));
    for age in ["", "old-"] {
        site.run(&format!("--encrypt --client-key-file {age}client.key set k --file large"), 0);
        site.run(&format!("--encrypt --client-key-file {age}read-only.key get k"), 0);
        site.check(&format!("--encrypt --client-key-file {age}read-only.key remove k"), REFUSED, "read-only");
        site.check(&format!("--encrypt --backup-key-file {age}backup.key dump --keys"), 0, r#""key":"k""#);
        site.check(&format!("--encrypt --cluster-key-file {age}peer.key dump --keys"), 0, r#""key":"k""#);
    }
    site.start(&format!("{ROLES} {REQUIRE}"));
    for (option, role) in
        [("client", "client"), ("client", "read-only"), ("backup", "backup"), ("cluster", "peer")]
    {
        site.check(&format!("--encrypt --{option}-key-file old-{role}.key get k"), REFUSED, "wrong");
    }
}

#[test]
fn an_encrypting_client_survives_a_restart_of_its_node() {
    let mut site = Site::node(REQUIRE);
    let mut client = site.encrypting_client();
    for _ in 0..2 {
        assert!(client.get(b"k").unwrap().is_none());
        client.set(b"k", &vec![7; LARGE_BYTES], 0, None).unwrap();
        assert_eq!(client.get(b"k").unwrap().unwrap().bytes.len(), LARGE_BYTES);
        site.start(&format!("{ROLES} {REQUIRE}"));
    }
}

#[test]
fn overviews_and_the_request_log_see_through_encryption() {
    // With three replicas, only a fourth member makes a node forward.
    const NODES: u16 = 4;
    let site = Site::cluster(NODES, &["--set", "log-requests=on"]);
    let admin = site.address.port() + NODES;
    let has_all_statistics = |json: &str| {
        let overview: Value = json.parse().unwrap();
        let members = overview["members"].as_array().unwrap();
        members.iter().filter(|member| member["keys"].is_u64()).count() == usize::from(NODES)
    };
    assert!(http_get(admin, "/", "").starts_with("HTTP/1.1 200"));
    wait_until("the page", || {
        has_all_statistics(http_get(admin, "/cluster.json", "").split_once("\r\n\r\n").unwrap().1)
    });
    wait_until("top", || {
        has_all_statistics(&site.run("--encrypt --client-key-file read-only.key --json top --once", 0))
    });

    let mut client = site.encrypting_client().without_routing();
    (0..32).for_each(|number| client.put(&[number], b"v", 0).unwrap());
    wait_until("the log", || site.read("nodes/node-0.log").contains(" forwarded to 127.0.0.1:"));
    wait_until("IDs and replies", || {
        [" command 0x1 decrypted from ", ": Success"]
            .iter()
            .all(|it| site.read("nodes/node-0.log").contains(it))
    });
}

/// Large values, batches and scans, through a member that must forward some of them.
fn check_items(settings: &[&str], value_bytes_max: usize) {
    let flags: Vec<_> = settings.iter().flat_map(|setting| ["--set", setting]).chain(["--data"]).collect();
    let site = Site::cluster(4, &flags);
    let mut client = site.encrypting_client().with_datagram_bytes(1_232).unwrap();
    let items: Vec<_> = (0..16)
        .map(|at| (vec![at as u8], vec![at as u8; [1, 2_000, 30_000, value_bytes_max][at % 4]]))
        .collect();
    let pairs: Vec<_> = items.iter().map(|(key, value)| (&key[..], &value[..])).collect();
    let keys: Vec<_> = pairs.iter().map(|(key, _)| *key).collect();
    // On a busy machine, a new cluster may shed writes for longer than the client retries them.
    wait_until("the writes", || {
        client.set_many(&pairs, None).unwrap().into_iter().all(|result| match result {
            Err(ItemError::Request(Error::Overloaded(_))) => false,
            result => result.map(|_| true).unwrap(),
        })
    });
    for (found, (key, value)) in client.get_many(&keys).into_iter().zip(pairs) {
        assert!(found.unwrap().unwrap().bytes == value, "{key:?}");
    }
    let mut scanned: Vec<_> = client.scan(b"").map(Result::unwrap).collect();
    scanned.sort();
    scanned.dedup();
    assert_eq!(scanned, keys);
}

#[test]
fn items_are_encrypted_in_strict_mode() {
    check_items(&["consistency=strict"], LARGE_BYTES);
}

#[test]
fn items_are_encrypted_with_backups() {
    check_items(&["replicas=1", "backups=2"], 59_000);
}
