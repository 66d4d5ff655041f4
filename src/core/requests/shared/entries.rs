//! Encodes the entries of an operation list once, and sends each member those that concern it.

use super::batch::places_in;
use super::targets::GroupTarget;
use super::{PerRequest, RequestContext};
use crate::cluster::Turn;
use smallvec::SmallVec;
use violet_base::peer::Message;

/// The first allocation, which holds the entries of a typical operation list.
const INITIAL_BYTES: usize = 8 * 1024;

/// Encoded entries of one kind of message.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    bytes: Vec<u8>,
    ends: PerRequest<u32>,
}

/// Up to 64 entries, and their receivers.
#[derive(Debug, Default)]
pub(crate) struct Scatter {
    pub(crate) entries: Entries,
    receivers: SmallVec<[Receiver; 16]>,
}

#[derive(Debug)]
struct Receiver {
    member: u16,
    /// How many more entries it can take.
    room: i64,
    /// A bit for each of its entries.
    places: u64,
}

impl Entries {
    #[inline]
    pub(crate) fn push(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        if self.bytes.capacity() == 0 {
            self.bytes.reserve(INITIAL_BYTES);
        }
        encode(&mut self.bytes);
        self.ends.push(self.bytes.len() as u32);
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|index| self.get(index))
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    #[inline]
    fn get(&self, index: usize) -> &[u8] {
        let start = index.checked_sub(1).map_or(0, |previous| self.ends[previous]);
        &self.bytes[start as usize..self.ends[index] as usize]
    }
}

impl Scatter {
    /// Whether a member can take another entry. `room` is called once per member, and says how many it can take in all.
    #[inline]
    pub(crate) fn has_room_at(&mut self, member: u16, room: impl FnOnce() -> i64) -> bool {
        0 < self.receiver(member, room).room
    }

    /// Adds an entry for these members. `encode` gets its index.
    #[inline]
    pub(crate) fn push(
        &mut self,
        members: impl IntoIterator<Item = u16>,
        encode: impl FnOnce(u8, &mut Vec<u8>),
    ) {
        let place = self.entries.len() as u8;
        self.entries.push(|out| encode(place, out));
        for member in members {
            let receiver = self.receiver(member, || i64::MAX);
            receiver.room -= 1;
            receiver.places |= 1 << place;
        }
    }

    #[inline]
    fn receiver(&mut self, member: u16, room: impl FnOnce() -> i64) -> &mut Receiver {
        let index = self.receivers.iter().position(|known| known.member == member).unwrap_or_else(|| {
            self.receivers.push(Receiver { member, room: room(), places: 0 });
            self.receivers.len() - 1
        });
        &mut self.receivers[index]
    }

    fn addressed(&self) -> impl Iterator<Item = &Receiver> {
        self.receivers.iter().filter(|receiver| receiver.places != 0)
    }

    /// Sends each member its entries.
    pub(crate) fn send<'a>(
        &'a self,
        shared: &RequestContext,
        turn: &mut Turn<'_>,
        message_of: impl Fn(&'a [u8]) -> Message<'a>,
    ) {
        for receiver in self.addressed() {
            let entries = places_in(receiver.places).map(|place| self.entries.get(place));
            shared.send_list(turn, receiver.member, &message_of, entries);
        }
    }

    /// The receivers, none of which has responded yet.
    pub(crate) fn targets(&self, turn: &Turn<'_>) -> Vec<GroupTarget> {
        let target = |it: &Receiver| GroupTarget {
            member: turn.view.member(it.member).id,
            sent: it.places,
            waiting: it.places,
        };
        self.addressed().map(target).collect()
    }
}

impl RequestContext {
    /// Like [`Self::send`], for [a list of entries](crate::cluster::link::Link::send_list).
    pub(crate) fn send_list<'a>(
        &self,
        turn: &mut Turn<'_>,
        to: u16,
        message_of: &dyn Fn(&'a [u8]) -> Message<'a>,
        entries: impl Iterator<Item = &'a [u8]>,
    ) {
        let first = turn.outbox.sends().len();
        self.link.send_list(turn, to, message_of, entries);
        if self.is_sync() {
            self.mark_if_dependent(turn, first, &message_of(&[]));
        }
    }
}
