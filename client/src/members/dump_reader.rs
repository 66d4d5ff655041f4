//! Reads the records of a running cluster, for `violet-client dump` and `snapshot`. The caller does the I/O and the retries.
//!
//! A partition is streamed from one complete copy. Where the digest of another copy differs, that copy's keys are listed
//! first, and the newest version wins. Incomplete copies count too, because a write may have reached no other. But if no
//! complete copy has any record of a key, an old value is ignored: the tombstone that superseded it may have been collected.
//!
//! A strict cluster has no tombstones, so its copies cannot be merged. A partition is read from one member of a chain that
//! was the same before and after. That is the tail, unless a read from it has failed. Any other member has all committed
//! writes too, and perhaps some that are still in flight.
//!
//! Invariant: a finished partition has yielded each key once, with the last write that was acknowledged before the first
//! attempt, or a later one. Writes that only absent members have are the exception.

pub mod requests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::io;
use std::net::SocketAddr;

use super::dump_writer::{has_value, name_of};
use super::paging::{SUMMARIES_MAX, Summary};
use super::questions::{Copied, DIGEST_LEAVES, Listed};
use super::strict::{Ask, Chains};
use requests::{Member, Range};
use violet_wire::{KEY_BYTES_MAX, Key};

/// The leaves of a whole partition.
const ALL_LEAVES: u32 = u32::MAX >> (u32::BITS as usize - DIGEST_LEAVES);

/// The members that one attempt reads.
pub struct Members<'a> {
    /// Sends a request. Its errors name the member.
    pub ask: Ask<'a>,
    /// The members that are up.
    pub live: &'a [SocketAddr],
    /// Whether to treat a live member that does not describe its copies as down. If not, the attempt fails.
    pub may_skip: &'a dyn Fn(SocketAddr, &io::Error) -> bool,
}

impl std::fmt::Debug for Members<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Members").field("live", &self.live).finish_non_exhaustive()
    }
}

/// Receives the record of each key that has a value.
pub type Visit<'a> = &'a mut dyn FnMut(&Copied<'_>);

/// Reads some partitions. It remembers their keys, so neither a repeated page nor a retry yields a key twice.
#[derive(Clone, Debug)]
pub struct Reader {
    is_strict: bool,
    prefix: Vec<u8>,
    unread: Vec<u16>,
    /// Keys that were yielded, or found to be deleted or unwanted.
    seen: HashSet<Key>,
    /// The members from which a read of values has failed, the latest last. Retries prefer other copies.
    failed: Vec<SocketAddr>,
}

/// The members that have described their copy of a partition.
type Copies = Vec<(SocketAddr, Summary)>;
/// The ranges to list, by member and whether its copies are complete. Incomplete copies come first: one that is dropped
/// meanwhile has passed its records on to the others.
type Listings = BTreeMap<(bool, SocketAddr), Vec<Range>>;
type RangesByMember = BTreeMap<SocketAddr, Vec<Range>>;

/// The newest listed record of a key.
struct Newest {
    listed: Listed,
    holder: SocketAddr,
    /// Some complete copy has a record of the key, if only an older one.
    is_in_complete_copy: bool,
}

impl Reader {
    /// A reader of the keys with this prefix.
    #[must_use]
    pub fn new(partitions: &[u16], is_strict: bool, prefix: &[u8]) -> Self {
        Self {
            is_strict,
            prefix: prefix.into(),
            unread: partitions.into(),
            seen: HashSet::new(),
            failed: Vec::new(),
        }
    }

    /// How many partitions are not finished.
    #[must_use]
    pub fn unread_partitions(&self) -> usize {
        self.unread.len()
    }

    /// How many keys it remembers.
    #[must_use]
    pub fn seen_keys(&self) -> usize {
        self.seen.len()
    }

    /// Makes one attempt to finish the partitions.
    ///
    /// # Errors
    /// Some are left. Try again, with the members that are then up.
    pub fn read(&mut self, members: &mut Members<'_>, visit: Visit<'_>) -> io::Result<()> {
        if self.is_strict {
            return self.read_chains(members, visit);
        }
        let (mut copies, skipped) = self.find_copies(members)?;
        copies.retain(|_, copies| copies.iter().any(|(_, summary)| summary.is_complete));
        self.merge(members, &copies, visit)?;
        self.unread.retain(|partition| !copies.contains_key(partition));
        let Some(partition) = self.unread.first() else { return Ok(()) };
        let cause = skipped
            .map_or("its replicas are down, syncing or full, or it is orphaned".into(), |it| it.to_string());
        Err(io::Error::other(format!("found no complete copy of partition {partition} ({cause})")))
    }

    /// Yields what is reachable of the unfinished partitions, because some of their keys are better than none. They stay
    /// unfinished. A strict cluster yields nothing.
    pub fn salvage(&mut self, members: &mut Members<'_>, visit: Visit<'_>) {
        let members = &mut Members { ask: members.ask, live: members.live, may_skip: &|_, _| true };
        if !self.is_strict
            && let Ok((mut copies, _)) = self.find_copies(members)
        {
            copies.values_mut().flatten().for_each(|(_, summary)| summary.is_complete = false);
            let _ = self.merge(members, &copies, visit);
        }
    }

    fn read_chains(&mut self, members: &mut Members<'_>, visit: Visit<'_>) -> io::Result<()> {
        let before = Chains::find(members.ask, members.live, &self.unread);
        let mut sources = RangesByMember::new();
        for &partition in &self.unread {
            let from_tail = before.members(partition).iter().rev();
            if let Some(source) = from_tail.min_by_key(|member| self.last_failure(**member)) {
                sources.entry(*source).or_default().push((partition, ALL_LEAVES));
            }
        }
        for (source, ranges) in sources {
            let scanned = members.one(source).scan(&ranges, |record| self.push(record, visit));
            scanned.inspect_err(|_| self.note_failure(source))?;
        }
        let after = Chains::find(members.ask, members.live, &self.unread);
        self.unread.retain(|partition| after.check_unchanged(&before, *partition).is_err());
        self.unread.iter().try_for_each(|partition| after.check_unchanged(&before, *partition))
    }

    /// Asks every member, because previous replicas count too. Also returns the error of the last one that was skipped.
    fn find_copies(
        &self,
        members: &mut Members<'_>,
    ) -> io::Result<(BTreeMap<u16, Copies>, Option<io::Error>)> {
        let (mut copies, mut skipped) = (BTreeMap::<u16, Copies>::new(), None);
        for &member in members.live {
            let asked = self.unread.chunks(SUMMARIES_MAX).try_for_each(|partitions| {
                for (partition, summary) in partitions.iter().zip(members.one(member).summaries(partitions)?)
                {
                    if summary.is_complete || 0 < summary.records {
                        copies.entry(*partition).or_default().push((member, summary));
                    }
                }
                Ok(())
            });
            match asked {
                Ok(()) => {}
                Err(error) if (members.may_skip)(member, &error) => skipped = Some(error),
                Err(error) => return Err(error),
            }
        }
        Ok((copies, skipped))
    }

    /// Yields the newest record of each key in these copies.
    fn merge(
        &mut self,
        members: &mut Members<'_>,
        copies: &BTreeMap<u16, Copies>,
        visit: Visit<'_>,
    ) -> io::Result<()> {
        let (streams, listings) = self.plan(copies);
        let mut newest = self.list(members, listings)?;
        for (source, ranges) in streams {
            let scanned = members.one(source).scan(&ranges, |record| match newest.get_mut(&record.key) {
                Some(other) if record.version < other.listed.version => other.is_in_complete_copy = true,
                Some(_) | None => self.push(record, visit),
            });
            scanned.inspect_err(|_| self.note_failure(source))?;
        }
        newest.retain(|key, newest| !newest.listed.removed && !self.seen.contains(key));
        drop_deleted(members, copies, &mut newest)?;
        self.fetch(members, &newest, visit)
    }

    /// Chooses one copy of each partition to read whole, and the leaves in which the others differ from it.
    fn plan(&self, copies: &BTreeMap<u16, Copies>) -> (RangesByMember, Listings) {
        let (mut streams, mut listings) = (RangesByMember::new(), Listings::new());
        for (&partition, copies) in copies {
            let rank = |(member, summary): &&(SocketAddr, Summary)| {
                (!summary.is_complete, self.last_failure(*member))
            };
            let best = copies.iter().map(|copy| rank(&copy)).min();
            let candidates = Vec::from_iter(copies.iter().filter(|copy| Some(rank(copy)) == best));
            let (source, reference) = candidates[usize::from(partition) % candidates.len()];
            for (member, summary) in copies {
                let differs = |leaf: &usize| ![0, reference.leaves[*leaf]].contains(&summary.leaves[*leaf]);
                let leaves = match member == source {
                    true => ALL_LEAVES,
                    false => (0..DIGEST_LEAVES).filter(differs).fold(0, |leaves, leaf| leaves | (1 << leaf)),
                };
                // With a prefix most values are unwanted, so listing the keys first transfers less.
                if member == source && summary.is_complete && self.prefix.is_empty() {
                    streams.entry(*member).or_default().push((partition, leaves));
                } else if leaves != 0 {
                    listings.entry((summary.is_complete, *member)).or_default().push((partition, leaves));
                }
            }
        }
        (streams, listings)
    }

    fn list(&self, members: &mut Members<'_>, listings: Listings) -> io::Result<BTreeMap<Key, Newest>> {
        let mut newest = BTreeMap::new();
        for ((is_complete, holder), ranges) in listings {
            members.one(holder).list(&ranges, is_complete, |&listed| {
                if !self.may_want(&listed.key) {
                    return;
                }
                let known =
                    newest.entry(listed.key).or_insert(Newest { listed, holder, is_in_complete_copy: false });
                let is_safer = self.last_failure(holder) <= self.last_failure(known.holder);
                if known.listed.version < listed.version
                    || (known.listed.version == listed.version && is_safer)
                {
                    (known.listed, known.holder) = (listed, holder);
                }
                known.is_in_complete_copy |= is_complete;
            })?;
        }
        Ok(newest)
    }

    fn fetch(
        &mut self,
        members: &mut Members<'_>,
        newest: &BTreeMap<Key, Newest>,
        visit: Visit<'_>,
    ) -> io::Result<()> {
        let mut by_holder = BTreeMap::<SocketAddr, Vec<(u16, Key)>>::new();
        for Newest { listed, holder, .. } in newest.values() {
            by_holder.entry(*holder).or_default().push((listed.partition, listed.key));
        }
        for (holder, keys) in by_holder {
            let fetched = members.one(holder).fetch(&keys, |record| {
                if newest.get(&record.key).is_some_and(|newest| newest.listed.version <= record.version) {
                    self.push(record, visit);
                }
            });
            fetched.inspect_err(|_| self.note_failure(holder))?;
            if !keys.iter().all(|(_, key)| self.seen.contains(key)) {
                return Err(io::Error::other(format!("{holder} dropped keys while they were read")));
            }
        }
        Ok(())
    }

    fn push(&mut self, record: &Copied<'_>, visit: Visit<'_>) {
        let is_new = self.may_want(&record.key) && self.seen.insert(record.key);
        if is_new && has_value(record) && name_of(record).starts_with(&self.prefix) {
            visit(record);
        }
    }

    /// Whether the record of this key may be wanted. A key of full length may be the hash of a long name.
    fn may_want(&self, key: &Key) -> bool {
        key.as_bytes().starts_with(&self.prefix) || key.as_bytes().len() == KEY_BYTES_MAX
    }

    fn note_failure(&mut self, member: SocketAddr) {
        self.failed.retain(|other| *other != member);
        self.failed.push(member);
    }

    /// Orders the members from those that never failed to the one that failed last.
    fn last_failure(&self, member: SocketAddr) -> Option<usize> {
        self.failed.iter().position(|other| *other == member)
    }
}

impl Members<'_> {
    fn one(&mut self, address: SocketAddr) -> Member<'_> {
        Member { ask: self.ask, address }
    }
}

/// Drops the values that only incomplete copies have, unless they are so new that the complete copies would still hold a
/// tombstone for them. Call it after reading those copies, because they collect tombstones all the time.
fn drop_deleted(
    members: &mut Members<'_>,
    copies: &BTreeMap<u16, Copies>,
    newest: &mut BTreeMap<Key, Newest>,
) -> io::Result<()> {
    let witnesses = |newest: &Newest| {
        let copies = copies.get(&newest.listed.partition).filter(|_| !newest.is_in_complete_copy);
        copies.into_iter().flatten().filter(|(_, summary)| summary.is_complete).map(|(member, _)| *member)
    };
    let mut forgotten_until = BTreeMap::new();
    for member in BTreeSet::from_iter(newest.values().flat_map(witnesses)) {
        forgotten_until.insert(member, members.one(member).forgotten_until()?);
    }
    newest.retain(|_, it| witnesses(it).all(|member| forgotten_until[&member] < it.listed.version.time));
    Ok(())
}
