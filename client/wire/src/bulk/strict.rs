//! The bulk requests behind `dump`, `load`, `snapshot` and `restore` in a cluster with `consistency=strict`.
//!
//! The placement does not say who holds a partition there, and a node may not know that its chain was replaced. So a client
//! asks all members for their [`Link`]s, and trusts a [`Chain`] only if every member of it reports the same epoch, as a GET
//! does. It reads from the tail and writes to the head. Send these requests only to a node that [`is_strict`].

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::SocketAddr;

use super::fields::{Reader, push_u64};
use super::import::{NodeStatus, Outcome};
use super::questions::{Copied, each_record};

const LINKS: u8 = 19;
const IMPORT: u8 = 20;
/// A strict node appends this byte to its [`NodeStatus`].
pub const STATUS_MARK: u8 = 1;
/// Most partitions in one request for links, and most records in one import, so that the response fits into a frame.
pub const ITEMS_MAX: usize = 8_192;

/// Sends a bulk request to a member and returns the response.
pub type Ask<'a> = &'a mut dyn FnMut(SocketAddr, &[u8]) -> io::Result<Vec<u8>>;

/// Whether a response to [`STATUS`](super::import::STATUS) comes from a node with `consistency=strict`.
#[must_use]
pub fn is_strict(response: &[u8]) -> bool {
    let mut fields = Vec::new();
    NodeStatus::default().encode(&mut fields);
    response.get(fields.len()) == Some(&STATUS_MARK)
}

/// A node's part in the chain of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// The chain's epoch.
    pub epoch: u64,
    /// The node's index, counted from the head.
    pub place: u8,
    /// How many members the chain has.
    pub length: u8,
    /// The node knows that the writes up to this number are committed.
    pub confirmed: u64,
}

impl Link {
    /// The request for the links of at most [`ITEMS_MAX`] partitions.
    #[must_use]
    pub fn request(partitions: &[u16]) -> Vec<u8> {
        [LINKS].into_iter().chain(partitions.iter().flat_map(|partition| partition.to_le_bytes())).collect()
    }

    /// Decodes the partitions of a request for links; `None` for any other or an invalid request.
    #[must_use]
    pub fn requested(request: &[u8]) -> Option<Vec<u16>> {
        let (partitions, rest) = request.strip_prefix(&[LINKS])?.as_chunks();
        let is_valid = rest.is_empty() && partitions.len() <= ITEMS_MAX;
        is_valid.then(|| partitions.iter().copied().map(u16::from_le_bytes).collect())
    }

    /// Appends the link to a response. A node omits a partition if it is not in the chain, or has ended the epoch.
    pub fn encode(&self, partition: u16, out: &mut Vec<u8>) {
        out.extend_from_slice(&partition.to_le_bytes());
        out.extend([self.place, self.length]);
        push_u64(out, self.epoch);
        push_u64(out, self.confirmed);
    }

    /// Decodes a response into partitions and their links.
    #[must_use]
    pub fn decode_all(response: &[u8]) -> Option<Vec<(u16, Self)>> {
        let (mut reader, mut all) = (Reader(response), Vec::new());
        while !reader.0.is_empty() {
            let (partition, place, length) = (reader.u16()?, reader.u8()?, reader.u8()?);
            all.push((partition, Self { place, length, epoch: reader.u64()?, confirmed: reader.u64()? }));
        }
        Some(all)
    }
}

/// A chain whose members all reported the same epoch. It has every write acknowledged before the first member was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Chain {
    /// The chain's epoch, which ends when the chain changes or a member restarts.
    pub epoch: u64,
    /// The member that takes imports.
    pub head: SocketAddr,
    /// The member that holds exactly the committed writes.
    pub tail: SocketAddr,
    /// The head's [`Link::confirmed`].
    pub confirmed: u64,
}

/// The chains of some partitions.
#[derive(Debug, Default)]
pub struct Chains {
    by_partition: BTreeMap<u16, Chain>,
    /// The members of each partition's chain, from head to tail.
    members: BTreeMap<u16, Vec<SocketAddr>>,
    last_error: Option<io::Error>,
}

impl Chains {
    /// Queries the members for their links. A partition is omitted if its chain is changing or has an unresponsive
    /// member.
    pub fn find(ask: Ask<'_>, members: &[SocketAddr], partitions: &[u16]) -> Self {
        let mut chains = Self::default();
        let mut by_epoch = BTreeMap::<(u16, u64), BTreeMap<u8, (SocketAddr, Link)>>::new();
        for &member in members {
            let asked = partitions.chunks(ITEMS_MAX).try_for_each(|some| {
                let malformed = || io::Error::other(format!("{member}: it sent a malformed response"));
                let links = Link::decode_all(&ask(member, &Link::request(some))?).ok_or_else(malformed)?;
                for (partition, link) in links {
                    by_epoch.entry((partition, link.epoch)).or_default().insert(link.place, (member, link));
                }
                Ok(())
            });
            chains.last_error = asked.err().or(chains.last_error);
        }
        let mut ambiguous = BTreeSet::new();
        for ((partition, epoch), links) in by_epoch {
            let (Some(&(head, link)), Some(&(tail, _))) = (links.get(&0), links.values().last()) else {
                continue;
            };
            let chain = Chain { epoch, head, tail, confirmed: link.confirmed };
            if !links.keys().copied().eq(0..link.length) {
                continue;
            }
            chains.members.insert(partition, links.values().map(|(member, _)| *member).collect());
            // Two whole chains mean a change between two answers, or a cluster that an operator has split.
            if chains.by_partition.insert(partition, chain).is_some() {
                ambiguous.insert(partition);
            }
        }
        chains.by_partition.retain(|partition, _| !ambiguous.contains(partition));
        chains.members.retain(|partition, _| !ambiguous.contains(partition));
        chains
    }

    /// The chain of a partition.
    ///
    /// # Errors
    /// None was found.
    pub fn of(&self, partition: u16) -> io::Result<Chain> {
        self.by_partition.get(&partition).copied().ok_or_else(|| {
            let cause = self.last_error.as_ref();
            let cause = cause
                .map_or("it is changing, lost, or has a member that is down".into(), io::Error::to_string);
            io::Error::other(format!("the chain of partition {partition} is unavailable ({cause})"))
        })
    }

    /// The members of a partition's chain, from head to tail; none if no chain was found.
    #[must_use]
    pub fn members(&self, partition: u16) -> &[SocketAddr] {
        self.members.get(&partition).map_or(&[], Vec::as_slice)
    }

    /// Checks that a partition still has the chain that was found earlier, so that its tail was the tail throughout.
    ///
    /// # Errors
    /// It has another chain, or none was found.
    pub fn check_unchanged(&self, earlier: &Self, partition: u16) -> io::Result<()> {
        if self.of(partition)?.epoch == earlier.of(partition)?.epoch {
            return Ok(());
        }
        Err(io::Error::other(format!("the chain of partition {partition} has changed")))
    }
}

/// Starts an import request. Add at most [`ITEMS_MAX`] records with [`super::questions::push_record`]. With
/// `keeps_values`, a key that has a value from another writer is reported as [`Outcome::Newer`], whatever its time.
pub fn begin_import(keeps_values: bool, out: &mut Vec<u8>) {
    out.extend([IMPORT, u8::from(keeps_values)]);
}

/// Visits each record of an import request, with `keeps_values`. `None` for any other or an invalid request, of which no
/// record is visited.
#[must_use]
pub fn decode_import(request: &[u8], mut visit: impl FnMut(bool, &Copied<'_>)) -> Option<()> {
    let mut reader = Reader(request.strip_prefix(&[IMPORT])?);
    let (keeps_values, records, mut count) = (reader.flag()?, reader.rest(), 0);
    each_record(Reader(records), |_| count += 1).filter(|()| count <= ITEMS_MAX)?;
    each_record(Reader(records), |record| visit(keeps_values, record))
}

/// What a head did with one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// [`Outcome::NotReplica`] means that the node cannot order the partition's writes now.
    pub outcome: Outcome,
    /// The epoch and the number of the write. The outcome holds only once the head has [confirmed](Link::confirmed) that
    /// number in that epoch; if the epoch ends first, send the record again. `None` if the record did not enter the chain.
    pub position: Option<(u64, u64)>,
}

impl Receipt {
    /// Appends the receipt to a response.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.outcome as u8, u8::from(self.position.is_some())]);
        if let Some((epoch, sequence)) = self.position {
            push_u64(out, epoch);
            push_u64(out, sequence);
        }
    }

    /// Decodes the response to an import: one receipt per record.
    #[must_use]
    pub fn decode_all(response: &[u8]) -> Option<Vec<Self>> {
        let (mut reader, mut all) = (Reader(response), Vec::new());
        while let Some(code) = reader.u8() {
            let position = if reader.flag()? { Some((reader.u64()?, reader.u64()?)) } else { None };
            all.push(Self { outcome: Outcome::of_code(code)?, position });
        }
        Some(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each member's epoch, place and chain length in one partition; `None` if it does not answer. Returns the head and tail.
    fn check(links: &[Option<(u64, u8, u8)>]) -> Option<(u16, u16)> {
        let mut ask = |member: SocketAddr, _: &[u8]| {
            let (epoch, place, length) = links[usize::from(member.port())].ok_or(io::ErrorKind::TimedOut)?;
            let mut out = Vec::new();
            Link { epoch, place, length, confirmed: 0 }.encode(0, &mut out);
            Ok(out)
        };
        let members = Vec::from_iter((0..links.len() as u16).map(|port| ([127, 0, 0, 1], port).into()));
        let chain = Chains::find(&mut ask, &members, &[0]).of(0).ok()?;
        Some((chain.head.port(), chain.tail.port()))
    }

    #[test]
    fn a_chain_counts_only_if_all_its_members_vouch_for_it() {
        assert_eq!(check(&[Some((1, 1, 2)), None, Some((1, 0, 2))]), Some((2, 0)));
        assert_eq!(check(&[Some((1, 0, 2)), None]), None);
        assert_eq!(check(&[Some((1, 0, 3)), None, Some((1, 2, 3))]), None);
        // The old tail does not know that it was dropped.
        assert_eq!(check(&[Some((2, 0, 2)), Some((2, 1, 2)), Some((1, 2, 3))]), Some((0, 1)));
        assert_eq!(check(&[Some((2, 0, 2)), Some((1, 1, 2))]), None);
        assert_eq!(check(&[Some((1, 0, 1)), Some((2, 0, 1))]), None);
    }

    #[test]
    fn truncated_responses_are_rejected() {
        let (receipt, mut out) = (Receipt { outcome: Outcome::Stored, position: Some((1, 2)) }, Vec::new());
        receipt.encode(&mut out);
        assert_eq!(Receipt::decode_all(&out), Some(vec![receipt]));
        assert!((1..out.len()).all(|length| Receipt::decode_all(&out[..length]).is_none()));
        assert!((1..out.len()).all(|length| Link::decode_all(&out[..length]).is_none()));
    }
}
