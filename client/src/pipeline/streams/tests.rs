//! Streams to model nodes, in virtual time. Each test compares a log of what the nodes saw and how the jobs ended.

mod draining;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use expect_test::{Expect, expect};

use super::dispatch::CLOSED_ROUNDS_MIN;
use super::timeouts::STALL_MAX;
use super::*;
use crate::command::{Command, Entry};
use crate::exchange::RetryPolicy;
use crate::prepared::Prepared;
use crate::results::ItemError;
use crate::wire::access::{AccessKey, Refusal};
use crate::wire::item::{LARGE_VALUE_BYTES_MAX as MIB, Reply};
use crate::wire::stream::{self, Greeting, MAGIC, REQUEST_HEAD_BYTES, Signer, TOO_LATE};

const KEY: &[u8] = b"0123456789abcdef";
const WORKING: Node = Node::Answers(Status::Success);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Node {
    Answers(Status),
    NeedsKey,
    Limit(u32),
    Full,
    /// It greets, and then needs the place for another stream.
    Displaces,
    /// It closes without a greeting.
    Closes,
    Down,
    BlackHole,
    /// These three greet, and then mishandle requests.
    Hangs,
    Crashes,
    Oversized,
}

#[derive(Debug, Default)]
struct Log {
    now: Duration,
    text: String,
    has_input: bool,
    /// Sockets of earlier epochs drop what they are given.
    epoch: u32,
    /// How many more bytes the sockets take, if that is limited.
    room: Option<usize>,
    /// Until this time, the peer acknowledges a byte per millisecond.
    delivered_at: Duration,
    /// The time that has passed on the nodes while the client's clock stood still.
    paused: Duration,
}

impl Log {
    fn note(&mut self, line: &str) {
        self.text += &format!("{} {line}\n", self.now.as_millis());
    }
}

#[derive(Debug)]
struct Socket {
    node: Node,
    port: u16,
    log: Rc<RefCell<Log>>,
    signer: Signer,
    greeted_at: Duration,
    /// [`Log::paused`] when it connected.
    paused: Duration,
    replies: VecDeque<u8>,
    is_closed: bool,
    epoch: u32,
    input: Vec<u8>,
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.replies.is_empty() && !self.is_closed {
            return Err(ErrorKind::WouldBlock.into());
        }
        self.replies.read(buffer)
    }
}

impl Write for Socket {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        if let Some(room) = &mut self.log.borrow_mut().room {
            bytes = &bytes[..bytes.len().min(*room)];
            *room -= bytes.len();
        }
        if bytes.is_empty() {
            return Err(ErrorKind::WouldBlock.into());
        }
        let mut out = Vec::new();
        match self.node {
            Node::BlackHole => return Err(ErrorKind::WouldBlock.into()),
            Node::Down => return Err(ErrorKind::ConnectionRefused.into()),
            Node::Closes => self.is_closed = true,
            _ if self.epoch < self.log.borrow().epoch => return Ok(bytes.len()),
            _ => self.receive(bytes, &mut out),
        }
        self.replies.extend(out);
        self.log.borrow_mut().has_input = true;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl StreamSocket for Socket {
    fn reset(self) {}

    fn unacknowledged_bytes(&self) -> Option<u64> {
        let log = self.log.borrow();
        Some(log.delivered_at.saturating_sub(log.now).as_millis() as u64)
    }
}

impl Socket {
    fn receive(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.input.extend(bytes);
        if self.input == MAGIC {
            self.input.clear();
            self.greet(out);
        }
        while let Some(&length) = self.input.first_chunk()
            && let length = REQUEST_HEAD_BYTES + u32::from_le_bytes(length) as usize
            && length <= self.input.len()
        {
            let rest = self.input.split_off(length);
            let request = std::mem::replace(&mut self.input, rest);
            self.serve(&request, out);
        }
    }

    fn greet(&mut self, out: &mut Vec<u8>) {
        let status = match self.node {
            Node::NeedsKey => Refusal::ClientKeyRequired.status(),
            Node::Full => Status::Overload,
            _ => Status::Success,
        };
        let value_bytes_max = if let Node::Limit(bytes) = self.node { bytes } else { MIB as u32 };
        self.is_closed = self.node == Node::Displaces;
        self.greeted_at = self.log.borrow().now;
        Greeting { status, value_bytes_max, nonce: [1; 16] }.encode(out);
    }

    fn serve(&mut self, request: &[u8], out: &mut Vec<u8>) {
        let (mut id, mut is_late) = (MessageId([0; 16]), false);
        if let Some((bytes, rest)) = request[REQUEST_HEAD_BYTES..].split_first_chunk() {
            id = MessageId(*bytes);
            let start_by =
                self.greeted_at.as_millis() as u32 + u32::from_le_bytes(*rest.first_chunk().unwrap());
            self.log.borrow_mut().note(&format!("n{} gets {} to start by {start_by}", self.port, id.0[0]));
            let log = self.log.borrow();
            is_late = u128::from(start_by) < (log.now + log.paused - self.paused).as_millis();
        }
        let status = match self.node {
            Node::Hangs => return,
            Node::Crashes => return self.is_closed = true,
            Node::Oversized => {
                return out.extend(((MIB + stream::OVERHEAD_BYTES_MAX + 1) as u32).to_le_bytes());
            }
            Node::NeedsKey if !self.signer.verify(request) => Refusal::WrongClientKey.status(),
            _ if is_late => TOO_LATE,
            Node::Answers(status) => status,
            _ => Status::Success,
        };
        stream::encode_reply_head(id, status, &Reply { token: 7, ..Reply::default() }, out);
    }
}

struct World {
    streams: Streams<Socket>,
    nodes: Vec<Node>,
    deadline: Option<Duration>,
    log: Rc<RefCell<Log>>,
    jobs: u16,
    is_tcp_attempt: bool,
}

impl World {
    fn new(nodes: &[Node], deadline_ms: Option<u64>) -> Self {
        let (streams, deadline) = (Streams::new(&Options::default()), deadline_ms.map(Duration::from_millis));
        Self { streams, nodes: nodes.into(), deadline, log: Rc::default(), jobs: 0, is_tcp_attempt: false }
    }

    /// Without a value, it is a read.
    fn submit(&mut self, value_bytes: usize) {
        let (now, value) = (self.log.borrow().now, &vec![1; value_bytes]);
        let command = if value.is_empty() {
            Command::GetItem(b"key")
        } else {
            Command::Set(Entry { key: b"key", value, ..Entry::default() })
        };
        self.jobs += 1;
        let job = Job {
            ticket: Ticket(self.jobs.into()),
            sequence: 0,
            id: MessageId([self.jobs as u8; 16]),
            command: Owned::new(Prepared::new(command, Format::Protobuf).unwrap()),
            servers: (0..self.nodes.len() as u16).map(|port| ([127, 0, 0, 1], port).into()).collect(),
            expires_at: self.deadline.map_or(Duration::MAX, |limit| now + limit),
            is_tcp_attempt: self.is_tcp_attempt,
            reply_bytes: 0,
        };
        self.streams.submit(now, job);
    }

    fn step(&mut self) {
        let now = self.log.borrow().now;
        let mut connect = |server: SocketAddr| {
            let (port, log) = (server.port(), Rc::clone(&self.log));
            log.borrow_mut().note(&format!("connect n{port}"));
            let (node, signer) =
                (self.nodes[usize::from(port)], Signer::new(AccessKey::client(KEY).unwrap(), [1; 16]));
            Ok(Socket {
                node,
                port,
                log,
                signer,
                greeted_at: now,
                paused: self.log.borrow().paused,
                replies: VecDeque::new(),
                is_closed: false,
                epoch: self.log.borrow().epoch,
                input: Vec::new(),
            })
        };
        for (_, end) in
            self.streams.run(now, Timeouts::new(&RetryPolicy::default(), self.deadline), &mut connect)
        {
            self.log.borrow_mut().note(&match end {
                End::Answered(result) => format!("{:?}", result.map_err(|error| error.to_string())),
                End::NoStream(error) => format!("no stream: {:?}", ItemError::from(error)),
                End::Failed(error) => format!("failed: {error}"),
            });
        }
        self.streams.notices.drain(..).for_each(|notice| self.log.borrow_mut().note(&format!("{notice:?}")));
    }

    fn finish(mut self) -> Self {
        for _ in 0..1_000 {
            self.step();
            if self.streams.transfers.is_empty() {
                return self;
            }
            let mut log = self.log.borrow_mut();
            // Every run takes a moment.
            let wake_at = if std::mem::take(&mut log.has_input) { log.now } else { self.streams.wake_at() };
            log.now = wake_at.max(log.now) + Duration::from_nanos(1);
        }
        panic!("it spins: {}", self.text());
    }

    fn set(mut self, value_bytes: usize) -> Self {
        self.submit(value_bytes);
        self.finish()
    }

    fn pause(self, time: Duration) -> Self {
        self.log.borrow_mut().now += time;
        self
    }

    fn text(&self) -> String {
        self.log.borrow().text.replace("127.0.0.1:", "n")
    }

    fn check(self, expected: Expect) {
        expected.assert_eq(&self.text());
    }
}

#[test]
fn a_stream_is_reused_for_a_minute() {
    World::new(&[WORKING], None).set(MIB).pause(REUSE_MAX / 2).set(MIB).pause(REUSE_MAX).set(MIB).check(
        expect![[r#"
            0 connect n0
            0 n0 gets 1 to start by 5000
            0 Ok(Stored(7))
            30000 n0 gets 2 to start by 35000
            30000 Ok(Stored(7))
            90000 connect n0
            90000 n0 gets 3 to start by 95000
            90000 Ok(Stored(7))
        "#]],
    );
}

#[test]
fn a_write_keeps_its_id_and_start_time_across_bad_nodes_within_the_deadline() {
    let nodes = [Node::Down, Node::BlackHole, Node::Crashes, Node::Hangs, WORKING];
    World::new(&nodes, Some(600)).set(MIB).set(MIB).check(expect![[r#"
        0 connect n0
        0 connect n1
        100 connect n2
        100 n2 gets 1 to start by 5100
        100 connect n0
        100 connect n3
        100 n3 gets 1 to start by 5099
        300 connect n4
        300 n4 gets 1 to start by 5099
        300 Ok(Stored(7))
        300 n4 gets 2 to start by 5300
        300 Ok(Stored(7))
    "#]]);
}

#[test]
fn blocked_tcp_is_noticed_within_the_deadline_and_remembered() {
    let world =
        World::new(&[Node::BlackHole; 2], Some(600)).set(2_000).set(2_000).pause(2 * OPEN_MAX).set(2_000);
    world.pause(FAILURE_MEMORY).set(2_000).set(59_001).check(expect![[r#"
        0 connect n0
        100 connect n1
        200 no stream: NoStream { server: n0, cause: TimedOut }
        200 no stream: NoStream { server: n0, cause: TimedOut }
        6200 no stream: NoStream { server: n0, cause: TimedOut }
        36200 connect n0
        36300 connect n1
        36400 no stream: NoStream { server: n0, cause: TimedOut }
        37000 failed: values above 59000 bytes need a TCP stream, but none could be opened to n0: timed out
    "#]]);
}

#[test]
fn a_close_before_the_greeting_is_retried_unless_a_datagram_can_do() {
    World::new(&[Node::Closes], Some(600)).set(59_000).pause(STALL_MAX).set(59_001).check(expect![[r#"
        0 connect n0
        0 no stream: NoStream { server: n0, cause: ConnectionReset }
        1000 connect n0
        1100 connect n0
        1200 connect n0
        1300 connect n0
        1400 connect n0
        1400 no stream: NoStream { server: n0, cause: ConnectionReset }
    "#]]);
}

#[test]
fn a_stream_outlives_its_calls_unless_they_are_too_many_or_it_hangs() {
    for (calls, pause, is_kept) in
        [(ABANDONED_MAX, STALL_MAX, true), (ABANDONED_MAX + 1, STALL_MAX, false), (1, OPEN_MAX, false)]
    {
        let mut world = World::new(&[Node::Hangs], Some(600));
        (0..calls).for_each(|_| world.submit(2_000));
        let mut world = world.finish().pause(pause);
        world.step();
        assert_eq!(!world.streams.is_empty(), is_kept, "{calls} calls");
    }
}

#[test]
fn a_write_that_was_sent_is_neither_resent_late_nor_as_a_datagram() {
    for node in [Node::Hangs, Node::Crashes, Node::Oversized, Node::Answers(Status::Overload)] {
        let text = World::new(&[node, Node::Closes], None).set(2_000).text();
        assert!(text.lines().last().unwrap().contains("failed: "), "{text}");
        assert!(
            text.lines()
                .filter(|line| line.contains("gets"))
                .all(|line| line.ends_with("by 5000") || line.ends_with("by 4999")),
            "{text}"
        );
    }
}

#[test]
fn a_refused_write_tries_each_server_without_a_pause() {
    let refuses = Node::Answers(Status::Overload);
    World::new(&[refuses, refuses, WORKING], None).set(MIB).check(expect![[r#"
        0 connect n0
        0 n0 gets 1 to start by 5000
        0 connect n1
        0 Overloaded(n0, [])
        0 n1 gets 1 to start by 4999
        0 connect n2
        0 Overloaded(n1, [])
        0 n2 gets 1 to start by 4999
        0 Ok(Stored(7))
    "#]]);
}

#[test]
fn a_slow_upload_gets_one_attempt_with_more_time() {
    World::new(&[Node::Answers(TOO_LATE), Node::Crashes], None).set(MIB).check(expect![[r#"
        0 connect n0
        0 n0 gets 1 to start by 5000
        0 connect n1
        0 n1 gets 1 to start by 60000
        150 failed: no reply from n0 after 2 attempts
    "#]]);
}

#[test]
fn the_greeting_limits_the_value() {
    World::new(&[Node::Limit(70_000)], None).set(70_001).set(70_000).check(expect![[r#"
        0 connect n0
        0 Err("the value has 70001 bytes; at most 70000 are allowed in the nodes' mode")
        0 n0 gets 2 to start by 5000
        0 Ok(Stored(7))
    "#]]);
}

#[test]
fn a_node_with_too_many_streams_is_retried() {
    let text = World::new(&[Node::Full], None).set(MIB).text();
    assert!(text.ends_with("6450 failed: n0 is overloaded, is not ready yet, or lacks members; `violet-client health` shows which\n"), "{text}");
}

#[test]
fn a_pause_of_the_caller_during_the_handshake_is_no_failure() {
    let mut world = World::new(&[WORKING], None);
    world.submit(MIB);
    world.step();
    assert!(world.pause(OPEN_MAX + STALL_MAX).finish().text().ends_with("Ok(Stored(7))\n"));
}

#[test]
fn requests_are_signed_with_the_client_key() {
    for (key, end) in [(KEY, "Stored(7)"), (b"fedcba9876543210", "Other(52)"), (b"", "Other(49)")] {
        let mut world = World::new(&[Node::NeedsKey], None);
        world.streams.keys.client = AccessKey::client(key).ok();
        let text = world.set(60_000).set(60_000).text();
        assert_eq!(text.matches(end).count(), 2, "{text}");
    }
}

#[test]
fn writes_are_pipelined_up_to_the_limits_of_a_stream() {
    for (value_bytes, expected) in [(100, connection::AWAITED_MAX), (MIB, 2)] {
        let mut world = World::new(&[Node::Hangs], Some(600));
        (0..=expected).for_each(|_| world.submit(value_bytes));
        assert_eq!(world.finish().text().matches("gets").count(), expected);
    }
}

#[test]
fn an_unlisted_node_of_another_cluster_gets_nothing_even_on_an_open_stream() {
    let mut world = World::new(&[WORKING; 2], None);
    for tag in [1, 2] {
        world.streams.set_cluster(Some(ClusterTag([tag; 8])), vec![([127, 0, 0, 1], 1).into()]);
        world = world.set(MIB);
    }
    world.check(expect![[r#"
        0 connect n0
        0 n0 gets 1 to start by 5000
        0 Ok(Stored(7))
        0 connect n0
        0 Foreign(n0)
        0 connect n1
        0 Foreign(n0)
        0 n1 gets 2 to start by 5000
        0 Ok(Stored(7))
    "#]]);
}

#[test]
fn a_tcp_attempt_waits_for_no_stream() {
    let mut world = World::new(&[Node::Hangs], Some(600));
    world.is_tcp_attempt = true;
    let mut world = world.set(2_000);
    (0..2).for_each(|_| world.step());
    world.set(0).check(expect![[r#"
        0 connect n0
        0 no stream: NoStream { server: n0, cause: TimedOut }
        0 n0 gets 2 to start by 60000
        200 Silent(0)
        600 failed: no reply from n0
    "#]]);
}

#[test]
fn a_large_read_waits_longer_for_a_crowded_node() {
    let text = World::new(&[Node::Full], None).set(0).text();
    assert!(text.ends_with("19350 failed: n0 is overloaded, is not ready yet, or lacks members; `violet-client health` shows which\n"), "{text}");
    let text = World::new(&[Node::Closes], None).set(0).text();
    assert_eq!(text.matches("connect").count(), 1 + CLOSED_ROUNDS_MIN as usize);
}

#[test]
fn a_read_whose_new_streams_are_displaced_backs_off() {
    let mut world = World::new(&[Node::Displaces], None);
    world.submit(0);
    for _ in 0..100 {
        world.step();
        world = world.pause(Duration::from_millis(100));
    }
    assert!(world.text().matches("connect").count() < 20, "{}", world.text());
    world.nodes[0] = WORKING;
    assert!(world.finish().text().ends_with("Ok(Item(Item { value: [], flags: 0, token: 7, ttl: None }))\n"));
}

#[test]
fn a_short_read_ends_with_a_result_or_returns_to_the_caller() {
    let end_at = |node| {
        let (mut world, server) = (World::new(&[node], None), ([127, 0, 0, 1], 0).into());
        let command = Prepared::new(Command::Get(b"key"), Format::Protobuf).unwrap();
        let read =
            ShortRead { ticket: Ticket(1), sequence: 9, id: MessageId([1; 16]), command, reply_bytes: 0 };
        assert!(!world.streams.send_short_read(Duration::ZERO, server, &read), "it has no stream");
        world.submit(0);
        world.step();
        world.streams.withdraw(Ticket(1));
        (0..2).for_each(|_| world.step());
        assert!(world.streams.send_short_read(Duration::ZERO, server, &read));
        (0..2).for_each(|_| world.step());
        if node == Node::Hangs {
            world.log.borrow_mut().now = world.streams.wake_at();
            world.step();
        }
        let text = world.log.borrow().text.clone();
        text.lines().filter(|line| line.contains("ShortRead")).collect::<String>()
    };
    assert_eq!(end_at(Node::Answers(Status::NoSuchKey)), "0 ShortRead(9, Some(NoSuchKey))");
    assert_eq!(end_at(Node::Answers(Status::Overload)), "0 ShortRead(9, None)");
    assert_eq!(end_at(Node::Crashes), "0 ShortRead(9, None)");
    let step = Timeouts::new(&RetryPolicy::default(), None).step.as_millis();
    assert_eq!(end_at(Node::Hangs), format!("{step} ShortRead(9, None)"));
}
