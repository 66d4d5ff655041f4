//! Request batching by scatter-gather: many requests in one datagram, and their replies in another.
//!
//! Requests that this node can serve are executed as a unit (`execute`). Each of the others gets a synthetic client
//! address in the discard prefix (100::/64, RFC 6666) that encodes its batch and index, and is proxied through this front
//! end. The batch is answered after the last reply or `BATCH_MAX`. Replies that are missing or do not fit are marked as
//! omitted.
//!
//! Invariant: each request is executed and deduplicated as if it had arrived alone.

mod execute;
mod reply;

pub(crate) use execute::BatchedRequest;

use crate::ids::{OwnAddress, Token};
use crate::metrics::Metric;
use crate::outbox::Datagram;
use crate::requests::access::Trust;
use crate::requests::available::coordinator::grouping::Grouping;
use crate::requests::shared::pending::Next;
use crate::requests::{Arrival, Client, FrontEnd, PerRequest, Shared, Turn};
use crate::time::Duration;
use std::net::{Ipv6Addr, SocketAddr};
use violet_client::wire::batch::{self, BYTES_MAX, REPLY_HEAD_BYTES, REQUESTS_MAX};

/// Limit on batches in progress.
pub(crate) const BATCHES_MAX: usize = 4_096;
/// The timeout after which a partial reply is sent. The client retries the batch or the omitted requests.
const BATCH_MAX: Duration = Duration::from_secs(1);
/// The initial size of a reply buffer, per request.
const REPLY_BYTES_EXPECTED: usize = 128;
/// Each request of a batch has a bit.
const _: () = assert!(REQUESTS_MAX <= u64::BITS as usize);

/// A batch of requests that are not all answered.
#[derive(Debug)]
pub struct Batch {
    client: Client,
    /// A bit for each unanswered request.
    waiting: u64,
    replies: Vec<u8>,
    /// In sync mode, the log offset that the replies of earlier handlers depend on.
    required: u64,
}

/// The synthetic address of a batched request.
pub(crate) fn address_of(token: Token, place: usize) -> SocketAddr {
    let [a, b, c, d] = [48, 32, 16, 0].map(|shift| (token >> shift) as u16);
    SocketAddr::from((Ipv6Addr::new(0x100, 0, 0, 0, a, b, c, d), place as u16 + 1))
}

/// The batch and index in a synthetic address; `None` for a real client.
#[inline]
pub(crate) fn place_of(address: SocketAddr) -> Option<(Token, usize)> {
    let SocketAddr::V6(address) = address else { return None };
    let [0x100, 0, 0, 0, token @ ..] = address.ip().segments() else { return None };
    let token = token.into_iter().fold(0, |token, segment| token << 16 | Token::from(segment));
    Some((token, usize::from(address.port()).wrapping_sub(1)))
}

/// The synthetic address of the memcached connection with this ID. Replies to it stay in the outbox, for the driver.
#[must_use]
pub fn connection_address(id: u64) -> SocketAddr {
    address_of(id, REQUESTS_MAX)
}

/// The inverse of [`connection_address`].
#[must_use]
#[inline]
pub fn connection_of(address: SocketAddr) -> Option<u64> {
    place_of(address).filter(|(_, place)| *place == REQUESTS_MAX).map(|(id, _)| id)
}

/// The set bits of a mask, in ascending order.
pub(crate) fn places_in(mut mask: u64) -> impl Iterator<Item = usize> {
    std::iter::from_fn(move || {
        let place = mask.trailing_zeros() as usize;
        mask &= mask.checked_sub(1)?;
        Some(place)
    })
}

impl Batch {
    /// Appends a reply, or marks it omitted if the remaining headers would not fit. Returns whether the batch is
    /// complete.
    #[inline]
    pub(crate) fn take(&mut self, place: usize, write: impl FnOnce(&mut Vec<u8>)) -> bool {
        let bit = 1_u64.checked_shl(place as u32).unwrap_or(0);
        // Replies may be duplicated.
        if self.waiting & bit != 0 {
            self.waiting &= !bit;
            self.replies.extend([place as u8, 0, 0]);
            let start = self.replies.len();
            write(&mut self.replies);
            let others = self.waiting.count_ones() as usize * REPLY_HEAD_BYTES;
            let length = u16::try_from(self.replies.len() - start);
            match length {
                Ok(length) if self.replies.len() + others <= BYTES_MAX => {
                    self.replies[start - 2..start].copy_from_slice(&length.to_le_bytes());
                }
                _ => self.replies.truncate(start),
            }
        }
        self.waiting == 0
    }

    /// Marks all missing replies as omitted. Returns whether any reply has arrived.
    fn omit_missing(&mut self) -> bool {
        let has_some = !self.replies.is_empty();
        while self.waiting != 0 {
            self.take(self.waiting.trailing_zeros() as usize, |_| {});
        }
        has_some
    }
}

impl FrontEnd {
    /// Starts the requests of a batch in order.
    pub(super) fn start_batch(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>, arrival: &Arrival<'_>) {
        let client = arrival.client;
        let requests = match batch::requests(client.format, datagram.bytes) {
            Ok(requests) => requests,
            Err(status) => return self.shared.answer_status(turn, &client, status),
        };
        let batches = &self.shared.batches;
        if batches.is_full() {
            return self.shared.shed(turn, &client, Metric::ShedPending);
        }
        // A retried batch gets the same token.
        let token = arrival.request.short();
        if batches.contains(token) {
            return turn.outbox.count(Metric::DroppedDuplicate);
        }
        let mut datagrams = PerRequest::new();
        datagrams.extend(requests);
        turn.outbox.count_many(Metric::BatchedRequests, datagrams.len() as u64);
        let all = u64::MAX >> (u64::BITS as usize - datagrams.len());
        let mut batch = Batch {
            client,
            waiting: all,
            required: 0,
            replies: Vec::with_capacity(datagrams.len() * REPLY_BYTES_EXPECTED),
        };
        let mut grouping = Grouping::new(&self.coordinator, turn, token, datagram);
        let executed = self.execute_batch(turn, &datagrams, datagram.received_at, &mut batch, &mut grouping);
        if batch.waiting == 0 {
            return self.shared.end_batch(turn, &batch);
        }
        batch.required = self.shared.required(turn);
        if !batches.insert_new(token, turn.now + BATCH_MAX, batch) {
            // Another worker has a copy of the batch, and gathers the replies.
            turn.outbox.count(Metric::DroppedDuplicate);
        }
        grouping.replicate(turn);
        for place in places_in(all & !executed) {
            self.take_request(
                turn,
                &Datagram { from: address_of(token, place), bytes: datagrams[place], ..*datagram },
                Trust::Batched,
            );
        }
    }

    /// The sender of the batch if the address is synthetic, and otherwise the address itself.
    #[cold]
    #[inline(never)]
    pub(super) fn real_client(&self, address: SocketAddr) -> SocketAddr {
        let sender =
            |(token, _)| self.shared.batches.update(token, |batch| (Next::Keep, batch.client.address));
        place_of(address).and_then(sender).map_or(address, |(sender, _)| sender)
    }

    /// Sends a partial reply, or drops the batch if it has no replies.
    pub(super) fn on_batch_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        let Some(((), Some(mut batch))) = self.shared.batches.update(token, |_| (Next::Remove, ())) else {
            return;
        };
        if batch.omit_missing() {
            self.shared.end_batch(turn, &batch);
        } else {
            turn.outbox.count(Metric::DroppedUnavailable);
        }
    }
}

impl Shared {
    /// Sends a reply to a client of this front end, or adds it to its batch.
    #[inline]
    pub(crate) fn send_reply(
        &self,
        turn: &mut Turn<'_>,
        asked: OwnAddress,
        client: SocketAddr,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        match place_of(client) {
            None => {
                turn.outbox.reply(asked, client, write);
                self.access.limit_last_reply(turn.now, turn.outbox);
            }
            Some((_, REQUESTS_MAX)) => turn.outbox.reply(asked, client, write),
            Some((token, place)) => self.gather(turn, token, |batch| _ = batch.take(place, write)),
        }
    }

    /// Adds replies to a waiting batch, and answers it after the last one.
    pub(crate) fn gather(&self, turn: &mut Turn<'_>, token: Token, add: impl FnOnce(&mut Batch)) {
        // A late reply finds no batch.
        let taken = self.batches.update(token, |batch| {
            add(batch);
            batch.required = batch.required.max(self.required(turn));
            (if batch.waiting == 0 { Next::Remove } else { Next::Keep }, ())
        });
        if let Some(((), Some(batch))) = taken {
            self.end_batch(turn, &batch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::OwnAddress;
    use violet_client::{Format, MessageId};

    fn batch(count: usize) -> Batch {
        let client = Client {
            address: SocketAddr::from(([127, 0, 0, 1], 1)),
            asked: OwnAddress::default(),
            format: Format::Raw,
            id: MessageId([1; 16]),
            front_end: None,
            mutates: false,
            needs_proxy: false,
            fast_path: 0,
            wants_item: false,
        };
        let waiting = u64::MAX >> (64 - count);
        Batch { client, waiting, required: 0, replies: Vec::new() }
    }

    fn taken(batch: &Batch) -> Vec<(usize, Option<usize>)> {
        batch::replies(&batch.replies).map(|(place, reply)| (place, reply.map(<[u8]>::len))).collect()
    }

    #[test]
    fn synthetic_addresses_differ_from_client_addresses() {
        for (token, place) in [(1, 0), (u64::MAX, 63), (1 << 40, 7)] {
            assert_eq!(place_of(address_of(token, place)), Some((token, place)));
        }
        for client in ["127.0.0.1:1", "[::1]:1", "[100:0:0:1::1]:1", "[2001:db8::1]:1"] {
            assert_eq!(place_of(client.parse().unwrap()), None, "{client}");
        }
    }

    #[test]
    fn each_request_has_one_reply_and_the_last_one_ends_the_batch() {
        let mut batch = batch(3);
        assert!(!batch.take(2, |out| out.extend([1; 9])));
        assert!(!batch.take(2, |out| out.extend([1; 9])), "it came twice");
        assert!(!batch.take(77, |out| out.extend([1; 9])), "there is no such place");
        assert!(!batch.take(0, |out| out.extend([1; 5])));
        assert!(batch.take(1, |out| out.extend([1; 7])));
        assert_eq!(taken(&batch), [(2, Some(9)), (0, Some(5)), (1, Some(7))]);
    }

    #[test]
    fn oversized_and_missing_replies_are_marked_omitted() {
        let mut all = batch(64);
        for place in 0..63 {
            assert!(!all.take(place, |out| out.resize(out.len() + 10_000, 7)));
        }
        assert!(all.replies.len() <= BYTES_MAX && all.omit_missing());
        assert!(all.replies.len() <= BYTES_MAX);
        let sizes = taken(&all);
        assert_eq!((sizes.len(), sizes.iter().filter(|(_, reply)| reply.is_some()).count()), (64, 5));
        assert!(!batch(2).omit_missing(), "nothing has come");
    }
}
