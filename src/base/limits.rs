//! Batch sizes of repair and hinted handoff.
//!
//! Work above one of these limits continues in the next batch; none may change a result. The two switches at the end
//! turn off a safeguard, so that a scenario can test the one behind it. They are values rather than
//! constants so that the simulator can shrink them until its few keys exceed them.
//!
//! No test exceeds these bounds, which are constants elsewhere: strict mode's batches of proposals, assignments and
//! copies, and its freeze timeouts; the outbox; the total of queued bulk requests;
//! and the counters for proxied clients.

/// The limits of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Keys or records in one bulk response.
    pub entries_per_page: usize,
    /// Key ranges in one request for a listing.
    pub ranges_per_request: usize,
    /// Keys in one request for records.
    pub records_per_request: usize,
    /// Partitions in one pull.
    pub partitions_per_pull: usize,
    /// Members from which partitions are pulled at the same time.
    pub pulls: usize,
    /// Partition digests in one datagram.
    pub roots_per_message: usize,
    /// Datagrams of partition digests per controller tick.
    pub compares_per_tick: usize,
    /// Unacknowledged hints for one member. Large values and large clusters get fewer.
    pub hints_in_flight: usize,
    /// A transfer that would list at least this many keys first copies the recent changes.
    pub long_listing: usize,
    /// Handoff acknowledgements that wait for an fsync. Further ones are dropped, and the peer asks again.
    pub claims_waiting: usize,
    /// Records of an outdated data directory that are examined per controller tick.
    pub discards_per_tick: usize,
    /// Records of handed-off partitions that are freed per controller tick.
    pub drops_per_tick: usize,
    /// Members times partitions: the work that the controller does on a partition table without a break.
    pub bids_per_slice: usize,
    /// In a larger cluster, most pairs of members rarely talk. They sample acknowledgements and liveness checks.
    pub small_cluster_max: usize,
    /// If not 0, the node switches between witnesses and chains at this interval, whatever its load and RTTs.
    pub switch_paths_ms: u64,
    /// With `backups`, the length at which a segment is closed, unless the memory allows only shorter ones.
    pub segment_bytes_max: usize,
    /// If not, the node drops each receipt at once, and logs its state like a directory that has none.
    pub keeps_receipts: bool,
    /// If not, the node looks for no relay across a cut link.
    pub uses_relays: bool,
}

impl Limits {
    /// The limits of a real node.
    pub const DEFAULT: Self = Self {
        entries_per_page: 8_192,
        ranges_per_request: 1_024,
        records_per_request: 512,
        partitions_per_pull: 32,
        pulls: 4,
        roots_per_message: 120,
        compares_per_tick: 48,
        hints_in_flight: 512,
        long_listing: 1_024,
        claims_waiting: 16_384,
        discards_per_tick: 32_768,
        drops_per_tick: 32_768,
        bids_per_slice: 32_768,
        small_cluster_max: 16,
        switch_paths_ms: 0,
        segment_bytes_max: 8 << 20,
        keeps_receipts: true,
        uses_relays: true,
    };
}
