//! The page size of scans. A large page is a burst of up to 40 datagrams, so each timeout halves it, also for the retry.

use std::time::Duration;

use super::Engine;
use crate::prepared::Kind;
use crate::wire::scan::{PAGE_BYTES_MAX, PAGE_BYTES_MIN, Query};

/// Pages have their full size again after this long without a timeout.
const REDUCED_FOR: Duration = Duration::from_secs(30);

/// The size after the last timeout, and until when it applies.
#[derive(Debug, Default)]
pub(super) struct PageSize {
    reduced: u16,
    until: Duration,
}

impl PageSize {
    fn bytes(&self, now: Duration) -> u16 {
        if now < self.until { self.reduced } else { PAGE_BYTES_MAX }
    }

    pub(super) fn on_timeout(&mut self, now: Duration) {
        *self = Self { reduced: (self.bytes(now) / 2).max(PAGE_BYTES_MIN), until: now + REDUCED_FOR };
    }
}

impl Engine {
    /// Writes the current page size into a scan's request.
    #[inline]
    pub(super) fn size_page(&mut self, now: Duration, index: usize) {
        let (slot, format) = (&mut self.slots[index], self.options.format);
        let Kind::Scan { wants_report } = slot.kind else { return };
        let old = std::mem::take(&mut slot.datagram);
        let query = Query::decode(format, &old).expect("the engine has encoded it");
        let query = Query { page_bytes: self.page_size.bytes(now), ..query };
        let encode = if wants_report { Query::encode_for_report } else { Query::encode };
        encode(&query, format, slot.id, &mut slot.datagram);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_halve_a_page_for_a_while() {
        let (mut size, now) = (PageSize::default(), Duration::from_secs(1));
        let sizes = [(); 5].map(|()| (size.bytes(now), size.on_timeout(now)).0);
        assert_eq!(sizes, [49_152, 24_576, 12_288, 7_680, 7_680]);
        assert_eq!(size.bytes(now + REDUCED_FOR), PAGE_BYTES_MAX);
    }
}
