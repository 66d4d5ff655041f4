//! Bug injection (mutation testing): tests disable one rule at a time to prove that the simulator detects its absence.
//!
//! Invariant: no bug can be enabled without the `inject` feature, which only dev-dependencies turn on. The feature sets
//! [`IS_ENABLED`] and instruments the [locks](crate::sync), so it changes no format, size or result by itself.

/// Whether this build obeys injected bugs.
pub const IS_ENABLED: bool = cfg!(feature = "inject");

/// Whether a test has injected this field of [`Bugs`] into the component. Constant `false` outside test builds, so read
/// the surrounding code as if the branch did not exist.
#[macro_export]
macro_rules! inject {
    ($component:expr, $bug:ident) => {
        ($crate::inject::IS_ENABLED && $component.injected().$bug)
    };
}

/// The bugs that tests can inject.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bugs {
    /// An authentic request is executed although its counter or cookie is not fresh.
    pub replayed_requests_execute: bool,
    /// An authentic request is executed however long it was delayed.
    pub withheld_requests_execute: bool,
    /// An encrypted frame is executed although it was made for an earlier start of its receiver.
    pub frames_outlive_restarts: bool,
    /// The same for gossip.
    pub gossip_outlives_restarts: bool,
    /// `peer-encryption=require` accepts unencrypted frames.
    pub plaintext_frames_execute: bool,
    /// The reply to an encrypted request is sent in plaintext.
    pub replies_are_not_encrypted: bool,
    /// A read-only key may write in a batch.
    pub readers_write_in_batches: bool,
    /// The node's own error reply is executed as a command when it is echoed back.
    pub echoed_replies_execute: bool,
    /// Replies to unverified sources may have any size.
    pub replies_are_not_limited: bool,
    /// Other members answer unverified sources directly.
    pub unverified_replies_bypass_the_front_end: bool,
    /// A front end that gets its own forwarded write back relays the reply to itself.
    pub replies_to_self_are_sent: bool,
    /// A write group is acknowledged after one replica's response.
    pub groups_commit_on_first_response: bool,
    /// A grouped write that a replica refused counts as stored.
    pub groups_ignore_refusals: bool,
    /// A full node collects the tombstones of expired items although an absent member has no receipts.
    pub expiries_need_no_receipts: bool,
    /// A member without receipts gets a missed write only from a routine comparison.
    pub older_members_lag: bool,
    /// A write group keeps no hints for the replicas that it skips.
    pub groups_keep_no_hints: bool,
    /// Compaction fills the log buffer beyond the level at which client writes are shed.
    pub compaction_crowds_out_clients: bool,
    /// The log buffer borrows no memory, so one slow fsync sheds writes.
    pub log_buffers_never_borrow: bool,
    /// The log buffer borrows memory however old its unwritten entries are.
    pub log_buffers_borrow_forever: bool,
    /// The log buffer borrows memory that records need.
    pub log_buffers_borrow_used_memory: bool,
    /// Segments that the reply window retains make compaction urgent.
    pub retained_segments_are_overdue: bool,
    /// A read group reports a miss that only one replica has confirmed.
    pub groups_trust_one_miss: bool,
    /// A replica answers a read group although it may not serve the keys.
    pub groups_read_stale_copies: bool,
    /// The replicas do not learn the outcome of a grouped request that changed nothing.
    pub groups_keep_outcomes: bool,
    /// Writes that were forwarded together skip the completion check, however late they are.
    pub late_forwards_are_grouped: bool,
    /// A memcached command is merged into a request that was already sent.
    pub sent_requests_are_merged: bool,
    /// A write from a client stream that needs no other node gets no completion record.
    pub streamed_writes_are_not_recorded: bool,
    /// A stream gets no reply to a write that its session has retired.
    pub retired_requests_block_streams: bool,
    /// A connection sends large reads although their replies have no room.
    pub large_reads_ignore_the_window: bool,
    /// A meta read reports a lease as won although another client has claimed it first.
    pub lost_claims_win_leases: bool,
    /// A get-and-touch touches whichever item has replaced the one that it returns.
    pub touches_ignore_the_token: bool,
    /// Only the node that took a delayed `flush_all` knows of it.
    pub flush_schedules_stay_local: bool,
    /// A grouped request overtakes an earlier one for the same key.
    pub batches_reorder_a_key: bool,
    /// Time in receive queues counts toward the RTT.
    pub queueing_counts_as_rtt: bool,
    /// A delayed duplicate executes after its session has freed the record.
    pub retired_requests_run_again: bool,
    /// A holder reports no record of a request that its session has acknowledged.
    pub completion_checks_ignore_sessions: bool,
    /// A minority that has removed the majority behaves as if that had crashed.
    pub removed_majority_is_forgotten: bool,
    /// `fence-after-ms` applies even above a peer's `suspect-after-ms`.
    pub fence_timeout_is_not_lowered: bool,
    /// A write skips a responsive replica after a timeout, without fencing it.
    pub late_replicas_are_not_fenced: bool,
    /// A member that was removed without noticing it keeps serving its old copies.
    pub removed_members_are_not_told: bool,
    /// A peer that sends but never replies is not bypassed.
    pub any_frame_proves_liveness: bool,
    /// A REMOVE that finds no value writes no new tombstone.
    pub absent_keys_get_no_tombstone: bool,
    /// An overloaded or starting node sheds the retry of a write that it has executed.
    pub retries_are_shed: bool,
    /// A node that is no replica serves a reader that takes it for one, if the reader advertises the same layout.
    pub reader_status_is_trusted: bool,
    /// Replicas append to the log buffer however far the disk is behind.
    pub replicas_ignore_backpressure: bool,
    /// A replica that skipped a write keeps serving the partition.
    pub skipped_writes_are_not_fenced: bool,
    /// Retries are executed again.
    pub no_dedup: bool,
    /// All requests of a batch share one reply cache entry.
    pub batches_are_one_request: bool,
    /// The first miss is the answer.
    pub first_miss_wins: bool,
    /// A replica whose value is older than the newest that a read knows reports a miss.
    pub older_values_are_misses: bool,
    /// A write is acknowledged before it is replicated.
    pub early_ack: bool,
    /// A REMOVE gets "no such key" before a concurrent delete of that key is replicated.
    pub absence_is_not_awaited: bool,
    /// A replica keeps the last write to arrive instead of the newest.
    pub old_version_wins: bool,
    /// Digests omit tombstones, so replicas do not detect a missed delete.
    pub unseen_tombstones: bool,
    /// Of two hints for one key the older one stays.
    pub hint_keeps_older: bool,
    /// A fallback replica without room for hints is taken for a full node.
    pub full_hints_pause_new_keys: bool,
    /// Former replicas get no writes while their successors sync.
    pub no_dual_write: bool,
    /// Leftover partitions are dropped without confirmation.
    pub leftovers_are_dropped_unconfirmed: bool,
    /// All handed-off partitions are freed in one controller tick.
    pub drops_are_unbounded: bool,
    /// A restart reuses the writer id and resets the clock.
    pub reused_writer: bool,
    /// After a network partition, a coordinator executes a possible retry without a completion lookup.
    pub no_completion_lookup_after_partition: bool,
    /// A coordinator executes a long-queued request that another member may have executed.
    pub long_waits_do_not_count: bool,
    /// The same for a forwarded request that was delayed by less than `fence-after-ms`.
    pub forwards_have_the_pause_limit: bool,
    /// Any number of operations may wait for one member.
    pub no_bound_per_peer: bool,
    /// A write is acknowledged while a late holder may still serve the old value.
    pub late_holders_do_not_count: bool,
    /// Hedged reads have no budget.
    pub hedges_without_budget: bool,
    /// Read acknowledgements are only piggybacked, never flushed.
    pub read_acks_are_not_flushed: bool,
    /// Timeouts ignore the RTT.
    pub round_trips_do_not_count: bool,
    /// Replicas are placed as if there were no sites.
    pub sites_are_ignored: bool,
    /// A node does not detect its isolation from the majority.
    pub isolation_is_not_detected: bool,
    /// A parity fragment is used undecoded in place of the missing fragment.
    pub parity_is_used_as_data: bool,
    /// The return of a paused peer is treated as a healed partition.
    pub pause_counts_as_partition: bool,
    /// A member that has not learned of its assignment reports a definite miss.
    pub non_replicas_report_misses: bool,
    /// A node keeps its layout history after a pause.
    pub layouts_survive_pause: bool,
    /// Members from another cluster are assumed to share this one's layout history.
    pub layout_history_is_assumed_shared: bool,
    /// Writes to former replicas stop as soon as all members are in sync.
    pub layouts_settle_in_one_step: bool,
    /// Each replica collects tombstones regardless of its peers' horizons.
    pub tombstone_gc_ignores_peers: bool,
    /// A witness treats a request as lost that has not reached its coordinator yet.
    pub late_requests_are_lost: bool,
    /// A node does not detect a frozen clock from its peers' timestamps.
    pub frozen_clock_is_not_detected: bool,
    /// A coordinator ignores peer clocks that are ahead.
    pub own_clocks_are_trusted: bool,
    /// Worker pauses are not detected.
    pub worker_pauses_are_not_detected: bool,
    /// A witness serves the old value while the write is pending.
    pub witnesses_serve_old_values: bool,
    /// Witnesses do not recover the writes of a failed coordinator.
    pub witnesses_forget: bool,
    /// A write is retried with a version above a later wipeout.
    pub wiped_writes_start_over: bool,
    /// A cache's refresh is retried with a version above a replica's wipeout.
    pub refreshes_outlive_wipeouts: bool,
    /// A holder may keep the overwritten value if the coordinator is wiped during the write.
    pub wiped_writes_are_done: bool,
    /// A member that may lack completion records witnesses a possible retry.
    pub retries_are_witnessed: bool,
    /// A larger value is written without reserving memory on all holders.
    pub memory_is_not_reserved: bool,
    /// A new key is stored without a reservation, and rolled back if a replica refuses it.
    pub writes_precede_admission: bool,
    /// A holder coordinates without a handover.
    pub coordinators_do_not_hand_over: bool,
    /// A coordinator hands over while its writes are in flight.
    pub handovers_do_not_drain: bool,
    /// Members wait for a node that has shut down, as after a crash.
    pub stops_are_not_announced: bool,
    /// A full node collects tombstones by their age, as it must beside older releases.
    pub tombstones_go_by_age: bool,
    /// A tombstone is acknowledged although a member is absent.
    pub acknowledgements_ignore_absences: bool,
    /// A tombstone is acknowledged before it is fsynced.
    pub acknowledgements_skip_fsync: bool,
    /// A tombstone is acknowledged while a member has an older write to deliver.
    pub acknowledgements_ignore_backlog: bool,
    /// Members with incompatible settings accept each other's frames.
    pub settings_are_not_compared: bool,
    /// Advertised addresses are not validated.
    pub addresses_are_not_proven: bool,
    /// A node whose disk or replication stalls stays in service.
    pub stalls_are_ignored: bool,
    /// An impaired node withdraws although no healthy member covers its data.
    pub last_copies_withdraw: bool,
    /// Strict: a voter keeps its vote however many others share its site.
    pub incumbents_outrank_sites: bool,
    /// Strict: a directory whose ID is taken joins under a new one.
    pub strict_directories_are_renamed: bool,
    /// Strict: an empty node serves although an older cluster lists it.
    pub older_clusters_are_ignored: bool,
    /// A member that restarts with its clock set back is rejected as an old generation.
    pub lower_generations_are_rejected: bool,
    /// Any process at a member's address is a member.
    pub addresses_make_members: bool,
    /// All members probe down members, instead of taking turns.
    pub all_probe_down_members: bool,
    /// A log slot is reused before its compaction is durable.
    pub slots_are_free_too_soon: bool,
    /// A log slot is reused while a snapshot has it pinned.
    pub pinned_slots_are_reused: bool,
    /// A snapshot keeps its slots although the disk is full.
    pub pins_ignore_full_disks: bool,
    /// A log is pinned without waiting for the entries in its buffer.
    pub pins_skip_buffered_entries: bool,
    /// The next log segment is written before the previous one is fsynced.
    pub segments_do_not_wait: bool,
    /// A new process assumes that the log it reads is durable.
    pub loaded_log_is_assumed_durable: bool,
    /// A copy with a gap counts as complete after a restart.
    pub restarts_close_gaps: bool,
    /// The same once the replicas that could fill the gap are removed from the layout.
    pub evictions_close_gaps: bool,
    /// A receipt also covers old values that arrived after it was taken.
    pub late_values_are_covered: bool,
    /// A copy keeps its receipts although it has lost values.
    pub losses_keep_receipts: bool,
    /// A new replica has no receipts for the members that were absent when it was filled.
    pub receipts_are_not_inherited: bool,
    /// The receipts for the source of a transfer do not cover the copied values.
    pub lineages_are_not_inherited: bool,
    /// Any answer of a member gives a receipt for its values.
    pub tallies_always_match: bool,
    /// Receipts do not advance under steady writes.
    pub tallies_give_no_receipts: bool,
    /// Stored receipts outlive a run of an older release.
    pub older_releases_keep_receipts: bool,
    /// Repair copies a value back although a receipt shows that it was deleted.
    pub deleted_values_are_copied_back: bool,
    /// A listing that fails counts as an empty one.
    pub failed_listings_are_empty: bool,
    /// A data directory is trusted regardless of its age.
    pub outdated_directory_is_trusted: bool,
    /// A returning member also discards data that its peers never had.
    pub survivors_had_all: bool,
    /// A member discards its data in favour of peers that stopped before it did.
    pub newer_directory_is_discarded: bool,
    /// A coordinator updates a sibling set without a completion check.
    pub sibling_writes_are_not_checked: bool,
    /// A node that started without a member still waits for its history after `forget`.
    pub forgotten_members_stay_unchecked: bool,
    /// A snapshot takes the writes of a network partition for deleted once the GC horizon has passed them.
    pub snapshots_ignore_absences: bool,
    /// A recovery ignores the segments on a running node that is no active member.
    pub only_active_backups_are_read: bool,
    /// The log does not say which writes skipped a replica, so a restart prunes them.
    pub skipped_writes_are_not_marked: bool,
    /// Such a write is acknowledged before its mark is fsynced.
    pub marks_skip_fsync: bool,
    /// A restored directory keeps the writes that were unreplicated when it was copied.
    pub old_copies_keep_their_marks: bool,
    /// The first member to restart serves its data without waiting.
    pub startup_barrier_is_skipped: bool,
    /// New members join while all their peers wait for members with newer data.
    pub new_members_skip_barrier: bool,
    /// Heartbeats of a member that replays its log are ignored.
    pub loading_members_are_removed: bool,
    /// `await-members-s` expires although a member is replaying its log.
    pub loading_members_are_not_awaited: bool,
    /// Heartbeats keep a member in the layout although another member has removed it.
    pub removal_is_deferred_without_agreement: bool,
    /// A node that removed a loading member during its own pause or isolation does not follow its peers.
    pub resumed_nodes_remove_loading_members: bool,
    /// The first holder in a chain acknowledges the write without forwarding it.
    pub chains_end_early: bool,
    /// A node attributes its own queueing delay to replicas.
    pub own_lateness_is_blamed: bool,
    /// Members that never sent this process a frame count as long down.
    pub unseen_members_are_not_awaited: bool,
    /// A copy is served while replicas that may have newer data are unavailable.
    pub absent_replicas_are_not_awaited: bool,
    /// A fallback replica serves records from an earlier outage.
    pub leftovers_are_served: bool,
    /// A restarted fallback replica does not report the data that it has yet to hand off.
    pub restored_fallback_data_is_ignored: bool,
    /// It waits for the next periodic comparison if the confirmation of that handoff is lost.
    pub awaited_handoffs_are_not_retried: bool,
    /// A restarted node joins before gossip has told it which of its former peers are alive.
    pub recalled_members_are_not_confirmed: bool,
    /// A catch-up does not wait for a member that is marked down, although its stale frames show that it runs.
    pub stale_frames_of_down_members_are_ignored: bool,
    /// A starting node withdraws a seed whose address has changed before it has reached the new one.
    pub moved_seeds_are_not_awaited: bool,
    /// Handoffs are acknowledged before the data is durable.
    pub claims_do_not_wait: bool,
    /// A changed replica count is not gossiped.
    pub replica_count_is_not_gossiped: bool,
    /// The next release supports none of this release's frame versions.
    pub old_frames_are_forgotten: bool,
    /// Tombstones are collected by age alone.
    pub tombstones_without_agreement: bool,
    /// A listing ends with its first page.
    pub listings_are_truncated: bool,
    /// A copy counts as complete although records were refused for lack of memory.
    pub refused_records_are_ignored: bool,
    /// A leave or a higher replica count is accepted without a capacity check.
    pub capacity_is_not_checked: bool,
    /// A node joins although its share does not fit on its disk.
    pub joins_ignore_disk_space: bool,
    /// A log on a full disk keeps room only for its oldest epoch, and makes writes wait although no compaction is due.
    pub full_logs_keep_no_room: bool,
    /// Values on disk are transferred in index order.
    pub logs_are_not_scanned: bool,
    /// A log scan also sends entries that the index no longer has.
    pub scans_send_dead_entries: bool,
    /// Cluster time follows any member clock, however wrong.
    pub any_clock_is_followed: bool,
    /// Tombstone GC uses the local clock instead of cluster time.
    pub gc_uses_local_time: bool,
    /// In sync mode, a coordinator acknowledges before its own fsync.
    pub coordinators_skip_fsync: bool,
    /// In sync mode, a replica confirms a write before its fsync.
    pub replicas_skip_fsync: bool,
    /// In sync mode, a retry is answered from the reply cache before the fsync.
    pub retries_skip_fsync: bool,
    /// In sync mode, a read reveals a change before its fsync.
    pub reads_skip_fsync: bool,
    /// In sync mode, writes are chained, so the tail acknowledges before the others have fsynced.
    pub chains_skip_fsync: bool,
    /// A value on disk counts as missing.
    pub cold_values_are_missing: bool,
    /// A partition transfer leaves out the values on disk.
    pub cold_values_are_not_transferred: bool,
    /// Bytes from the disk are used without comparing their hash.
    pub cold_reads_are_not_verified: bool,
    /// A value that was read from the disk is cached although the key was overwritten meanwhile.
    pub stale_reads_are_installed: bool,
    /// An unreadable value is not requested from the other replicas.
    pub unreadable_values_are_not_repaired: bool,
    /// A value may leave memory before its log entry is written.
    pub values_are_evicted_unwritten: bool,
    /// Compaction from the disk appends overwritten and deleted values again.
    pub compaction_copies_dead_entries: bool,
    /// A strict node with a full disk frees recent entries without logging their completion records again.
    pub early_compaction_drops_completions: bool,
    /// Compaction frees a segment that it cannot read.
    pub damaged_segments_are_freed: bool,
    /// An unreadable value keeps its segment even when writes need the space.
    pub unreadable_values_block_compaction: bool,
    /// A node serves from a log that has lost entries as from a whole one.
    pub salvaged_logs_are_trusted: bool,
    /// A node keeps the values whose tombstones its damaged log has lost.
    pub salvaged_logs_are_not_pruned: bool,
    /// A node that returns on a new address takes the ID of that address.
    pub moved_nodes_get_new_ids: bool,
    /// A new node takes the ID of its address although a member that moved away has it.
    pub reused_addresses_reuse_ids: bool,
    /// A moved node keeps its ID although a member runs an older release.
    pub ids_diverge_in_mixed_clusters: bool,
    /// A node of an older release is admitted after IDs have diverged.
    pub old_releases_are_admitted: bool,
    /// A copy of a running member's directory is opened.
    pub claims_ignore_clones: bool,
    /// A process with a live member's ID is admitted without asking that member.
    pub newcomers_displace_members: bool,
    /// A node ignores gossip from another process with its own ID.
    pub twins_are_ignored: bool,
    /// Two processes with one ID keep running if each is in contact with a member.
    pub twins_with_members_stay: bool,
    /// The only member of a cluster keeps its ID at a new address.
    pub sole_members_keep_ids: bool,
    /// A separate cluster contacts the addresses in its copied directories.
    pub separate_clusters_recall_members: bool,
    /// A node forms a cluster before `bootstrap-expect` is met.
    pub bootstrap_expect_is_ignored: bool,
    /// `forget` accepts a member that is alive.
    pub live_members_are_forgotten: bool,
    /// A restarted node counts a forgotten member on its seed list again.
    pub tombstones_are_not_persisted: bool,
    /// Tombstone GC keeps waiting for a forgotten member.
    pub forgotten_members_hold_gc: bool,
    /// A restart drops the members that have left or were removed from the layout.
    pub former_members_are_not_recalled: bool,
    /// A restarted node accepts the tombstone of a member that it knew in a later generation.
    pub outdated_tombstones_win: bool,
    /// A member that is already down when gossip first names it enters the layout.
    pub dead_newcomers_are_placed: bool,
    /// A restarted node waits for a dead member whose data was re-replicated, if any layout names it.
    pub replaced_members_are_awaited: bool,
    /// Heartbeats restart `await-members-s` only if the node knows their sender and its cluster.
    pub unknown_loaders_are_not_awaited: bool,
    /// `forget` refuses an absent member whose address was not stored.
    pub unlisted_absences_stay: bool,
    /// A pause extends the suspicion timeout by its whole length.
    pub pauses_count_as_queueing: bool,
    /// The cluster ID for an empty node is addressed to the member that had its address before.
    pub offers_go_to_predecessors: bool,
    /// The sequence numbers for a forgotten member begin again if it returns.
    pub removed_members_lose_their_numbers: bool,
    /// Only nodes that saw a member leave know that it is not down.
    pub leaves_are_not_gossiped: bool,
    /// Strict: a member applies a write of another epoch.
    pub writes_ignore_epochs: bool,
    /// Strict: a member applies a write before an earlier one.
    pub writes_apply_out_of_order: bool,
    /// Strict: unconfirmed writes count as committed when the epoch changes.
    pub unconfirmed_writes_are_dropped: bool,
    /// Strict: a chain that has shrunk to one member takes writes.
    pub single_copies_are_acknowledged: bool,
    /// Strict: with `durability=sync`, a member forwards a write before its fsync.
    pub chained_writes_skip_fsync: bool,
    /// Strict: the first member that a read reaches does not ask the others.
    pub reads_skip_chain_members: bool,
    /// Strict: a member with unconfirmed writes answers a read.
    pub reads_see_unconfirmed_writes: bool,
    /// Strict: a batched read is answered from a key that has an unconfirmed write.
    pub grouped_reads_see_unconfirmed_writes: bool,
    /// Strict: a member vouches for a group of reads in any epoch.
    pub checks_ignore_epochs: bool,
    /// Strict: a group of reads is answered when its check times out.
    pub silent_members_vouch: bool,
    /// Strict: a bundle of writes does not wait for their fsync.
    pub bundles_skip_fsync: bool,
    /// Strict: a head that has proposed the next chain still vouches for reads.
    pub sealed_heads_serve_reads: bool,
    /// Strict: a head takes writes while its chain grows.
    pub frozen_heads_order_writes: bool,
    /// Strict: a newcomer joins with a copy that differs from the frozen head.
    pub last_delta_is_skipped: bool,
    /// Strict: a head accepts the offer for a freeze that has ended.
    pub outdated_copies_join: bool,
    /// Strict: a newcomer lacks the completion records.
    pub completions_are_not_copied: bool,
    /// Strict: a newcomer lacks the sessions that have freed completion records.
    pub sessions_are_not_copied: bool,
    /// Strict: a newcomer keeps those sessions only in memory.
    pub sessions_are_not_logged: bool,
    /// Strict: a release that knows no sessions joins a chain whose records they have freed.
    pub old_newcomers_do_not_wait: bool,
    /// Strict: sessions free records while a newcomer pages through them.
    pub frozen_records_are_freed: bool,
    /// Strict: sessions may log more requests in a reply window than a restart can restore.
    pub logged_requests_are_not_paced: bool,
    /// Strict: a proposal applies to a later epoch of its chain.
    pub proposals_ignore_epochs: bool,
    /// Strict: a restarted process acts for its predecessor.
    pub restarted_members_stay_in_chains: bool,
    /// Strict: a crashed process with buffered writes counts as intact.
    pub crashes_count_as_clean_stops: bool,
    /// Strict: one vote decides a change of the register.
    pub minorities_decide: bool,
    /// Strict: a vote is sent before it is fsynced.
    pub votes_skip_fsync: bool,
    /// Strict: a voter votes with a new data directory.
    pub lost_directories_vote: bool,
    /// Strict: a restart or recovery does not compare the copies.
    pub copies_are_chosen_by_restart_order: bool,
    /// Strict: a member with a torn or salvaged log resumes a chain alone.
    pub torn_logs_are_trusted: bool,
    /// Strict: a salvaged copy counts as complete whatever its digest is.
    pub salvaged_copies_are_not_verified: bool,
    /// Strict: a recovery that replaces the voters names only the chains that it knows to be down.
    pub recovery_trusts_a_stale_layout: bool,
    /// Strict: a full member copies nothing.
    pub full_members_do_not_rejoin: bool,
    /// Backups: one backup's acknowledgement commits a round.
    pub one_backup_commits: bool,
    /// Backups: a round without entries ends at once.
    pub reads_are_not_confirmed: bool,
    /// Backups: a backup takes appends after it has listed a dead log.
    pub backups_do_not_fence: bool,
    /// Backups: a backup answers for a log that it has deleted after its recovery.
    pub deleted_logs_lose_their_fence: bool,
    /// Backups: a restarted backup answers for its predecessor.
    pub restarted_backups_acknowledge: bool,
    /// Backups: a master replaces a failed backup without the register.
    pub heads_change_without_anchor: bool,
    /// Backups: an abandoned head may end a log.
    pub anchors_are_ignored: bool,
    /// Backups: a copy proves the head although its process crashed with buffered writes.
    pub crashed_backups_are_trusted: bool,
    /// Backups: a damaged copy of the head passes for the end of the log.
    pub torn_heads_are_trusted: bool,
    /// Backups: so does a copy that was cut between two chunks.
    pub short_heads_are_trusted: bool,
    /// Backups: a restart does not compare its copies with the lengths that were fsynced.
    pub head_lengths_are_ignored: bool,
    /// Backups: damage is found only when a recovery reads it.
    pub segments_are_not_scrubbed: bool,
    /// Backups: other programs can take all disk space.
    pub backups_keep_no_reserve: bool,
    /// Backups: masters write until the disks refuse.
    pub masters_ignore_disk_space: bool,
    /// A master admits writes however long its rounds take.
    pub rounds_are_unlimited: bool,
    /// Backups: a log is replayed although a segment is missing.
    pub gaps_are_ignored: bool,
    /// Backups: cleaned segments are freed before a digest omits them.
    pub segments_are_freed_early: bool,
    /// Backups: a dead log is deleted once its partitions are assigned.
    pub dead_logs_are_freed_early: bool,
    /// Backups: recovered partitions are claimed before the new backups have them.
    pub claims_skip_fsync: bool,
    /// Backups: a replay drops the completion records.
    pub completions_are_not_recovered: bool,
    /// Backups: a replay ignores that a partition had moved away.
    pub replays_keep_dropped_partitions: bool,
    /// Backups: a replay restores a value that a later entry had deleted.
    pub replays_ignore_deletes: bool,
    /// Backups: a replay that has no memory to remember a delete continues newest first.
    pub replays_drop_excess_deletes: bool,
    /// Items: an expired item is dropped without a tombstone.
    pub expiry_leaves_no_tombstone: bool,
    /// Items: a node expires items by its own clock.
    pub expiry_uses_the_own_clock: bool,
    /// Items: in strict mode a member answers "no such key" for an expired item without asking the head.
    pub members_expire_alone: bool,
    /// Items: the result of a counter command is not kept for retries.
    pub numbers_are_not_kept: bool,
    /// Items: the retransmission of a counter's write carries the key's newest value.
    pub counters_resend_newer_values: bool,
    /// Items: a coordinator that may not serve reads evaluates conditions.
    pub conditions_use_stale_copies: bool,
    /// Items: a fallback replica evaluates conditions.
    pub fallbacks_evaluate_conditions: bool,
    /// Items: a failed condition is reported before the record that it saw is replicated.
    pub failed_conditions_do_not_wait: bool,
    /// Items: record format 2 is activated although a member runs an older release.
    pub old_members_are_activated: bool,
    /// Founding: an empty node takes its cluster for a new one although most of its seeds are silent.
    pub silent_seeds_count_as_new: bool,
    /// Founding: a new cluster activates record format 2 before it stores an item.
    pub founders_activate_at_once: bool,
    /// Founding: a new cluster that has stored items merges with an older one.
    pub items_spread_to_older_clusters: bool,
    /// Eviction: a write at or below the floor stays in memory.
    pub evicted_writes_are_stored: bool,
    /// Eviction: the floor is not logged.
    pub floors_are_not_logged: bool,
    /// Eviction: a member that has missed a flush syncs without learning of it.
    pub syncs_ignore_the_floor: bool,
    /// Eviction: a flush ignores versions that are ahead of its front end's clock.
    pub flushes_use_the_own_clock: bool,
    /// Eviction: an increment during a flush carries the old number over its floor.
    pub increments_outrun_flushes: bool,
    /// Membership: an empty node completes its leave although no member has heard of it.
    pub leaves_need_no_witness: bool,
    /// Stalls: a node gives up its place under packet loss as soon as behind a closed TCP port.
    pub packet_loss_moves_data: bool,
    /// Eviction: the floors of a cluster stay in force when it merges with another.
    pub foreign_floors_are_adopted: bool,
    /// Eviction: a merge lowers the floor before its records are dropped.
    pub floors_fall_before_the_sweep: bool,
    /// Eviction: reads refresh a key only on a nearly full node, and only while all its replicas are up.
    pub refreshes_need_equal_healthy_nodes: bool,
    /// Scan: a copy that is syncing counts as complete.
    pub scans_trust_syncing_copies: bool,
    /// Scan: so does one whose earlier replicas have all failed.
    pub scans_ignore_orphans: bool,
    /// Scan: so does one for which hints are waiting.
    pub scans_ignore_hints: bool,
    /// Scan: one copy is listed although the others differ.
    pub scans_list_one_copy: bool,
    /// Scan: a cursor continues in a copy that has changed hands.
    pub scans_ignore_stamps: bool,
    /// Scan: a node that is isolated lists its own copies.
    pub scans_need_no_other_member: bool,
    /// Scan: the start of a copy that was listed ahead counts as all of it.
    pub scans_take_parts_for_copies: bool,
    /// GSO stays on although its bursts are lost.
    pub lost_bursts_go_unnoticed: bool,
    /// Resends, and the replies to retries, use GSO like the first attempt.
    pub retries_leave_in_bursts: bool,
    /// GSO is turned off although single datagrams are lost too.
    pub any_loss_is_blamed_on_bursts: bool,
    /// A wiped replica confirms the handoff of records that it has refused.
    pub wiped_replicas_confirm_handoffs: bool,
    /// A running member that returns is not checked for keys whose tombstones are gone.
    pub returning_members_are_not_checked: bool,
    /// That check also drops what the member wrote while it was apart.
    pub writes_made_apart_are_pruned: bool,
    /// Items: nothing expires while the median clock is unknown.
    pub unsure_nodes_serve_expired_items: bool,
    /// Items: a write that does not fit reclaims no expired items or tombstones.
    pub expired_items_displace_data: bool,
    /// Links: there is no flow control. Every timeout queues another copy, and nothing is paced, shed or expired.
    pub links_resend_blindly: bool,
    /// Links: the time in the sender's queue does not make a message stale.
    pub queued_messages_never_expire: bool,
    /// Links: a message expires in the queue although its sender would have resent it.
    pub queued_messages_are_not_renewed: bool,
    /// Links: a full window admits new writes.
    pub full_windows_admit_writes: bool,
    /// Links: control requests are repeated at every tick, without backoff or budget.
    pub control_requests_have_no_budget: bool,
    /// Links: the delay of a longer route counts against the member.
    pub distance_counts_as_lateness: bool,
    /// Links: a member behind a much slower link than the others is not accused.
    pub bottlenecks_are_not_accused: bool,
    /// A write that was forwarded is answered "overloaded".
    pub forwarded_writes_are_refused: bool,
    /// Only `patience-ms` limits the queue of client requests.
    pub standing_queues_are_ignored: bool,
    /// A read asks for no acknowledgement although its replica has long been quiet.
    pub quiet_replicas_are_trusted: bool,
    /// A client's retry does not check a coordinator that the first attempt did not watch.
    pub retries_do_not_check_coordinators: bool,
    /// A silent neighbour does not make a node check the other members.
    pub neighbours_raise_no_alarm: bool,
    /// The summary of a comparison does not depend on the data.
    pub summaries_always_match: bool,
    /// A difference is repaired at first sight, although writes are in flight.
    pub writes_in_flight_are_repaired: bool,
    /// A difference from a member that has been down is attributed to writes in flight.
    pub repair_after_a_split_is_postponed: bool,
    /// A new member is not told of the members that were absent before it started.
    pub newcomers_ignore_absences: bool,
    /// Pruning without receipts overlooks a late value that is less than a checkpoint older than its limit.
    pub late_values_hide_between_checkpoints: bool,
    /// Any frame ends a member's logged absence, although it may still receive nothing.
    pub frames_end_absences: bool,
    /// Read repair copies a value to a replica without a record, which may have collected the key's tombstone.
    pub read_repair_fills_gaps: bool,
    /// A lost forward or relayed reply is left to the client's retry.
    pub forwards_are_not_resent: bool,
    /// Every copy of a resent forward is handled.
    pub resent_forwards_run_again: bool,
    /// A resent forward omits the time since its first copy.
    pub resent_forwards_lose_their_age: bool,
    /// A lost replica write is resent only after its hint.
    pub writes_are_resent_late: bool,
    /// Packet loss without a queue never slows a link down.
    pub policers_are_ignored: bool,
    /// Writes are refused as soon as packet loss limits a link, however brief it is.
    pub brief_loss_refuses_writes: bool,
    /// A node reports the overflow of its own socket as heavy loss on the links.
    pub socket_drops_count_as_loss: bool,
    /// A master limits its rounds whenever they are slow, also when no link has a queue.
    pub slow_fsyncs_limit_rounds: bool,
    /// A strict node suspects a member whose heartbeats are lost, although its other frames arrive.
    pub lost_heartbeats_are_silence: bool,
    /// A node returns to witnessed writes as soon as its queue is short.
    pub write_paths_oscillate: bool,
    /// Only the controller's tick sends hints.
    pub hints_wait_for_ticks: bool,
    /// A returning node lists every leaf that differs.
    pub returns_list_all_keys: bool,
    /// The copy of recent changes counts as a complete pull.
    pub recent_changes_end_pulls: bool,
    /// Healthy replicas list the keys of one that is still syncing.
    pub syncing_replicas_are_listed: bool,
    /// A recovery applies the pages of a partition in reverse.
    pub replayed_pages_are_reordered: bool,
    /// An idle node frees expired and flushed items no faster than a busy one.
    pub idle_nodes_sweep_slowly: bool,
    /// A node executes requests that are tagged for another cluster.
    pub cluster_tags_are_ignored: bool,
    /// An old message joins the bundle of a newer one, and takes its time.
    pub bundles_renew_old_messages: bool,
    /// A batch runs before all its pieces have arrived, and its checksum is not verified.
    pub pieces_may_be_missing: bool,
    /// One replica answers a miss although writes do not wait for all.
    pub misses_ignore_the_write_rule: bool,
    /// One replica answers a miss although reads need a quorum.
    pub misses_ignore_the_read_rule: bool,
    /// A replica that has refused a write answers a miss.
    pub misses_ignore_refusals: bool,
    /// A replica that was wiped answers a miss.
    pub misses_ignore_wipeouts: bool,
    /// A replica answers a miss although another one has been unreachable since they were compared.
    pub misses_ignore_absences: bool,
    /// A replica answers a miss without having been compared with the others since its start or its last gap.
    pub misses_need_no_comparison: bool,
    /// A replica answers a miss while it syncs.
    pub misses_ignore_syncs: bool,
    /// The coordinator of a witnessed set computes its own expiry.
    pub coordinators_restart_ttls: bool,
    /// A write is refused while a witness may still have it.
    pub refusals_ignore_witnesses: bool,
    /// A coordinator evaluates against its own copy after a failover.
    pub coordinators_in_doubt_do_not_read: bool,
    /// A coordinator takes a key for missing that may be in a gap of its copy.
    pub conditions_ignore_gaps: bool,
    /// The same if no reachable copy has the key, although none is complete.
    pub absence_needs_no_proof: bool,
    /// The same if the record that it has fetched does not fit.
    pub unstored_records_count_as_missing: bool,
    /// A coordinator in doubt evaluates without the answer of a live holder.
    pub late_records_are_not_awaited: bool,
    /// A holder accepts a failed coordinator's write after it has answered the successor.
    pub overtaken_writes_are_accepted: bool,
    /// The same for a witnessed write.
    pub superseded_coordinators_get_witnesses: bool,
    /// The answer to a coordinator in doubt omits witnessed writes.
    pub witnessed_writes_are_not_reported: bool,
    /// A witness replays a write that another replica knows to be superseded.
    pub witnesses_do_not_read: bool,
    /// A quorum of witnesses acknowledges a write without its coordinator.
    pub witnesses_need_no_coordinator: bool,
    /// A member of a chain lists a copy with unconfirmed writes.
    pub scans_see_unconfirmed_writes: bool,
    /// A lost site leaves the layout although its copies do not fit.
    pub lost_sites_are_removed: bool,
    /// A node keeps a lost site in its layout although another member has removed it.
    pub sites_are_retained_without_agreement: bool,
    /// A turn stays valid through a stall, a fence and a new view.
    pub turns_never_expire: bool,
    /// A grouped write keeps a version that was reserved before a flush or a wipeout.
    pub reserved_versions_ignore_floors: bool,
    /// The age of a restarted write omits its stall.
    pub restarts_lose_their_age: bool,
    /// Nothing notices a thread that stalls inside a turn.
    pub stalled_turns_are_not_detected: bool,
    /// A thread that serves a connection hides a stalled listener.
    pub connections_renew_the_heartbeat: bool,
    /// Equal tallies give a receipt although they began at different times.
    pub equal_tallies_prove_receipts: bool,
    /// After a load of one key, retained tombstones apply to no key of its partition.
    pub loads_shield_other_keys: bool,
    /// A load takes its time from the last sealed checkpoint, which is old on a node that has just started.
    pub loads_are_timed_by_seals: bool,
    /// After a rollback, a node assumes that the older release has loaded nothing.
    pub older_releases_load_nothing: bool,
    /// A node that was isolated drops its retained tombstones before it has synced with the other members.
    pub windows_close_before_own_sync: bool,
    /// Compaction frees the log entries of retained tombstones without logging them again.
    pub compaction_drops_retained_tombstones: bool,
    /// A node that started without some member does not report the tombstones that it has collected since.
    pub deferred_members_freeze_gc_history: bool,
    /// A full table drops its oldest receipts, although it has some for fallback replicas.
    pub fallback_receipts_displace_others: bool,
    /// Tombstone GC keeps no trace of the keys that an absent member has without a receipt.
    pub tombstones_are_not_retained: bool,
}
