//! Matches the frames of functions that were moved or renamed between two builds.
//!
//! A short name has no folders, so moving a module needs nothing here. Otherwise two frames match if each occurs in only
//! one profile, they differ only by [renames](renamed) or a [move](is_moved), and neither has another match.

use std::collections::{BTreeMap, BTreeSet};

use super::stacks::Stacks;

/// Parts of function, type and module names in release 0.4.0, and what replaced them. They apply in order, so an
/// exception comes before its rule.
const RENAMES: &[(&str, &str)] = &[
    ("names::", "dns::"),
    ("Accord", "ClusterConfig"),
    ("accord", "cluster_config"),
    ("is_evicted", "is_removed_from_layout"),
    ("Evicted", "Removed"),
    ("evicted", "removed"),
    ("Evictions", "Removals"),
    ("evictions", "removals"),
    ("Owner", "Queue"),
    ("owner", "replica"),
    ("repeat_reply", "answer_retry"),
    ("repeated", "retried"),
    ("repeat", "retry"),
    ("lacking_source", "uncopied_source"),
    ("lacking", "incomplete"),
    ("is_set", "is_siblings"),
    ("cut_off", "isolated"),
    ("_there", "_present"),
    ("glance", "peek"),
    ("comes_back_within", "absence_max"),
    ("answer_peer", "send_message"),
];

/// Whole names in release 0.5.0, and what replaced them. An old name may have had several meanings.
const RENAMES_SINCE_0_5: &[(&str, &str)] = &[
    // Modules.
    ("claim", "id_negotiation"),
    ("claims", "handoff_acks"),
    ("room", "allowance"),
    ("room", "reservation"),
    ("room", "reserve"),
    ("survey", "probe_schedule"),
    ("survey", "copy_reports"),
    ("survey", "inventory"),
    ("link", "chain_state"),
    ("offers", "tcp_attempts"),
    ("doubt", "read_before_write"),
    ("leads", "leadership"),
    ("slice", "op_list"),
    ("statement", "report"),
    ("tally", "running_checksum"),
    ("tallying", "checksum_exchange"),
    ("vouching", "reference_copies"),
    // Types.
    ("Book", "ReceiptState"),
    ("Claim", "AddressChallenge"),
    ("Claim", "HandoffAck"),
    ("Claim", "IdNegotiation"),
    ("Claim", "LeadershipRequest"),
    ("Claim", "RecoveredPartitions"),
    ("Claims", "HandoffAcks"),
    ("Control", "CmsgBuffer"),
    ("Control", "ControlMessage"),
    ("Control", "ControllerState"),
    ("Duty", "ServiceState"),
    ("Lead", "Leadership"),
    ("Leads", "Leaderships"),
    ("Link", "ChainState"),
    ("Marks", "AtomicPartitionSet"),
    ("Marks", "MarkState"),
    ("Next", "Disposition"),
    ("Offer", "TcpAttempt"),
    ("Offers", "TcpAttempts"),
    ("Rescue", "IndexPass"),
    ("Room", "BackupSpace"),
    ("Room", "BufferAllowance"),
    ("Shared", "AdminState"),
    ("Shared", "RequestContext"),
    ("Shared", "ThreadSignals"),
    ("Standing", "ListingReason"),
    ("Standing", "SessionStatus"),
    ("Standing", "SourcePriority"),
    ("Statement", "ReceiptReport"),
    ("Survey", "CopyReports"),
    ("Survey", "PartitionCoverage"),
    ("Survey", "ProbeSchedule"),
    ("Survey", "SegmentInventory"),
    ("Tallied", "ChecksumState"),
    ("Tally", "RunningChecksum"),
    ("Tallying", "ChecksumExchange"),
    ("Told", "AttemptOutcome"),
    ("Trial", "Sample"),
    ("Voucher", "Reference"),
    ("Vouching", "ReferenceCopies"),
    // Functions.
    ("abandon_leads", "abandon_leaderships"),
    ("acknowledge", "acknowledge_tombstones"),
    ("advance_claim", "advance_request"),
    ("advance_surveys", "advance_inventories"),
    ("after", "following"),
    ("await_lead", "await_leadership"),
    ("book", "state"),
    ("claim", "acknowledge_handoff"),
    ("claims_due", "handoff_acks_due"),
    ("end_trial", "end_sample"),
    ("exchange_rooms", "exchange_space_reports"),
    ("expire_trial", "expire_sample"),
    ("hurry_claims", "hurry_handoff_acks"),
    ("is_in_doubt", "must_read_first"),
    ("is_stream", "is_native_protocol"),
    ("key_in_doubt", "key_being_read"),
    ("late_one", "first_overdue"),
    ("log_book", "log_state"),
    ("log_seal", "log_checkpoint"),
    ("many", "multi_key_run"),
    ("mark", "epoch_bits"),
    ("may_offer", "may_try_tcp"),
    ("named", "command_for"),
    ("new_claim", "new_request"),
    ("next_duty", "next_service_state"),
    ("note_pulls", "back_off_pulls"),
    ("note_told", "note_outcome"),
    ("offer", "begin_tcp_attempt"),
    ("offer_excess", "try_tcp_for_excess"),
    ("offer_first", "try_tcp_first"),
    ("offer_long", "try_tcp_for_long"),
    ("on_limited_read", "on_size_capped_read"),
    ("on_offer_end", "on_tcp_attempt_end"),
    ("on_room", "on_backup_space"),
    ("on_sender_answer", "on_challenge_response"),
    ("on_statement", "on_report"),
    ("on_survey", "on_ask_reports"),
    ("on_vouch", "on_validated"),
    ("one", "with_status"),
    ("propose_claims", "propose_recovered"),
    ("rescue", "relocate_by_index"),
    ("resolve_doubt", "finish_reading"),
    ("restart_tally", "restart_checksum"),
    ("resume_drops", "resume_partition_drops"),
    ("review_leads", "review_leaderships"),
    ("room", "space"),
    ("room_of", "space_of"),
    ("seal", "close_checkpoint"),
    ("seal_for_copies", "close_checkpoint_for_copies"),
    ("sealed_book", "state_closed_at"),
    ("send_claims", "send_handoff_acks"),
    ("send_tallies", "send_checksums"),
    ("standing", "priority"),
    ("standing", "session_status"),
    ("start_slice", "start_op_list"),
    ("survey", "collect_reports"),
    ("survey", "schedule_probe"),
    ("survey_links", "probe_idle_links"),
    ("take_ahead", "take_clock_lag"),
    ("take_durable_claim", "take_durable_ack"),
    ("take_statement", "take_report"),
    ("tally", "checksum"),
    ("tally_with_loads", "checksum_with_loads"),
    ("vouched_stamp", "validated_stamp"),
    ("vouches_for", "is_reference_for"),
    ("vouches_for", "validates"),
    ("with", "exchange_with"),
    ("with_statements", "with_reports"),
    ("withdraw_offer", "cancel_tcp_attempt"),
];

/// Where the methods that `Node` had in release 0.4.0 are now, or were in release 0.5.0.
const HOMES: &[&str] = &[
    "node::",
    "cluster::Link::",
    "replica::Replica::",
    "replica::Journal::",
    "replica::Receipts::",
    "replica::SkipMarks::",
    "requests::Protocol::",
    "requests::RequestContext::",
    "requests::Shared::",
];

/// Types and modules of release 0.5.0, and those that have taken over some of their functions.
const SPLITS: &[(&str, &[&str])] = &[
    (
        "Strict",
        &[
            "BackupNode",
            "ChainHead",
            "Consensus",
            "Dedup",
            "LocalCopy",
            "LogController",
            "LogMaster",
            "Newcomer",
            "Outbound",
            "Published",
            "Replication",
            "SpaceMonitor",
            "Wakeups",
        ],
    ),
    ("Replica", &["Journal", "Receipts", "SkipMarks"]),
    ("Shared", &["Op"]),
    ("Streams", &["StreamSender"]),
    ("bulk", &["random"]),
];

/// Gives the frames of `stacks` the names that they have in `other`. Either may be from the older build.
pub fn with_names_of(stacks: &Stacks, other: &Stacks) -> Stacks {
    let [ours, theirs] = [stacks, other].map(|it| it.by_frame().into_keys().collect::<BTreeSet<_>>());
    let mut candidates: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for &frame in theirs.difference(&ours) {
        candidates.entry(function(frame)).or_default().push(frame);
    }
    let mut pairs = Vec::new();
    for &from in ours.difference(&theirs) {
        let namesakes = candidates.get(&function(from)).into_iter().flatten();
        let matches =
            namesakes.filter(|to| renamed(from) == renamed(to) || is_moved(from, to) || is_moved(to, from));
        pairs.extend(matches.map(|&to| (from, to)));
    }
    let is_unique =
        |&(from, to): &(&str, &str)| pairs.iter().filter(|it| it.0 == from || it.1 == to).count() == 1;
    let names: BTreeMap<&str, &str> = pairs.iter().copied().filter(is_unique).collect();

    let mut matched = Stacks::default();
    for (frames, samples) in stacks.iter() {
        matched.add(frames.iter().map(|frame| (*names.get(frame).unwrap_or(frame)).to_owned()), samples);
    }
    matched
}

/// A key that is equal for a name before and after [`RENAMES`] and [`RENAMES_SINCE_0_5`].
fn renamed(name: &str) -> String {
    // The later renames are undone, because only their new names are unambiguous.
    let old_name =
        |part| RENAMES_SINCE_0_5.iter().find(|(_, new)| *new == part).map_or(part, |(old, _)| *old);
    let name = name.split("::").map(old_name).collect::<Vec<_>>().join("::");
    RENAMES.iter().fold(name, |name, (old, new)| name.replace(old, new))
}

/// The key of a frame's function, without its type and module.
fn function(frame: &str) -> String {
    renamed(frame.rsplit("::").next().unwrap_or(frame))
}

/// Whether a function may have become its namesake `to`. Only known moves count: other namesakes may be the alternatives
/// that the two profiles compare.
fn is_moved(from: &str, to: &str) -> bool {
    has_left_node(from, to) || is_split_off(from, to)
}

/// Whether the frames are of the same top-level module, and their types or modules are in [`SPLITS`].
fn is_split_off(from: &str, to: &str) -> bool {
    let [from, to] = [from, to].map(|frame| frame.rsplit("::").skip(1).collect::<Vec<_>>());
    let ([old, from_module @ ..], [new, to_module @ ..]) = (&from[..], &to[..]) else { return false };
    from_module == to_module && SPLITS.iter().any(|(whole, parts)| whole == old && parts.contains(new))
}

/// Whether `from` is a method of `Node` or a free function of `node`, and `to` is in one of their [`HOMES`].
fn has_left_node(from: &str, to: &str) -> bool {
    match from.strip_prefix("node::") {
        Some(rest) => {
            HOMES.iter().any(|home| to.starts_with(home))
                && (rest.starts_with("Node::") || rest.starts_with(char::is_lowercase))
        }
        // Methods in an SVG have no module.
        None => from.starts_with("Node::") && to.starts_with(char::is_uppercase),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{graph_names, groups, names};
    use super::*;

    fn stack(frames: &str) -> Stacks {
        Stacks::parse(&format!("thread;{frames} 1")).expect("a stack")
    }

    fn check(ours: &str, theirs: &str, expected: &str) {
        assert_eq!(with_names_of(&stack(ours), &stack(theirs)), stack(expected));
    }

    #[test]
    fn moved_and_renamed_frames_match_in_both_directions_and_keep_their_groups() {
        for pair in [
            [
                "violet_core::node::sweep::<impl violet_core::node::Node>::sweep",
                "violet_core::node::tombstone_gc::TombstoneGc::sweep",
            ],
            [
                "violet_core::node::Node::comes_back_within",
                "violet_core::node::metadata::Metadata::absence_max",
            ],
            ["violet_core::node::Node::answer_peer", "violet_core::cluster::link::Link::send_message"],
            [
                "violet_core::node::Node::with_output_commit",
                "violet_core::replica::Replica::with_output_commit",
            ],
            ["violet_core::cluster::Accord::on_evicted", "violet_core::cluster::ClusterConfig::on_removed"],
            ["violet_store::storage::Record::is_set", "violet_store::storage::Record::is_siblings"],
            ["violet_server::names::start", "violet_server::control_plane::dns::start"],
            ["violet_server::portable::send", "violet_server::net::portable::send"],
            // Since release 0.5.0.
            [
                "violet_core::node::Node::with_output_commit",
                "violet_core::replica::journal::Journal::with_output_commit",
            ],
            [
                "violet_core::requests::strict::reads::<impl violet_core::requests::strict::Strict>::read",
                "violet_core::requests::strict::replication::reads::<impl violet_core::requests::strict::replication::Replication>::read",
            ],
            [
                "violet_core::requests::strict::Strict::on_vouch",
                "violet_core::requests::strict::replication::Replication::on_validated",
            ],
            [
                "violet_core::replica::Replica::with_output_commit",
                "violet_core::replica::journal::Journal::with_output_commit",
            ],
            [
                "violet_core::replica::Replica::mark_skip",
                "violet_core::replica::unreplicated::SkipMarks::mark_skip",
            ],
            [
                "violet_core::replica::Replica::seal",
                "violet_core::replica::receipts::Receipts::close_checkpoint",
            ],
            [
                "violet_core::requests::shared::Shared::request_key",
                "violet_core::requests::op::Op::request_key",
            ],
            [
                "violet_core::requests::shared::Shared::commit",
                "violet_core::requests::shared::RequestContext::commit",
            ],
            [
                "violet_core::requests::strict::link::Link<W>::vouches_for",
                "violet_core::requests::strict::chain_state::ChainState<W>::validates",
            ],
            [
                "violet_core::requests::available::front_end::slice::is_written",
                "violet_core::requests::available::front_end::op_list::is_written",
            ],
            [
                "violet_store::storage::tally::Tally::add",
                "violet_store::storage::running_checksum::RunningChecksum::add",
            ],
            [
                "violet_server::data_plane::job::Shared::wake_for",
                "violet_server::data_plane::job::ThreadSignals::wake_for",
            ],
            [
                "violet_server::control_plane::controller::GossipInlet::pass_on",
                "violet_server::data_plane::gossip_inlet::GossipInlet::pass_on",
            ],
            [
                "violet_server::bulk::streams::Streams::send",
                "violet_server::data_plane::stream_sender::StreamSender::send",
            ],
            ["violet_server::bulk::new_nonce", "violet_server::system::random::new_nonce"],
        ] {
            let folded = pair.map(|name| names::shorten(name).expect("a name"));
            assert_eq!(groups::group_of(&["thread", &folded[0]]), groups::group_of(&["thread", &folded[1]]));
            for [old, new] in [folded, pair.map(|name| graph_names::simplify(&[name]).concat())] {
                check(&old, &new, &new);
                check(&new, &old, &old);
            }
        }
        check("node::sweep::horizon", "node::tombstone_gc::horizon", "node::tombstone_gc::horizon");
    }

    #[test]
    fn distinct_and_ambiguous_frames_keep_their_names() {
        for (one, other) in [
            ("server::SingleUse::send", "server::Sender::send"),
            ("node::Fencing::tick", "node::TombstoneGc::tick"),
            ("node::Node::get", "storage::Ram::get"),
            ("requests::Consensus::tick", "requests::Newcomer::tick"),
            ("requests::Strict::send", "server::Outbound::send"),
            ("requests::Strict::tick", "requests::Consensus::tick;requests::Newcomer::tick"),
            ("node::Node::tick", "node::Node::tick;node::Fencing::tick"),
            ("node::Node::tick", "node::Fencing::tick;node::TombstoneGc::tick"),
        ] {
            check(one, other, one);
            check(other, one, other);
        }
    }
}
