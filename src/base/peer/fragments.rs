//! Fragmentation of large frames, with XOR forward error correction as in RFC 5109.
//!
//! A datagram above the path MTU is lost with any of its IP fragments: 1% packet loss drops 7% of 10 KB values. So the
//! [link](crate::cluster::link) splits large frames and adds one parity fragment per group of up to nine. That cuts the loss
//! to 0.43%, less than for small values. Groups are interleaved, because packets are lost in bursts.
//!
//! Invariant: a body can be reassembled if each group loses at most one fragment. Each fragment is an authenticated frame, so
//! only members can occupy the buffer. Fragments are not retransmitted: the sender retries the whole request.
//!
//! Frames are split above 1,232 bytes. The fragments of one are padded to one length, so that UDP GSO can send them in one
//! pass through the network stack. TCP would need a warm connection per pair, and adds head-of-line blocking.

use super::{HEADER_BYTES, JOINED_BYTES_MAX, WRAPPER_BYTES};
use crate::ids::{Generation, MemberId};
use crate::time::{Duration, Instant};
use std::collections::{BTreeMap, VecDeque};

/// The message kind, an empty acknowledgement list and the fields of [`Fragment`].
const FIELDS_BYTES: usize = 1 + 1 + 8 + 4 + 1;
/// The largest payload of a fragment.
pub const FRAGMENT_BYTES_MAX: usize = JOINED_BYTES_MAX - HEADER_BYTES - FIELDS_BYTES;
/// Data fragments per parity fragment: enough for the largest protobuf value.
pub const GROUP_FRAGMENTS: usize = 9;
/// The largest body that is reassembled; no datagram is larger.
const WHOLE_BYTES_MAX: usize = 65_535;
/// The reassembly timeout. All fragments of a body are sent together.
const GATHERED_FOR: Duration = Duration::from_secs(1);
/// The reassembly buffer's size: about fifty large values. The oldest are evicted.
const GATHERED_BYTES_MAX: usize = 512 * 1024;
/// The limit on tracked bodies. Completed ones are kept too, because their last fragment is still in flight.
const WHOLES_MAX: usize = 1_024;

/// A body with this bit in its ID has shorter fragments, which fit a packet when they are wrapped for a relay.
pub const WRAPPED_BIT: u64 = 1 << 63;

const _: () = assert!(Shape::of(WRAPPED_BIT, WHOLE_BYTES_MAX).fragments() <= u128::BITS as usize);

/// The largest payload of a fragment, which is smaller if a relay wraps it.
#[must_use]
#[inline]
pub const fn bytes_max(is_wrapped: bool) -> usize {
    FRAGMENT_BYTES_MAX - is_wrapped as usize * WRAPPER_BYTES
}

/// One fragment of a frame body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fragment<'a> {
    /// The body's id, unique per sender.
    pub whole: u64,
    /// The body's length.
    pub whole_bytes: u32,
    /// Its position; parity fragments come last.
    pub index: u8,
    /// Its payload. The last data fragment is padded with zeros to the length of the others.
    pub bytes: &'a [u8],
}

/// How a body of a given length is split.
#[derive(Clone, Copy, Debug)]
struct Shape {
    /// Data fragments. The last one includes padding.
    parts: usize,
    /// Groups, each with one parity fragment.
    groups: usize,
    fragment_bytes: usize,
}

impl Shape {
    const fn of(whole: u64, whole_bytes: usize) -> Self {
        let parts = whole_bytes.div_ceil(bytes_max(whole & WRAPPED_BIT != 0));
        let parts = if parts == 0 { 1 } else { parts };
        Self { parts, groups: parts.div_ceil(GROUP_FRAGMENTS), fragment_bytes: whole_bytes.div_ceil(parts) }
    }

    const fn fragments(self) -> usize {
        self.parts + self.groups
    }

    /// The indexes of a group's data fragments.
    fn group(self, group: usize) -> impl Iterator<Item = usize> + Clone {
        (group..self.parts).step_by(self.groups)
    }
}

/// The first fragment of a body.
#[must_use]
pub fn first(whole: u64, bytes: &[u8]) -> Fragment<'_> {
    let length = Shape::of(whole, bytes.len()).fragment_bytes;
    Fragment { whole, whole_bytes: bytes.len() as u32, index: 0, bytes: &bytes[..length] }
}

/// Emits the data fragments of a body, then its parity fragments.
pub fn cut(whole: u64, bytes: &[u8], mut send: impl FnMut(Fragment<'_>)) {
    let shape = Shape::of(whole, bytes.len());
    let whole_bytes = bytes.len() as u32;
    let spare = &mut [0; FRAGMENT_BYTES_MAX][..shape.fragment_bytes];
    for (index, mut part) in (0..).zip(bytes.chunks(shape.fragment_bytes)) {
        if part.len() < shape.fragment_bytes {
            spare[..part.len()].copy_from_slice(part);
            part = spare;
        }
        send(Fragment { whole, whole_bytes, index, bytes: part });
    }
    for group in 0..shape.groups {
        spare.fill(0);
        let parts = bytes.chunks(shape.fragment_bytes).skip(group).step_by(shape.groups);
        parts.for_each(|part| mix(spare, part));
        send(Fragment { whole, whole_bytes, index: (shape.parts + group) as u8, bytes: spare });
    }
}

fn mix(sum: &mut [u8], part: &[u8]) {
    sum.iter_mut().zip(part).for_each(|(sum, byte)| *sum ^= byte);
}

/// The result of adding a fragment.
#[derive(Debug, PartialEq, Eq)]
pub enum Reassembled {
    /// The body is incomplete, or was already delivered.
    Kept,
    /// The body is complete.
    Whole {
        /// The body.
        bytes: Vec<u8>,
        /// A fragment was reconstructed from parity.
        recovered: bool,
    },
    /// The fragment is malformed.
    Odd,
}

/// A fragment's sender. It includes the generation, because body ids restart with the process.
pub type Sender = (MemberId, Generation);

#[derive(Debug)]
struct Whole {
    sender: Sender,
    number: u64,
    length: usize,
    since: Instant,
    /// A bitmap of the received fragments.
    present: u128,
    /// All fragments in order; empty after delivery.
    bytes: Vec<u8>,
}

/// The reassembly buffer.
#[derive(Debug, Default)]
pub struct Reassembly {
    /// In order of first arrival.
    wholes: VecDeque<Whole>,
    /// Maps a body's ID and sender to its position in `wholes` plus `evicted`.
    index: BTreeMap<(u64, Sender), u64>,
    evicted: u64,
    bytes: usize,
    given_up: u64,
}

impl Reassembly {
    /// Adds a fragment, and returns the body if that completes it.
    pub fn add(&mut self, now: Instant, sender: Sender, fragment: &Fragment<'_>) -> Reassembled {
        let length = fragment.whole_bytes as usize;
        let (shape, index) = (Shape::of(fragment.whole, length), usize::from(fragment.index));
        let is_possible = 1 < shape.parts && length <= WHOLE_BYTES_MAX && index < shape.fragments();
        if !is_possible || fragment.bytes.len() != shape.fragment_bytes {
            return Reassembled::Odd;
        }
        let place = self.place(now, sender, fragment);
        let whole = &mut self.wholes[place];
        if whole.bytes.is_empty() || whole.length != length {
            return Reassembled::Kept;
        }
        whole.present |= 1 << index;
        whole.bytes[index * shape.fragment_bytes..][..shape.fragment_bytes].copy_from_slice(fragment.bytes);
        let Some(holes) = whole.holes(shape) else { return Reassembled::Kept };
        for (group, hole) in &holes {
            whole.fill(shape, *group, *hole);
        }
        let recovered = !holes.is_empty();
        let mut bytes = std::mem::take(&mut whole.bytes);
        self.bytes -= bytes.len();
        bytes.truncate(length);
        Reassembled::Whole { bytes, recovered }
    }

    /// The number of incomplete bodies evicted since the last call.
    pub fn take_given_up(&mut self) -> u64 {
        std::mem::take(&mut self.given_up)
    }

    /// The index of the fragment's body. A new body may evict old ones.
    fn place(&mut self, now: Instant, sender: Sender, fragment: &Fragment<'_>) -> usize {
        // The fragments of a body usually arrive together.
        if self.wholes.back().is_some_and(|last| last.number == fragment.whole && last.sender == sender) {
            return self.wholes.len() - 1;
        }
        if let Some(place) = self.index.get(&(fragment.whole, sender)) {
            return (place - self.evicted) as usize;
        }
        let shape = Shape::of(fragment.whole, fragment.whole_bytes as usize);
        let bytes = shape.fragments() * shape.fragment_bytes;
        while let Some(oldest) = self.wholes.front()
            && (GATHERED_FOR <= now.since(oldest.since)
                || WHOLES_MAX <= self.wholes.len()
                || GATHERED_BYTES_MAX < self.bytes + bytes)
        {
            self.bytes -= oldest.bytes.len();
            self.given_up += u64::from(!oldest.bytes.is_empty());
            self.index.remove(&(oldest.number, oldest.sender));
            self.wholes.pop_front();
            self.evicted += 1;
        }
        self.index.insert((fragment.whole, sender), self.evicted + self.wholes.len() as u64);
        self.bytes += bytes;
        let (number, length) = (fragment.whole, fragment.whole_bytes as usize);
        self.wholes.push_back(Whole {
            sender,
            number,
            length,
            since: now,
            present: 0,
            bytes: vec![0; bytes],
        });
        self.wholes.len() - 1
    }
}

impl Whole {
    /// The group and index of each missing data fragment, if all are recoverable.
    fn holes(&self, shape: Shape) -> Option<Vec<(usize, usize)>> {
        if (self.present.count_ones() as usize) < shape.parts {
            return None;
        }
        let is_present = |index: usize| self.present >> index & 1 == 1;
        let mut holes = Vec::new();
        for group in 0..shape.groups {
            let mut missing = shape.group(group).filter(|part| !is_present(*part));
            if let Some(hole) = missing.next() {
                if missing.next().is_some() || !is_present(shape.parts + group) {
                    return None;
                }
                holes.push((group, hole));
            }
        }
        Some(holes)
    }

    /// Reconstructs a data fragment from the rest of its group and the parity.
    fn fill(&mut self, shape: Shape, group: usize, hole: usize) {
        self.copy(shape, shape.parts + group, hole);
        for part in shape.group(group).filter(|part| *part != hole) {
            for at in 0..shape.fragment_bytes {
                self.bytes[hole * shape.fragment_bytes + at] ^= self.bytes[part * shape.fragment_bytes + at];
            }
        }
    }

    fn copy(&mut self, shape: Shape, from: usize, to: usize) {
        let from = from * shape.fragment_bytes;
        self.bytes.copy_within(from..from + shape.fragment_bytes, to * shape.fragment_bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SENDER: Sender = (MemberId(1), 5);

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn contents(length: usize) -> Vec<u8> {
        (0..length).map(|at| (at * 7 + at / 251) as u8).collect()
    }

    /// Delivers all fragments but the lost ones, and returns the result.
    fn send(reassembly: &mut Reassembly, whole: u64, bytes: &[u8], lost: &[u8]) -> Option<(Vec<u8>, bool)> {
        let mut outcome = None;
        cut(whole, bytes, |fragment| {
            assert!(fragment.bytes.len() <= FRAGMENT_BYTES_MAX);
            if lost.contains(&fragment.index) {
                return;
            }
            match reassembly.add(at(10), SENDER, &fragment) {
                Reassembled::Kept => {}
                Reassembled::Whole { bytes, recovered } => {
                    assert!(outcome.replace((bytes, recovered)).is_none(), "it is handed out once");
                }
                Reassembled::Odd => panic!("{fragment:?}"),
            }
        });
        outcome
    }

    #[test]
    fn one_piece_of_each_group_may_be_lost_whichever_it_is() {
        for length in [FRAGMENT_BYTES_MAX + 1, 2 * FRAGMENT_BYTES_MAX, 10_000, 20_000, WHOLE_BYTES_MAX] {
            let (bytes, shape) = (contents(length), Shape::of(0, length));
            let mut reassembly = Reassembly::default();
            assert_eq!(send(&mut reassembly, 0, &bytes, &[]), Some((bytes.clone(), false)), "{length}");
            for lost in 0..shape.fragments() as u8 {
                let is_part = usize::from(lost) < shape.parts;
                let outcome = send(&mut reassembly, 1 + u64::from(lost), &bytes, &[lost]);
                assert_eq!(outcome, Some((bytes.clone(), is_part)), "{length}, without {lost}");
            }
            let lost = [0, shape.groups as u8];
            assert_eq!(send(&mut reassembly, 99, &bytes, &lost), None, "{length}: two of one group");
            let neighbours = send(&mut reassembly, 100, &bytes, &[0, 1]);
            assert_eq!(neighbours.is_some(), 1 < shape.groups, "{length}: a burst of two");
        }
    }

    #[test]
    fn wholes_that_come_mixed_are_told_apart() {
        let (first, second) = (contents(5_000), vec![9; 5_000]);
        let mut fragments = Vec::new();
        for (whole, bytes) in [(1, &first), (2, &second)] {
            cut(whole, bytes, |fragment| fragments.push((fragment.index, whole, fragment.bytes.to_vec())));
        }
        fragments.sort();
        let mut reassembly = Reassembly::default();
        let mut out = Vec::new();
        for (index, whole, bytes) in &fragments {
            let fragment = Fragment { whole: *whole, whole_bytes: 5_000, index: *index, bytes };
            if let Reassembled::Whole { bytes, .. } = reassembly.add(at(1), SENDER, &fragment) {
                out.push(bytes);
            }
        }
        assert_eq!(out, [first, second]);
    }

    #[test]
    fn a_new_start_of_a_sender_is_not_mixed_with_the_old_one() {
        let (old, new) = (contents(5_000), vec![2; 5_000]);
        let mut reassembly = Reassembly::default();
        assert_eq!(send(&mut reassembly, 1, &old, &[2, 3]), None);
        let mut out = Vec::new();
        cut(1, &new, |fragment| {
            if let Reassembled::Whole { bytes, .. } =
                reassembly.add(at(20), (SENDER.0, SENDER.1 + 1), &fragment)
            {
                out.push(bytes);
            }
        });
        assert_eq!(out, [new]);
    }

    #[test]
    fn what_waits_in_vain_goes_and_is_counted() {
        let mut reassembly = Reassembly::default();
        for whole in 0..200 {
            assert_eq!(send(&mut reassembly, whole, &contents(10_000), &[0, 1]), None);
            assert!(reassembly.bytes <= GATHERED_BYTES_MAX);
        }
        let waiting = reassembly.wholes.len() as u64;
        assert!(40 < waiting, "{waiting}");
        assert_eq!(reassembly.take_given_up(), 200 - waiting);
        let fragment = Fragment { whole: 900, whole_bytes: 2_000, index: 0, bytes: &[0; 1_000] };
        assert_eq!(reassembly.add(at(2_000), SENDER, &fragment), Reassembled::Kept);
        assert_eq!((reassembly.take_given_up(), reassembly.wholes.len()), (waiting, 1));
    }

    #[test]
    fn pieces_of_nothing_are_refused() {
        let mut reassembly = Reassembly::default();
        for (whole_bytes, index, length) in [
            (0, 0, 0),
            (10, 0, 10),
            (2_000, 0, 999),
            (1_999, 1, 999),
            (2_000, 3, 1_000),
            (70_000, 0, 1_300),
            (u32::MAX, 255, 0),
        ] {
            let fragment = Fragment { whole: 1, whole_bytes, index, bytes: &vec![0; length] };
            assert_eq!(
                reassembly.add(at(1), SENDER, &fragment),
                Reassembled::Odd,
                "{whole_bytes} {index} {length}"
            );
        }
        assert!(reassembly.wholes.is_empty());
    }

    #[test]
    fn padded_fragments_have_one_length() {
        let (mut reassembly, bytes, mut results) = (Reassembly::default(), contents(2_998), Vec::new());
        cut(1, &bytes, |fragment| {
            assert_eq!(fragment.bytes.len(), 1_000);
            results.push(reassembly.add(at(1), SENDER, &fragment));
        });
        assert_eq!(results[2], Reassembled::Whole { bytes, recovered: false });
    }

    #[test]
    fn excess_frames_evict_the_oldest() {
        let (mut reassembly, bytes) = (Reassembly::default(), contents(FRAGMENT_BYTES_MAX + 1));
        assert_eq!(send(&mut reassembly, 0, &bytes, &[0, 1]), None);
        // Completed frames keep their entry but no bytes, so only the count limits them.
        for whole in 1..=WHOLES_MAX {
            assert!(send(&mut reassembly, whole as u64, &bytes, &[]).is_some());
            assert_eq!(reassembly.take_given_up(), u64::from(whole == WHOLES_MAX));
        }
        assert_eq!(
            (reassembly.wholes.len(), reassembly.index.len(), reassembly.bytes),
            (WHOLES_MAX, WHOLES_MAX, 0)
        );
    }
}
