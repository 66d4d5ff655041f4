//! Keeps two clusters that both hold data from merging. See "Cluster IDs" in docs/internals/membership.md.
//!
//! A seed list or a stored member list can lead a node to another cluster. When gossip comes with a different cluster ID, the two
//! members exchange their [`History`], and each applies the same [`verdict`].
//!
//! Invariant: until the verdict allows it, neither the gossip nor the peer frames of that process are accepted.

use super::Control;
use crate::cluster::MemberState;
use crate::cluster::membership::cluster_id::{ClusterTag, Founded};
use crate::cluster::membership::{ListingReason, Name};
use crate::node::metadata::persisted_state::PersistedState;
use crate::outbox::Outbox;
use std::net::SocketAddr;
use violet_base::config::{Config, Switch};
use violet_base::events::Level;
use violet_base::ids::{Generation, MemberId};
use violet_base::peer::Envelope;
use violet_base::peer::greeting::{Claim, Greeting, History, Holdings};
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

/// The shortest interval between two requests for the history of one process.
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How long the decision to merge with a cluster holds. By then both have the same ID.
const AGREED_FOR: Duration = Duration::from_secs(5);
/// A refusal is logged once it has lasted this long. It ends sooner if two other members merge the clusters.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// A process that is silent for this long may have exited.
const MEETING_TTL: Duration = Duration::from_secs(30);

/// The controller's state for meetings with other clusters.
#[derive(Debug)]
pub(super) struct Merging {
    /// `merge-clusters=on`.
    pub(super) is_requested: bool,
    /// Whether this process found no stored state.
    started_empty: bool,
    /// See [`History::founded_by`].
    pub(super) founded_by: Generation,
    /// See [`History::former_cluster`].
    pub(super) former_cluster: u64,
    /// The clusters with which this node has decided to merge, and when.
    agreed: VecMap<u64, Instant>,
    /// The processes that are kept out, by advertised address.
    meetings: VecMap<SocketAddr, Meeting>,
}

#[derive(Debug, Default)]
struct Meeting {
    start: Generation,
    /// The cluster ID in its last gossip.
    cluster: u64,
    heard_at: Instant,
    asked_at: Instant,
    refused_since: Option<Instant>,
    is_logged: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Merge,
    /// One side does not know yet whether it holds data.
    Wait,
    Refuse,
}

/// Whether the clusters of two members merge. The order of the arguments does not matter.
fn verdict(one: &History, other: &History) -> Verdict {
    let belongs_to = |part: &History, rest: &History| {
        let has_same_origin = [part.cluster, part.former_cluster]
            .iter()
            .any(|id| *id != 0 && [rest.cluster, rest.former_cluster].contains(id));
        let knows_founder = part.founded_by != 0 && part.founded_by == rest.met;
        let was_cut_off = match part.claim {
            Claim::None => false,
            Claim::Joins => true,
            Claim::AwaitsReceiver if rest.met == 0 => rest.claim == Claim::AwaitsReceiver,
            // It has replaced a member of the other side during a network partition.
            Claim::AwaitsReceiver => rest.met <= part.founded_by,
        };
        part.agrees || part.holdings == Holdings::Empty || has_same_origin || knows_founder || was_cut_off
    };
    if belongs_to(one, other) || belongs_to(other, one) {
        Verdict::Merge
    } else if one.holdings == Holdings::Data && other.holdings == Holdings::Data {
        Verdict::Refuse
    } else {
        Verdict::Wait
    }
}

impl Merging {
    pub(super) fn new(config: &Config) -> Self {
        Self {
            is_requested: config.merge_clusters == Switch::On,
            started_empty: true,
            founded_by: 0,
            former_cluster: 0,
            agreed: VecMap::new(),
            meetings: VecMap::new(),
        }
    }

    /// Continues from the state of the previous process. At another address this node is no founder that its seeds could know.
    pub(super) fn recall(&mut self, persisted: &PersistedState, address: SocketAddr) {
        let stored = persisted.identity.as_ref().map(|identity| identity.me);
        self.started_empty = false;
        self.founded_by = stored.filter(|me| me.address == address).map_or(0, |me| me.founded_by);
        self.former_cluster = persisted.extension.as_ref().map_or(0, |extension| extension.former_cluster);
    }

    /// Records that generation `start` joins while no member has decided the cluster ID.
    pub(super) fn on_founding(&mut self, start: Generation) {
        if self.started_empty {
            self.founded_by = start;
        }
    }

    /// Whether this node and a process selected by `is_one` currently refuse each other.
    pub(super) fn is_refused_by(&self, now: Instant, is_one: impl Fn(&SocketAddr) -> bool) -> bool {
        let stands = |it: &Meeting| it.refused_since.is_some() && now.since(it.heard_at) < MEETING_TTL;
        self.meetings.iter().any(|(address, meeting)| stands(meeting) && is_one(address))
    }

    fn has_agreed(&self, now: Instant, cluster: u64) -> bool {
        self.agreed.get(&cluster).is_some_and(|at| now.since(*at) < AGREED_FOR)
    }

    fn agree(&mut self, now: Instant, cluster: u64) {
        self.agreed.retain(|_, at| now.since(*at) < AGREED_FOR);
        self.agreed.insert(cluster, now);
    }

    fn meeting(&mut self, now: Instant, address: SocketAddr, start: Generation) -> &mut Meeting {
        self.meetings
            .retain(|at, it| now.since(it.heard_at) < MEETING_TTL && (*at != address || it.start == start));
        let meeting = self.meetings.entry(address).or_default();
        (meeting.start, meeting.heard_at) = (start, now);
        meeting
    }
}

impl Control {
    /// Whether the sender's gossip may be applied, which merges its cluster with this one. Asks for its history otherwise.
    pub(super) fn may_merge(
        &mut self,
        now: Instant,
        (sender, envelope): (Name, &Envelope),
        theirs: ClusterTag,
        outbox: &mut Outbox,
    ) -> bool {
        let (own, start) = (self.membership.name(), envelope.generation);
        let is_admitted = own == 0
            || theirs.cluster == 0
            || theirs.cluster == own
            || self.membership.know_each_other(sender.address, start, theirs)
            || self.merging.has_agreed(now, theirs.cluster);
        if !is_admitted && self.holdings(now) != Holdings::Empty {
            self.bar(sender.id, Some(start));
            self.merging.meeting(now, sender.address, start).cluster = theirs.cluster;
            self.request_history(now, sender.address, outbox);
            return false;
        }
        if !is_admitted {
            self.merging.agree(now, theirs.cluster);
        }
        self.end_meeting(sender.id, sender.address);
        true
    }

    /// Asks again each process that is kept out without a refusal. A greeting may be lost, or the clusters may have merged
    /// through other members, and the next gossip of that process can be a whole round of probes away.
    pub(super) fn repeat_history_requests(&mut self, now: Instant, outbox: &mut Outbox) {
        let is_open = |it: &Meeting| it.refused_since.is_none() && now.since(it.heard_at) < MEETING_TTL;
        let open = self.merging.meetings.iter().filter(|(_, meeting)| is_open(meeting));
        for address in Vec::from_iter(open.map(|(address, _)| *address)) {
            self.request_history(now, address, outbox);
        }
    }

    fn request_history(&mut self, now: Instant, address: SocketAddr, outbox: &mut Outbox) {
        let meeting = self.merging.meetings.get_mut(&address);
        let Some(meeting) = meeting.filter(|it| ASK_EVERY <= now.since(it.asked_at)) else { return };
        meeting.asked_at = now;
        let Meeting { start, cluster, .. } = *meeting;
        let history = self.history_for(now, address, start, cluster);
        self.send_history(address, History { wants_answer: true, ..history }, outbox);
    }

    /// Handles the history in a member's signed greeting.
    pub(super) fn on_history(
        &mut self,
        now: Instant,
        &Greeting { address, id, start, .. }: &Greeting,
        theirs: &History,
        outbox: &mut Outbox,
    ) {
        if theirs.receiver != self.generation {
            return;
        }
        let own = self.history_for(now, address, start, theirs.cluster);
        if theirs.wants_answer {
            self.send_history(address, own, outbox);
        }
        let verdict = verdict(&own, theirs);
        if verdict == Verdict::Merge {
            let mixes_keys = [own.holdings, theirs.holdings] == [Holdings::Data; 2];
            if mixes_keys && self.merging.is_requested && !self.merging.has_agreed(now, theirs.cluster) {
                let text = format!(
                    "merge-clusters: merging with the cluster of {address}; the last write of each key wins"
                );
                outbox.say(Level::Warn, "merge", text);
            }
            self.merging.agree(now, theirs.cluster);
            self.end_meeting(id, address);
            let mut sends = Vec::new();
            self.membership.announce_to(now, address, &mut sends);
            return self.send(now, sends, outbox);
        }
        self.bar(id, Some(start));
        let meeting = self.merging.meeting(now, address, start);
        if verdict == Verdict::Wait {
            meeting.refused_since = None;
            return;
        }
        let refused_for = now.since(*meeting.refused_since.get_or_insert(now));
        if LOG_AFTER <= refused_for && !std::mem::replace(&mut meeting.is_logged, true) {
            let text = format!(
                "{address} and this node refuse each other: they belong to different clusters, and both hold data; correct \
                 data or servers, or start the joining node with an empty directory and copy its keys with dump and load; \
                 merge-clusters=on merges the clusters, and keeps only the last write of each key, which can set counters back"
            );
            outbox.say(Level::Warn, "refused", text);
        }
        self.membership.give_up(now, address);
    }

    fn end_meeting(&mut self, id: MemberId, address: SocketAddr) {
        self.merging.meetings.remove(&address);
        self.bar(id, None);
    }

    fn bar(&self, id: MemberId, generation: Option<Generation>) {
        if let Some(peer) = self.peers.get(&id) {
            peer.bar(generation);
        }
    }

    fn send_history(&self, to: SocketAddr, history: History, outbox: &mut Outbox) {
        self.greet(to, &Greeting { history: Some(history), ..self.applicants.greeting() }, outbox);
    }

    /// This node's history, for generation `start` at `address`, which is a member of `cluster`.
    fn history_for(&self, now: Instant, address: SocketAddr, start: Generation, cluster: u64) -> History {
        let Merging { started_empty, founded_by, former_cluster, .. } = self.merging;
        let (met, is_undecided) =
            (self.membership.latest_start_at(address), self.founded() == Founded::Undecided);
        let is_recent_founder = founded_by != 0 && (started_empty || is_undecided);
        History {
            receiver: start,
            cluster: self.membership.name(),
            former_cluster,
            holdings: self.holdings(now),
            founded_by,
            claim: if started_empty && is_undecided {
                Claim::Joins
            } else if is_recent_founder && met == 0 && self.membership.is_listed(address) {
                Claim::AwaitsReceiver
            } else {
                Claim::None
            },
            met,
            agrees: self.merging.is_requested || self.merging.has_agreed(now, cluster),
            wants_answer: false,
        }
    }

    pub(super) fn holdings(&self, now: Instant) -> Holdings {
        if 0 < self.node.member_reports.live_bytes() {
            return Holdings::Data;
        }
        // The members of a cluster that this node has just met are not on its list yet.
        let is_meeting = (self.merging.started_empty && !self.node.states().condition().has_joined())
            || self.merging.agreed.keys().any(|cluster| self.merging.has_agreed(now, *cluster));
        let mut holdings = if is_meeting { Holdings::Unknown } else { Holdings::Empty };
        for (id, known) in self.membership.known() {
            if known.listing_reason.is_guess() || known.listing_reason.is_gone() {
                continue;
            }
            let will_report =
                known.listing_reason == ListingReason::Member && known.state == MemberState::Alive;
            match self.node.member_reports.live_bytes_of(*id) {
                Some(0) => {}
                None if will_report => holdings = Holdings::Unknown,
                Some(_) | None => return Holdings::Data,
            }
        }
        holdings
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_with_data_merge_only_on_request_or_as_parts_of_one() {
        use Verdict::{Merge, Refuse, Wait};
        let here = History { cluster: 1, holdings: Holdings::Data, founded_by: 100, ..History::default() };
        let there = History { cluster: 2, founded_by: 200, ..here };
        let awaits = |history| History { claim: Claim::AwaitsReceiver, ..history };
        for (one, other, expected) in [
            (here, there, Refuse),
            (here, History { holdings: Holdings::Empty, ..there }, Merge),
            (here, History { holdings: Holdings::Unknown, ..there }, Wait),
            (here, History { agrees: true, ..there }, Merge),
            (here, History { former_cluster: 1, ..there }, Merge),
            (here, History { former_cluster: 3, ..there }, Refuse),
            (History { former_cluster: 3, ..here }, History { former_cluster: 3, ..there }, Merge),
            (here, History { claim: Claim::Joins, ..there }, Merge),
            // A member restarts on another cluster's directory.
            (History { met: 150, ..here }, there, Refuse),
            (History { met: 250, ..here }, awaits(there), Refuse),
            // A member restarts empty during a network partition.
            (History { met: 150, ..here }, awaits(there), Merge),
            (History { met: 200, ..here }, there, Merge),
            // A new cluster has a wrong seed, or starts during a network partition.
            (here, awaits(there), Refuse),
            (awaits(here), awaits(there), Merge),
        ] {
            assert_eq!([verdict(&one, &other), verdict(&other, &one)], [expected; 2], "{one:?} {other:?}");
        }
    }
}
