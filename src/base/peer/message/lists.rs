//! Zero-copy lists in messages, which are decoded lazily from the frame's bytes.

use super::super::fields::{Reader, push_members, push_u64};
use crate::ids::MemberId;
use crate::sorted::CompactSort;

/// Most member lists that are decoded. Four bytes encode a copy of the first list, so one frame could otherwise expand to
/// hundreds of megabytes. A node sends at most 41: the current layout, 16 previous, 16 retired and 8 settled ones.
const LISTS_MAX: usize = 64;

/// An encoded list of partitions, each with the root hash of a member's digest for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Roots<'a>(pub(super) &'a [u8]);

impl<'a> Roots<'a> {
    /// Bytes of one entry.
    pub const ENTRY_BYTES: usize = 10;

    /// Appends an entry to what [`Roots::over`] reads.
    pub fn push(out: &mut Vec<u8>, partition: u16, root: u64) {
        out.extend_from_slice(&partition.to_le_bytes());
        push_u64(out, root);
    }

    /// Wraps encoded entries, ignoring an incomplete one at the end.
    #[must_use]
    pub fn over(bytes: &'a [u8]) -> Self {
        Self(&bytes[..bytes.len() - bytes.len() % Self::ENTRY_BYTES])
    }

    /// Each partition with its digest root.
    pub fn iter(self) -> impl Iterator<Item = (u16, u64)> + 'a {
        self.0.chunks_exact(Self::ENTRY_BYTES).filter_map(|entry| {
            let mut reader = Reader(entry);
            Some((reader.u16()?, reader.u64()?))
        })
    }
}

/// The member lists of the current layout and of earlier ones. The first is encoded in full, and the others as
/// additions and removals relative to it, so that a hundred members fit one packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemberLists<'a>(pub(super) &'a [u8]);

impl<'a> MemberLists<'a> {
    /// Appends lists, each in rising order, to what [`MemberLists::over`] reads.
    pub fn push<'l>(out: &mut Vec<u8>, first: &[MemberId], others: impl Iterator<Item = &'l [MemberId]>) {
        push_members(out, first.iter());
        for other in others {
            push_members(out, other.iter().filter(|id| first.binary_search(id).is_err()));
            push_members(out, first.iter().filter(|id| other.binary_search(id).is_err()));
        }
    }

    /// The lists in these bytes.
    #[must_use]
    pub fn over(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Decodes the lists, the current layout first. Malformed trailing bytes are ignored.
    #[must_use]
    pub fn to_vecs(self) -> Vec<Vec<MemberId>> {
        let mut reader = Reader(self.0);
        let Some(first) = reader.members() else { return Vec::new() };
        let mut lists = vec![first];
        while lists.len() < LISTS_MAX
            && let Some((added, missing)) = reader.members().zip(reader.members())
        {
            let mut list: Vec<MemberId> =
                lists[0].iter().filter(|id| !missing.contains(id)).copied().collect();
            list.extend(added);
            list.compact_sort();
            lists.push(list);
        }
        lists
    }
}
