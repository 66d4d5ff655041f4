//! Sends one command of the [verb load](super) at a time, as a datagram with the client library's retries, to the memcached port, or on a stream.

use super::history::{Answer, Command, Form, KeyHistory, Kind};
use super::pick;
use super::scan::Scan;
use crate::faults::features::Entry;
use crate::world::client::batching::Batching;
use crate::world::{BEGIN, World};
use std::ops::Range;
use violet_base::time::{Duration, Instant};
use violet_client::{Exchange, Outcome, RetryPolicy, Step};
use violet_link::Rng;
use violet_wire::item::{self, CONFLICT, Expiry, Verb};
use violet_wire::session::SessionId;
use violet_wire::{Context, Siblings, stream};
use violet_wire::{Format, MessageId, Operation, Request, Status, Value};

/// The port of the first caller.
const PORT: u16 = 6_000;
/// Values are padded to this length, because `values=disk` keeps short ones in memory.
const VALUE_BYTES: usize = 200;

/// What an append adds.
const APPENDED: u8 = b'x';

/// One client.
#[derive(Debug)]
pub(super) struct Caller {
    client: usize,
    port: u16,
    entry: Entry,
    rng: Rng,
    last_id: SessionId,
    batching: Option<Batching>,
    /// The call in progress.
    open: Option<(usize, Channel)>,
}

#[derive(Debug)]
enum Channel {
    Native(Box<Exchange>),
    Scan(Scan),
    /// All calls of the round.
    Pipeline {
        session: usize,
    },
    /// With `touches`, the command also executes the call before its own.
    Memcached {
        session: usize,
        touches: bool,
    },
    /// The command is sent again if the stream ends without a result before `start_by`.
    Stream {
        session: usize,
        id: MessageId,
        start_by: Instant,
    },
}

impl Caller {
    pub(super) fn new(world: &World, client: usize, number: usize, entry: Entry) -> Self {
        let mut rng = world.rng("caller", number as u64);
        let last_id = SessionId { session: rng.roll(), sequence: 0, lag: 0 };
        let batching = entry.has_batches().then(|| Batching::new(world.seed, usize::from(PORT) + number));
        Self { client, port: PORT + number as u16, entry, rng, last_id, batching, open: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_none()
    }

    pub(super) fn send(&mut self, world: &mut World, key: &KeyHistory, call: usize) {
        let value = value_of(call);
        let value = Value { bytes: value.as_bytes(), version: 0 };
        let (format, id, policy) = (Format::Protobuf, self.next_id(), RetryPolicy::default());
        let native = |exchange: Exchange| Channel::Native(Box::new(exchange.keeping_id()));
        let channel = if key.round_of(call).form == Form::Scan {
            Channel::Scan(Scan::new(&key.name, id, world.now))
        } else if key.kind == Kind::Siblings {
            native(Exchange::new(
                &Request { format, id, operation: sibling_operation(key, call, value) },
                &policy,
            ))
        } else if self.entry == Entry::Memcached {
            let command = item_command(key, call, value);
            let text = memcached_command(&command) + if call % 2 == 1 { filler(&command) } else { "" };
            Channel::Memcached {
                session: world.send_memcached(key.calls[call].node, text.as_bytes()),
                touches: false,
            }
        } else if self.entry == Entry::Session && call % 2 == 1 {
            let start_by = world.now + stream::START_WITHIN;
            let session =
                world.send_stream(key.calls[call].node, &stream_request(key, call, id, stream::START_WITHIN));
            Channel::Stream { session, id, start_by }
        } else {
            native(Exchange::of_item(&item_command(key, call, value), format, id, &policy))
        };
        self.open = Some((call, channel));
    }

    pub(super) fn send_pipeline(&mut self, world: &mut World, key: &KeyHistory, calls: Range<usize>) {
        let command = |call| {
            memcached_command(&item_command(
                key,
                call,
                Value { bytes: value_of(call).as_bytes(), version: 0 },
            ))
        };
        let text: String = calls.clone().map(command).collect();
        self.open = Some((
            calls.start,
            Channel::Pipeline { session: world.send_memcached(key.calls[calls.start].node, text.as_bytes()) },
        ));
    }

    /// Sends a read and the touch before it as one memcached command.
    pub(super) fn get_and_touch(&mut self, world: &mut World, key: &KeyHistory, call: usize, ttl: Duration) {
        let text = format!("gats {} {}\r\n", ttl.as_secs(), key.name);
        let session = world.send_memcached(key.calls[call].node, text.as_bytes());
        self.open = Some((call, Channel::Memcached { session, touches: true }));
    }

    fn next_id(&mut self) -> MessageId {
        self.last_id.sequence += 1;
        match self.entry.has_sessions() {
            true => self.last_id.encode(),
            false => MessageId((1 << 127 | u128::from(self.rng.roll())).to_be_bytes()),
        }
    }

    pub(super) fn on_datagram(&mut self, now: Instant, port: u16, bytes: &[u8]) {
        if let Some((_, Channel::Scan(scan))) = self.open.as_mut().filter(|_| port == self.port) {
            scan.on_datagram(bytes);
        }
        if let Some((_, Channel::Native(exchange))) = self.open.as_mut().filter(|_| port == self.port) {
            let replies = self.batching.as_mut().and_then(|it| it.replies(Format::Protobuf, bytes));
            for reply in replies.unwrap_or_else(|| vec![bytes.to_vec()]) {
                exchange.on_datagram(now.since(BEGIN), &reply);
            }
        }
    }

    /// Sends what is due, and records the answer if the call has ended.
    pub(super) fn poll(&mut self, world: &mut World, key: &mut KeyHistory) {
        let Some((call, channel)) = &mut self.open else { return };
        key.calls[*call].answer = match channel {
            Channel::Native(exchange) => match exchange.poll(world.now.since(BEGIN)) {
                Step::Send => {
                    let node = if exchange.attempts() == 1 {
                        key.calls[*call].node
                    } else {
                        pick(&mut self.rng, world)
                    };
                    let request = exchange.datagram().to_vec();
                    let datagrams = match self.batching.as_mut().filter(|_| key.kind != Kind::Siblings) {
                        Some(batching) => batching.wrap(Format::Protobuf, request, node, &world.hosts),
                        None => vec![request],
                    };
                    return datagrams
                        .into_iter()
                        .for_each(|it| world.send_by_hand(self.client, self.port, node, it));
                }
                Step::WaitUntil(_) => return,
                Step::Done => native_answer(exchange.outcome(), key.kind, key.calls[*call].command),
            },
            Channel::Scan(scan) => match (scan.answer(world.now), scan.request(world.now)) {
                (Some(answer), _) => answer,
                (None, Some(request)) => {
                    return world.send_by_hand(self.client, self.port, key.calls[*call].node, request);
                }
                (None, None) => return,
            },
            Channel::Pipeline { session }
            | Channel::Memcached { session, .. }
            | Channel::Stream { session, .. }
                if !world.sessions[*session].is_closed =>
            {
                return;
            }
            Channel::Stream { session, id, start_by } => {
                let answer = stream_answer(&world.sessions[*session].received, key.calls[*call].command);
                if answer == Answer::Unknown && world.now < *start_by {
                    let retry = stream_request(key, *call, *id, start_by.since(world.now));
                    return *session = world.send_stream(pick(&mut self.rng, world), &retry);
                }
                answer
            }
            Channel::Pipeline { session } => {
                let received = String::from_utf8_lossy(&world.sessions[*session].received);
                let mut lines = received.split_inclusive('\n').peekable();
                for call in &mut key.calls[*call..] {
                    let count = match lines.peek().and_then(|line| line.split(' ').next()) {
                        Some("VALUE") => 3,
                        Some("VA") => 2,
                        _ => 1,
                    };
                    call.answer = memcached_answer(&lines.by_ref().take(count).collect::<String>());
                }
                return self.open = None;
            }
            Channel::Memcached { session, touches } => {
                let answer = memcached_answer(&String::from_utf8_lossy(&world.sessions[*session].received));
                if *touches && answer == Answer::Refused {
                    return self.open = None;
                }
                if *touches && answer != Answer::Unknown {
                    key.calls[*call - 1].answer = Answer::Executed;
                }
                answer
            }
        };
        if let Command::Merge { .. } = key.calls[*call].command {
            let holds = |node: &usize| world.hosts[*node].has_in_record(&key.key, value_of(*call).as_bytes());
            key.calls[*call].holders = (0..world.hosts.len()).filter(holds).collect();
        }
        self.open = None;
    }
}

fn sibling_operation<'a>(key: &'a KeyHistory, call: usize, value: Value<'a>) -> Operation<'a> {
    let Command::Merge { read } = key.calls[call].command else {
        return Operation::GetSiblings { key: key.key };
    };
    let context = match read.map(|read| &key.calls[read].answer) {
        Some(Answer::Found { context, .. }) => &context[..],
        _ => &[],
    };
    Operation::PutWithContext {
        key: key.key,
        context: Context::parse(context).expect("a reply had it"),
        value,
    }
}

fn item_command<'a>(key: &'a KeyHistory, call: usize, value: Value<'a>) -> item::Command<'a> {
    let base = |verb, ttl: Option<Duration>| item::Command {
        verb,
        name: key.name.as_bytes(),
        expiry: ttl.map_or(Expiry::Never, |ttl| Expiry::AfterMs(ttl.as_millis() as u64)),
        ..item::Command::default()
    };
    match key.calls[call].command {
        Command::Get => base(Verb::Get, None),
        Command::Set(ttl) => item::Command { value, ..base(Verb::Set, ttl) },
        Command::Add(ttl) => item::Command { value, ..base(Verb::Add, ttl) },
        Command::Swap { read, ttl } => {
            let Answer::Found { token, .. } = key.calls[read].answer else {
                unreachable!("only a hit has a token")
            };
            item::Command { value, token, ..base(Verb::Set, ttl) }
        }
        Command::Touch(ttl) => base(Verb::Touch, Some(ttl)),
        Command::Delete => base(Verb::Remove, None),
        Command::Append => item::Command {
            value: Value { bytes: &[APPENDED], version: 0 },
            initial: Some(0),
            ..base(Verb::Append, None)
        },
        Command::Increment => item::Command { delta: 1, initial: Some(1), ..base(Verb::Increment, None) },
        Command::Merge { .. } => unreachable!("siblings are no items"),
    }
}

fn memcached_command(command: &item::Command<'_>) -> String {
    let (name, value, token) =
        (command.name.escape_ascii(), command.value.bytes.escape_ascii(), command.token);
    let ttl = if let Expiry::AfterMs(ms) = command.expiry { ms / 1_000 } else { 0 };
    match command.verb {
        Verb::Get => format!("gets {name}\r\n"),
        Verb::Touch => format!("touch {name} {ttl}\r\n"),
        Verb::Remove => format!("delete {name}\r\n"),
        Verb::Append => format!("ms {name} 1 MA N0\r\n{value}\r\n"),
        Verb::Increment => format!("ma {name} N0 J1 v\r\n"),
        Verb::Add => format!("add {name} 0 {ttl} {VALUE_BYTES}\r\n{value}\r\n"),
        _ if token != 0 => format!("cas {name} 0 {ttl} {VALUE_BYTES} {token}\r\n{value}\r\n"),
        _ => format!("set {name} 0 {ttl} {VALUE_BYTES}\r\n{value}\r\n"),
    }
}

/// A command that may overlap this one, so that the two are submitted as one slice.
fn filler(command: &item::Command<'_>) -> &'static str {
    match command.verb {
        Verb::Get => "get absent\r\n",
        Verb::Touch => "touch absent 1 noreply\r\n",
        Verb::Remove => "delete absent noreply\r\n",
        Verb::Append => "append absent 0 0 1 noreply\r\nx\r\n",
        Verb::Increment => "incr absent 1 noreply\r\n",
        Verb::Add => "add filler 0 0 1 noreply\r\nx\r\n",
        _ if command.token != 0 => "cas absent 0 0 1 7 noreply\r\nx\r\n",
        _ => "set filler 0 0 1 noreply\r\nx\r\n",
    }
}

fn memcached_answer(reply: &str) -> Answer {
    match reply.split_whitespace().collect::<Vec<_>>()[..] {
        ["VALUE", _, _, _, token, value, ..] => found(value.as_bytes(), token.parse().unwrap_or_default()),
        ["VA", _, value] => found(value.as_bytes(), 0),
        ["STORED" | "TOUCHED" | "DELETED" | "HD"] => Answer::Done,
        ["END", ..] | ["NOT_FOUND"] => Answer::Missing,
        ["EXISTS" | "NOT_STORED"] => Answer::Conflict,
        ["SERVER_ERROR", "out", "of", "memory", "storing", ..] => Answer::Refused,
        [] | ["SERVER_ERROR", ..] => Answer::Unknown,
        _ => panic!("unexpected memcached reply {reply:?}"),
    }
}

fn stream_request(key: &KeyHistory, call: usize, id: MessageId, start_by: Duration) -> Vec<u8> {
    let (text, mut request) = (value_of(call), Vec::new());
    let command = item_command(key, call, Value { bytes: text.as_bytes(), version: 0 });
    stream::encode_request(id, start_by, &command, &mut request);
    request
}

fn stream_answer(received: &[u8], command: Command) -> Answer {
    let body = received.get(stream::GREETING_BYTES + stream::LENGTH_BYTES..);
    match (body.and_then(stream::decode_reply).map(|(_, result)| result), command) {
        (Some(Ok(reply)), Command::Increment) if reply.value.bytes.is_empty() => Answer::Executed,
        (Some(Ok(reply)), Command::Get | Command::Increment) => found(reply.value.bytes, reply.token),
        (Some(Ok(_)), _) => Answer::Done,
        (Some(Err(Status::NoSuchKey)), _) => Answer::Missing,
        (Some(Err(Status::OutOfSpace)), _) => Answer::Refused,
        (Some(Err(CONFLICT)), _) => Answer::Conflict,
        _ => Answer::Unknown,
    }
}

fn native_answer(outcome: Option<Outcome>, kind: Kind, command: Command) -> Answer {
    let Some(Outcome::Answered(reply)) = outcome else { return Answer::Unknown };
    let bytes = reply.value.unwrap_or_default();
    match (reply.status, command) {
        (Status::Success, Command::Get) if kind == Kind::Siblings => {
            let Siblings { context, values } = Siblings::decode(&bytes).expect("a node encodes its replies");
            let values = values.iter().map(|value| number_of(value.bytes)).collect();
            Answer::Found { values, token: 0, context: context.as_bytes().to_vec() }
        }
        // A retried increment may have lost its number.
        (Status::Success, Command::Increment) if bytes.is_empty() => Answer::Executed,
        (Status::Success, Command::Get | Command::Increment) => {
            let reply = item::Reply::decode(&bytes).unwrap_or_default();
            found(reply.value.bytes, reply.token)
        }
        (Status::Success, _) => Answer::Done,
        (Status::NoSuchKey, _) => Answer::Missing,
        (Status::OutOfSpace, _) => Answer::Refused,
        (CONFLICT, _) => Answer::Conflict,
        _ => Answer::Unknown,
    }
}

fn found(value: &[u8], token: u64) -> Answer {
    Answer::Found { values: vec![number_of(value)], token, context: Vec::new() }
}

fn value_of(call: usize) -> String {
    format!("{call:0VALUE_BYTES$}")
}

fn number_of(value: &[u8]) -> usize {
    if value.iter().all(|byte| *byte == APPENDED) {
        return value.len();
    }
    item::number_of(value).map_or(usize::MAX, |number| number as usize)
}
