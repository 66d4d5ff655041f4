//! The admin HTTP server, an acceptor with a fixed thread pool. Invariant: no request modifies the node's data.
//!
//! ```text
//! GET /                                   the whole cluster as a page, which reads /cluster.json (see `page`)
//! GET /metrics                            all counts, as Prometheus reads them (see `prometheus`)
//! GET /stats                              counters and the loss ledger as JSON
//! GET /healthz                            "ok"
//! GET /readyz                             "ready", or status 503 and why not
//! GET /profile?seconds=N&hz=99            flame graph (SVG); &format=folded for stacks as text,
//!                                         &system=on to see system calls (see `profile`)
//! ```
//!
//! A connection waits at the `acceptor` until its request is there. Then one of a few threads answers it, one request per
//! connection, with time-outs, so that a stuck client can cost no more than one of them. They answer before there is a node,
//! which may take long to load its data. Who may ask: `access`. Deliberately not here: keep-alive, TLS, anything that changes
//! the node.

mod acceptor;
pub mod access;
pub mod http;
pub mod page;
pub mod print;
pub mod profile;
mod prometheus;

use crate::metrics::Metric;
use crate::node::Node;
use acceptor::{Call, Head};
use access::{Token, field};
use profile::{Profiles, Refusal};
use std::fmt::Write as _;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// Requests that are answered at once. One may be a profile that takes a minute.
const THREADS: usize = 3;
/// Longest request.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// A client has this long to send its request, and as long to take each part of the response.
const CLIENT_TIME_MAX: Duration = Duration::from_secs(5);
/// A client that goes on sending behind its request has this long to end.
const LINGER_TIME_MAX: Duration = Duration::from_secs(1);
/// Pause after a failed accept (out of descriptors), which would repeat at once.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Why the admin server could not start.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum AdminError {
    #[error("admin: {0} is not loopback, so admin-token-file is needed")]
    NotLoopback(SocketAddr),
    #[error("admin: {0} is already in use")]
    InUse(SocketAddr),
    #[error("admin: cannot listen on {0}: {1}")]
    Refused(SocketAddr, #[source] io::Error),
}

/// How it is set up.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// What callers have to send.
    pub token: Option<Token>,
    /// Where the node keeps its data; the room on that disk is told.
    pub data: Option<PathBuf>,
}

/// The running admin server.
#[derive(Debug)]
pub struct Admin {
    address: SocketAddr,
    reception: Arc<Reception>,
    threads: Vec<JoinHandle<()>>,
}

/// What the threads share.
#[derive(Debug)]
struct Reception {
    options: Options,
    /// Empty until there is a node.
    desk: OnceLock<Desk>,
    stop: AtomicBool,
}

/// What tells of a node.
#[derive(Debug)]
struct Desk {
    node: Arc<Node>,
    profiles: Profiles,
    overview: page::Overview,
    data: Option<PathBuf>,
}

impl Admin {
    /// Listens on loopback, and tells of this node.
    ///
    /// # Errors
    /// [`AdminError`] when the address is not loopback or cannot be had.
    pub fn start(address: SocketAddr, node: &Arc<Node>) -> Result<Self, AdminError> {
        let admin = Self::bind(address, Options::default())?;
        admin.serve(node);
        Ok(admin)
    }

    /// Takes the address, and answers that the node is loading its data. Do this before the node answers any datagram: a
    /// node that cannot have its admin address must not have been part of the cluster first.
    ///
    /// # Errors
    /// [`AdminError`] when the address is neither loopback nor guarded by a token, or cannot be had.
    pub fn bind(address: SocketAddr, options: Options) -> Result<Self, AdminError> {
        if !address.ip().is_loopback() && options.token.is_none() {
            return Err(AdminError::NotLoopback(address));
        }
        let refused = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => AdminError::InUse(address),
            _ => AdminError::Refused(address, error),
        };
        let listener = TcpListener::bind(address).map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        listener.set_nonblocking(true).map_err(refused)?;
        let (desk, stop) = (OnceLock::new(), AtomicBool::new(false));
        let reception = Arc::new(Reception { options, desk, stop });
        let (sender, calls) = flume::bounded(acceptor::WAITING_MAX);
        let mut threads = Vec::with_capacity(THREADS + 1);
        let mut start = |run: Box<dyn FnOnce() + Send>| {
            Builder::new().name("v-admin".into()).spawn(run).map(|thread| threads.push(thread))
        };
        for _ in 0..THREADS {
            let (reception, calls) = (Arc::clone(&reception), calls.clone());
            start(Box::new(move || reception.run(&calls))).map_err(refused)?;
        }
        let shared = Arc::clone(&reception);
        start(Box::new(move || acceptor::watch(&listener, &sender, &shared.stop))).map_err(refused)?;
        Ok(Self { address, reception, threads })
    }

    /// Tells of this node from now on.
    pub fn serve(&self, node: &Arc<Node>) {
        let data = self.reception.options.data.clone();
        let (profiles, overview) = (Profiles::default(), page::Overview::default());
        let desk = Desk { node: Arc::clone(node), profiles, overview, data };
        // There is only one node in a process.
        let _ = self.reception.desk.set(desk);
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Ends and joins the threads; a running profile is cut short.
    pub fn stop(self) {
        self.reception.stop.store(true, Ordering::Release);
        if let Some(desk) = self.reception.desk.get() {
            desk.profiles.cut_short();
        }
        // A connection is what wakes the thread at the door. When that ends the others have nothing to wait for. Where none can
        // be made, because the address is gone or no descriptor is left, it looks by itself.
        let _ = TcpStream::connect_timeout(&self.address, acceptor::SLEEP_MAX);
        for thread in self.threads {
            // A thread that panicked has said so itself; there is nothing to save.
            let _ = thread.join();
        }
    }
}

impl Reception {
    fn run(&self, calls: &flume::Receiver<Call>) {
        for call in calls {
            if self.stop.load(Ordering::Acquire) {
                break;
            }
            // A client that went away or stalled is its own affair.
            let _ = self.serve(call);
        }
    }

    fn serve(&self, (mut stream, head): Call) -> io::Result<()> {
        stream.set_write_timeout(Some(CLIENT_TIME_MAX))?;
        let response = match head {
            Head::Complete(head) => self.answer(&head),
            Head::TooLong => Response::text(431, "request too long\n"),
        };
        response.write(&mut stream)?;
        linger(&mut stream)
    }

    fn answer(&self, head: &str) -> Response {
        let http::Request { is_head, path, query } = match http::Request::parse(head, self.options.token) {
            Ok(request) => request,
            Err(refusal) => return refusal,
        };
        let response = match self.desk.get() {
            Some(desk) => desk.page(path, query, is_head),
            None if path == "/healthz" => Response::text(200, "ok\n"),
            None => Response::text(503, "loading its data\n"),
        };
        Response { is_head, ..response }
    }
}

impl Desk {
    fn page(&self, path: &str, query: &str, is_head: bool) -> Response {
        match path {
            "/metrics" => {
                Response { kind: "text/plain; version=0.0.4", ..Response::text(200, self.metrics()) }
            }
            "/" => Response { kind: "text/html; charset=utf-8", ..Response::text(200, page::HTML) },
            "/cluster.json" => {
                Response { kind: "application/json", ..Response::text(200, self.overview.json(&self.node)) }
            }
            "/stats" => Response { kind: "application/json", ..Response::text(200, self.node.stats_json()) },
            "/healthz" => Response::text(200, "ok\n"),
            "/readyz" => match self.node.unready() {
                None => Response::text(200, "ready\n"),
                Some(why) => Response::text(503, format!("{why}\n")),
            },
            // A profile whose body is not sent need not be taken.
            "/profile" if is_head => Response::text(200, ""),
            "/profile" => self.profile(query),
            _ => Response::text(
                404,
                "not found; try /, /cluster.json, /metrics, /stats, /healthz, /readyz or /profile\n",
            ),
        }
    }

    fn metrics(&self) -> String {
        let mut text = String::with_capacity(16 * 1024);
        for metric in Metric::ALL {
            let (name, total) = (metric.name(), self.node.metrics().total(*metric));
            writeln!(text, "# HELP violet_{name} {} Unit: {}.", metric.doc(), metric.unit())
                .and_then(|()| writeln!(text, "# TYPE violet_{name} counter\nviolet_{name} {total}"))
                .expect("a string takes everything");
        }
        for (name, doc, value) in self.disk_gauges() {
            writeln!(text, "# HELP violet_disk_{name} {doc}")
                .and_then(|()| writeln!(text, "# TYPE violet_disk_{name} gauge\nviolet_disk_{name} {value}"))
                .expect("a string takes everything");
        }
        prometheus::write(&mut text, &self.node, self.data.as_deref());
        text
    }

    /// Name, sentence and value; none where nothing is kept.
    fn disk_gauges(&self) -> Vec<(&'static str, &'static str, u64)> {
        self.node.replica().log_state().map_or_else(Vec::new, |log| {
            vec![
                ("log_bytes", "Size of the log on disk.", log.held_bytes),
                ("waiting_bytes", "Log bytes queued for writing.", log.waiting_bytes),
                (
                    "unsafe_bytes",
                    "Log bytes not yet fsynced, which a power failure could lose.",
                    log.unsynced_bytes,
                ),
                ("full", "1 while the disk is too full for the log to grow.", log.is_full.into()),
                ("read_only", "1 while the log cannot be written at all.", log.is_read_only.into()),
            ]
        })
    }

    fn profile(&self, query: &str) -> Response {
        match self.profiles.take(query) {
            Ok(profile) => Response { kind: profile.kind, ..Response::text(200, profile.body) },
            Err(Refusal::BadQuery(why)) => Response::text(400, format!("{why}\n")),
            Err(Refusal::Busy) => {
                Response::text(409, "another profile is in progress; retry when it finishes\n")
            }
            Err(Refusal::Failed(why)) => Response::text(500, format!("the profiler failed: {why}\n")),
        }
    }
}

/// Whether a browser asks on behalf of a page of another site. Either it says so itself, or the host name that it came
/// by is no name of this machine's loopback, which such a page can arrange (DNS rebinding). Other clients show neither
/// sign.
fn is_of_another_site(head: &str) -> bool {
    let is_ours = |host: &str| {
        let is_port = |port: &str| port.bytes().all(|byte| byte.is_ascii_digit());
        let name = host.rsplit_once(':').filter(|(_, port)| is_port(port)).map_or(host, |(name, _)| name);
        let address = name.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>();
        let name = name.to_ascii_lowercase();
        address.map_or(name == "localhost" || name.ends_with(".localhost"), |address| address.is_loopback())
    };
    field(head, "Sec-Fetch-Site") == Some("cross-site")
        || field(head, "Host").is_some_and(|host| !is_ours(host))
}

/// Reads what the client is still sending. A connection that is closed with unread input is reset, and the response is
/// lost with it.
fn linger(stream: &mut TcpStream) -> io::Result<()> {
    stream.shutdown(Shutdown::Write)?;
    let deadline = Instant::now() + LINGER_TIME_MAX;
    let mut part = [0; 16 * 1024];
    loop {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        stream.set_read_timeout(Some(left))?;
        if stream.read(&mut part)? == 0 {
            return Ok(());
        }
    }
}

/// An HTTP response.
#[derive(Debug, PartialEq, Eq)]
pub struct Response {
    status: u16,
    kind: &'static str,
    body: Vec<u8>,
    /// Only what stands before the body is sent.
    is_head: bool,
}

impl Response {
    fn text(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, kind: "text/plain; charset=utf-8", body: body.into(), is_head: false }
    }

    fn write(&self, stream: &mut TcpStream) -> io::Result<()> {
        let reason = match self.status {
            200 => "OK",
            400 => "Bad Request",
            401 => "Unauthorized",
            403 => "Forbidden",
            404 => "Not Found",
            405 => "Method Not Allowed",
            409 => "Conflict",
            431 => "Request Header Fields Too Large",
            503 => "Service Unavailable",
            _ => "Internal Server Error",
        };
        let more = match self.status {
            401 => "WWW-Authenticate: Bearer realm=\"violet\", Basic realm=\"violet\"\r\n",
            405 => "Allow: GET, HEAD\r\n",
            _ => "",
        };
        write!(
            stream,
            "HTTP/1.1 {} {reason}\r\n{more}Content-Type: {}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
            self.status,
            self.kind,
            self.body.len()
        )?;
        if self.is_head { Ok(()) } else { stream.write_all(&self.body) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::log::Log;
    use crate::metrics::Metrics;
    use crate::node::Boot;
    use std::collections::{BTreeMap, BTreeSet};
    use std::process::{Command, Stdio};

    fn start() -> (Admin, Arc<Node>) {
        let node = node(None);
        let loopback = "127.0.0.1:0".parse().expect("an address");
        (Admin::start(loopback, &node).expect("it starts"), node)
    }

    fn node(log: Option<Arc<Log>>) -> Arc<Node> {
        let boot = Boot {
            client_keys: Vec::new(),
            now: crate::time::Instant::ZERO,
            pid: 1,
            seed: 1,
            accord: crate::peer::greeting::Accord::new([1; 32], Vec::new()),
            members: vec![(std::net::Ipv4Addr::LOCALHOST, 1).into()],
            log,
            huge_pages: false,
            sites: BTreeMap::new(),
        };
        let config = Config::default();
        crate::control::Control::start(&config, &boot, Arc::new(Metrics::default())).node
    }

    fn ask(admin: &Admin, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(admin.address()).expect("connected");
        stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a time-out");
        stream.write_all(request).expect("sent");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).expect("a response");
        String::from_utf8(response).expect("text")
    }

    fn get(admin: &Admin, target: &str) -> (String, String) {
        let response = ask(admin, format!("GET {target} HTTP/1.1\r\nHost: localhost:80\r\n\r\n").as_bytes());
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        assert!(head.contains(&format!("Content-Length: {}\r\n", body.len())));
        (head.lines().next().expect("a status line").to_owned(), body.to_owned())
    }

    #[test]
    fn every_path_answers() {
        let (admin, node) = start();
        node.metrics().sheet().add(Metric::Answered, 7);
        assert_eq!(get(&admin, "/healthz"), ("HTTP/1.1 200 OK".into(), "ok\n".into()));
        let (status, metrics) = get(&admin, "/metrics");
        assert_eq!(status, "HTTP/1.1 200 OK");
        assert!(metrics.contains(
            "# HELP violet_answered Requests answered by this node, errors included. Unit: requests.\n\
             # TYPE violet_answered counter\nviolet_answered 7\n"
        ));
        assert_eq!(
            metrics.lines().take_while(|line| !line.contains("violet_build_info")).count(),
            Metric::ALL.len() * 3
        );
        assert_eq!(get(&admin, "/stats").0, "HTTP/1.1 200 OK");
        assert_eq!(get(&admin, "/readyz").0, "HTTP/1.1 503 Service Unavailable");
        assert_eq!(get(&admin, "/nothing").0, "HTTP/1.1 404 Not Found");
        assert_eq!(get(&admin, "/profile?seconds=0").0, "HTTP/1.1 400 Bad Request");
        admin.stop();
    }

    #[test]
    fn what_is_no_request_is_refused_and_harms_nobody() {
        let (admin, _) = start();
        let status = |request: &[u8]| ask(&admin, request).lines().next().map(str::to_owned);
        assert_eq!(status(b"GARBAGE\r\n\r\n").as_deref(), Some("HTTP/1.1 400 Bad Request"));
        assert_eq!(status(b"POST / HTTP/1.1\r\n\r\n").as_deref(), Some("HTTP/1.1 405 Method Not Allowed"));
        let too_long = vec![b'a'; REQUEST_BYTES_MAX + 1];
        assert_eq!(status(&too_long).as_deref(), Some("HTTP/1.1 431 Request Header Fields Too Large"));
        // The client is told so although most of what it sends is not read before.
        let upload = [&b"POST /stats HTTP/1.1\r\n\r\n"[..], &vec![b'a'; 4 << 20]].concat();
        assert_eq!(status(&upload).as_deref(), Some("HTTP/1.1 405 Method Not Allowed"));
        // A client that leaves in the middle costs nothing.
        drop(TcpStream::connect(admin.address()).expect("connected"));
        assert_eq!(get(&admin, "/healthz").1, "ok\n");
        admin.stop();
    }

    /// Were they served in turn, each would take its five seconds, and the last client's patience end before.
    #[test]
    fn clients_that_send_nothing_keep_nobody_out() {
        let (admin, _) = start();
        let connect = || TcpStream::connect(admin.address()).expect("connected");
        let silent: Vec<TcpStream> = (0..THREADS * 20).map(|_| connect()).collect();
        let mut stream = connect();
        stream.set_read_timeout(Some(CLIENT_TIME_MAX * 10)).expect("a time-out");
        // A request may come in pieces.
        for part in [&b"GET /healthz HT"[..], b"TP/1.1\r\n\r", b"\n"] {
            stream.write_all(part).expect("sent");
        }
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("a response");
        assert!(response.ends_with("\r\n\r\nok\n"), "{response}");
        drop(silent);
        admin.stop();
    }

    #[test]
    fn health_checks_may_ask_for_the_head_alone() {
        let (admin, _) = start();
        let head = ask(&admin, b"HEAD /healthz HTTP/1.1\r\n\r\n");
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n") && head.ends_with("\r\n\r\n"), "{head}");
        assert!(head.contains("Content-Length: 3\r\n"), "{head}");
        assert!(ask(&admin, b"HEAD /profile HTTP/1.1\r\n\r\n").starts_with("HTTP/1.1 200 OK\r\n"));
        assert!(ask(&admin, b"PUT / HTTP/1.1\r\n\r\n").contains("\r\nAllow: GET, HEAD\r\n"));
        admin.stop();
    }

    #[test]
    fn pages_of_other_sites_learn_nothing() {
        let status = |fields: &str| is_of_another_site(&format!("GET / HTTP/1.1\r\n{fields}\r\n\r\n"));
        for ours in ["", "Host: 127.0.0.1:9000", "host: [::1]:80", "Host: LOCALHOST", "Host: a.localhost:1"] {
            assert!(!status(ours), "{ours}");
        }
        for others in ["Host: evil.example:9000", "Host: 10.0.0.1", "Host: localhost.evil.example", "Host:"] {
            assert!(status(others), "{others}");
        }
        assert!(status("Host: localhost\r\nSec-Fetch-Site: cross-site"));
        assert!(!status("Host: localhost\r\nSec-Fetch-Site: same-origin"));
    }

    #[test]
    fn a_profile_without_the_right_token_is_refused_with_the_flag() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        std::fs::write(file.path(), "s3cret\n").expect("written");
        let token = Some(access::Token::read(file.path()).expect("a token"));
        let loopback = "127.0.0.1:0".parse().expect("an address");
        let admin = Admin::bind(loopback, Options { token, data: None }).expect("it listens");
        admin.serve(&node(None));
        let refusal =
            |token| profile::fetch(admin.address(), 1, false, token).expect_err("it is refused").to_string();
        assert!(refusal(None).ends_with(": a token is required; pass --admin-token-file"));
        assert!(refusal(Some("other")).ends_with(": the token in --admin-token-file was rejected"));
        admin.stop();
    }

    #[test]
    fn one_profile_at_a_time_and_stopping_cuts_it_short() {
        let (admin, _) = start();
        let profiles = &admin.reception.desk.get().expect("there is a node").profiles;
        let first = std::thread::scope(|scope| {
            let first = scope.spawn(|| get(&admin, "/profile?seconds=60&format=folded"));
            while !profiles.is_running() {
                std::thread::yield_now();
            }
            assert_eq!(get(&admin, "/profile?seconds=1").0, "HTTP/1.1 409 Conflict");
            profiles.cut_short();
            first.join().expect("no panic")
        });
        assert_eq!(first.0, "HTTP/1.1 200 OK");
        admin.stop();
    }

    /// The address may have left this machine, or there may be no descriptor left.
    #[test]
    fn it_ends_although_no_connection_can_wake_it() {
        let (mut admin, _) = start();
        admin.address.set_port(0);
        admin.stop();
    }

    #[test]
    fn what_dashboard_and_alerts_name_is_there() {
        let options = Options { data: Some(std::env::temp_dir()), ..Options::default() };
        let loopback = "127.0.0.1:0".parse().expect("an address");
        let admin = Admin::bind(loopback, options).expect("it starts");
        assert_eq!(get(&admin, "/healthz").1, "ok\n");
        assert_eq!(
            get(&admin, "/readyz"),
            ("HTTP/1.1 503 Service Unavailable".into(), "loading its data\n".into())
        );
        admin.serve(&node(Some(Arc::new(Log::new(1 << 20, 11)))));
        let (_, metrics) = get(&admin, "/metrics");
        let names_in = |text: &str| {
            let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
            words.filter(|word| word.starts_with("violet_")).map(str::to_owned).collect::<BTreeSet<_>>()
        };
        let there = names_in(&metrics);
        for text in [print::grafana(), print::alerts()] {
            let named = names_in(&text);
            assert!(5 < named.len() && named.is_subset(&there), "{:?}", named.difference(&there));
        }
        admin.stop();
        check_newer_names(&metrics);
    }

    /// Has Prometheus' own tool look at everything behind the names that are older than its rules.
    fn check_newer_names(metrics: &str) {
        let begin = metrics.find("# HELP violet_build_info").expect("it is the first");
        let mut command = Command::new("promtool");
        command
            .args(["check", "metrics"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let Ok(mut tool) = command.spawn() else { return println!("skipped: there is no promtool") };
        let mut stdin = tool.stdin.take().expect("piped");
        stdin.write_all(&metrics.as_bytes()[begin..]).expect("it reads");
        drop(stdin);
        let said = tool.wait_with_output().expect("it ends");
        assert!(said.status.success() && said.stderr.is_empty(), "{}", String::from_utf8_lossy(&said.stderr));
    }

    #[test]
    fn only_loopback_will_do() {
        let (admin, node) = start();
        let error = |address: &str| {
            let address = address.parse().expect("an address");
            Admin::start(address, &node).expect_err("not allowed").to_string()
        };
        assert_eq!(error("0.0.0.0:0"), "admin: 0.0.0.0:0 is not loopback, so admin-token-file is needed");
        let taken = admin.address().to_string();
        assert_eq!(error(&taken), format!("admin: {taken} is already in use"));
        admin.stop();
    }

    const REFERENCE_INTRO: &str = "\
# Metrics

<!-- Generated from a node's /metrics. To update: UPDATE_EXPECT=1 cargo test -p violet --lib reference_is_current -->

The admin server exposes these metrics at `/metrics` in the Prometheus text format. Disk gauges require a data
directory. See [Monitoring](../monitoring.md) for scraping, alerts and the dashboard.

## Prometheus metrics

| Metric | Type | Description |
|---|---|---|
";
    const RAW_COUNTERS_INTRO: &str = "
## Raw counters

Each counter is also exposed without labels or the `_total` suffix. The `reason` labels above are these names without
the prefix: `violet_shed_full` is `violet_requests_shed_total{reason=\"full\"}`.

| Counter | Unit | Description |
|---|---|---|
";

    #[test]
    fn metrics_reference_is_current() {
        let options = Options { data: Some(std::env::temp_dir()), ..Options::default() };
        let admin = Admin::bind("127.0.0.1:0".parse().expect("an address"), options).expect("it starts");
        admin.serve(&node(Some(Arc::new(Log::new(1 << 20, 11)))));
        let (_, exposed) = get(&admin, "/metrics");
        admin.stop();

        let by_name = |prefix: &str| {
            let pairs = exposed.lines().filter_map(|line| line.strip_prefix(prefix)?.split_once(' '));
            pairs.collect::<BTreeMap<_, _>>()
        };
        let (mut helps, types) = (by_name("# HELP violet_"), by_name("# TYPE violet_"));
        let mut raw_counters = RAW_COUNTERS_INTRO.to_owned();
        for metric in Metric::ALL {
            let name = metric.name();
            assert!(helps.remove(name).is_some(), "{name} is not exposed");
            raw_counters += &format!("| `violet_{name}` | {} | {} |\n", metric.unit(), metric.doc());
        }
        let mut page = REFERENCE_INTRO.to_owned();
        for (name, help) in helps {
            page += &format!("| `violet_{name}` | {} | {help} |\n", types[name]);
        }
        page += &raw_counters;
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/metrics.md");
        expect_test::expect_file![path].assert_eq(&page);
    }
}
