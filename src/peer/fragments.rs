//! Long frames on long ways: cut into pieces that no path cuts further, one of which may be lost.
//!
//! A datagram that is longer than a path's MTU is cut by the network, and lost with any of its fragments: at 1 % loss
//! 7 % of 10 KB values are. So what is long and goes far ([`crate::cluster::link`]) is cut here. Nine pieces share a
//! *spare* one, the exclusive or of them. Any one of them that is missing can be made again from it, without asking for
//! it (as the parity packets of RFC 5109). Of ten thousand such values 43 are lost then, fewer than of short ones.
//! Pieces that follow each other are in different groups where there are several, because packets are lost in bursts.
//!
//! Each piece is a sealed frame of its own, so only pieces of members are kept. Deliberately not here: asking for
//! missing pieces. A sender that needs an answer repeats its question anyway.

use super::{ENVELOPE_BYTES, JOINED_BYTES_MAX};
use crate::ids::{Generation, MemberId};
use crate::time::{Duration, Instant};
use std::collections::VecDeque;

/// Kind, empty list of answered reads, and what [`Fragment`] has beside its bytes.
const HEADER_BYTES: usize = 1 + 1 + 8 + 4 + 1;
/// Most bytes in a piece.
pub const FRAGMENT_BYTES_MAX: usize = JOINED_BYTES_MAX - ENVELOPE_BYTES - HEADER_BYTES;
/// Pieces that share a spare one: all of the longest value of a protobuf client.
const GROUP_FRAGMENTS: usize = 9;
/// Nothing longer is put together; no datagram is longer.
const WHOLE_BYTES_MAX: usize = 65_535;
/// Pieces of one whole are sent at once. What has not come after so long is lost.
const GATHERED_FOR: Duration = Duration::from_secs(1);
/// Most bytes that wait for missing pieces: some fifty large values. The oldest make room.
const GATHERED_BYTES_MAX: usize = 512 * 1024;
/// Wholes that are remembered, finished ones too, since their last piece is still to come.
const WHOLES_MAX: usize = 1_024;

const _: () = assert!(Shape::of(WHOLE_BYTES_MAX).fragments() <= u64::BITS as usize);

/// A part of something longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fragment<'a> {
    /// Which of its sender's wholes it belongs to.
    pub whole: u64,
    /// How long the whole is.
    pub whole_bytes: u32,
    /// Its place; spare pieces come last.
    pub index: u8,
    /// What is in it.
    pub bytes: &'a [u8],
}

/// How something of a given length is cut.
#[derive(Clone, Copy, Debug)]
struct Shape {
    /// Pieces that have a part of the whole, all as long as `fragment_bytes` but for the last.
    parts: usize,
    /// Groups, each with a spare piece.
    groups: usize,
    fragment_bytes: usize,
}

impl Shape {
    const fn of(whole_bytes: usize) -> Self {
        let parts = whole_bytes.div_ceil(FRAGMENT_BYTES_MAX);
        let parts = if parts == 0 { 1 } else { parts };
        Self { parts, groups: parts.div_ceil(GROUP_FRAGMENTS), fragment_bytes: whole_bytes.div_ceil(parts) }
    }

    const fn fragments(self) -> usize {
        self.parts + self.groups
    }

    /// The places of a group's parts.
    fn group(self, group: usize) -> impl Iterator<Item = usize> + Clone {
        (group..self.parts).step_by(self.groups)
    }
}

/// Cuts something up and hands out its pieces.
pub fn cut(whole: u64, bytes: &[u8], mut send: impl FnMut(Fragment<'_>)) {
    let shape = Shape::of(bytes.len());
    let whole_bytes = bytes.len() as u32;
    for (index, part) in (0..).zip(bytes.chunks(shape.fragment_bytes)) {
        send(Fragment { whole, whole_bytes, index, bytes: part });
    }
    let mut spare = vec![0; shape.fragment_bytes];
    for group in 0..shape.groups {
        spare.fill(0);
        let parts = bytes.chunks(shape.fragment_bytes).skip(group).step_by(shape.groups);
        parts.for_each(|part| mix(&mut spare, part));
        send(Fragment { whole, whole_bytes, index: (shape.parts + group) as u8, bytes: &spare });
    }
}

fn mix(sum: &mut [u8], part: &[u8]) {
    sum.iter_mut().zip(part).for_each(|(sum, byte)| *sum ^= byte);
}

/// What became of a piece.
#[derive(Debug, PartialEq, Eq)]
pub enum Reassembled {
    /// Others are needed, or it was not needed any more.
    Kept,
    /// The whole is there. `recovered`: although a piece of it is missing.
    Whole {
        /// What was cut.
        bytes: Vec<u8>,
        /// A piece had to be made again.
        recovered: bool,
    },
    /// It fits nothing that was ever cut.
    Odd,
}

/// The sender of a piece: the member and its start, since each start counts its wholes anew.
pub type Sender = (MemberId, Generation);

#[derive(Debug)]
struct Whole {
    sender: Sender,
    number: u64,
    length: usize,
    since: Instant,
    /// A bit for each piece that is there.
    there: u64,
    /// All pieces side by side; empty when the whole was handed out.
    bytes: Vec<u8>,
}

/// Pieces that wait for others.
#[derive(Debug, Default)]
pub struct Reassembly {
    /// In the order in which their first piece came.
    wholes: VecDeque<Whole>,
    bytes: usize,
    given_up: u64,
    /// A planted bug: the spare piece is taken for the missing one.
    #[cfg(test)]
    pub(crate) takes_spares_for_parts: bool,
}

impl Reassembly {
    /// Takes a piece in.
    pub fn add(&mut self, now: Instant, sender: Sender, fragment: &Fragment<'_>) -> Reassembled {
        let length = fragment.whole_bytes as usize;
        let (shape, index) = (Shape::of(length), usize::from(fragment.index));
        let from = index * shape.fragment_bytes;
        let is_last_part = index + 1 == shape.parts;
        let wanted = if is_last_part { length - from.min(length) } else { shape.fragment_bytes };
        let is_possible =
            FRAGMENT_BYTES_MAX < length && length <= WHOLE_BYTES_MAX && index < shape.fragments();
        if !is_possible || fragment.bytes.len() != wanted {
            return Reassembled::Odd;
        }
        let place = self.place(now, sender, fragment, shape);
        let whole = &mut self.wholes[place];
        if whole.bytes.is_empty() || whole.length != length {
            return Reassembled::Kept;
        }
        whole.there |= 1 << index;
        whole.bytes[from..from + wanted].copy_from_slice(fragment.bytes);
        let Some(holes) = whole.holes(shape) else { return Reassembled::Kept };
        for (group, hole) in &holes {
            whole.fill(shape, *group, *hole);
            #[cfg(test)]
            if self.takes_spares_for_parts {
                whole.copy(shape, shape.parts + group, *hole);
            }
        }
        let recovered = !holes.is_empty();
        let mut bytes = std::mem::take(&mut whole.bytes);
        self.bytes -= bytes.len();
        bytes.truncate(length);
        Reassembled::Whole { bytes, recovered }
    }

    /// Wholes of which too much was lost, since the last call.
    pub fn take_given_up(&mut self) -> u64 {
        std::mem::take(&mut self.given_up)
    }

    /// Where the piece's whole is; makes room for it if it is new.
    fn place(&mut self, now: Instant, sender: Sender, fragment: &Fragment<'_>, shape: Shape) -> usize {
        let is_it = |whole: &Whole| whole.sender == sender && whole.number == fragment.whole;
        // Most likely it is one of the last.
        if let Some(place) = self.wholes.iter().rposition(is_it) {
            return place;
        }
        let bytes = shape.fragments() * shape.fragment_bytes;
        while let Some(oldest) = self.wholes.front()
            && (GATHERED_FOR <= now.since(oldest.since)
                || WHOLES_MAX <= self.wholes.len()
                || GATHERED_BYTES_MAX < self.bytes + bytes)
        {
            self.bytes -= oldest.bytes.len();
            self.given_up += u64::from(!oldest.bytes.is_empty());
            self.wholes.pop_front();
        }
        self.bytes += bytes;
        let (number, length) = (fragment.whole, fragment.whole_bytes as usize);
        self.wholes.push_back(Whole { sender, number, length, since: now, there: 0, bytes: vec![0; bytes] });
        self.wholes.len() - 1
    }
}

impl Whole {
    /// The group and place of each part that is missing, if all of them can be made again.
    fn holes(&self, shape: Shape) -> Option<Vec<(usize, usize)>> {
        let is_there = |index: usize| self.there >> index & 1 == 1;
        let mut holes = Vec::new();
        for group in 0..shape.groups {
            let mut missing = shape.group(group).filter(|part| !is_there(*part));
            if let Some(hole) = missing.next() {
                if missing.next().is_some() || !is_there(shape.parts + group) {
                    return None;
                }
                holes.push((group, hole));
            }
        }
        Some(holes)
    }

    /// Makes a part from the others of its group and their spare piece.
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

    /// Sends all pieces but the lost ones, and says what came out of them.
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
            let (bytes, shape) = (contents(length), Shape::of(length));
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
    fn excess_frames_evict_the_oldest() {
        let (mut reassembly, bytes) = (Reassembly::default(), contents(FRAGMENT_BYTES_MAX + 1));
        assert_eq!(send(&mut reassembly, 0, &bytes, &[0, 1]), None);
        // Completed frames keep their entry but no bytes, so only the count limits them.
        for whole in 1..=WHOLES_MAX {
            assert!(send(&mut reassembly, whole as u64, &bytes, &[]).is_some());
            assert_eq!(reassembly.take_given_up(), u64::from(whole == WHOLES_MAX));
        }
        assert_eq!((reassembly.wholes.len(), reassembly.bytes), (WHOLES_MAX, 0));
    }
}
