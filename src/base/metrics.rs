//! Per-thread sharded counters, declared in one table of name, unit and description.
//!
//! Each thread writes its own [`Sheet`] without contention, and [`Metrics::total`] sums them. Invariant (the *loss
//! ledger*): every request received from a client or peer is answered, forwarded, in flight, or counted under exactly
//! one drop reason. See "Request accounting" in docs/internals/architecture.md.

pub mod times;
pub mod traffic;

use crate::sync::Mutex;
use crate::time::Instant;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use times::{Timer, Times};

macro_rules! metrics {
    ($( $group:ident { $( $variant:ident $name:literal $unit:literal $doc:literal )* } )*) => {
        /// What is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(usize)]
        pub enum Metric { $( $( #[doc = $doc] $variant, )* )* }

        impl Metric {
            /// Every metric, in the order of this file.
            pub const ALL: &'static [Self] = &[ $( $( Self::$variant, )* )* ];

            /// The name under which it is exposed.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $( $( Self::$variant => $name, )* )* }
            }

            /// What one count means.
            #[must_use]
            pub const fn unit(self) -> &'static str {
                match self { $( $( Self::$variant => $unit, )* )* }
            }

            /// One sentence.
            #[must_use]
            pub const fn doc(self) -> &'static str {
                match self { $( $( Self::$variant => $doc, )* )* }
            }

            /// The group that the metric is listed in.
            #[must_use]
            pub const fn group(self) -> Group {
                match self { $( $( Self::$variant => Group::$group, )* )* }
            }
        }
    };
}

/// A metric's role in request accounting (the loss ledger).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Requests that entered: the left side of the loss ledger.
    Entered,
    /// Requests that were answered or passed on: right side of the ledger.
    Settled,
    /// Requests that were dropped, by reason: right side of the ledger.
    Lost,
    /// Datagrams between members that were dropped, by reason.
    PeerLost,
    /// Everything else.
    Other,
}

metrics! {
    Entered {
        ClientDatagrams "client_datagrams" "datagrams" "Datagrams received, excluding peer frames."
        BatchedRequests "batched_requests" "requests" "Requests received in batches."
        InternalRequests "internal_requests" "requests" "Requests of memcached connections, with their retries, and refreshes."
        ForwardsReceived "forwards_received" "requests" "Requests received from another member's front end."
    }
    Settled {
        Answered "answered" "requests" "Requests answered by this node, errors included."
        Forwarded "forwarded" "requests" "Requests forwarded to another member."
        RequestPieces "request_pieces" "datagrams" "Pieces of a batch, other than the one that completed it."
        Delegated "delegated" "requests" "Reads that another member answered directly."
    }
    Lost {
        DroppedTooShort "dropped_too_short" "datagrams" "Datagrams shorter than the smallest request."
        DroppedChecksum "dropped_checksum" "datagrams" "Envelopes with a wrong checksum."
        DroppedNotProtobuf "dropped_not_protobuf" "datagrams" "Non-protobuf datagrams received on a protobuf-only port."
        DroppedTruncated "dropped_truncated" "datagrams" "Datagrams longer than the receive buffer."
        DroppedOld "dropped_old" "requests" "Requests queued for longer than patience-ms."
        DroppedFromMember "dropped_from_member" "datagrams" "Non-frame datagrams from a member's address, dropped to prevent reply loops."
        DroppedAddress "dropped_address" "requests" "Requests with an invalid source address."
        DroppedFenced "dropped_fenced" "requests" "Requests received while this node was fenced after a pause."
        DroppedDuplicate "dropped_duplicate" "requests" "Retries of a request that is still in flight, or that its client session has acknowledged."
        DroppedUnavailable "dropped_unavailable" "requests" "Reads and writes that too few members answered in time."
        DroppedHops "dropped_hops" "requests" "Requests that exceeded the hop limit because members disagree on placement."
        DroppedPanic "dropped_panic" "requests" "Requests dropped by a panic, which indicates a bug."
        DroppedEcho "dropped_echo" "datagrams" "Error replies of this node that were echoed back and would have read as WIPEOUT or SHUTDOWN."
        DroppedReplayed "dropped_replayed" "requests" "Authentic requests that were replayed, duplicated or delayed, or whose cookie predates this node's start."
        RefusedAdmin "refused_admin" "requests" "WIPEOUT, SHUTDOWN and Leave requests refused by admin-commands. A tool with the cluster key causes one before it authenticates."
        RefusedNotAllowed "refused_not_allowed" "requests" "Requests from outside allow-clients."
        RefusedNoKey "refused_no_key" "requests" "Requests without the MAC that client-key-file requires. A client with the key causes some whenever it needs a cookie."
        RefusedWrongCluster "refused_wrong_cluster" "requests" "Requests tagged for another cluster, whose client learned this address from a former member."
        RefusedWrongKey "refused_wrong_key" "requests" "Requests with a MAC that matches no key of this node."
        RefusedPlaintext "refused_plaintext" "requests" "Unencrypted requests refused by client-encryption=require."
        RefusedUnverified "refused_unverified" "requests" "Batches and other extension commands that verify-source answered with a cookie."
        ShedFull "shed_full" "datagrams" "Datagrams shed because the job channel was full."
        ShedPending "shed_pending" "requests" "Requests shed because pending-max operations were in flight, or by the reply cache."
        ShedDelay "shed_delay" "requests" "Requests shed because the queue delay stayed above 200 ms."
        ShedDisk "shed_disk" "requests" "Requests shed because the log write queue was full."
        ShedColdReads "shed_cold_reads" "requests" "Requests shed because too many were waiting for a value on disk."
        DroppedColdReads "dropped_cold_reads" "requests" "Requests whose value could not be read from the disk in time."
        ShedPeerFull "shed_peer_full" "requests" "Requests shed because too many operations or bytes were waiting for one member."
    }
    PeerLost {
        PeerForged "peer_forged" "frames" "Frames that do not decrypt."
        PeerPlaintext "peer_plaintext" "frames" "Unencrypted frames, which are always refused."
        PeerMisaddressed "peer_misaddressed" "frames" "Encrypted frames that were not made for this start of the node: replays, and the first frames of a member that has not heard from it."
        PeerMalformed "peer_malformed" "frames" "Authentic frames that cannot be decoded."
        PeerReplayed "peer_replayed" "frames" "Frames seen before, or too far out of order."
        PeerStale "peer_stale" "frames" "Frames in flight for longer than stale-after-ms."
        PeerUnknown "peer_unknown" "frames" "Authenticated frames from a non-member or an earlier incarnation of a member."
        PeerFenced "peer_fenced" "frames" "Frames received while this node was fenced after a pause."
        PeerUnexpected "peer_unexpected" "frames" "Acknowledgements for operations that had already finished."
        PeerIncomplete "peer_incomplete" "frames" "Fragmented frames that lost too many fragments to be reassembled."
        PeerShed "peer_shed" "frames" "Frames shed because the job channel was full."
        PeerShedDisk "peer_shed_disk" "frames" "Replica writes, hints and read repairs skipped because the disk is too slow, full or missing."
        GossipRejected "gossip_rejected" "frames" "Membership frames that could not be used."
    }
    Other {
        PeerDatagrams "peer_datagrams" "frames" "Frames received from members on the peer lane."
        GossipDatagrams "gossip_datagrams" "frames" "Frames received on the gossip lane."
        RequestsPut "requests_put" "requests" "PUT requests decoded from clients."
        RequestsGet "requests_get" "requests" "GET requests decoded from clients."
        RequestsRemove "requests_remove" "requests" "REMOVE requests decoded from clients."
        RequestsOther "requests_other" "requests" "Other requests decoded from clients."
        ReadHits "read_hits" "requests" "Reads of any client that found their key. One node counts each."
        ReadMisses "read_misses" "requests" "Reads of any client that did not find their key. One node counts each."
        RepliesRepeated "replies_repeated" "requests" "Retries answered from the reply cache."
        RepliesProxied "replies_proxied" "replies" "Replies sent through the front end instead of directly to the client."
        RepliesForeign "replies_foreign" "replies" "Replies from other members that this node relayed to a client."
        RepliesWithheld "replies_withheld" "replies" "Replies that verify-source dropped or replaced by a cookie, because the request did not pay for them."
        AdminCommands "admin_commands" "requests" "WIPEOUT, SHUTDOWN and Leave requests that were accepted."
        RepliesEarly "replies_early" "replies" "PUTs and sets acknowledged on the fast path, once enough replicas had witnessed them."
        WritePathSwitches "write_path_switches" "switches" "Changes between witnessed and chained writes to members that are 2 to 25 ms away, as the CPU became busy or idle."
        RefusedPrivilege "refused_privilege" "requests" "Requests that a read-only or backup credential does not permit."
        ClientEncrypted "client_encrypted" "datagrams" "Encrypted client datagrams that were accepted."
        ClientUnencrypted "client_unencrypted" "requests" "Datagrams and streams that were accepted with a key but without encryption. It must stay constant before client-encryption=require."
        RefusedSpace "refused_space" "requests" "Writes refused for lack of memory or disk space."
        RefusedReadOnly "refused_read_only" "requests" "PUTs and REMOVEs refused because the log cannot be written; also counted in refused_space."
        RefusedMinority "refused_minority" "requests" "Item commands, scans and flushes refused because this node reaches no quorum, or only absent members have the key."
        WritesCoordinated "writes_coordinated" "requests" "PUTs and REMOVEs that this node coordinated."
        GroupedRequests "grouped_requests" "requests" "Requests of batches and memcached pipelines that were executed together. The others took the slower single-request path."
        UngroupedNode "ungrouped_node" "requests" "Batched writes that ran alone because this node was nearly full, overloaded, syncing or stopping, the layout was changing, or batch-execution is split."
        UngroupedReplica "ungrouped_replica" "requests" "Batched writes that ran alone because another holder was nearly full, congested, distant or just back."
        UngroupedFailover "ungrouped_failover" "requests" "Batched writes that ran alone because their partition had just changed its coordinator."
        UngroupedSize "ungrouped_size" "requests" "Batched writes that were too large for a group."
        UngroupedRetry "ungrouped_retry" "requests" "Batched writes that ran alone because they were retries, or were paced."
        UngroupedKey "ungrouped_key" "requests" "Batched writes that ran alone because their key was absent, on disk, followed, a set of siblings or still being written."
        GroupsSplit "groups_split" "batches" "Batches whose writes continued one by one, because a replica was late or refused one."
        ReadsUngrouped "reads_ungrouped" "requests" "Grouped reads that started again alone, because a replica was late, disagreed, or had a large or cold value."
        GroupedForwards "grouped_forwards" "requests" "Writes that were forwarded together with others; also counted in forwarded."
        WritesPaced "writes_paced" "requests" "Writes shed because they exceeded the rate that the memory for completion records or counter results sustains; also counted in shed_pending."
        WritesDelayed "writes_delayed" "times" "Times that a connection held a write for a full link, or the head of a strict chain to pace its completion records."
        CompletionsExpired "completions_expired" "records" "Completion records that have left the reply cache because their reply window had passed."
        CompletionsDropped "completions_dropped" "records" "Completion records of replicated writes that did not fit in the reply cache."
        WritesApplied "writes_applied" "writes" "Replicated writes applied here for other coordinators."
        Handovers "handovers" "partitions" "Partitions whose coordination this node has taken over."
        WritesInDoubt "writes_in_doubt" "writes" "Conditions and deletes for which this coordinator first read the other holders, after a failover or because its copy has a gap."
        RecordsFetched "records_fetched" "records" "Newer records that this node fetched before it evaluated or replayed a write."
        WritesOvertaken "writes_overtaken" "writes" "Delayed writes of an earlier coordinator, dropped because its successor had already read here."
        ReadsHedged "reads_hedged" "requests" "Reads sent to a second replica because the first was late."
        Reconfigurations "reconfigurations" "times" "Configurations of the item guard that were decided on this node's proposal."
        ConfigurationMessages "configuration_messages" "messages" "Messages that this node sent for the item guard's leases, votes and surveys."
        Bundles "bundles" "frames" "Frames that carried several messages."
        PiecedBatches "pieced_batches" "batches" "Batches that arrived in several pieces."
        PiecesAbandoned "pieces_abandoned" "batches" "Batches whose remaining pieces did not arrive in time or found no memory."
        FramesRelayed "frames_relayed" "frames" "Frames that this node passed on between the ends of a cut link."
        FramesCut "frames_cut" "frames" "Frames sent as fragments."
        FramesMended "frames_mended" "frames" "Frames reassembled from parity after a fragment was lost."
        Retransmissions "retransmissions" "frames" "Reads, writes and deduplication queries resent to a member after a missing or inconclusive reply. Excludes background repair."
        ForwardsResent "forwards_resent" "frames" "Forwarded requests and relayed replies resent over a link with packet loss. They also count as retransmissions."
        HedgesRefused "hedges_refused" "requests" "Hedged reads skipped because the hedging budget was exhausted."
        ColdReads "cold_reads" "values" "Values read from the disk for requests, with values=disk."
        ColdReadsFailed "cold_reads_failed" "values" "Values that the disk did not return intact. The node asks the other replicas for them."
        ScanPages "scan_pages" "pages" "Pages of scans that this node returned to clients."
        ScanSurveys "scan_surveys" "surveys" "Times that this node asked the members about their copies for a scan. Each takes one RTT."
        ScansFailed "scans_failed" "requests" "Scans that failed because some keys may be on no reachable node."
        ReadsServed "reads_served" "requests" "Reads served here for other front ends."
        HintsInherited "hints_inherited" "hints" "Hints for a departed member whose data is handed off to the new replicas."
        Compares "compares" "partitions" "Partitions compared with another replica by anti-entropy."
        RepairPulls "repair_pulls" "pulls" "Partition transfers or repairs started."
        RepairPullsFailed "repair_pulls_failed" "pulls" "Partition transfers or repairs that failed and will be retried."
        RepairRecords "repair_records" "records" "Missing or outdated records copied from another replica."
        ValuesPruned "values_pruned" "records" "Values dropped after an absence, because other members had deleted or replaced them."
        RetentionRefused "retention_refused" "records" "Keys that did not fit into the table of retained tombstones, so that an absent member can bring them back."
        ReadRepairs "read_repairs" "records" "Records sent by read repair."
        ReadRepairsSkipped "read_repairs_skipped" "records" "Read repairs left to anti-entropy because the repair budget was exhausted."
        PartitionsForgotten "partitions_forgotten" "partitions" "Partitions dropped after handoff to all their new replicas."
        PartitionsRestartedEmpty "partitions_restarted_empty" "partitions" "Partitions whose keys no running member had when this node restarted empty."
        HintsKept "hints_kept" "hints" "Hints stored for an unavailable replica."
        HintsDelivered "hints_delivered" "hints" "Hints acknowledged by their target replica."
        HintsDropped "hints_dropped" "hints" "Hints dropped because they expired or the hint table was full."
        Rejoins "rejoins" "times" "Times this node reconnected after being partitioned from most members."
        RequestsHeld "requests_held" "requests" "Requests delayed while this node checked whether it was still partitioned."
        Fences "fences" "times" "Times this node fenced itself after a pause."
        ThreadStalls "thread_stalls" "times" "Times one thread spent more than fence-after-ms in a handler while the others ran."
        RequestsRestarted "requests_restarted" "requests" "Requests that started again because their thread stalled, or the cluster changed, while they ran."
        WritesMissed "writes_missed" "writes" "Writes that did not arrive in time, so their coordinator fenced the partition on this node."
        CommitQueued "commit_queued" "datagrams" "Replies and frames that waited for an fsync, with durability=sync."
        CommitQueueDropped "commit_queue_dropped" "datagrams" "Replies and frames dropped because too many were waiting for an fsync or for backup nodes."
        FenceMillis "fence_millis" "ms" "Time spent fenced or catching up."
        StartedWithout "started_without" "times" "Times this node started serving before all previous members had returned."
        MembersLost "members_lost" "times" "Times gossip changed a member's state from alive to down."
        ViewsPublished "views_published" "views" "Cluster views published by the controller."
        LayoutChanges "layout_changes" "changes" "Changes of the layout register that this node has applied, with consistency=strict."
        StrictBundles "strict_bundles" "bundles" "Times that strict mode sent a member several writes, requests or other messages together."
        StrictGroupedReads "strict_grouped_reads" "requests" "Strict reads that shared an epoch check. The others visited each member of their chain."
        LogAnchors "log_anchors" "segments" "Heads of this node's log that the layout register had to name: the first one, and one after each failed backup."
        LogsEnded "logs_ended" "times" "Times this node was declared dead while it ran, and dropped its data, in RAMCloud mode."
        PartitionsRecovered "partitions_recovered" "partitions" "Partitions that this node has replayed from a dead log and claimed."
        RecoveredBytes "recovered_bytes" "bytes" "Entries of dead logs that this node has replayed."
        SegmentsDamaged "segments_damaged" "segments" "Copies of other members' segments that this node has found damaged or missing."
        SegmentScrubBytes "segment_scrub_bytes" "bytes" "Bytes of other members' segments that the scrub has verified."
        SegmentsRereplicated "segments_rereplicated" "segments" "Copies of this node's segments that were made to replace lost ones."
        Ejected "stood_aside" "times" "Times this node took itself out of service because it was slow or impaired."
        ProbesSent "probes_sent" "frames" "Probes sent to slow members."
        PeerSuspicions "peer_suspicions" "times" "Times an unresponsive member was bypassed before gossip declared it down."
        ItemsExpired "items_expired" "items" "Expired items that the background sweep has deleted."
        RecordsEvicted "records_evicted" "records" "Records dropped by when-full=evict or flush_all."
        ItemsRefreshed "items_refreshed" "items" "Old records that a hit has written again, so that they are evicted later."
        FramesStreamed "frames_streamed" "frames" "Messages with a value that were queued for a member's TCP stream."
        StreamDropped "stream_dropped" "messages" "Messages that this node dropped before sending them: they had expired, the queue was full or the connection had failed."
        StreamFailures "stream_failures" "connections" "TCP streams to members that could not be opened or stopped making progress."
        ResendsAvoided "resends_avoided" "messages" "Values that were not sent again, because a copy was still queued or in flight."
        ResendsDelayed "resends_delayed" "messages" "Retries that waited for the node's retry budget or a link's window."
        ControlResends "control_resends" "messages" "Control requests and hints that were sent to a member again."
        LargeRepliesDropped "large_replies_dropped" "replies" "Replies with a large value that were dropped because too many waited to be sent. Their reads are retried."
        StreamsAccepted "streams_accepted" "connections" "TCP streams of native clients that were accepted."
        StreamsRefused "streams_refused" "connections" "TCP streams of native clients that were refused by access control, or because too many were busy."
        StreamsDisplaced "streams_displaced" "connections" "Unproven or idle streams that were closed to make room for a new connection."
        TlsHandshakes "tls_handshakes" "connections" "TLS handshakes completed on the memcached and admin ports."
        TlsFailed "tls_failed" "connections" "Memcached and admin connections closed because of a failed handshake or an invalid TLS record."
        TlsUnfinished "tls_unfinished" "connections" "Memcached and admin connections closed because their handshake took too long, or too many were in progress."
        TlsPlaintext "tls_plaintext" "connections" "Plaintext connections refused by memcached-tls=require or admin-tls=require."
        MemcachedAuthFailed "memcached_auth_failed" "commands" "Memcached logins with a wrong password, and commands before a login."
        MemcachedAuthUnfinished "memcached_auth_unfinished" "connections" "Memcached connections closed because their login took too long, or another client needed their place."
        CredentialReloads "credential_reloads" "times" "Times that changed TLS files or memcached auth files were applied."
        CredentialReloadsFailed "credential_reloads_failed" "times" "Times that changed TLS files or memcached auth files were unusable, in whole or in part."
        MemcachedAccepted "memcached_accepted" "connections" "Connections accepted on the memcached port."
        MemcachedRefused "memcached_refused" "connections" "Memcached connections refused by allow-clients or memcached-connections."
        MemcachedJobsQueued "memcached_jobs_queued" "jobs" "Groups of memcached connections and client streams handed to the workers."
        MemcachedJobsFetched "memcached_jobs_fetched" "jobs" "Groups of memcached connections and client streams that a worker polled itself."
        MemcachedStalled "memcached_stalled" "connections" "Memcached connections and client streams closed because they held buffers without progress while others needed them."
        MemcachedInvalid "memcached_invalid" "commands" "Memcached commands that were unknown, malformed or too large."
        MemcachedHits "memcached_hits" "keys" "Keys that memcached clients of this node have read and found."
        MemcachedMisses "memcached_misses" "keys" "Keys that memcached clients of this node have read and not found."
        MemcachedSets "memcached_sets" "commands" "Memcached storage commands without a CAS token."
        MemcachedCasHits "memcached_cas_hits" "commands" "Memcached compare-and-sets that stored their value."
        MemcachedCasMisses "memcached_cas_misses" "commands" "Memcached compare-and-sets of a missing key."
        MemcachedCasConflicts "memcached_cas_conflicts" "commands" "Memcached compare-and-sets that found another token."
        MemcachedDeleteHits "memcached_delete_hits" "commands" "Memcached deletes that succeeded."
        MemcachedDeleteMisses "memcached_delete_misses" "commands" "Memcached deletes of a missing key."
        MemcachedTouchHits "memcached_touch_hits" "commands" "Memcached touches that succeeded."
        MemcachedTouchMisses "memcached_touch_misses" "commands" "Memcached touches of a missing key."
        MemcachedIncrementHits "memcached_increment_hits" "commands" "Memcached increments that succeeded."
        MemcachedIncrementMisses "memcached_increment_misses" "commands" "Memcached increments of a missing key."
        MemcachedDecrementHits "memcached_decrement_hits" "commands" "Memcached decrements that succeeded."
        MemcachedDecrementMisses "memcached_decrement_misses" "commands" "Memcached decrements of a missing key."
        MemcachedFlushes "memcached_flushes" "commands" "Permitted flush_all commands of memcached clients of this node."
        MemcachedMerged "memcached_merged" "commands" "Sets and increments that were merged into an earlier one for the same key."
        MemcachedTimeouts "memcached_timeouts" "commands" "Commands of memcached connections and client streams that the cluster did not answer in time."
        Panics "panics" "jobs" "Jobs that panicked, which indicates a bug."
        BatchesInline "batches_inline" "batches" "Receive batches processed by the listener itself."
        BatchesQueued "batches_queued" "batches" "Receive batches handed to the workers."
        BatchesFetched "batches_fetched" "batches" "Receive batches that a worker received itself, with worker-receive=on."
        JobsSplit "jobs_split" "jobs" "Parts of its job that a worker passed on to idle workers."
        BulkAccepted "bulk_accepted" "connections" "Inbound bulk connections accepted."
        BulkRefusedFull "bulk_refused_full" "connections" "Connections to the service port that were refused or displaced at a connection limit."
        BulkRefusedUnknown "bulk_refused_unknown" "connections" "Bulk connections closed because the authenticated peer is not a member."
        BulkForged "bulk_forged" "connections" "Bulk connections closed because of a wrong hello or MAC."
        BulkPlaintext "bulk_plaintext" "connections" "Bulk connections that were refused because they have no TLS."
        BulkTooLarge "bulk_too_large" "connections" "Bulk connections closed because a frame exceeded the size limit."
        BulkMalformed "bulk_malformed" "connections" "Bulk connections closed because an authenticated request was malformed."
        BulkTimedOut "bulk_timed_out" "connections" "Bulk connections that timed out, excluding idle ones."
        BulkServed "bulk_served" "requests" "Bulk requests served."
        BulkAsked "bulk_asked" "requests" "Bulk requests initiated by this node."
        BulkFailed "bulk_failed" "requests" "Bulk requests of this node that got no response."
        BulkBytesIn "bulk_bytes_in" "bytes" "Bytes received by the bulk transport."
        BulkBytesOut "bulk_bytes_out" "bytes" "Bytes sent by the bulk transport."
        SendsFailed "sends_failed" "datagrams" "Datagrams that the kernel refused to send."
        SendBytes "send_bytes" "bytes" "Payload bytes sent."
        SendDatagrams "send_datagrams" "datagrams" "Datagrams sent."
        KernelDrops "kernel_drops" "messages" "Messages dropped by the kernel because a receive buffer was full. A GRO burst counts as one."
        Floods "floods" "times" "Times flooding clients were moved to a separate receive buffer."
    }
}

/// One thread's counts.
#[derive(Debug)]
pub struct Sheet {
    counts: [AtomicU64; Metric::ALL.len()],
    times: Times,
    traffic: traffic::Traffic,
    /// When the running handler of the thread began, in nanoseconds; 0 between handlers.
    busy_since: AtomicU64,
}

impl Sheet {
    fn new() -> Self {
        Self {
            counts: [const { AtomicU64::new(0) }; _],
            times: Times::new(),
            traffic: Default::default(),
            busy_since: AtomicU64::new(0),
        }
    }

    /// Publishes when the thread's running handler began, or that it has ended.
    #[inline]
    pub fn set_busy_since(&self, since: Option<Instant>) {
        self.busy_since.store(since.map_or(0, |it| it.as_nanos()), Ordering::Release);
    }

    /// Adds to a count. Only the sheet's own thread may call this: it is a load and a store.
    #[inline]
    pub fn add(&self, metric: Metric, amount: u64) {
        let count = &self.counts[metric as usize];
        count.store(count.load(Ordering::Relaxed).wrapping_add(amount), Ordering::Relaxed);
    }

    /// Records a request's latency. As with [`Sheet::add`], only the sheet's own thread may call this.
    #[inline]
    pub fn add_time(&self, command: u8, nanos: u64) {
        self.times.add(command, nanos, 1);
    }

    /// Records `samples` samples of the same duration in a timer's histogram.
    #[inline]
    pub fn add_samples(&self, timer: Timer, duration: Duration, samples: u64) {
        self.times.add(timer as u8, duration.as_nanos() as u64, samples);
    }
}

/// A node's metrics: one [`Sheet`] of counters per thread.
#[derive(Debug, Default)]
pub struct Metrics(Mutex<Vec<Arc<Sheet>>>);

impl Metrics {
    /// A new sheet, for a thread that starts.
    pub fn sheet(&self) -> Arc<Sheet> {
        let sheet = Arc::new(Sheet::new());
        self.0.lock().push(Arc::clone(&sheet));
        sheet
    }

    /// When each running handler began.
    #[must_use]
    pub fn busy_since(&self) -> Vec<Instant> {
        let sheets = self.0.lock();
        let times = sheets.iter().map(|sheet| sheet.busy_since.load(Ordering::Acquire));
        times.filter(|nanos| *nanos != 0).map(Instant::from_nanos).collect()
    }

    /// A count, over all threads.
    #[must_use]
    pub fn total(&self, metric: Metric) -> u64 {
        self.0.lock().iter().map(|sheet| sheet.counts[metric as usize].load(Ordering::Relaxed)).sum()
    }

    /// The sum of a group of counts, over all threads.
    #[must_use]
    pub fn group_total(&self, group: Group) -> u64 {
        Metric::ALL.iter().filter(|metric| metric.group() == group).map(|metric| self.total(*metric)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_of_all_threads_are_summed_and_names_are_unique() {
        let metrics = Metrics::default();
        let (a, b) = (metrics.sheet(), metrics.sheet());
        a.add(Metric::Answered, 2);
        b.add(Metric::Answered, 3);
        b.add(Metric::Forwarded, 1);
        assert_eq!(metrics.total(Metric::Answered), 5);
        assert_eq!(metrics.group_total(Group::Settled), 6);
        let mut names: Vec<_> = Metric::ALL.iter().map(|metric| metric.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Metric::ALL.len());
    }
}
