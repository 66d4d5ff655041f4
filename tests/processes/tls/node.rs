//! One node with both ports, in a directory with a file for every setting.

use super::authority::{Authority, Pair};
use super::client::Client;
use crate::fixture::{Process, ports, serve, wait_until};
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

pub const ADMIN_TOKEN: &str = "token-of-the-admin";
pub const METRICS_TOKEN: &str = "token-of-prometheus";
pub const WRITER: &str = "app s3cret";
pub const READER: &str = "report r3ad";

/// The files and ports. In flags, `TLS`, `CA`, `LOGIN` and `TOKENS` stand for the settings that name the files.
pub struct Setup {
    pub authority: Authority,
    pub directory: tempfile::TempDir,
    pub service: u16,
    pub memcached: u16,
    pub admin: u16,
}

impl Setup {
    pub fn new() -> Self {
        let (authority, directory, service) =
            (Authority::new("test"), tempfile::tempdir().unwrap(), ports::free(3));
        let setup = Self { authority, directory, service, memcached: service + 1, admin: service + 2 };
        setup.install(&setup.authority.issue());
        setup.write("ca.pem", &setup.authority.pem());
        setup.write("users", "\u{feff}# Saved on Windows.\r\n\r\napp:s3cret\r\n");
        setup.write("peer.key", "9f2c7be04a61d8355e0b17c3a94d6f82");
        setup.write("readers", "report:r3ad");
        setup.write("admin.token", ADMIN_TOKEN);
        setup.write("metrics.token", METRICS_TOKEN);
        setup
    }

    pub fn write(&self, name: &str, text: &str) {
        use std::os::unix::fs::PermissionsExt;
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    pub fn install(&self, pair: &Pair) {
        self.write("cert.pem", &pair.certificate);
        self.write("key.pem", &pair.key);
    }

    pub fn command(&self, flags: &str) -> Command {
        let flags = flags
            .replace("TLS", "--tls-cert-file=cert.pem --tls-key-file=key.pem")
            .replace("CA", "--tls-client-ca-file=ca.pem")
            .replace("LOGIN", "--memcached-auth-file=users --memcached-read-only-auth-file=readers")
            .replace("TOKENS", "--admin-token-file=admin.token --metrics-token-file=metrics.token");
        let mut command = serve((Ipv4Addr::LOCALHOST, self.service).into());
        command.arg(format!("--memcached=127.0.0.1:{}", self.memcached));
        command.arg(format!("--admin=127.0.0.1:{}", self.admin));
        // A flag overrides the variable.
        command.env("VIOLET_CLUSTER_KEY_FILE", "peer.key");
        command.args(flags.split_whitespace()).current_dir(&self.directory);
        command
    }

    pub fn start(self, flags: &str) -> Node {
        let log = fs::File::create(self.directory.path().join("log")).unwrap();
        let process = Process::start(self.command(flags).stderr(log));
        Node { process, has_admin_tls: flags.contains("admin-tls"), setup: self }
    }
}

pub struct Node {
    pub process: Process,
    pub setup: Setup,
    has_admin_tls: bool,
}

impl Node {
    pub fn start(flags: &str) -> Self {
        Setup::new().start(flags)
    }

    /// A plaintext memcached client.
    pub fn plain(&self) -> Client {
        Client::plain(self.setup.memcached)
    }

    /// A memcached client with TLS and no certificate.
    pub fn tls(&self) -> Client {
        Client::tls(self.setup.memcached, &self.setup.authority.client(None))
    }

    /// An admin client with a certificate, if the port has TLS.
    pub fn admin(&self) -> Client {
        let Setup { authority, admin, .. } = &self.setup;
        if self.has_admin_tls {
            Client::tls(*admin, &authority.client(Some(&authority.issue())))
        } else {
            Client::plain(*admin)
        }
    }

    pub fn metric(&self, name: &str) -> u64 {
        let (_, metrics) = self.admin().http("/metrics", ADMIN_TOKEN);
        let series = [format!("violet_{name} "), format!("violet_{name}_total ")];
        let value = metrics.lines().find_map(|line| series.iter().find_map(|it| line.strip_prefix(it)));
        value.unwrap_or_else(|| panic!("no {name} in {metrics}")).parse().unwrap()
    }

    #[track_caller]
    pub fn await_metric(&self, name: &str, value: u64) {
        wait_until(name, || value <= self.metric(name));
        assert_eq!(self.metric(name), value, "{name}");
    }

    pub fn address(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.setup.service).into()
    }

    /// The problems and notes of `violet-client health`, each on a line.
    pub fn health(&self) -> String {
        let mut watcher = violet_client::overview::Watcher::default();
        watcher.look_at_all(&mut violet_client::Client::new(vec![self.address()]).unwrap()).unwrap();
        let problems = watcher.health().warnings().into_iter().map(|it| format!("[{}] {}", it.name, it.text));
        Vec::from_iter(problems.chain(watcher.health().access_notes())).join("\n")
    }

    #[track_caller]
    pub fn await_health(&self, text: &str) {
        wait_until(text, || self.health().contains(text));
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.setup.directory.path().join("log")).unwrap()
    }

    #[track_caller]
    pub fn await_log(&self, text: &str) {
        wait_until(text, || self.log().contains(text));
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}
