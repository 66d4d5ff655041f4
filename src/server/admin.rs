//! The admin HTTP server, a poll loop with a fixed thread pool. Invariant: no request modifies the node's data.
//!
//! The `reader` buffers each request, a handler thread parses it ([`http`]), checks [`access`] and answers it from
//! `routes`, and the reader closes the connection. The server starts before the node, which may take long to load its
//! data. There is no keep-alive.

pub mod access;
pub mod http;
pub mod page;
pub(crate) mod process;
pub mod profile;
mod prometheus;
mod reader;
mod response;
mod routes;
mod transport;

pub use prometheus::owner_label;
pub use response::{Response, TLS_REQUIRED, WARNING_HEADER};
pub use transport::Tls;

use crate::credentials::{Credentials, Incident};
use access::{Token, Tokens};
use reader::{Call, Closer, Head, Reader};
use routes::Routes;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, SystemTime};
use transport::Transport;
use violet_base::config::{Config, TlsMode};
use violet_base::metrics::Metric;
use violet_core::node::Node;
use violet_startup::credentials::Role;

/// Requests that are answered at once. One may be a profile that takes a minute.
const THREADS: usize = 3;
/// Longest request.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// A client has this long to send its request, and as long to take each part of the response.
const CLIENT_TIME_MAX: Duration = Duration::from_secs(5);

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

/// The admin server's settings.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The tokens that authenticate requests.
    pub tokens: Tokens,
    /// Whether clients may or must use TLS.
    pub tls: Tls,
    /// The node's data directory, for the disk space metrics.
    pub data: Option<PathBuf>,
    /// Resolves the symbols of profiles. Without it their frames have no names.
    pub symbolizer: Option<profile::Symbolizer>,
    /// The metrics that list the node's settings.
    pub settings: String,
}

impl Options {
    /// Derives the admin server's options from the node's settings.
    #[must_use]
    pub fn new(config: &Config, credentials: &Arc<Credentials>) -> Self {
        let [admin, metrics] =
            [Role::Admin, Role::Metrics].map(|role| credentials.secrets.token(role).map(Token::new));
        let requires_certificate = config.admin_tls != TlsMode::Off && config.tls_client_ca_file.is_some();
        let tls = Tls { mode: config.admin_tls, requires_certificate, credentials: Arc::clone(credentials) };
        let symbolizer = Some(profile::Symbolizer { memory_bytes: config.memory_mib << 20 });
        Self {
            tokens: Tokens { admin, metrics },
            tls,
            data: config.data.clone(),
            symbolizer,
            settings: prometheus::settings(config),
        }
    }

    /// Checks that the admin address, if there is one, is loopback or protected by a token.
    ///
    /// # Errors
    /// [`AdminError::NotLoopback`].
    pub fn check(&self, address: Option<SocketAddr>) -> Result<(), AdminError> {
        let exposed = address.filter(|address| !address.ip().is_loopback() && self.tokens.admin.is_none());
        exposed.map_or(Ok(()), |address| Err(AdminError::NotLoopback(address)))
    }
}

/// The running admin server.
#[derive(Debug)]
pub struct Admin {
    address: SocketAddr,
    shared: Arc<AdminState>,
    threads: Vec<JoinHandle<()>>,
}

/// What the threads share.
#[derive(Debug)]
struct AdminState {
    options: Options,
    /// Empty until there is a node.
    routes: OnceLock<Routes>,
    /// See [`Admin::set_resolving`].
    is_resolving: AtomicBool,
    closer: Closer,
    stop: AtomicBool,
}

impl Admin {
    /// Starts an admin server for this node, without tokens or TLS.
    ///
    /// # Errors
    /// [`AdminError`] if the address is not loopback or cannot be bound.
    pub fn start(address: SocketAddr, node: &Arc<Node>) -> Result<Self, AdminError> {
        let admin = Self::bind(address, Options::default())?;
        admin.serve(node);
        Ok(admin)
    }

    /// Binds the address, and answers that the node is loading its data. Call it before the node answers any datagram, so
    /// that a node whose admin address is unavailable never joins the cluster.
    ///
    /// # Errors
    /// [`AdminError`] if the address is neither loopback nor guarded by a token, or cannot be bound.
    pub fn bind(address: SocketAddr, options: Options) -> Result<Self, AdminError> {
        options.check(Some(address))?;
        let refused = |error: io::Error| match error.kind() {
            io::ErrorKind::AddrInUse => AdminError::InUse(address),
            _ => AdminError::Refused(address, error),
        };
        let listener = TcpListener::bind(address).map_err(refused)?;
        let address = listener.local_addr().map_err(refused)?;
        let (reader, closer) = Reader::new(listener, options.tls.clone()).map_err(refused)?;
        let shared = Arc::new(AdminState {
            options,
            routes: OnceLock::new(),
            is_resolving: AtomicBool::new(false),
            closer,
            stop: AtomicBool::new(false),
        });
        let (sender, calls) = flume::bounded(reader::WAITING_MAX);
        let mut threads = Vec::with_capacity(THREADS + 1);
        let mut start = |run: Box<dyn FnOnce() + Send>| {
            Builder::new().name("v-admin".into()).spawn(run).map(|thread| threads.push(thread))
        };
        for _ in 0..THREADS {
            let (shared, calls) = (Arc::clone(&shared), calls.clone());
            start(Box::new(move || shared.run(&calls))).map_err(refused)?;
        }
        let for_reader = Arc::clone(&shared);
        start(Box::new(move || reader.run(&sender, &for_reader.stop))).map_err(refused)?;
        Ok(Self { address, shared, threads })
    }

    /// Starts to report on this node.
    pub fn serve(&self, node: &Arc<Node>) {
        // There is only one node in a process.
        let _ = self.shared.routes.set(Routes::new(Arc::clone(node), &self.shared.options));
    }

    /// Sets whether the node, which does not exist yet, waits for DNS rather than for its data.
    pub fn set_resolving(&self, is_resolving: bool) {
        self.shared.is_resolving.store(is_resolving, Ordering::Relaxed);
    }

    /// Where it listens.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Ends and joins the threads; a running profile is cut short.
    pub fn stop(self) {
        self.shared.stop.store(true, Ordering::Release);
        if let Some(routes) = self.shared.routes.get() {
            routes.profiles.cut_short();
        }
        // The handlers end once the reader has dropped its end of their queue.
        self.shared.closer.wake();
        for thread in self.threads {
            // A thread's panic has been logged already, and there is no state to save.
            let _ = thread.join();
        }
    }
}

impl AdminState {
    fn run(&self, calls: &flume::Receiver<Call>) {
        for call in calls {
            if self.stop.load(Ordering::Acquire) {
                break;
            }
            // A client that has disconnected or stalled needs no handling.
            let _ = self.serve(call);
        }
    }

    fn serve(&self, (mut transport, head): Call) -> io::Result<()> {
        transport.stream.set_write_timeout(Some(CLIENT_TIME_MAX))?;
        let response = match head {
            Head::Complete(head) => self.answer(&head, &transport),
            Head::TooLong => Response::text(431, "request too long\n"),
            Head::Plaintext => {
                transport.report(&self.options.tls, &Incident::Plaintext);
                Response::text(400, response::TLS_REQUIRED)
            }
        };
        response.write(&mut transport, SystemTime::now())?;
        self.closer.close(transport.into_stream())
    }

    fn answer(&self, head: &str, transport: &Transport) -> Response {
        let Options { tokens, tls, .. } = &self.options;
        let request = match http::Request::parse(head, *tokens) {
            Ok(request) => request,
            Err(refusal) => return refusal,
        };
        let response = match self.routes.get() {
            _ if transport.lacks_certificate(tls) && !access::is_probe(request.path) => {
                transport.report(tls, &Incident::NoCertificate);
                Response::text(403, "a client certificate from a CA in tls-client-ca-file is required\n")
            }
            _ if request.is_restricted && !access::is_for_monitoring(request.path) => {
                tls.credentials.audit.count(Metric::RefusedPrivilege);
                Response::text(403, "the metrics token may only read /metrics, /stats, /cluster.json and /\n")
            }
            Some(routes) => routes.answer(&request, &transport.stream),
            None if request.path == "/healthz" => Response::text(200, "ok\n"),
            None if self.is_resolving.load(Ordering::Relaxed) => {
                Response::text(503, "waiting for host names to resolve\n")
            }
            None => Response::text(503, "loading its data\n"),
        };
        Response { is_head: request.is_head, ..response }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::net::TcpStream;
    use violet_base::metrics::Metrics;
    use violet_core::node::Boot;
    use violet_store::log::Log;

    fn start() -> (Admin, Arc<Node>) {
        let node = node(None);
        let loopback = "127.0.0.1:0".parse().expect("an address");
        (Admin::start(loopback, &node).expect("it starts"), node)
    }

    pub(super) fn node(log: Option<Arc<Log>>) -> Arc<Node> {
        let boot = Boot {
            identity: Default::default(),
            client_keys: Vec::new(),
            read_only_keys: Vec::new(),
            now: violet_base::time::Instant::ZERO,
            pid: 1,
            seed: 1,
            cluster_config: violet_base::peer::greeting::ClusterConfig::new([1; 32], Vec::new(), 0),
            members: vec![(std::net::Ipv4Addr::LOCALHOST, 1).into()],
            log,
            huge_pages: false,
            is_supervised: true,
            sites: BTreeMap::new(),
        };
        let config = Config::default();
        violet_core::control::Control::start(&config, &boot, Arc::new(Metrics::default())).node
    }

    fn ask(admin: &Admin, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(admin.address()).expect("connected");
        stream.set_read_timeout(Some(Duration::from_secs(120))).expect("a time-out");
        stream.write_all(request).expect("sent");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).expect("a response");
        String::from_utf8(response).expect("text")
    }

    pub(super) fn get(admin: &Admin, target: &str) -> (String, String) {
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
        assert!(metrics.contains("# TYPE violet_answered_total counter\nviolet_answered_total 7\n"));
        assert!(!metrics.contains("\nviolet_answered 7\n"));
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
    fn only_the_health_check_succeeds_while_the_node_loads() {
        let admin = Admin::bind("127.0.0.1:0".parse().unwrap(), Options::default()).unwrap();
        assert_eq!(get(&admin, "/healthz").1, "ok\n");
        assert_eq!(
            get(&admin, "/readyz"),
            ("HTTP/1.1 503 Service Unavailable".into(), "loading its data\n".into())
        );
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
    fn one_profile_at_a_time_and_stopping_cuts_it_short() {
        let (admin, _) = start();
        let profiles = &admin.shared.routes.get().expect("there is a node").profiles;
        let first = std::thread::scope(|scope| {
            // Other formats need the symbolizer, whose priority is so low that other tests would starve it.
            let first = scope.spawn(|| get(&admin, "/profile?seconds=60&format=raw"));
            while !profiles.is_running() && !first.is_finished() {
                std::thread::sleep(Duration::from_millis(1));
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
}
