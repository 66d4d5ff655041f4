//! The servers under test as a stage sees them: one request at a time, and expectations about it.
//!
//! Like the graders, it sends each request from a fresh socket, and retries the same bytes with the course's timeouts.
//! Replies are matched by ID alone, whatever their source. An unexpected outcome becomes a [`Finding`], which ends the
//! stage through `?`.

mod exchange;
mod finding;
mod overrides;
mod trail;
mod value_text;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use violet_client::wire::encode_request;
use violet_client::{Format, Key, MessageId, Operation, Refusal, Reply, Request, Status, Value};

use crate::session::watch::{self, Awaited, Watch, describe};
use crate::settings::CheckArguments;
pub use finding::{Finding, StageResult, fail, precondition};
pub use overrides::{Overrides, Year};
use trail::Trail;
pub use value_text::show;
use violet_measure::access;
use violet_measure::batch;
use violet_measure::interrupt::Stop;
use violet_measure::load::course_policy;
use violet_measure::names::Mark;
use violet_measure::raw_datagram;
use violet_measure::values::Random;
use violet_measure::wiping::Wiping;

/// A stage fails after this many "overloaded" replies in a row to one operation.
const OVERLOAD_ROUNDS_MAX: u32 = 5;
/// Longest pause that an overloaded server can impose.
const OVERLOAD_WAIT_MAX: Duration = Duration::from_secs(3);

/// One request as bytes, so that it can be sent again, damaged, or through another server.
#[derive(Clone, Debug)]
pub struct Packet {
    /// The id that a reply must carry.
    pub id: MessageId,
    /// The command, which says how to read a raw reply.
    pub command: u32,
    /// The key, if it has a valid one.
    pub key: Option<Key>,
    /// The datagram.
    pub bytes: Vec<u8>,
    /// For messages, such as "PUT of 8 bytes".
    pub what: String,
}

/// The servers and the state of a check.
#[derive(Debug)]
pub struct Cluster {
    /// All servers of the list.
    pub servers: Vec<SocketAddr>,
    /// The wire format of the running stage.
    pub format: Format,
    /// The random generator of the running stage.
    pub random: Random,
    /// The random generator for key names. It differs between runs, even with equal seeds.
    names: Random,
    /// The options of the `check` command.
    pub options: CheckArguments,
    /// What a plan changes about the stages.
    pub overrides: Overrides,
    /// Ends the running stage early.
    pub stop: Stop,
    /// Remarks of the running stage that do not decide it.
    pub notes: Vec<String>,
    /// Servers that this program has killed or paused, or found dead.
    pub killed: Vec<usize>,
    /// The servers that the stage `crash` has ended, each with the time.
    pub crashed: Vec<(SocketAddr, Instant)>,
    /// Whether stages may wipe the servers.
    pub wiping: Wiping,
    /// Whether a server has refused WIPEOUT, so that keys must be removed one by one.
    pub is_admin_refused: Cell<bool>,
    /// Records requests and detects dead servers.
    pub watch: Arc<Watch>,
    /// The requests of the running stage.
    pub trail: RefCell<Trail>,
    /// The keys that stages may have written, each with its wire format.
    written: Vec<(Format, Key)>,
}

impl Cluster {
    /// Starts with all servers considered live.
    pub fn new(
        servers: Vec<SocketAddr>,
        format: Format,
        seed: u64,
        options: CheckArguments,
        stop: Stop,
    ) -> Self {
        Self {
            watch: Arc::new(Watch::new(&servers, stop.clone())),
            servers,
            format,
            random: Random::new(seed),
            names: Mark::fresh().random(seed),
            options,
            overrides: Overrides::default(),
            stop,
            notes: Vec::new(),
            killed: Vec::new(),
            crashed: Vec::new(),
            wiping: Wiping::Allowed,
            is_admin_refused: Cell::new(false),
            trail: RefCell::default(),
            written: Vec::new(),
        }
    }

    /// The timeout of each attempt of a request.
    pub fn waits(&self) -> Vec<Duration> {
        match &self.overrides.waits_ms {
            Some(waits_ms) => waits_ms.iter().copied().map(Duration::from_millis).collect(),
            None => course_policy(self.format).waits,
        }
    }

    /// Remembers a remark that does not decide the stage.
    pub fn note(&mut self, text: impl Into<String>) {
        self.notes.push(text.into());
    }

    /// The servers that this program has not killed.
    pub fn live(&self) -> Vec<usize> {
        (0..self.servers.len()).filter(|server| !self.killed.contains(server)).collect()
    }

    /// The index of a random live server.
    pub fn any(&mut self) -> usize {
        let live = self.live();
        live[self.random.below(live.len())]
    }

    /// A random live server other than this one; `None` if it is alone.
    pub fn any_but(&mut self, server: usize) -> Option<usize> {
        let others: Vec<usize> = self.live().into_iter().filter(|&other| other != server).collect();
        (!others.is_empty()).then(|| others[self.random.below(others.len())])
    }

    /// Whether every server is on this machine's loopback.
    pub fn is_on_loopback(&self) -> bool {
        self.servers.iter().all(|server| server.ip().is_loopback())
    }

    /// A key that no other stage uses, and no other run. It is printable, so that a server that treats keys as text fails
    /// the stage about keys, and not another one by chance.
    pub fn fresh_key(&mut self) -> Key {
        let bytes = self.names.next().to_le_bytes().map(|byte| b'!' + byte % (b'~' - b' '));
        let key = Key::parse(&bytes).expect("a key of eight bytes is legal");
        self.will_write([key]);
        key
    }

    /// Notes keys of a stage, which are removed in the end where the servers are not wiped.
    pub fn will_write(&mut self, keys: impl IntoIterator<Item = Key>) {
        let format = self.format;
        self.written.extend(keys.into_iter().map(|key| (format, key)));
    }

    /// Removes all keys of the stages so far, and returns how many may still be there.
    ///
    /// # Errors
    /// No socket can be opened.
    pub fn remove_written(&mut self) -> Result<usize> {
        let servers: Vec<SocketAddr> = self.live().into_iter().map(|server| self.servers[server]).collect();
        batch::remove_written(&servers, std::mem::take(&mut self.written).into_iter())
    }

    /// A random tag that makes a key set distinct from others, in this run and in other runs.
    pub fn fresh_tag(&mut self) -> u32 {
        self.names.next() as u32
    }

    /// An id that no other request uses, whatever the seed: servers remember ids from the last run.
    pub fn fresh_id(&mut self) -> MessageId {
        let mut id = [0; 16];
        let entropy = Random::fresh_seed() << 32 ^ Random::fresh_seed();
        id[..8].copy_from_slice(&entropy.to_le_bytes());
        id[8..].copy_from_slice(&self.random.next().to_le_bytes());
        // These bytes keep IDs apart even in a reply cache that decodes them as text.
        id[1..8].iter_mut().for_each(|byte| *byte &= 0x7f);
        // A raw datagram must not begin like a protobuf envelope. And if a server reads a damaged
        // envelope as raw, the byte at the place of the command must be a harmless one.
        id[0] |= 0x80;
        id[14] = 0x63;
        MessageId(id)
    }

    /// The health check request of the current format.
    pub fn alive_operation(&self) -> Operation<'static> {
        watch::health_check(self.format)
    }

    /// The expected status of a health check. The raw-format graders take "unknown command" as proof of liveness.
    pub fn alive_status(&self) -> Status {
        match self.format {
            Format::Raw => Status::UnknownCommand,
            Format::Protobuf => Status::Success,
        }
    }

    /// Encodes an operation under a fresh id.
    pub fn packet(&mut self, operation: Operation<'_>) -> Packet {
        let id = self.fresh_id();
        let mut bytes = Vec::new();
        encode_request(&Request { format: self.format, id, operation }, &mut bytes);
        let key = match operation {
            Operation::Put { key, .. } | Operation::Get { key } | Operation::Remove { key } => Some(key),
            _ => None,
        };
        Packet { id, command: operation.command(), key, bytes, what: describe(&operation) }
    }

    /// Wraps a hand-made protobuf payload.
    pub fn crafted(&mut self, command: u32, fields: &[raw_datagram::Field<'_>], what: &str) -> Packet {
        let id = self.fresh_id();
        let bytes = raw_datagram::envelope(id, &raw_datagram::message(fields));
        Packet { id, command, key: None, bytes, what: what.to_owned() }
    }

    /// Ends the stage if a status is a refusal by access control, which says nothing about conformance.
    pub fn admitted(&self, what: &str, server: usize, status: Status) -> StageResult {
        let Some(refusal) = Refusal::of(status) else { return Ok(()) };
        let text = format!("{} refuses {what}: {}", self.servers[server], access::advice(refusal));
        if !access::is_admin_only(refusal) {
            return Err(Finding::Undecided(text));
        }
        self.is_admin_refused.set(true);
        Err(Finding::Skip(text))
    }

    /// Sends a request from a fresh socket. After an "overloaded" reply, waits as told and reissues it with a new ID.
    pub fn ask(&mut self, server: usize, operation: Operation<'_>) -> Result<Reply, Finding> {
        let packet = self.packet(operation);
        self.ask_packet(server, packet)
    }

    /// As [`Self::ask`], for a packet.
    pub fn ask_packet(&mut self, server: usize, packet: Packet) -> Result<Reply, Finding> {
        let what = packet.what.clone();
        let reply = self.ask_with_backoff(server, packet)?;
        if reply.status == Status::Overload && reply.overload_wait_ms.is_some() {
            let place = self.servers[server];
            return fail(format!(
                "{what} via {place}: answered \"overloaded\" (code 3) {OVERLOAD_ROUNDS_MAX} times in a row"
            ));
        }
        Ok(reply)
    }

    /// As [`Self::ask_packet`], but returns the last "overloaded" reply instead of failing.
    pub fn ask_with_backoff(&mut self, server: usize, mut packet: Packet) -> Result<Reply, Finding> {
        let socket = self.socket()?;
        for _ in 1..OVERLOAD_ROUNDS_MAX {
            let reply = self.deliver(&socket, server, &packet)?;
            let Some(wait_ms) = reply.overload_wait_ms.filter(|_| reply.status == Status::Overload) else {
                return Ok(reply);
            };
            let wait = u64::try_from(wait_ms).unwrap_or_default();
            std::thread::sleep(Duration::from_millis(wait).min(OVERLOAD_WAIT_MAX));
            packet.id = self.fresh_id();
            raw_datagram::replace_id(self.format, packet.id, &mut packet.bytes);
        }
        self.deliver(&socket, server, &packet)
    }

    /// Sends a request, and fails unless the reply has `status`.
    pub fn expect(
        &mut self,
        server: usize,
        operation: Operation<'_>,
        status: Status,
    ) -> Result<Reply, Finding> {
        let packet = self.packet(operation);
        self.expect_packet(server, packet, status)
    }

    /// As [`Self::expect`], for a packet.
    pub fn expect_packet(&mut self, server: usize, packet: Packet, status: Status) -> Result<Reply, Finding> {
        let what = packet.what.clone();
        let reply = self.ask_packet(server, packet)?;
        self.insist(&what, server, &reply, status)?;
        Ok(reply)
    }

    /// Fails unless a reply has this status.
    pub fn insist(&self, what: &str, server: usize, reply: &Reply, status: Status) -> StageResult {
        if reply.status == status {
            return Ok(());
        }
        let code = |status: Status| format!("{} ({status})", status.code(self.format));
        fail(format!(
            "{what} via {}: expected code {}, got {}",
            self.servers[server],
            code(status),
            code(reply.status)
        ))
    }

    /// PUT that must succeed.
    pub fn put(&mut self, server: usize, key: Key, bytes: &[u8], version: i32) -> StageResult {
        self.expect(server, Operation::Put { key, value: Value { bytes, version } }, Status::Success)?;
        Ok(())
    }

    /// GET that must return exactly this.
    pub fn get(&mut self, server: usize, key: Key, bytes: &[u8], version: i32) -> StageResult {
        let reply = self.expect(server, Operation::Get { key }, Status::Success)?;
        let place = self.servers[server];
        // A reply that leaves an empty value out says the same as one that writes it.
        let got = reply.value.as_deref().unwrap_or_default();
        if got != bytes {
            return fail(format!("GET via {place}: {}", value_text::mismatch(bytes, got)));
        }
        if self.format == Format::Protobuf && reply.version != version {
            return fail(format!("GET via {place}: expected version {version}, got {}", reply.version));
        }
        Ok(())
    }

    /// GET that must find nothing.
    pub fn get_nothing(&mut self, server: usize, key: Key) -> StageResult {
        self.expect(server, Operation::Get { key }, Status::NoSuchKey)?;
        Ok(())
    }

    /// REMOVE that must succeed.
    pub fn remove(&mut self, server: usize, key: Key) -> StageResult {
        self.expect(server, Operation::Remove { key }, Status::Success)?;
        Ok(())
    }

    /// How to read the replies to a packet.
    pub fn awaited<'a>(&self, packet: &'a Packet) -> Awaited<'a> {
        Awaited { format: self.format, command: packet.command, id: Some(packet.id), request: &packet.bytes }
    }
}
