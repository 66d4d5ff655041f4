//! Requests that share a datagram ([`violet_client::wire::batch`]): which of them travel together, and who is in which.
//!
//! **Repeats.** A server remembers every request of a batch by the bytes of its own datagram, as if that had come alone. So
//! whatever it comes in again, it is executed once, as long as these bytes stay as they are; only what is around them is
//! ever made anew. What is around them decides how long the others wait: the server says nothing to the repeat of a write
//! that is still running, and holds the answers of a whole batch back until the last is there, for a second at most.
//! Therefore a repeat travels neither with new requests nor with those of another batch. When all requests of a batch go
//! again, they go as the same datagram, which the server knows while the first one is in progress.
//!
//! Deliberately not here: when a request goes again, and what its answer is worth.

use violet_client::Format;
use violet_client::wire::batch::{Batch, REQUESTS_MAX};

use super::NEVER;
use super::ids::Ids;
use super::ports::{BATCH, Leaving};
use super::slot::Slot;

/// Requests whose places in datagrams are remembered: twice as many as are usually under way at most. Of older ones it is not
/// known that they were left out, so they wait for their time.
const KNOWN: usize = 1 << 17;
/// Stands in an id where that of a single request has its slot, of which there are fewer.
const MARK: usize = 1 << 31;

/// A request as the engine knows it: its slot and its number.
pub type Passenger = (u32, u64);

/// Requests that left in one datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentBatch {
    /// Running number of the first place.
    first: u64,
    /// How many places there are.
    count: usize,
}

impl SentBatch {
    /// Of a request that has not left yet.
    const NONE: Self = Self { first: u64::MAX, count: 0 };

    /// The batch that an id names, as [`Ids::read`] takes it apart; `None` for that of a single request.
    pub fn of_id((slot, first): (usize, u64)) -> Option<Self> {
        let count = slot ^ MARK;
        (1..=REQUESTS_MAX).contains(&count).then_some(Self { first, count })
    }

    /// The numbers of its places.
    pub fn places(self) -> std::ops::Range<u64> {
        self.first..self.first + self.count as u64
    }
}

/// Puts requests together, and knows where they are.
pub struct SentBatches {
    /// Most requests in one.
    size: usize,
    /// Who has which place; a place is used again after [`KNOWN`] others.
    passengers: Vec<Passenger>,
    /// Number of the next place.
    next: u64,
    /// By slot: what its request left in last.
    latest: Vec<SentBatch>,
    /// What is ready to leave, and its servers. The memory is used again.
    ready: Vec<(Vec<u8>, usize)>,
    ready_count: usize,
}

impl SentBatches {
    /// Batches of up to this many requests.
    pub fn new(size: usize) -> Self {
        Self {
            size,
            passengers: vec![(0, u64::MAX); KNOWN],
            next: 0,
            latest: Vec::new(),
            ready: vec![(Vec::new(), 0); BATCH],
            ready_count: 0,
        }
    }

    /// Who has this place, if that is still known.
    pub fn passenger(&self, place: u64) -> Option<Passenger> {
        let is_known = place < self.next && self.next - place <= KNOWN as u64;
        is_known.then(|| self.passengers[place as usize % KNOWN])
    }

    /// Sorts requests so that those stand side by side that travel together, the oldest first, each once.
    pub fn sort(&mut self, slots: &[Slot], leaving: &mut Vec<Passenger>) {
        self.latest.resize(slots.len(), SentBatch::NONE);
        leaving.sort_unstable_by_key(|&(slot, number)| {
            let (server, sent_batch) = self.way(slots, slot);
            (server, sent_batch.first, number)
        });
        leaving.dedup();
    }

    /// Where a request goes, and what it left in before.
    fn way(&self, slots: &[Slot], slot: u32) -> (u32, SentBatch) {
        let index = slot as usize;
        let is_new = slots[index].first_sent == NEVER;
        (slots[index].server, if is_new { SentBatch::NONE } else { self.latest[index] })
    }

    /// Makes datagrams of sorted requests, as many as leave together; how many requests are in them.
    pub fn pack(&mut self, slots: &[Slot], leaving: &[Passenger], format: Format, ids: &Ids) -> usize {
        self.ready_count = 0;
        let mut rest = leaving;
        while self.ready_count < BATCH
            && let Some(&(first, _)) = rest.first()
        {
            let way = self.way(slots, first);
            let mut batch = Batch::default();
            let goes_along = |&&(slot, _): &&Passenger| {
                self.way(slots, slot) == way && batch.push(&slots[slot as usize].datagram)
            };
            let count = rest.iter().take(self.size).take_while(goes_along).count().max(1);
            let (passengers, later) = rest.split_at(count);
            let (server, before) = way;
            let sent_batch = if count == before.count { before } else { self.board(passengers) };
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

    /// Gives places to requests that have not travelled together before.
    fn board(&mut self, passengers: &[Passenger]) -> SentBatch {
        let sent_batch = SentBatch { first: self.next, count: passengers.len() };
        for (place, &passenger) in sent_batch.places().zip(passengers) {
            self.passengers[place as usize % KNOWN] = passenger;
            self.latest[passenger.0 as usize] = sent_batch;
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
            let known = sent_batch.places().map(|place| self.sent_batches.passenger(place).unwrap());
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
            (sender.sent_batches.passenger(0), sender.sent_batches.passenger(1)),
            (None, Some((1, 1)))
        );
        assert_eq!(sender.sent_batches.passenger(u64::MAX), None);
    }
}
