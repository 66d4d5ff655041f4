//! Answers a node's refusals with its cookie, seals and tags the datagrams for it, and leaves nodes of other clusters.

use std::net::SocketAddr;
use std::time::Duration;

use super::{Engine, Slot};
use crate::cookies::{Evidence, Reaction};
use crate::pipeline::Datagrams;
use crate::results::Error;
use crate::wire::access::RefusalReply;
use crate::wire::cluster;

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
        if refused.rejects_client() && self.on_foreign(now, server) {
            return;
        }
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

    /// Stops using an unlisted address that refuses this client or its cluster tag. Returns whether its operations go elsewhere.
    #[cold]
    pub(in crate::pipeline) fn on_foreign(&mut self, now: Duration, address: SocketAddr) -> bool {
        let Some(server) = self.router.index(address).filter(|&server| !self.router.is_listed(server)) else {
            return false;
        };
        self.router.eject(now, server);
        self.drop_turns(|turn| turn == server);
        self.reroute(server);
        if !self.options.failover {
            return false;
        }
        for number in self.open_flights(|flight| flight.server == server) {
            for index in self.slots_in(number, u64::MAX) {
                // The refusal may be forged.
                self.slots[index].attempts.may_have_executed = true;
                self.requeue(index);
            }
        }
        true
    }

    /// The size limit of a request to this server, which leaves room for the seal and the tag.
    pub(super) fn request_bytes_max(&self, now: Duration, server: usize) -> usize {
        let is_sealed = self.cookies.seals(now, self.router.address(server));
        let tag_bytes = self.router.tag_for(server).map_or(0, |_| cluster::HEADER_BYTES);
        self.router.datagram_bytes(server)
            - tag_bytes
            - if is_sealed { self.options.keys.overhead_bytes() } else { 0 }
    }

    /// Seals the datagrams if the server asks for that, tags them if it is unlisted, and returns its address.
    pub(super) fn seal(&mut self, now: Duration, server: usize, out: &mut Datagrams) -> SocketAddr {
        let address = self.router.address(server);
        let tag = self.router.tag_for(server);
        if tag.is_some() || self.cookies.seals(now, address) {
            self.sealed.clear();
            for request in out.iter() {
                self.sealed.push(|bytes| {
                    if let Some(tag) = tag {
                        bytes.extend_from_slice(&tag.header());
                    }
                    self.cookies.seal(now, address, request, bytes);
                });
            }
            std::mem::swap(out, &mut self.sealed);
        }
        address
    }
}
