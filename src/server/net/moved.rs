//! The counts that receive and send calls return.

use violet_base::metrics::Metric;
use violet_core::outbox::Outbox;

/// The result of a receive call, apart from its datagrams.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Intake {
    /// Whether more datagrams may be waiting.
    pub(crate) more: bool,
    /// Datagrams that the socket has lost since it was opened, if the kernel said so.
    pub(crate) dropped: Option<u32>,
}

/// The datagrams and bytes that were sent, and the datagrams that failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sent {
    pub(crate) datagrams: u64,
    pub(crate) bytes: u64,
    pub(crate) failed: u64,
}

impl Sent {
    pub(crate) fn count(self, outbox: &Outbox) {
        outbox.count_many(Metric::SendDatagrams, self.datagrams);
        outbox.count_many(Metric::SendBytes, self.bytes);
        outbox.count_many(Metric::SendsFailed, self.failed);
    }
}

impl std::ops::AddAssign for Sent {
    fn add_assign(&mut self, other: Self) {
        self.datagrams += other.datagrams;
        self.bytes += other.bytes;
        self.failed += other.failed;
    }
}
