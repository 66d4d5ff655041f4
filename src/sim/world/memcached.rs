//! Memcached clients of simulated nodes.
//!
//! A client runs on its node's machine, so its connection loses nothing, and ends with the process.

use super::World;
use super::datagrams::note_message;
use super::events::Event;
use crate::load::item_load::{ItemLoad, STEP_EVERY};
use crate::load::verbs::{self, VerbLoad};
use crate::world::host::{Handler, Host, Plane, State};
use violet_base::time::{Duration, Instant};
use violet_core::cluster::link::streamed_message;
use violet_core::memcached::{BufferAllowance, Connection, Context, Options};
use violet_core::outbox::{Bundling, Destination, Send};

/// How often a connection checks whether its paused node or held thread has resumed.
const PAUSE_POLL: Duration = Duration::from_millis(10);

/// A client's connection.
#[derive(Debug)]
pub struct Session {
    pub(super) node: usize,
    boot: u32,
    /// `None` while a held thread has it.
    pub(super) connection: Option<Box<Connection>>,
    wake_at: Instant,
    /// What the client has received.
    pub received: Vec<u8>,
    /// The node has closed it, or has crashed.
    pub is_closed: bool,
    /// The client reads nothing before this time.
    pub reads_from: Instant,
    /// What other connections leave of the shared buffers.
    pub allowance: BufferAllowance,
    /// The most memory that the connection has held.
    pub peak_bytes: usize,
}

impl World {
    /// Connects to a node, sends these commands and ends the input. Returns the index in [`World::sessions`].
    pub fn send_memcached(&mut self, node: usize, commands: &[u8]) -> usize {
        let connection = Connection::new(self.sessions.len() as u64, self.hosts[node].local(self.now));
        self.open_session(node, connection, commands)
    }

    /// Has the cluster found the item guard's configuration, by reading a missing item.
    pub fn found_configuration(&mut self) {
        let (session, until) = (self.send_memcached(0, b"mg first\r\n"), self.now + Duration::from_secs(10));
        while self.now < until
            && (!self.sessions[session].is_closed || self.hosts.iter().any(Host::is_rejoining))
        {
            self.run_for(Duration::from_millis(10));
        }
        // The other founders end their surveys.
        self.run_for(Duration::from_millis(500));
    }

    /// Opens a client stream to `node`, sends `requests`, and returns the session's index. The nonce is all zeros.
    pub fn send_stream(&mut self, node: usize, requests: &[u8]) -> usize {
        let host = &self.hosts[node];
        let mut connection = Connection::new(self.sessions.len() as u64, host.local(self.now));
        if let Some(process) = &host.process {
            let options = Options::new(host.config(), Instant::ZERO, 0);
            connection =
                connection.into_native_protocol(&process.node, &options, host.address, <_>::default());
        }
        self.open_session(node, connection, requests)
    }

    fn open_session(&mut self, node: usize, mut connection: Connection, commands: &[u8]) -> usize {
        let (index, host) = (self.sessions.len(), &self.hosts[node]);
        connection.receive(host.local(self.now), commands);
        connection.end_input();
        let (boot, wake_at) = (host.boots, self.now);
        self.sessions.push(Session {
            node,
            boot,
            connection: Some(Box::new(connection)),
            wake_at,
            received: Vec::new(),
            is_closed: false,
            reads_from: Instant::ZERO,
            allowance: BufferAllowance::Surplus,
            peak_bytes: 0,
        });
        self.push(self.now, Event::Session { index, reply: None });
        index
    }

    /// Runs a load until it has ended.
    pub fn add_items(&mut self, mut load: ItemLoad) {
        if load.step(self) {
            self.push(self.now + STEP_EVERY, Event::Items);
        }
        self.items = Some(load);
    }

    /// Runs a verb load until it has ended.
    pub fn add_verbs(&mut self, mut load: VerbLoad) {
        load.step(self);
        if !load.is_done(self.now) {
            self.push(self.now + verbs::STEP_EVERY, Event::Verbs);
        }
        self.verbs = Some(load);
    }

    pub(super) fn step_session(&mut self, index: usize, reply: Option<Box<[u8]>>) {
        let session = &mut self.sessions[index];
        let (node, host) = (session.node, &mut self.hosts[session.node]);
        if session.is_closed || (reply.is_none() && self.now < session.wake_at) {
            return;
        }
        if host.state == State::Paused && host.boots == session.boot {
            return self.push(self.now + PAUSE_POLL, Event::Session { index, reply });
        }
        let (now, options) = (host.local(self.now), Options::new(host.config(), Instant::ZERO, 0));
        let Some(process) =
            host.process.as_mut().filter(|_| host.boots == session.boot && host.state == State::Up)
        else {
            return session.is_closed = true;
        };
        let Some(mut connection) = session.connection.take() else {
            return self.push(self.now + PAUSE_POLL, Event::Session { index, reply });
        };
        let allowance = session.allowance;
        reply.iter().for_each(|reply| {
            connection.on_reply(&process.node, now, reply, allowance).count(&process.outbox)
        });
        process.outbox.set_bundling(Bundling::Bursts);
        let served = process.run(Handler::Request, move |node, outbox| {
            let context = Context { node, options: &options, connections: 1, allowance };
            connection.advance(&context, now, outbox, &mut Vec::new());
            Some((index, connection))
        });
        let Some((_, connection)) = served else {
            session.wake_at = self.now;
            return self.push(self.now + PAUSE_POLL, Event::Session { index, reply: None });
        };
        let connection = session.connection.insert(connection);
        session.peak_bytes = session.peak_bytes.max(connection.held_bytes());
        let mut reads_at = Instant::FAR;
        if session.reads_from <= self.now {
            session.received.extend_from_slice(connection.output());
            connection.on_sent(now, connection.output().len());
        } else {
            reads_at = now + session.reads_from.since(self.now);
        }
        session.is_closed = connection.is_finished();
        let deadline = if connection.may_advance() { now } else { connection.deadline().min(reads_at) };
        let node_deadline = self.now + process.node.next_deadline().since(now);
        if deadline != Instant::FAR && !session.is_closed {
            session.wake_at = self.now + deadline.since(now);
            self.push(self.now + deadline.since(now), Event::Session { index, reply: None });
        }
        self.dispatch(node, self.now);
        self.wake(node, Plane::Data, node_deadline);
        self.wake_disks(node, self.now);
    }

    /// Takes what leaves over TCP out of a node's outbox.
    pub(super) fn divert(&mut self, node: usize, leaves_at: Instant) {
        let Some(process) = &mut self.hosts[node].process else { return };
        let is_for_tcp = |send: &Send| send.address().is_none();
        let mut diverted = Vec::new();
        if let Some(first) = process.outbox.sends().iter().position(is_for_tcp) {
            process
                .outbox
                .extract(first, is_for_tcp, |send, bytes| diverted.push((send.to, Box::<[u8]>::from(bytes))));
        }
        for (to, bytes) in diverted {
            if let Destination::Connection(id) = to {
                self.push(leaves_at, Event::Session { index: id as usize, reply: Some(bytes) });
            } else if let (Destination::Stream(to), host @ Host { process: Some(process), .. }) =
                (to, &self.hosts[node])
            {
                process.node.enqueue(host.local(self.now), to, &bytes, &process.outbox);
                streamed_message(&bytes).iter().for_each(|message| note_message(&mut self.history, message));
                self.poll_stream((node, to));
            }
        }
    }
}
