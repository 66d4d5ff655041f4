//! Proves from the inventories of fenced backups that a dead log is complete. It knows no network or time, so the model
//! checker runs it as it is.
//!
//! An open copy of a segment from the anchor on is the head: its backup never closed it, so no later segment took writes. It
//! also has all that was acknowledged in it. Each digest then names the segment before, back to the first.
//!
//! Invariant: a plan without a gap has every acknowledged entry, whichever backups have answered.
//!
//! A copy proves the head only if its node has lost nothing since it was opened: it kept running, stopped cleanly, or
//! has `durability=sync`. A torn copy counts only together with the other copies, or when all members have answered;
//! the longest wins.

use super::message::{Condition, CopyInfo};
use super::{Id, SegmentNumber};
use std::collections::BTreeMap;
use violet_base::sorted::CompactSort;

/// What keeps a log from being proven complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Gap {
    /// The head is this segment or a later one, and no copy is known to have its end.
    Head(SegmentNumber),
    /// No backup has all of this segment.
    Segment(SegmentNumber),
}

/// A segment to replay.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Part {
    /// The segment's number.
    pub segment: SegmentNumber,
    /// The number of bytes to replay.
    pub length: u32,
    /// The backups that have at least `length` bytes. All nodes should ask the first, so that the segment is read once.
    pub holders: Vec<Id>,
}

/// The replay plan for the readable part of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Plan {
    /// The segments to replay, oldest first.
    pub parts: Vec<Part>,
    /// No earlier segment has a request that may still be retried.
    pub recent: SegmentNumber,
    /// The newest gap. With one, the plan may lack acknowledged writes.
    pub gap: Option<Gap>,
}

type Copies<'a> = BTreeMap<SegmentNumber, Vec<(Id, &'a CopyInfo)>>;

/// Plans the replay of a log with this anchor from the copies that members have reported.
#[must_use]
pub fn prove<'a>(anchor: SegmentNumber, inventories: impl Iterator<Item = (Id, &'a CopyInfo)>) -> Plan {
    prove_among(&[], anchor, inventories)
}

/// Like [`prove`], where `everyone` lists all members if all have answered. A backup without an intact copy is then
/// known to be the damaged one, and no later segment can be hidden.
#[must_use]
pub fn prove_among<'a>(
    everyone: &[Id],
    anchor: SegmentNumber,
    inventories: impl Iterator<Item = (Id, &'a CopyInfo)>,
) -> Plan {
    if anchor == 0 {
        return Plan::default();
    }
    let mut copies = Copies::new();
    inventories.for_each(|(id, copy)| copies.entry(copy.segment).or_default().push((id, copy)));
    let (head, newest) = (find_head(everyone, anchor, &copies), longest_before(&copies, SegmentNumber::MAX));
    let unproven =
        newest.map_or(anchor, |it| anchor.max(it.segment + u32::from(it.condition == Condition::Closed)));
    let mut plan = Plan { gap: head.is_none().then_some(Gap::Head(unproven)), ..Plan::default() };
    let Some(head) = head.or(newest) else { return plan };
    let mut next = Some((head, head.length));
    while let Some((copy, length)) = next {
        let holders =
            copies[&copy.segment].iter().filter(|(_, it)| length <= it.length).map(|(id, _)| *id).collect();
        plan.parts.push(Part { segment: copy.segment, length, holders });
        let is_needed = |segment: SegmentNumber| (head.digest.first..copy.segment).contains(&segment);
        next =
            copy.digest.previous.filter(|(segment, _)| is_needed(*segment)).and_then(|(segment, length)| {
                let found = longest_before(&copies, segment + 1).filter(|it| is_needed(it.segment));
                if found.is_none_or(|it| it.segment < segment || it.length < length) {
                    plan.gap.get_or_insert(Gap::Segment(segment));
                    return found.map(|it| (it, it.length));
                }
                found.map(|it| (it, length))
            });
    }
    plan.parts.reverse();
    plan.recent = head.digest.recent;
    spread_reads(&mut plan.parts);
    plan
}

/// The longest proven copy of the head.
fn find_head<'a>(everyone: &[Id], anchor: SegmentNumber, copies: &Copies<'a>) -> Option<&'a CopyInfo> {
    for (_, copies) in copies.range(anchor..).rev() {
        // An outdated copy of a closed segment looks open. The other copies, and later segments, expose it.
        if copies.iter().any(|(_, it)| it.condition == Condition::Closed) {
            return None;
        }
        let intact =
            || copies.iter().filter(|(_, it)| matches!(it.condition, Condition::Open | Condition::Torn));
        // A power cut may tear all copies, but damage is assumed to hit only some.
        let is_proof = |it: &CopyInfo| {
            it.condition == Condition::Open
                || it
                    .backups
                    .iter()
                    .all(|id| everyone.contains(id) || intact().any(|(holder, _)| holder == id))
        };
        if intact().any(|(_, it)| is_proof(it)) {
            return copies.iter().map(|(_, it)| *it).max_by_key(|it| it.length);
        }
        if copies.iter().any(|(_, it)| it.has_entries) {
            return None;
        }
    }
    None
}

/// The longest copy of the newest segment before this one.
fn longest_before<'a>(copies: &Copies<'a>, segment: SegmentNumber) -> Option<&'a CopyInfo> {
    let (_, copies) = copies.range(..segment).next_back()?;
    copies.iter().map(|(_, it)| *it).max_by_key(|it| (it.length, it.condition == Condition::Closed))
}

/// Puts first the holder whose last read is the longest ago, so that consecutive segments come from different disks.
fn spread_reads(parts: &mut [Part]) {
    let mut last_read = BTreeMap::new();
    for (index, part) in parts.iter_mut().enumerate() {
        part.holders.compact_sort_by_key(|id| (last_read.get(id).copied(), *id));
        last_read.extend(part.holders.first().map(|id| (*id, index)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::segment::Digest;
    use Condition::{Closed, Open, Torn, Unproven};

    /// Each copy is its holder, segment, length and condition. The log begins with segment 2, closed segments have 100
    /// bytes, a header has 10, and members 1 and 2 back up the head.
    fn check(
        anchor: SegmentNumber,
        copies: &[(Id, SegmentNumber, u32, Condition)],
        parts: &[(SegmentNumber, u32)],
        gap: Option<Gap>,
    ) {
        let info = |&(id, segment, length, condition): &(Id, SegmentNumber, u32, Condition)| {
            let digest = Digest { first: 2, recent: 2, previous: Some((segment - 1, 100)) };
            (
                id,
                CopyInfo {
                    segment,
                    length,
                    has_entries: 10 < length,
                    condition,
                    digest,
                    backups: vec![1, 2],
                },
            )
        };
        let copies: Vec<_> = copies.iter().map(info).collect();
        let plan = prove(anchor, copies.iter().map(|(id, it)| (*id, it)));
        assert_eq!(
            (plan.parts.iter().map(|it| (it.segment, it.length)).collect::<Vec<_>>(), plan.gap),
            (parts.to_vec(), gap)
        );
    }

    #[test]
    fn the_longest_open_copy_ends_the_log() {
        check(
            1,
            &[(3, 1, 100, Closed), (3, 2, 100, Closed), (1, 3, 40, Open), (2, 3, 50, Open)],
            &[(2, 100), (3, 50)],
            None,
        );
        check(0, &[(1, 1, 10, Unproven)], &[], None);
    }

    #[test]
    fn a_rollover_may_stop_at_any_step() {
        check(1, &[(1, 2, 100, Open), (3, 3, 10, Unproven)], &[(2, 100)], None);
        check(1, &[(1, 2, 100, Open), (2, 2, 100, Closed), (3, 3, 10, Open)], &[(2, 100), (3, 10)], None);
    }

    #[test]
    fn an_abandoned_head_is_cut_to_its_committed_length_and_never_ends_the_log() {
        check(3, &[(1, 2, 130, Open), (3, 3, 20, Open)], &[(2, 100), (3, 20)], None);
        check(3, &[(1, 2, 130, Open)], &[(2, 130)], Some(Gap::Head(3)));
    }

    #[test]
    fn a_lost_head_is_noticed() {
        check(1, &[], &[], Some(Gap::Head(1)));
        check(1, &[(1, 2, 100, Closed)], &[(2, 100)], Some(Gap::Head(3)));
        check(1, &[(1, 2, 50, Unproven), (2, 2, 60, Unproven)], &[(2, 60)], Some(Gap::Head(2)));
    }

    #[test]
    fn damage_does_not_pass_for_the_end() {
        check(1, &[(1, 2, 50, Torn)], &[(2, 50)], Some(Gap::Head(2)));
        check(1, &[(1, 2, 50, Torn), (2, 2, 60, Torn)], &[(2, 60)], None);
        check(1, &[(1, 2, 50, Open), (2, 2, 100, Closed)], &[(2, 100)], Some(Gap::Head(3)));
        check(1, &[(1, 2, 100, Open), (3, 3, 20, Unproven)], &[(2, 100), (3, 20)], Some(Gap::Head(3)));
    }

    #[test]
    fn a_torn_copy_counts_alone_only_if_everyone_has_answered() {
        let copy = |condition| CopyInfo {
            segment: 1,
            length: 50,
            has_entries: true,
            condition,
            digest: Digest::default(),
            backups: vec![1, 2],
        };
        let gap =
            |everyone: &[Id], condition| prove_among(everyone, 1, [(1, &copy(condition))].into_iter()).gap;
        assert_eq!(gap(&[1, 2, 3], Torn), None);
        assert_eq!([gap(&[], Torn), gap(&[1, 3], Torn), gap(&[1, 2, 3], Unproven)], [Some(Gap::Head(1)); 3]);
    }

    #[test]
    fn a_missing_or_short_segment_is_named_and_the_rest_is_planned() {
        check(1, &[(3, 2, 100, Closed), (1, 4, 20, Open)], &[(2, 100), (4, 20)], Some(Gap::Segment(3)));
        check(1, &[(3, 2, 70, Closed), (1, 3, 20, Open)], &[(2, 70), (3, 20)], Some(Gap::Segment(2)));
    }
}
