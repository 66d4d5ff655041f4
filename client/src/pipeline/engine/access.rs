//! Answers a node's refusals with its cookie, and seals the datagrams for that node.

use std::net::SocketAddr;
use std::time::Duration;

use super::Engine;
use crate::cookies::CHALLENGES_MAX;
use crate::pipeline::Datagrams;
use crate::results::Error;
use crate::wire::access::{Refusal, RefusalReply};

impl Engine {
    /// Resends the operations of a refused flight with the cookie, or fails them if that cannot help.
    #[cold]
    pub(super) fn on_refusal(
        &mut self,
        now: Duration,
        from: SocketAddr,
        number: usize,
        reply: &RefusalReply,
    ) {
        // A single request may have moved on to another server since.
        let link = self.router.index(from).unwrap_or(self.flights[number].server);
        let server = self.router.address(link);
        let resends = self.cookies.accept(now, server, reply);
        for index in self.slots_in(number, u64::MAX) {
            let attempts = &mut self.slots[index].attempts;
            if resends && attempts.challenges < CHALLENGES_MAX * (1 + attempts.retries) {
                attempts.challenges += 1;
                self.requeue(index);
            } else {
                self.complete(index, Err(Error::Refused { server, status: reply.refusal.status() }));
            }
        }
        // The cookie is gone, so queued operations would start over and use up their challenges on the same key.
        if matches!(
            reply.refusal,
            Refusal::WrongClientKey | Refusal::WrongClusterKey | Refusal::EncryptionUnavailable
        ) {
            while let Some(sequence) = self.links.get_mut(link).and_then(|link| link.queue.pop_front()) {
                if let Some(index) = self.window.slot(sequence) {
                    self.complete(index, Err(Error::Refused { server, status: reply.refusal.status() }));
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
