//! Flow control for the socket's receive buffer: all replies in flight must fit, even if the caller does not poll.
//!
//! Linux charges a datagram for its whole allocation, 2,304 bytes for a payload of 1,232, and releases up to a quarter of
//! the buffer late. The estimates here include both.

use crate::wire::batch::{self, OVERHEAD_BYTES_MAX};

/// About what the kernel charges a socket buffer per datagram, beyond the payload.
pub(super) const DATAGRAM_OVERHEAD_BYTES: usize = 1_024;
/// The highest ratio of charge to payload, reached by replies that fill half a datagram.
const INFLATION_MAX: usize = 6;

#[derive(Debug)]
pub(super) struct ReceiveBuffer {
    capacity: usize,
    reserved: usize,
    /// The buffer space needed by the last flight that did not fit. Smaller flights wait too, so that they cannot starve
    /// it.
    awaited: usize,
}

impl ReceiveBuffer {
    pub(super) fn new() -> Self {
        Self { capacity: usize::MAX, reserved: 0, awaited: 0 }
    }

    pub(super) fn resize(&mut self, capacity: usize) {
        self.capacity = capacity;
    }

    /// The most reply bytes that one batch may request.
    pub(super) fn batch_bytes_max(&self) -> usize {
        batch::BYTES_MAX.min(self.capacity / INFLATION_MAX)
    }

    /// Whether the flight that was last turned away still does not fit. A lone flight always does.
    pub(super) fn is_full(&self) -> bool {
        0 < self.reserved && self.capacity < self.reserved + self.awaited
    }

    /// Reserves room for a flight's replies. Returns whether there was enough.
    pub(super) fn reserve(&mut self, charge: usize) -> bool {
        self.awaited = charge;
        let fits = !self.is_full();
        if fits {
            (self.reserved, self.awaited) = (self.reserved + charge, 0);
        }
        fits
    }

    pub(super) fn release(&mut self, charge: usize) {
        self.reserved -= charge;
    }
}

/// The buffer space for `count` replies of `bytes` in total, which a node packs into datagrams of `datagram_bytes`.
pub(super) fn charge(count: usize, bytes: usize, datagram_bytes: usize) -> usize {
    let each = bytes.div_ceil(count);
    let datagrams = count.div_ceil(((datagram_bytes - OVERHEAD_BYTES_MAX) / each).max(1));
    let size = if datagrams == 1 { bytes } else { each.max(datagram_bytes).min(bytes) };
    datagrams * (size + size * 3 / 4 + DATAGRAM_OVERHEAD_BYTES)
}
