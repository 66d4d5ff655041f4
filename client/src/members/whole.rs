//! Reads and restores whole partitions.
//!
//! Where the replicas' digests match, one replica is read. Where they differ, the newest version wins. A
//! restored record goes to all live replicas and never overwrites a newer version. Unavailable replicas
//! receive it by anti-entropy when they return.
//!
//! [`Members`] uses one fixed placement and does not check that a copy is complete, so it suits only a
//! settled cluster with all nodes up. `violet-client dump` and `load` use [`super::paging`] and
//! [`super::import`] instead.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::Version;
use super::line::{Credential, Line};
use super::questions::{self, Copied, DIGEST_LEAVES, Kept, Listed, Request, TIME};
use crate::placement::Placement;
use crate::wire::Key;

/// The most partitions in one digest request. Nodes do not paginate that response.
const PARTITIONS_PER_QUESTION: usize = 256;
/// The most digest leaves in one request for keys.
const LEAVES_PER_QUESTION: usize = 1_024;
const RECORDS_PER_QUESTION: usize = 512;
const STORE_BYTES: usize = 128 * 1024;
/// A leaf's listing that reaches this many keys may have been truncated by the node.
const LISTED_PER_LEAF_MAX: usize = 1_500;

/// Connections to the members of a cluster.
#[derive(Debug)]
pub struct Members {
    placement: Arc<Placement>,
    credential: Credential,
    /// The connections by member index; `None` for a member whose connection failed.
    lines: BTreeMap<u16, Option<Line>>,
}

/// By member index, the (partition, leaf bitmask) pairs to list from that member.
type LeavesByMember = BTreeMap<u16, Vec<(u16, u32)>>;

/// A key as one member has listed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Found {
    partition: u16,
    key: Key,
    /// Reversed, so that the newest version sorts first.
    version: std::cmp::Reverse<Version>,
    member: u16,
    removed: bool,
}

impl Members {
    /// Uses the members of this placement. Connections are opened on demand.
    #[must_use]
    pub fn new(placement: Arc<Placement>, cluster_key: [u8; 32]) -> Self {
        Self::with_credential(placement, Credential::cluster(&cluster_key))
    }

    /// Like [`Self::new`], with any credential.
    #[must_use]
    pub fn with_credential(placement: Arc<Placement>, credential: Credential) -> Self {
        Self { placement, credential, lines: BTreeMap::new() }
    }

    /// Returns the latest cluster time reported by any live member.
    ///
    /// # Errors
    /// If a live member is unreachable or rejects the cluster key.
    pub fn latest(&mut self) -> io::Result<u64> {
        let mut latest = 0;
        let members = Arc::clone(&self.placement);
        for (number, member) in (0..).zip(members.members()).filter(|(_, member)| member.is_alive) {
            let mut line = Line::connect(member.address, &self.credential)
                .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", member.address)))?;
            let answer = line.ask(&TIME)?;
            latest = latest.max(answer.first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)));
            self.lines.insert(number, Some(line));
        }
        Ok(latest)
    }

    /// Visits the values in these partitions whose keys match `wanted`. Returns the number of partitions that
    /// could not be read in full.
    pub fn read(
        &mut self,
        partitions: &[u16],
        wanted: impl Fn(&Key) -> bool,
        mut each: impl FnMut(&Copied<'_>),
    ) -> usize {
        self.lines.retain(|_, line| line.is_some());
        partitions.chunks(PARTITIONS_PER_QUESTION).map(|some| self.read_some(some, &wanted, &mut each)).sum()
    }

    fn read_some(
        &mut self,
        partitions: &[u16],
        wanted: &impl Fn(&Key) -> bool,
        each: &mut impl FnMut(&Copied<'_>),
    ) -> usize {
        let (leaves, mut unread) = self.leaves(partitions);
        let mut found = Vec::new();
        for (member, leaves) in leaves {
            unread.extend(self.list(member, &leaves, &mut found));
        }
        found.retain(|found| wanted(&found.key));
        found.sort_unstable();
        found.dedup_by_key(|found| (found.partition, found.key));
        let mut by_member: BTreeMap<u16, Vec<(u16, Key)>> = BTreeMap::new();
        for found in found.into_iter().filter(|found| !found.removed) {
            by_member.entry(found.member).or_default().push((found.partition, found.key));
        }
        for (member, keys) in by_member {
            unread.extend(self.fetch(member, &keys, each));
        }
        unread.sort_unstable();
        unread.dedup();
        unread.len()
    }

    /// Returns the leaves to read from each member, and the partitions for which no member returned a digest.
    fn leaves(&mut self, partitions: &[u16]) -> (LeavesByMember, Vec<u16>) {
        let mut held: BTreeMap<u16, Vec<u16>> = BTreeMap::new();
        for &partition in partitions {
            for member in self.holders(partition) {
                held.entry(member).or_default().push(partition);
            }
        }
        let mut sums: BTreeMap<u16, Vec<(u16, [u64; DIGEST_LEAVES])>> = BTreeMap::new();
        for (member, partitions) in held {
            let digests = self.ask(member, &Request::Digests(partitions.clone()));
            let digests = digests.and_then(|answer| questions::digests(&answer)).unwrap_or_default();
            for (partition, digest) in partitions.into_iter().zip(digests) {
                sums.entry(partition).or_default().push((member, digest));
            }
        }
        let mut leaves = LeavesByMember::new();
        let unread = partitions.iter().copied().filter(|partition| !sums.contains_key(partition)).collect();
        for (partition, digests) in sums {
            let first = digests[0].1;
            for (place, (member, digest)) in digests.into_iter().enumerate() {
                let is_read =
                    |leaf: &usize| digest[*leaf] != 0 && (place == 0 || digest[*leaf] != first[*leaf]);
                let wanted = (0..DIGEST_LEAVES).filter(is_read).map(|leaf| (partition, 1 << leaf));
                leaves.entry(member).or_default().extend(wanted);
            }
        }
        (leaves, unread)
    }

    /// Adds the keys in these leaves to `found`. Returns the partitions that could not be listed in full.
    fn list(&mut self, member: u16, mut leaves: &[(u16, u32)], found: &mut Vec<Found>) -> Vec<u16> {
        let mut unread = Vec::new();
        while !leaves.is_empty() {
            let asked = &leaves[..leaves.len().min(LEAVES_PER_QUESTION)];
            let answer = self.ask(member, &Request::Keys(asked.to_vec()));
            let answer = answer.and_then(|answer| questions::keys(&answer));
            let Some((covered, listed)) = answer.filter(|(covered, _)| (1..=asked.len()).contains(covered))
            else {
                unread.extend(leaves.iter().map(|(partition, _)| *partition));
                break;
            };
            let mut counts: BTreeMap<(u16, u64), usize> = BTreeMap::new();
            for Listed { partition, key, version, removed, .. } in listed {
                let leaf = xxhash_rust::xxh3::xxh3_64(key.as_bytes()) % DIGEST_LEAVES as u64;
                let count = counts.entry((partition, leaf)).or_default();
                *count += 1;
                if *count == LISTED_PER_LEAF_MAX {
                    unread.push(partition);
                }
                found.push(Found { partition, key, version: std::cmp::Reverse(version), member, removed });
            }
            leaves = &leaves[covered..];
        }
        unread
    }

    /// Visits the values of these keys. Returns the partitions of the keys that could not be fetched.
    fn fetch(
        &mut self,
        member: u16,
        mut keys: &[(u16, Key)],
        each: &mut impl FnMut(&Copied<'_>),
    ) -> Vec<u16> {
        while !keys.is_empty() {
            let asked = &keys[..keys.len().min(RECORDS_PER_QUESTION)];
            let answer = self.ask(member, &Request::Records(asked.to_vec()));
            let covered = answer.and_then(|answer| {
                questions::records(&answer, |copied| {
                    // It may have been removed since it was listed.
                    if copied.value.is_some() {
                        each(copied);
                    }
                })
            });
            let Some(covered) = covered.filter(|covered| (1..=asked.len()).contains(covered)) else {
                return keys.iter().map(|(partition, _)| *partition).collect();
            };
            keys = &keys[covered..];
        }
        Vec::new()
    }

    /// Restores records and returns each one's worst result across its replicas. Returns `None` if no replica
    /// responded for some record.
    pub fn store(&mut self, records: &[Copied<'_>]) -> Option<Vec<Kept>> {
        self.lines.retain(|_, line| line.is_some());
        let mut by_member: BTreeMap<u16, Vec<usize>> = BTreeMap::new();
        for (place, record) in records.iter().enumerate() {
            for member in self.holders(record.partition) {
                by_member.entry(member).or_default().push(place);
            }
        }
        let mut outcome: Vec<Option<Kept>> = vec![None; records.len()];
        for (member, places) in by_member {
            let kept = self.store_at(member, places.iter().map(|place| &records[*place]));
            for (place, kept) in places.into_iter().zip(kept) {
                outcome[place] = outcome[place].max(Some(kept));
            }
        }
        outcome.into_iter().collect()
    }

    /// Stores records on one member and returns their results in order. The list ends early if a request fails.
    fn store_at<'r>(&mut self, member: u16, records: impl Iterator<Item = &'r Copied<'r>>) -> Vec<Kept> {
        let mut kept = Vec::new();
        let mut records = records.peekable();
        let mut question = Vec::new();
        while records.peek().is_some() {
            question.clear();
            questions::store(&mut question);
            while let Some(record) = records.next_if(|_| question.len() < STORE_BYTES) {
                questions::push_record(&mut question, record);
            }
            let Some(answer) = self.ask_bytes(member, &question) else { break };
            kept.extend(answer.into_iter().map_while(Kept::of_code));
        }
        kept
    }

    /// The living members that hold a partition.
    fn holders(&self, partition: u16) -> Vec<u16> {
        let members = self.placement.members();
        let holders = self.placement.replicas_of(partition.into()).iter().copied();
        holders.filter(|member| members[usize::from(*member)].is_alive).collect()
    }

    fn ask(&mut self, member: u16, request: &Request) -> Option<Vec<u8>> {
        let mut question = Vec::new();
        request.encode(&mut question);
        self.ask_bytes(member, &question)
    }

    fn ask_bytes(&mut self, member: u16, question: &[u8]) -> Option<Vec<u8>> {
        let address = self.placement.members()[usize::from(member)].address;
        let line = self.lines.entry(member).or_insert_with(|| Line::connect(address, &self.credential).ok());
        let answer = line.as_mut()?.ask(question).ok();
        if answer.is_none() {
            *line = None;
        }
        answer
    }
}
