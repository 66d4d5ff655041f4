//! The sizes of a log. They are part of its format, so a log can be read only with the geometry that wrote it.
//!
//! A server always uses [`Geometry::STANDARD`]. Only logs on simulated disks have another one.

/// Bytes of a server's segment, and of the file that it is in. No geometry has larger segments.
pub const SEGMENT_BYTES: usize = 8 << 20;

/// The segment size of a log, and the sizes that follow from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Geometry {
    segment_bytes: usize,
    log_bytes_min: usize,
}

impl Geometry {
    /// That of every data directory.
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

    /// The bytes of the log after which a request of another member or of a snapshot reads no further batch.
    pub(super) const fn request_read_bytes_max(self) -> usize {
        self.segment_bytes / 4
    }

    /// A batch is not split at the end of a segment, so this much of a segment may stay empty.
    pub(super) const fn batch_bytes_max(self) -> usize {
        self.segment_bytes / 32
    }

    /// The log may always be as long as this.
    pub(super) const fn log_bytes_min(self) -> usize {
        self.log_bytes_min
    }

    /// The place of a byte in the log: segments are numbered from 1, and follow each other without a gap.
    pub(super) const fn position(self, segment: u64, at: usize) -> u64 {
        segment * self.segment_bytes as u64 + at as u64
    }
}

impl Default for Geometry {
    fn default() -> Self {
        Self::STANDARD
    }
}
