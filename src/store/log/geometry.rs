//! The sizes of a log. They are part of its format, so a log can be read only with the geometry that wrote it.
//!
//! A server always uses [`Geometry::STANDARD`]. Only logs on simulated disks have another one.

/// The size of a server's segments and slot files. No geometry has larger segments.
pub const SEGMENT_BYTES: usize = 8 << 20;

/// The segment size of a log, and the sizes that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    segment_bytes: usize,
    log_bytes_min: usize,
}

impl Geometry {
    /// The geometry of every real data directory.
    pub const STANDARD: Self = Self { segment_bytes: SEGMENT_BYTES, log_bytes_min: 64 << 20 };
    /// For tests, which then roll over and reuse slots often.
    pub const SMALL: Self = Self { segment_bytes: 512 << 10, log_bytes_min: 1 << 20 };
    /// For the fuzzer, which reads several segments for every input.
    pub const TINY: Self = Self { segment_bytes: 64 << 10, ..Self::STANDARD };

    /// Bytes of a segment, and of its slot.
    #[must_use]
    pub const fn segment_bytes(self) -> usize {
        self.segment_bytes
    }

    /// The most bytes in one read of the scrub.
    pub(super) const fn scrub_read_bytes(self) -> usize {
        self.segment_bytes / 32
    }

    /// How many bytes of the log one request of a member may read. The batch that reaches the limit is
    /// read whole.
    pub(super) const fn request_read_bytes_max(self) -> usize {
        self.segment_bytes / 4
    }

    /// The size at which a batch takes no more entries. Batches do not span segments, so this much of a segment may
    /// stay empty.
    pub(super) const fn batch_bytes_max(self) -> usize {
        self.segment_bytes / 32
    }

    /// The size that the log may reach before its length triggers compaction, however little data is live.
    pub(super) const fn log_bytes_min(self) -> usize {
        self.log_bytes_min
    }

    /// The position in the log of offset `at` of a segment. Segments are numbered consecutively from 1.
    pub(super) const fn position(self, segment: u64, at: usize) -> u64 {
        segment * self.segment_bytes as u64 + at as u64
    }
}

impl Default for Geometry {
    fn default() -> Self {
        Self::STANDARD
    }
}
