//! Failover, as in the client libraries: a retry goes to another server, and new requests avoid a silent one until it
//! answers a probe.
//!
//! A probe is a GET, because a node that is cut off from its cluster may still answer other commands. It is not counted.

use violet_client::wire::encode_request;
use violet_client::{Key, MessageId, Operation, Request, Response, Status};

use super::super::transport::Transport;
use super::super::{NEVER, Nanos};
use super::Engine;

/// The interval between the probes of a silent server.
const PROBE_INTERVAL: Nanos = 250_000_000;
/// A probe's ID is this tag, the server's index, and the time at which it was sent.
const PROBE_TAG: [u8; 6] = *b"vprobe";
const PROBE_KEY: &[u8] = b"violet-testclient-probe";

/// What one generator thread knows about the servers.
pub(super) struct Failover {
    /// When each server last answered a request that only it had got.
    heard_at: Vec<Nanos>,
    silent: Vec<u32>,
    /// When the silent servers are probed next.
    pub(super) probes_at: Nanos,
}

impl Failover {
    pub(super) fn new(servers: usize) -> Self {
        Self { heard_at: vec![0; servers], silent: Vec::new(), probes_at: NEVER }
    }

    /// Notes a reply from a server.
    pub(super) fn hear(&mut self, server: u32, now: Nanos) {
        if let Some(heard_at) = self.heard_at.get_mut(server as usize) {
            *heard_at = now;
            self.silent.retain(|it| *it != server);
        }
    }
}

impl Engine<'_> {
    /// The server for a new request: the workload's choice, unless that is silent.
    #[inline]
    pub(super) fn avoiding_silent(&mut self, server: u32) -> u32 {
        let is_silent = self.failover.as_ref().is_some_and(|it| it.silent.contains(&server));
        if is_silent { self.other_server(server) } else { server }
    }

    /// Sends a request whose attempt has timed out to another server. Its own is silent if it has answered nothing since.
    pub(super) fn fail_over(&mut self, index: usize, now: Nanos) {
        let Some(failover) = &mut self.failover else { return };
        let (server, sent_at) = (self.slots[index].server, self.slots[index].last_sent);
        // A reply that was already on its way proves nothing.
        if failover.heard_at[server as usize] < sent_at.midpoint(now) && !failover.silent.contains(&server) {
            failover.silent.push(server);
            failover.probes_at = now;
        }
        self.slots[index].server = self.other_server(server);
        self.slots[index].has_moved |= self.slots[index].server != server;
    }

    /// A random other server, one that is not silent if there is any.
    fn other_server(&mut self, server: u32) -> u32 {
        let count = self.config.servers.len() as u32;
        let silent = self.failover.as_ref().map_or(&[][..], |it| &it.silent);
        let mut others = (0..count).filter(|it| *it != server && !silent.contains(it));
        match others.clone().count() {
            0 => (server + 1) % count,
            choices => others.nth(self.random.below(choices)).expect("it is one of the choices"),
        }
    }

    /// Probes the silent servers, if that is due.
    pub(super) fn probe_silent(&mut self, now: Nanos, ports: &mut Transport) {
        let Some(failover) = self.failover.as_mut().filter(|it| it.probes_at <= now) else { return };
        failover.probes_at = if failover.silent.is_empty() { NEVER } else { now + PROBE_INTERVAL };
        for &server in &failover.silent {
            let id = [&PROBE_TAG[..], &(server as u16).to_le_bytes(), &now.to_le_bytes()].concat();
            let id = MessageId(id.try_into().expect("the parts have 16 bytes"));
            let operation = Operation::Get { key: Key::parse(PROBE_KEY).expect("it is short enough") };
            let mut datagram = Vec::new();
            encode_request(&Request { format: self.config.format, id, operation }, &mut datagram);
            ports.send(0, &mut [(&datagram, server as usize)]);
        }
    }

    /// Handles the reply to a probe. Returns false if this is another reply.
    #[inline]
    pub(super) fn on_probe_reply(&mut self, response: &Response<'_>, now: Nanos) -> bool {
        let Some(failover) = &mut self.failover else { return false };
        let Some(&[low, high, ..]) = response.id.0.strip_prefix(&PROBE_TAG) else { return false };
        if matches!(response.status, Status::Success | Status::NoSuchKey) {
            failover.hear(u16::from_le_bytes([low, high]).into(), now);
        }
        true
    }
}
