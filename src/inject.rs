//! Bug injection: tests disable one safety rule at a time to prove that the simulator detects its absence.

/// Whether a test has injected this field of [`Bugs`] into the component. Constant `false` outside test builds, so read
/// the surrounding code as if the branch did not exist.
macro_rules! inject {
    ($component:expr, $bug:ident) => {
        $component.injected().$bug
    };
}

/// The bugs that tests can inject.
#[derive(Clone, Copy, Debug, Default)]
pub struct Bugs {
    /// A minority that has evicted the majority behaves as if that had crashed.
    pub evicted_majority_is_forgotten: bool,
    /// `fence-after-ms` applies even above a peer's `suspect-after-ms`.
    pub fence_timeout_is_not_lowered: bool,
    /// A write skips a responsive replica after a timeout, without fencing it.
    pub late_replicas_are_not_fenced: bool,
    /// A peer that sends but never replies is not bypassed.
    pub any_frame_proves_liveness: bool,
    /// A REMOVE that finds no value writes no new tombstone.
    pub absent_keys_get_no_tombstone: bool,
    /// An overloaded coordinator sheds the retry of a write that it has executed.
    pub retries_are_shed: bool,
    /// A node that is no replica serves a reader that takes it for one, if the reader advertises the same layout.
    pub reader_status_is_trusted: bool,
    /// Replicas append to the log buffer however far the disk is behind.
    pub replicas_ignore_backpressure: bool,
    /// A replica that skipped a write keeps serving the partition.
    pub skipped_writes_are_not_fenced: bool,
    /// Repeats are executed again.
    pub no_dedup: bool,
    /// All requests of a batch are remembered as one.
    pub batches_are_one_request: bool,
    /// The first miss is the answer.
    pub first_miss_wins: bool,
    /// The client is told before the replicas have it.
    pub early_ack: bool,
    /// "No such key" is told to a client that removes what is being removed, before the replicas know of that.
    pub absence_is_not_awaited: bool,
    /// A replica keeps what comes last, not what is newest.
    pub old_version_wins: bool,
    /// Digests leave removals out, so that owners do not find out that one of them missed one.
    pub unseen_tombstones: bool,
    /// Of two hints for one key the older one stays.
    pub hint_keeps_older: bool,
    /// The hint of a write that was taken back is delivered all the same.
    pub hint_survives_undo: bool,
    /// Former owners are not written to while their successors are being filled.
    pub no_dual_write: bool,
    /// What a node holds and does not own goes at once.
    pub leftovers_go_unasked: bool,
    /// The writer of versions is the same at every start, and the clock starts over.
    pub reused_writer: bool,
    /// A coordinator that was cut off from other holders does not ask them before it executes what may be a repeat.
    pub splits_hide_no_completion: bool,
    /// What has waited for long at a coordinator is executed there, whatever others have done meanwhile.
    pub long_waits_do_not_count: bool,
    /// Any number of operations may wait for one member.
    pub no_bound_per_peer: bool,
    /// A client is told of a write although a late holder may answer reads from before it.
    pub late_holders_do_not_count: bool,
    /// Late reads go to a second replica whatever that costs.
    pub hedges_without_budget: bool,
    /// Front ends hear that their reads were answered only if something else is said to them.
    pub answers_wait_for_a_ride: bool,
    /// Time-outs are the same for members that are far away.
    pub round_trips_do_not_count: bool,
    /// Replicas are placed as if there were no sites.
    pub sites_are_ignored: bool,
    /// A node that is cut off from most others does not notice it.
    pub cut_offs_are_not_noticed: bool,
    /// Where a piece of a long frame is missing its spare one is taken as it is.
    pub spares_are_taken_for_parts: bool,
    /// A member that was missed and is heard again is taken for the other side of a cut, also if it stood still.
    pub standing_still_is_a_cut: bool,
    /// A member that does not know that it is to hold a key says for sure that there is none.
    pub strangers_know_what_is_missing: bool,
    /// A node that stood still goes on with the layouts that it had.
    pub layouts_outlive_standing_still: bool,
    /// Members of another cluster are taken to know which layouts this one replaces.
    pub all_have_one_past: bool,
    /// A member that sees that every member is full writes past the former owners at once.
    pub layouts_settle_in_one_step: bool,
    /// Each owner drops old tombstones when it may by what it knows itself.
    pub tombstones_go_one_by_one: bool,
    /// A witness takes a request for lost that its coordinator does not know yet.
    pub late_requests_are_lost: bool,
    /// Frames from the future do not tell a node that its clock stood still.
    pub lost_time_is_not_noticed: bool,
    /// A coordinator goes by its own clock alone, though others are ahead.
    pub own_clocks_are_trusted: bool,
    /// Threads that work on requests may stand still without noticing it.
    pub only_the_controller_looks_for_gaps: bool,
    /// A witness of a write goes on saying what it holds under that key.
    pub witnesses_say_what_they_hold: bool,
    /// What a coordinator that is gone has only told its witnesses of is lost.
    pub witnesses_forget: bool,
    /// A write starts over above a wipe-out that came after it.
    pub wiped_writes_start_over: bool,
    /// A holder may keep what a write replaced when its coordinator was wiped meanwhile.
    pub wiped_writes_are_done: bool,
    /// A member that may have missed requests becomes a witness of what may be a repeat.
    pub repeats_have_witnesses: bool,
    /// A larger value is written wherever it fits, though others have no room for it.
    pub nobody_keeps_room: bool,
    /// Members with other settings understand each other.
    pub settings_are_not_compared: bool,
    /// A process that names an address as its own is believed.
    pub addresses_are_not_proven: bool,
    /// A member that starts again with its clock set back is taken for its own ghost.
    pub earlier_starts_are_ghosts: bool,
    /// Any process at a member's address is a member.
    pub addresses_make_members: bool,
    /// Every member looks for those that are gone as if it were alone.
    pub all_look_for_the_dead: bool,
    /// A slot of the log is used again before it is safe that nothing in it is needed.
    pub slots_are_free_too_soon: bool,
    /// Entries go to the next segment of the log before the last one is safe.
    pub segments_do_not_wait: bool,
    /// What a new process reads of its log is taken for safe.
    pub last_pages_are_believed: bool,
    /// Data is taken up however old it is.
    pub old_data_is_believed: bool,
    /// A member that comes back drops also what the others never had.
    pub survivors_had_all: bool,
    /// A member drops its data for others although it was there after them.
    pub who_lived_on_is_outlived: bool,
    /// Who comes back first with data serves it.
    pub nobody_is_awaited: bool,
    /// New members take part although all whom they find wait for others that may have newer data.
    pub newcomers_make_a_cluster: bool,
    /// The first holder that a write comes to keeps it to itself, and answers the client.
    pub chains_end_early: bool,
    /// A node that is late itself takes replicas for late.
    pub own_lateness_is_blamed: bool,
    /// Members that a process has never heard are long gone.
    pub unheard_are_long_gone: bool,
    /// What is here is served although those who may have newer data are away.
    pub absent_owners_know_no_better: bool,
    /// Who stands in for owners serves what it has from the last time that it did.
    pub leftovers_are_served: bool,
    /// What a process stood in for is forgotten over its restart.
    pub stand_ins_forget: bool,
    /// Members say that they have something before it is on their disks.
    pub claims_do_not_wait: bool,
    /// A member keeps to itself how many replicas there are to be.
    pub replicas_are_not_told: bool,
    /// The next release speaks no frames of this one.
    pub old_frames_are_forgotten: bool,
    /// Marks of removals go by their age alone.
    pub tombstones_without_agreement: bool,
    /// A listing ends with its first page.
    pub listings_are_truncated: bool,
    /// A copy counts as complete although records were refused for lack of memory.
    pub refused_records_are_ignored: bool,
    /// A leave or a higher replica count is accepted without a capacity check.
    pub capacity_is_not_checked: bool,
    /// Cluster time follows any member clock, however wrong.
    pub any_clock_is_followed: bool,
    /// Tombstone GC uses the local clock instead of cluster time.
    pub gc_uses_local_time: bool,
}
