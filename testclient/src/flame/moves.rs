//! Matches the frames of functions that were moved or renamed between two builds.
//!
//! A short name has no folders, so moving a module needs nothing here. Otherwise two frames match if each occurs in only
//! one profile, they differ only by a [rename](RENAMES) or a [move out of `Node`](is_moved), and neither has another match.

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

/// Where the methods that `Node` had in release 0.4.0 are now.
const HOMES: [&str; 5] =
    ["node::", "cluster::Link::", "replica::Replica::", "requests::Protocol::", "requests::Shared::"];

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

/// A key that is equal for a name before and after [`RENAMES`].
fn renamed(name: &str) -> String {
    RENAMES.iter().fold(name.to_owned(), |name, (old, new)| name.replace(old, new))
}

/// The key of a frame's function, without its type and module.
fn function(frame: &str) -> String {
    renamed(frame.rsplit("::").next().unwrap_or(frame))
}

/// Whether a method of `Node`, or a free function of `node`, may have become its namesake `to`. Methods of other types do
/// not count: they may be the alternatives that the two profiles compare.
fn is_moved(from: &str, to: &str) -> bool {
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
            ("node::Node::tick", "node::Node::tick;node::Fencing::tick"),
            ("node::Node::tick", "node::Fencing::tick;node::TombstoneGc::tick"),
        ] {
            check(one, other, one);
            check(other, one, other);
        }
    }
}
