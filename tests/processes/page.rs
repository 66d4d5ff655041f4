//! The page of the whole cluster: its data from real nodes, and the page itself in a real browser.
//!
//! The browser is any Chromium on the path.

use crate::fixture::{Process, cluster, ports};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const NODES: u16 = 3;
/// It takes the names of sites as they are.
const SITE: &str = "<img/src=x>";
const TOKEN: &str = "s3cret";
const CLIENT_KEY: &str = "0123456789abcdef0123456789abcdef";

/// Nodes with admin servers, stopped at the end.
struct Cluster {
    _process: Process,
    port: u16,
    directory: tempfile::TempDir,
}

impl Cluster {
    fn start() -> Self {
        Self::start_with(tempfile::tempdir().expect("a directory"), &[])
    }

    /// With an admin token and all access control.
    fn start_locked() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let secret = |setting: &str, text: &str| {
            let path = directory.path().join(setting);
            let mut file =
                File::options().write(true).create_new(true).mode(0o600).open(&path).expect("a file");
            file.write_all(text.as_bytes()).expect("written");
            format!("{setting}={}", path.display())
        };
        let (token, key) = (secret("admin-token-file", TOKEN), secret("client-key-file", CLIENT_KEY));
        let settings = [&token, &key, "admin-commands=key", "verify-source=on", "allow-clients=127.0.0.0/8"];
        Self::start_with(directory, &settings)
    }

    fn start_with(directory: tempfile::TempDir, settings: &[&str]) -> Self {
        let port = ports::free(2 * NODES);
        let mut command = cluster(NODES, port, directory.path());
        command.args(["--admin-port", &(port + NODES).to_string(), "--set", &format!("site={SITE}")]);
        command.args(settings.iter().flat_map(|setting| ["--set", setting])).stderr(Stdio::null());
        Self { _process: Process::start_cluster(&mut command), port, directory }
    }

    fn admin(&self, node: u16) -> (Ipv4Addr, u16) {
        (Ipv4Addr::LOCALHOST, self.port + NODES + node)
    }

    /// The cluster as one node sees it.
    fn look(&self, node: u16) -> Value {
        let mut stream = TcpStream::connect(self.admin(node)).expect("it listens");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a time-out");
        let request =
            format!("GET /cluster.json HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {TOKEN}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("text");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.contains("application/json"), "{head}");
        serde_json::from_str(body).expect("JSON")
    }

    fn have_second_leave(&self) {
        let second = (Ipv4Addr::LOCALHOST, self.port + 1).into();
        violet_client::Client::new(vec![second])
            .and_then(|mut client| client.leave(second))
            .expect("it can leave");
    }

    /// Looks until this is so.
    fn await_look(&self, node: u16, is_so: impl Fn(&Value) -> bool) -> Value {
        for _ in 0..300 {
            let cluster = self.look(node);
            if is_so(&cluster) {
                return cluster;
            }
            std::thread::sleep(Duration::from_millis(200));
        }
        panic!("it never is: {:#}", self.look(node));
    }
}

#[test]
fn any_node_knows_how_all_do() {
    let cluster = Cluster::start();
    for node in 0..NODES {
        let seen = cluster.await_look(node, |seen| seen["settled"] == true && seen["members_alive"] == NODES);
        assert_eq!(seen["seen_by"], format!("127.0.0.1:{}", cluster.port + node));
        assert_eq!(seen["keys"], 0);
        assert_eq!(seen["under_replicated_partitions"], 0);
        assert_eq!(seen["clock_within_limit"], true);
        assert!(seen["warnings"].is_array() && seen["memory_live_bytes"].is_u64(), "{seen:#}");
        for member in seen["members"].as_array().expect("a list") {
            assert_eq!((&member["state"], &member["site"]), (&"alive".into(), &SITE.into()));
            assert_eq!(member["owned_share"], 0.3333);
        }
    }
    cluster.have_second_leave();
    let seen = cluster.await_look(0, |seen| seen["members"][1]["left"] == true && seen["settled"] == true);
    assert_eq!((&seen["members"][1]["state"], &seen["members_alive"]), (&"down".into(), &(NODES - 1).into()));
    // Both that stay tell of it, and that is one event.
    let is_told = |event: &Value| event["event"] == "member-left" && event["others"] == 1;
    cluster.await_look(0, |seen| seen["events"].as_array().is_some_and(|events| events.iter().any(is_told)));
    let pids = std::fs::read_to_string(cluster.directory.path().join("pids.txt")).expect("the list");
    let last = pids.lines().last().and_then(|pid| Pid::from_raw(pid.parse().ok()?)).expect("a process");
    kill_process(last, Signal::KILL).expect("it runs");
    let is_down = |seen: &Value| seen["members"][usize::from(NODES) - 1]["state"] == "down";
    let seen = cluster.await_look(0, is_down);
    assert_eq!((&seen["members_alive"], &seen["members_known"]), (&(NODES - 2).into(), &NODES.into()));
    assert!(seen["members"][usize::from(NODES) - 1]["state_seconds"].is_u64(), "{seen:#}");
}

/// A browser on the path.
fn browser() -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let found = names
        .iter()
        .flat_map(|name| folders.iter().map(move |folder| folder.join(name)))
        .find(|file| file.is_file());
    found.expect("Chromium is on the path")
}

/// The document as the browser has it after some seconds of the page's time, and what it complained of.
fn opened(browser: &Path, login: &str, (host, port): (Ipv4Addr, u16), profile: &Path) -> (String, String) {
    let output = Command::new(browser)
        .args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run"])
        .args(["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-proxy-server"])
        .args(["--enable-logging=stderr", "--v=0", "--virtual-time-budget=4000", "--dump-dom"])
        .arg(format!("--user-data-dir={}", profile.display()))
        .arg(format!("http://{login}{host}:{port}/"))
        .output()
        .expect("the browser runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr))
}

#[test]
#[ignore = "needs chromium"]
fn a_browser_shows_all_members_and_takes_their_names_for_text_needs_chromium() {
    let browser = browser();
    let cluster = Cluster::start();
    cluster.await_look(1, |seen| seen["settled"] == true && seen["members_alive"] == NODES);
    cluster.have_second_leave();
    cluster.await_look(0, |seen| seen["members"][1]["left"] == true && seen["settled"] == true);
    let (page, complaints) =
        opened(&browser, "", cluster.admin(0), &cluster.directory.path().join("profile"));
    assert!(page.contains("2 of 2 members alive; all data is in sync."), "{complaints}\n{page}");
    assert!(page.contains(">left ") && page.contains(" s ago</td>"), "{page}");
    let (_, sites) = page.split_once("id=\"sites\"").expect("the table of sites");
    let members = sites.split("data-name=\"Members\">").nth(1).and_then(|cell| cell.split('<').next());
    assert_eq!(members, Some("2"), "{page}");
    for node in 0..NODES {
        assert!(page.contains(&format!(">127.0.0.1:{}</td>", cluster.port + node)), "{page}");
    }
    assert!(page.contains("&lt;img/src=x&gt;") && !page.contains("<img"), "{page}");
    assert!(!page.contains("NaN") && !page.contains("undefined<"), "{page}");
    let console: Vec<&str> = complaints.lines().filter(|line| line.contains("CONSOLE")).collect();
    assert!(console.is_empty(), "{console:?}");
}

/// Chromium uses the credentials in a URL as it does those from its dialog: only after a challenge that it understands.
#[test]
#[ignore = "needs chromium"]
fn a_browser_logs_in_to_a_locked_cluster_needs_chromium() {
    let browser = browser();
    let cluster = Cluster::start_locked();
    let has_no_errors = |member: &Value| member["errors_per_second"] == 0.0;
    let seen = cluster.await_look(0, |seen| {
        seen["settled"] == true
            && seen["members_alive"] == NODES
            && seen["members"].as_array().is_some_and(|all| all.iter().all(has_no_errors))
    });
    assert_eq!(seen["members"][1]["version"], env!("CARGO_PKG_VERSION"), "{seen:#}");
    let profile = cluster.directory.path().join("profile");
    let (page, complaints) = opened(&browser, &format!("anyone:{TOKEN}@"), cluster.admin(0), &profile);
    assert!(page.contains("3 of 3 members alive"), "{complaints}\n{page}");
    assert!(
        page.contains(concat!("version ", env!("CARGO_PKG_VERSION"), " · reported by"))
            && page.contains("Mode: available, 3 replicas, memory only<"),
        "{page}"
    );
}
