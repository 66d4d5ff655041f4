//! Answers a node's refusals with its cookie, and seals the datagrams for that node.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Engine, Slot};
use crate::cookies::{Evidence, Reaction};
use crate::pipeline::Datagrams;
use crate::results::Error;
use crate::wire::access::RefusalReply;

impl Engine {
    /// Applies a refusal to the operations of its flight.
    #[cold]
    pub(super) fn on_refusal(
        &mut self,
        now: Duration,
        from: SocketAddr,
        number: usize,
        reply: &RefusalReply,
        evidence: Evidence,
    ) {
        // A single request may have moved on to another server since.
        let link = self.router.index(from).unwrap_or(self.flights[number].server);
        let server = self.router.address(link);
        let refused = self.cookies.on_refusal(now, server, reply, evidence);
        for index in self.slots_in(number, u64::MAX) {
            let Slot { kind, attempts, .. } = &mut self.slots[index];
            match attempts.refusals.react(refused, !kind.is_read(), 1 + attempts.retries) {
                Reaction::Resend => self.requeue(index),
                Reaction::Ignore => {}
                Reaction::Fail => {
                    self.complete(index, Err(Error::Refused { server, status: reply.refusal.status() }))
                }
            }
        }
    }

    /// The size limit of a request to this server, which leaves room for the seal.
    pub(super) fn request_bytes_max(&self, now: Duration, server: usize) -> usize {
        let is_sealed = self.cookies.seals(now, self.router.address(server));
        self.router.datagram_bytes(server) - if is_sealed { self.options.keys.overhead_bytes() } else { 0 }
    }

    /// Seals the datagrams if the server asks for that, and returns its address.
    pub(super) fn seal(&mut self, now: Duration, server: usize, out: &mut Datagrams) -> SocketAddr {
        let address = self.router.address(server);
        if self.cookies.seals(now, address) {
            self.sealed.clear();
            for request in out.iter() {
                self.sealed.push(|bytes| self.cookies.seal(now, address, request, bytes));
            }
            std::mem::swap(out, &mut self.sealed);
        }
        address
    }
}
