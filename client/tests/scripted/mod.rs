//! A server that does what a test tells it: the test's script runs in a thread of its own and receives
//! and sends datagrams by hand. Nothing here sleeps; a script that waits for a datagram that never
//! comes ends the test after a while.

use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU8, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use violet_cli_support::signals::uninterrupted;

use violet_client::wire::item::{Command, Reply, Verb};
use violet_client::wire::{
    self, Accept, DATAGRAM_BYTES_MAX, Format, MessageId, Operation, Request, Response, Status, Value,
};

/// Much longer than any test takes, and shorter than a person's patience.
const SCRIPT_WAIT_MAX: Duration = Duration::from_secs(30);

/// A socket that a script uses.
pub struct Server {
    socket: UdpSocket,
}

/// A running script.
pub struct Script {
    thread: JoinHandle<()>,
}

impl Script {
    /// Starts a script.
    pub fn play(script: impl FnOnce() + Send + 'static) -> Self {
        Self { thread: thread::spawn(script) }
    }

    /// Waits for its end; fails if it failed.
    pub fn end(self) {
        self.thread.join().expect("the script found what it expected");
    }
}

/// A request as it came.
pub struct Received {
    /// Its bytes.
    pub bytes: Vec<u8>,
    /// Where it came from.
    pub from: SocketAddr,
}

impl Server {
    /// Opens a socket on a loopback address of its own, where the retries of another test to a port that is free again cannot reach it.
    pub fn open() -> Self {
        static OPENED: AtomicU8 = AtomicU8::new(0);
        let [.., high, low] = std::process::id().to_be_bytes();
        let host = [127, OPENED.fetch_add(1, Ordering::Relaxed) % 254 + 1, high, low];
        let socket = UdpSocket::bind(SocketAddr::from((host, 0))).unwrap();
        socket.set_read_timeout(Some(SCRIPT_WAIT_MAX)).unwrap();
        Self { socket }
    }

    /// Where to reach it.
    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().unwrap()
    }

    /// Waits for a datagram.
    pub fn receive(&self) -> Received {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let (length, from) = uninterrupted(|| self.socket.recv_from(&mut buffer)).expect("a request comes");
        buffer.truncate(length);
        Received { bytes: buffer, from }
    }

    /// A datagram that is there already.
    #[allow(dead_code, reason = "not every test looks back")]
    pub fn receive_soon(&self) -> Option<Received> {
        self.socket.set_nonblocking(true).unwrap();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let received = uninterrupted(|| self.socket.recv_from(&mut buffer)).ok();
        self.socket.set_nonblocking(false).unwrap();
        let (length, from) = received?;
        buffer.truncate(length);
        Some(Received { bytes: buffer, from })
    }

    /// Sends bytes to the sender of a request.
    pub fn send(&self, request: &Received, bytes: &[u8]) {
        self.socket.send_to(bytes, request.from).unwrap();
    }

    /// Answers with a status and nothing else.
    pub fn answer(&self, request: &Received, status: Status) {
        self.send(request, &request.reply(|response| response.status = status));
    }

    /// Answers an item command with this value, flags 3, token 7 and a TTL of 1.5 s.
    #[allow(dead_code, reason = "not every test has items")]
    pub fn answer_item(&self, request: &Received, bytes: &[u8]) {
        let mut payload = Vec::new();
        Reply { token: 7, ttl_ms: 1_500, value: Value { bytes, version: 3 } }.encode(&mut payload);
        self.answer_value(request, payload.leak(), 0);
    }

    /// Answers an item command that reads a value.
    pub fn answer_hit(&self, request: &Received, bytes: &'static [u8], version: i32) {
        self.send(request, &request.hit(bytes, version));
    }

    /// Answers with this value field.
    pub fn answer_value(&self, request: &Received, bytes: &'static [u8], version: i32) {
        self.send(request, &request.reply(|response| response.value = Some(Value { bytes, version })));
    }
}

impl Received {
    /// What it means.
    pub fn decoded(&self) -> Request<'_> {
        wire::decode_request(&self.bytes, Accept::Auto).expect("clients send requests")
    }

    /// Its id.
    pub fn id(&self) -> MessageId {
        self.decoded().id
    }

    /// What it asks for.
    pub fn operation(&self) -> Operation<'_> {
        self.decoded().operation
    }

    /// Its item command.
    #[allow(dead_code, reason = "not every test has items")]
    pub fn item(&self) -> Command<'_> {
        Command::decode(self.format(), &self.bytes).expect("it is an item command").1
    }

    /// Its format.
    pub fn format(&self) -> Format {
        self.decoded().format
    }

    /// The reply to an item command that reads this value.
    pub fn hit(&self, bytes: &[u8], version: i32) -> Vec<u8> {
        assert_eq!(self.item().verb, Verb::Get);
        let (reply, mut datagram) =
            (Reply { token: 7, ttl_ms: 0, value: Value { bytes, version } }, Vec::new());
        reply.encode_response(self.format(), self.id(), &mut datagram);
        datagram
    }

    /// A success with these changes, as bytes.
    pub fn reply(&self, change: impl FnOnce(&mut Response<'static>)) -> Vec<u8> {
        let mut response = Response::of_status(self.id(), Status::Success);
        change(&mut response);
        let mut bytes = Vec::new();
        wire::encode_response(self.format(), &response, &mut bytes);
        bytes
    }
}
