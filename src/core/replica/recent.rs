//! The first pass of a returning node's transfer: only the records from a version time on.
//!
//! Scattered writes make most digest leaves differ, and a listing of those would grow with the stored keys.
//!
//! Invariant: this pass proves nothing. The transfer then starts again with new digests, so a wrong time costs only speed.

use super::Replica;
use violet_base::time::{Duration, Instant};
use violet_store::storage::digest::LEAVES;
use violet_wire::bulk::paging::PageRequest;

/// The first byte of the request, which the time and a [`PageRequest`] follow.
const RECENT: u8 = 42;
/// The pass starts this much before the absence, to cover reordered writes. A longer margin would copy the last writes
/// before the absence again, and the digests find the rest.
const MARGIN: Duration = Duration::from_millis(10);
/// Above this average record size, keys are listed first, because the node may have many of the values.
const STREAMED_RECORD_BYTES_MAX: usize = 512;

/// A transfer pass over the records from the version time `since` on.
#[derive(Clone, Copy, Debug)]
pub struct RecentPass {
    since: u64,
    /// Whether to fetch the records without listing their keys.
    pub with_values: bool,
}

impl RecentPass {
    /// The pass that precedes a listing of these partitions and leaves, if that would be long. The copies were current until
    /// this cluster time.
    #[must_use]
    pub fn before_listing(
        replica: &Replica,
        ranges: impl Iterator<Item = (u16, u32)>,
        current_until: Instant,
    ) -> Option<Self> {
        let (mut listed, mut records, mut bytes) = (0, 0, 0);
        for (partition, leaves) in ranges {
            let size = replica.size(partition);
            listed += size.records * leaves.count_ones() as usize / LEAVES;
            (records, bytes) = (records + size.records, bytes + size.live_bytes);
        }
        let is_long = 0 < records && replica.journal.limits().long_listing <= listed;
        is_long.then(|| Self {
            since: (current_until - MARGIN).as_nanos(),
            with_values: bytes / records <= STREAMED_RECORD_BYTES_MAX && replica.tiered().is_none(),
        })
    }
}

/// Encodes the request for a page, in this pass or a full one.
#[must_use]
pub fn encode(pass: Option<RecentPass>, page: &PageRequest) -> Vec<u8> {
    match pass {
        Some(pass) => [&[RECENT][..], &pass.since.to_le_bytes(), &page.encode()].concat(),
        None => page.encode(),
    }
}

/// The oldest version time that a request wants, and its page; `None` for another kind of request.
pub(super) fn decode(request: &[u8]) -> Option<(u64, PageRequest)> {
    let (since, page) = match request {
        [RECENT, rest @ ..] => rest.split_first_chunk()?,
        _ => (&[0; 8], request),
    };
    Some((u64::from_le_bytes(*since), PageRequest::decode(page)?))
}
