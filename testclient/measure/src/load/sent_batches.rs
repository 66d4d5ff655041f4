//! Packs requests into batch datagrams ([`violet_client::wire::batch`]) and remembers which requests each one holds.
//!
//! **Retries.** A server deduplicates each request of a batch by its own bytes, as if it had arrived alone. Only the
//! enclosing batch is ever re-encoded, so a request is executed once, whichever batch carries it. The grouping does
//! affect latency: the server ignores the retry of a write that is still running, and holds back a batch's replies
//! until all are ready, for at most a second. A retry is therefore never packed with new requests or with those of
//! another batch. If all requests of a batch are retried, the identical datagram is sent, which the server recognizes
//! while the original is in progress.
//!
//! Deliberately not here: when to retry, and checking replies.

use violet_client::Format;
use violet_client::wire::batch::{Batch, REQUESTS_MAX};

use super::NEVER;
use super::ids::Ids;
use super::ports::{BATCH, Leaving};
use super::slot::Slot;

/// The number of recent requests whose batch is remembered: twice the default in-flight limit. If a reply omits an
/// older request, that goes unnoticed, and the request waits for its timeout.
const KNOWN: usize = 1 << 17;
/// The bit in an ID's slot field that marks a batch. Real slot indexes are smaller.
const MARK: usize = 1 << 31;

/// A request's slot index and sequence number.
pub type RequestRef = (u32, u64);

/// The requests sent in one datagram, as a range of positions in the history of all batched requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentBatch {
    /// The position of the batch's first request.
    first: u64,
    /// The number of requests.
    count: usize,
}

impl SentBatch {
    /// The placeholder for a request that has not been sent yet.
    const NONE: Self = Self { first: u64::MAX, count: 0 };

    /// The batch for an ID that [`Ids::read`] has decoded; `None` if the ID is a single request's.
    pub fn of_id((slot, first): (usize, u64)) -> Option<Self> {
        let count = slot ^ MARK;
        (1..=REQUESTS_MAX).contains(&count).then_some(Self { first, count })
    }

    /// The positions of the batch's requests.
    pub fn places(self) -> std::ops::Range<u64> {
        self.first..self.first + self.count as u64
    }
}

/// Packs requests into batches and remembers the contents of recent batches.
pub struct SentBatches {
    /// The most requests per batch.
    size: usize,
    /// A ring buffer of the last [`KNOWN`] requests, indexed by position.
    request_refs: Vec<RequestRef>,
    /// The next position to assign.
    next: u64,
    /// For each slot, the batch in which its request was last sent.
    latest: Vec<SentBatch>,
    /// Encoded datagrams with their server indexes. The buffers are reused.
    ready: Vec<(Vec<u8>, usize)>,
    ready_count: usize,
}

impl SentBatches {
    /// Batches of up to this many requests.
    pub fn new(size: usize) -> Self {
        Self {
            size,
            request_refs: vec![(0, u64::MAX); KNOWN],
            next: 0,
            latest: Vec::new(),
            ready: vec![(Vec::new(), 0); BATCH],
            ready_count: 0,
        }
    }

    /// The request at a position, unless its entry has been overwritten.
    pub fn request_ref(&self, place: u64) -> Option<RequestRef> {
        let is_known = place < self.next && self.next - place <= KNOWN as u64;
        is_known.then(|| self.request_refs[place as usize % KNOWN])
    }

    /// Sorts requests by server, previous batch and age, so that a batch's requests are adjacent. Removes duplicates.
    pub fn sort(&mut self, slots: &[Slot], leaving: &mut Vec<RequestRef>) {
        self.latest.resize(slots.len(), SentBatch::NONE);
        leaving.sort_unstable_by_key(|&(slot, number)| {
            let (server, sent_batch) = self.way(slots, slot);
            (server, sent_batch.first, number)
        });
        leaving.dedup();
    }

    /// A request's server and previous batch. Only requests that agree on both may share a datagram.
    fn way(&self, slots: &[Slot], slot: u32) -> (u32, SentBatch) {
        let index = slot as usize;
        let is_new = slots[index].first_sent == NEVER;
        (slots[index].server, if is_new { SentBatch::NONE } else { self.latest[index] })
    }

    /// Encodes sorted requests into at most [`BATCH`] datagrams. Returns the number of requests consumed.
    pub fn pack(&mut self, slots: &[Slot], leaving: &[RequestRef], format: Format, ids: &Ids) -> usize {
        self.ready_count = 0;
        let mut rest = leaving;
        while self.ready_count < BATCH
            && let Some(&(first, _)) = rest.first()
        {
            let way = self.way(slots, first);
            let mut batch = Batch::default();
            let fits_in_batch = |&&(slot, _): &&RequestRef| {
                self.way(slots, slot) == way && batch.push(&slots[slot as usize].datagram)
            };
            let count = rest.iter().take(self.size).take_while(fits_in_batch).count().max(1);
            let (request_refs, later) = rest.split_at(count);
            let (server, before) = way;
            let sent_batch = if count == before.count { before } else { self.register_batch(request_refs) };
            let (datagram, to) = &mut self.ready[self.ready_count];
            *to = server as usize;
            datagram.clear();
            if count == 1 {
                datagram.extend_from_slice(&slots[first as usize].datagram);
            } else {
                batch.encode(format, ids.of(MARK | count, sent_batch.first), datagram);
            }
            self.ready_count += 1;
            rest = later;
        }
        leaving.len() - rest.len()
    }

    /// Records a new batch and assigns consecutive positions to its requests.
    fn register_batch(&mut self, request_refs: &[RequestRef]) -> SentBatch {
        let sent_batch = SentBatch { first: self.next, count: request_refs.len() };
        for (place, &request_ref) in sent_batch.places().zip(request_refs) {
            self.request_refs[place as usize % KNOWN] = request_ref;
            self.latest[request_ref.0 as usize] = sent_batch;
        }
        self.next = sent_batch.places().end;
        sent_batch
    }

    /// The datagrams that [`Self::pack`] made.
    pub fn ready(&self) -> impl ExactSizeIterator<Item = Leaving<'_>> {
        self.ready[..self.ready_count].iter().map(|(datagram, server)| (datagram.as_slice(), *server))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::wire::batch::{BYTES_MAX, requests};
    use violet_client::wire::{Accept, decode_request};

    /// Slots with datagrams of these lengths, for these servers; each begins with the number of its slot.
    fn slots(requests: &[(usize, u32)]) -> Vec<Slot> {
        let slot = |(index, &(bytes, server)): (usize, &(usize, u32))| {
            let mut slot = Slot::new(0);
            (slot.number, slot.server, slot.datagram) = (index as u64, server, vec![index as u8; bytes]);
            slot
        };
        requests.iter().enumerate().map(slot).collect()
    }

    struct Sender {
        sent_batches: SentBatches,
        slots: Vec<Slot>,
        ids: Ids,
        format: Format,
    }

    impl Sender {
        fn new(size: usize, format: Format, requests: &[(usize, u32)]) -> Self {
            Self { sent_batches: SentBatches::new(size), slots: slots(requests), ids: Ids::new(7), format }
        }

        /// Sends the requests of these slots: each datagram with its server.
        fn send(&mut self, slots: &[u32]) -> Vec<(Vec<u8>, usize)> {
            let mut leaving = slots.iter().map(|&slot| (slot, u64::from(slot))).collect();
            self.sent_batches.sort(&self.slots, &mut leaving);
            let (mut rest, mut sent) = (&leaving[..], Vec::new());
            while !rest.is_empty() {
                let count = self.sent_batches.pack(&self.slots, rest, self.format, &self.ids);
                rest = &rest[count..];
                sent.extend(self.sent_batches.ready().map(|(datagram, server)| (datagram.to_vec(), server)));
            }
            slots.iter().for_each(|&slot| self.slots[slot as usize].first_sent = 1);
            sent
        }

        /// The slots in a datagram, and whether the ids lead back to them.
        fn aboard(&self, datagram: &[u8]) -> Vec<u8> {
            let id = decode_request(datagram, Accept::Auto).unwrap().id;
            let sent_batch = self.ids.read(id).and_then(SentBatch::of_id).expect("it is a parcel");
            let found: Vec<u8> = requests(self.format, datagram).unwrap().map(|request| request[0]).collect();
            let known = sent_batch.places().map(|place| self.sent_batches.request_ref(place).unwrap());
            assert_eq!(known.map(|(slot, _)| slot as u8).collect::<Vec<_>>(), found);
            found
        }
    }

    #[test]
    fn requests_for_one_server_share_datagrams_and_single_ones_go_as_they_are() {
        for format in [Format::Raw, Format::Protobuf] {
            let servers = [0, 1, 0, 0, 2, 0, 0, 1].map(|server| (40, server));
            let mut sender = Sender::new(3, format, &servers);
            let sent = sender.send(&[0, 1, 2, 3, 4, 5, 6, 7]);
            assert_eq!(sent.iter().map(|(_, server)| *server).collect::<Vec<_>>(), [0, 0, 1, 2]);
            assert_eq!(
                [0, 1, 2].map(|at| sender.aboard(&sent[at].0)),
                [vec![0, 2, 3], vec![5, 6], vec![1, 7]]
            );
            assert_eq!(sent[3].0, [4; 40]);
        }
    }

    #[test]
    fn no_datagram_is_longer_than_the_wire_allows() {
        let mut sender = Sender::new(REQUESTS_MAX, Format::Protobuf, &[(15_000, 0); 10]);
        let sent = sender.send(&[0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        assert!(sent.iter().all(|(datagram, _)| datagram.len() < BYTES_MAX + 100));
        assert_eq!([0, 1, 2].map(|at| sender.aboard(&sent[at].0)), [[0, 1, 2], [3, 4, 5], [6, 7, 8]]);
        assert_eq!((sent.len(), &sent[3].0), (4, &vec![9; 15_000]));
    }

    #[test]
    fn more_datagrams_than_leave_at_once_leave_one_after_the_other() {
        let mut sender = Sender::new(2, Format::Raw, &[(20, 0); 200]);
        assert_eq!(sender.send(&(0..200).collect::<Vec<_>>()).len(), 100);
    }

    #[test]
    fn a_whole_batch_goes_again_as_the_same_datagram_and_a_part_with_its_own_bytes() {
        for format in [Format::Raw, Format::Protobuf] {
            let mut sender = Sender::new(4, format, &[(30, 0); 8]);
            let first = sender.send(&[0, 1, 2, 3]);
            let second = sender.send(&[4, 5, 6]);
            // Named twice, and out of order, with a new one and with those of another batch.
            let again = sender.send(&[7, 3, 5, 2, 6, 1, 4, 0, 0]);
            assert_eq!(again[..2], [&first[..], &second[..]].concat());
            assert_eq!(again[2].0, [7; 30]);
            let part = sender.send(&[1, 3, 7]);
            assert_eq!(sender.aboard(&part[0].0), [1, 3]);
            assert_ne!(part[0].0, first[0].0);
            assert_eq!(part[1].0, [7; 30], "it was alone before");
            assert_eq!(sender.send(&[3, 1]), part[..1]);
        }
    }

    #[test]
    fn places_are_forgotten_after_many_others() {
        let mut sender = Sender::new(2, Format::Raw, &[(20, 0); 2]);
        let sent = sender.send(&[0, 1]);
        assert_eq!(sender.aboard(&sent[0].0), [0, 1]);
        sender.sent_batches.next += KNOWN as u64 - 1;
        assert_eq!(
            (sender.sent_batches.request_ref(0), sender.sent_batches.request_ref(1)),
            (None, Some((1, 1)))
        );
        assert_eq!(sender.sent_batches.request_ref(u64::MAX), None);
    }
}
