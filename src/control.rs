//! The control plane: the entry point of the controller thread.
//!
//! [`Control`] owns membership and the layouts that follow from it, publishes each change as a whole
//! new [`ClusterView`], drives catching up after a gap in time and anti-entropy, and delivers hints. It
//! sends gossip frames under their own key, by its own lane, and never waits behind requests.

mod admission;
mod awaiting;
mod event_log;
mod layouts;
mod replica_count;
mod tick;
mod timekeeping;
mod warnings;

use crate::cluster::admission::Applicants;
use crate::cluster::ejection;
use crate::cluster::isolation;
use crate::cluster::layout::{Layout, Layouts};
use crate::cluster::membership::Membership;
use crate::cluster::membership::cluster_id::ClusterTag;
use crate::cluster::{FrameLane, Member, MemberState, Peer, Turn};
use crate::config::Config;
use crate::ids::{Generation, MemberId};
use crate::metrics::Metric;
use crate::node::{Boot, Node};
use crate::outbox::{Datagram, Lane, Outbox};
use crate::peer::{Envelope, FrameKey, MemberStatus, Message};
use crate::replica::anti_entropy::Verdict;
use crate::replica::state::catch_up::Progress;
use crate::replica::state::{Join, SyncReason};
use crate::time::{Duration, Instant};
use awaiting::Awaited;
use event_log::EventLog;
use layouts::{site_numbers, view_of};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
pub use tick::Tick;
use timekeeping::Timekeeping;
use warnings::Warnings;

/// How often the controller beats, asks and delivers.
const TICK_EVERY: Duration = Duration::from_millis(50);
/// How long a hint waits for its acknowledgement.
const HINT_AGAIN_AFTER: Duration = Duration::from_millis(250);
/// How often members are asked for their status while the layout is not settled.
const ASK_STATUS_EVERY: Duration = Duration::from_millis(500);
/// All members of one side of a cut forget the other side within this time.
const FORGOTTEN_WITHIN: Duration = Duration::from_secs(10);
/// For how long a node that has handed everything over says that it goes.
const FAREWELL: Duration = Duration::from_millis(300);

/// This process's control plane.
#[derive(Debug)]
pub struct Control {
    node: Arc<Node>,
    key: FrameKey,
    me: Member,
    generation: u64,
    membership: Membership,
    applicants: Applicants,
    /// Which start of each member was found to be of this cluster.
    admitted: BTreeMap<MemberId, Generation>,
    peers: BTreeMap<SocketAddr, Arc<Peer>>,
    published: BTreeMap<SocketAddr, MemberState>,
    layouts: Layouts,
    /// Members that others told this process, when it was new or had stood still, not to place, unless it hears them.
    unplaced: BTreeSet<MemberId>,
    awaited: Awaited,
    await_for: Duration,
    /// Until when this node says that it is cut off, and the count of gaps when it was. The members on the other side may forget
    /// this one a little later than it forgets them. Until then it must not look as if it heard them.
    cut_off_until: (Instant, u64),
    /// The last gap after which it has learned the layouts anew.
    learned_after: u64,
    /// The replica count of layouts that name none: the founding count.
    replicas: usize,
    partitions_log2: u8,
    stale_after: Duration,
    forget_after: Duration,
    reply_window: Duration,
    ticked_at: Instant,
    /// Changes of the known members that the layout in force follows from.
    followed: u64,
    /// And the change of the number of replicas.
    followed_replicas: u64,
    /// Which of them hold data in it ([`Control::which_hold_data`]).
    held_data: Vec<bool>,
    asked_status_at: Instant,
    probed_at: Instant,
    farewell_until: Option<Instant>,
    persisted_at: Instant,
    event_log: EventLog,
    timekeeping: Timekeeping,
    warnings: Warnings,
}

/// A node's two planes.
#[derive(Debug)]
pub struct Planes {
    /// The data plane, for the workers.
    pub node: Arc<Node>,
    /// The control plane, for the controller.
    pub control: Control,
}

impl Control {
    /// Both planes of a process that starts now.
    #[must_use]
    pub fn start(config: &Config, boot: &Boot, metrics: Arc<crate::metrics::Metrics>) -> Planes {
        Self::start_with(config, boot, metrics, |_| {})
    }

    /// [`Control::start`], with a last change to the node before it is shared.
    pub(crate) fn start_with(
        config: &Config,
        boot: &Boot,
        metrics: Arc<crate::metrics::Metrics>,
        change: impl FnOnce(&mut Node),
    ) -> Planes {
        let address = config.address();
        let listed = boot.sites.get(&address).copied().unwrap_or_default();
        let site = if config.site.is_none() { listed } else { config.site };
        let mut membership = Membership::new(
            address,
            boot.generation(),
            site,
            &boot.members,
            config.gossip,
            boot.seed,
            boot.now,
        );
        let others = boot.sites.iter().filter(|(other, _)| **other != address);
        membership.place_on_sites(others.map(|(other, site)| (*other, *site)));
        let me =
            Member { id: MemberId::of(address), address, state: MemberState::Alive, peer: Arc::default() };
        let mut peers = BTreeMap::new();
        let known = membership.known().keys().map(|address| MemberId::of(*address));
        let placed = known.chain([me.id]).collect();
        let sites = site_numbers(&membership);
        let layouts = Layouts::new(Layout::on_sites(placed, &sites, config.replicas, config.partitions_log2));
        let view = view_of(&me, &membership, &mut peers, &layouts);
        let mut node = Node::new(config, boot, view, metrics);
        change(&mut node);
        let node = Arc::new(node);
        let control = Self {
            node: Arc::clone(&node),
            key: FrameKey::gossip(&boot.accord),
            admitted: BTreeMap::new(),
            applicants: Applicants::new(boot.accord.clone(), address, boot.generation(), boot.seed),
            me,
            generation: boot.generation(),
            published: membership.known().clone(),
            membership,
            peers,
            layouts,
            unplaced: BTreeSet::new(),
            awaited: Awaited::default(),
            await_for: Duration::from_secs(config.await_members_s),
            cut_off_until: (Instant::ZERO, 0),
            learned_after: 0,
            replicas: config.replicas,
            partitions_log2: config.partitions_log2,
            stale_after: Duration::from_millis(config.stale_after_ms),
            forget_after: Duration::from_millis(config.forget_after_ms),
            reply_window: Duration::from_millis(config.reply_window_ms),
            ticked_at: Instant::ZERO,
            followed: 0,
            followed_replicas: 0,
            held_data: Vec::new(),
            asked_status_at: Instant::ZERO,
            probed_at: Instant::ZERO,
            farewell_until: None,
            persisted_at: Instant::ZERO,
            event_log: EventLog::default(),
            timekeeping: Timekeeping::default(),
            warnings: Warnings::default(),
        };
        control.node.link().say(control.member_status(boot.now, false));
        Planes { node, control }
    }

    /// Handles one datagram of the gossip lane.
    pub fn handle(&mut self, now: Instant, datagram: &Datagram<'_>, outbox: &mut Outbox) {
        self.node.detect_pause(now, outbox);
        if datagram.received_at < self.node.states().fenced_at() {
            return outbox.count(Metric::PeerFenced);
        }
        let Some((envelope, packet)) = self.key.open(self.me.id, datagram.bytes) else {
            return self.on_unauthenticated(now, datagram, outbox);
        };
        let Some((theirs, packet)) = ClusterTag::split(packet) else {
            return outbox.count(Metric::GossipRejected);
        };
        if !self.is_proven(now, datagram, &envelope, packet, outbox)
            || !self.is_same_cluster(now, datagram, &envelope, theirs, packet, outbox)
        {
            return outbox.count(Metric::PeerUnknown);
        }
        // A member that is not known yet announces itself; gossip itself decides about it.
        let view = self.node.view();
        if let Some(from) = view.index_of(envelope.sender) {
            let peer = &view.member(from).peer;
            let (received_at, heard_at) = (datagram.received_at, peer.heard_at());
            let accepted =
                peer.accept(FrameLane::Gossip, &envelope, || true, received_at, now, self.stale_after);
            if let Err(metric) = accepted {
                self.node.answer_stale(now, &view, from, metric, outbox);
                return outbox.count(metric);
            }
            self.node.detect_frozen_clock(now, peer, heard_at, envelope.sent_at, outbox);
            if self.node.ends_partition(peer, envelope.member_status) {
                // What gossip has to say is of use all the same.
                self.node.rejoin(now, heard_at, outbox);
            }
        }
        self.applicants.clear_refusal(datagram.from);
        self.membership.merge_cluster_id(theirs.cluster);
        self.node.hear_replicas(theirs.replicas);
        let mut sends = Vec::new();
        if !self.membership.handle(now, packet, &mut sends) {
            outbox.count(Metric::GossipRejected);
        }
        self.send(now, sends, outbox);
    }

    /// Looks for members at these addresses as well, which names on its list have come to mean.
    pub fn add_seeds(&mut self, addresses: &[SocketAddr]) {
        self.membership.add_seeds(addresses);
    }

    /// Takes the outcome of [`Outbox::ask_bulk`]: the response, or `None` when there is none (no member
    /// there, too slow, too much asked at once, a wrong key). Every ticket comes here exactly once.
    pub fn on_bulk(&mut self, now: Instant, ticket: u64, response: Option<&[u8]>, outbox: &mut Outbox) {
        self.node.detect_pause(now, outbox);
        let (node, view) = (&self.node, self.node.view());
        let mut turn = Turn { now, view: &view, suspect_after: node.suspect_after(now), outbox };
        node.anti_entropy().on_bulk(&mut turn, ticket, response);
    }

    /// Remembers which members this node has to do without.
    fn note_apart(&self, now: Instant, outbox: &mut Outbox) {
        let (view, suspect_after) = (self.node.view(), self.node.suspect_after(now));
        for (index, member) in (0..).zip(view.members()) {
            if !view.is_usable(index, now, suspect_after) {
                // It is bypassed from now on, if it was not at the last tick.
                let is_silent =
                    member.state == MemberState::Alive && !member.peer.was_apart(now, TICK_EVERY * 2);
                outbox.count_many(Metric::PeerSuspicions, u64::from(is_silent));
                member.peer.note_apart(now);
            }
        }
    }

    /// Keeps in touch with the others, and notes when most of them cannot be heard.
    fn note_isolation(&mut self, now: Instant, outbox: &mut Outbox) {
        let (view, states) = (self.node.view(), self.node.states());
        if inject!(self.node.replica(), cut_offs_are_not_noticed) {
            return;
        }
        let review = isolation::review(&view, now, states.resumed_at(), self.node.suspect_after(now));
        let remembers = !inject!(self.node.replica(), evicted_majority_is_forgotten);
        let evicted = isolation::evicted_to_ping(&view, now).filter(|_| remembers);
        for to in
            review.ping.iter().copied().chain(isolation::to_be_asked_for_the_time(&view, now)).chain(evicted)
        {
            self.node.link().send(now, &view, to, &Message::Ping, outbox);
        }
        if review.is_cut_off {
            self.cut_off_until = (now + FORGOTTEN_WITHIN, states.round());
        }
        let mut heard_at = now;
        for &member in &review.lost {
            let peer = &view.member(member).peer;
            heard_at = heard_at.min(peer.heard_at());
            peer.mark_lost();
        }
        states.on_isolation_review(
            &review,
            remembers && isolation::is_minority(&view, now, self.await_for),
            heard_at,
        );
    }

    /// Tells members that they are late, and ejects itself while others say so of this node.
    fn review_ejection(&mut self, now: Instant, outbox: &mut Outbox) {
        let view = self.node.view();
        if ejection::PROBE_EVERY <= now.since(self.probed_at) {
            self.probed_at = now;
            for due in ejection::review(&view, now) {
                outbox.count(Metric::ProbesSent);
                let message = Message::Probe { stamp: due.stamp, late: due.late };
                self.node.link().send(now, &view, due.to, &message, outbox);
            }
            for to in ejection::unmeasured(&view, now) {
                let message = Message::Probe { stamp: now.as_nanos(), late: false };
                self.node.link().send(now, &view, to, &message, outbox);
            }
            let alive = view.members().iter().filter(|member| member.state == MemberState::Alive);
            let farthest = alive.map(|member| member.peer.round_trip()).max();
            self.membership.allow_for(farthest.unwrap_or_default());
        }
        let states = self.node.states();
        if let Some(skipped_at) = states.dropped_write_at().filter(|_| !self.node.replica().is_behind()) {
            states.fence(now, SyncReason::MissedWrite, skipped_at);
        }
        // A node with a stuck disk answers probes in time, but would delay writes again if it returned.
        let awaits_disk = states.condition().is_ejected()
            && states.dropped_write_at().is_some()
            && view.alive_count() == view.members().len();
        let should = awaits_disk || ejection::should_be_ejected(&view, now);
        if should && states.eject(now) {
            outbox.count(Metric::Ejected);
        } else if !should && states.condition().is_ejected() {
            states.fence(now, SyncReason::Readmitted, now);
        }
    }

    /// Compares partitions with their other owners. When all members are full, nothing is asked of the owners in replaced layouts
    /// any more. When all members know that, the layout is settled.
    fn repair(&mut self, now: Instant, outbox: &mut Outbox) -> Verdict {
        let (node, view) = (&self.node, self.node.view());
        let mut turn =
            Turn { now, view: &view, suspect_after: node.suspect_after(now), outbox: &mut *outbox };
        let verdict = node.anti_entropy().tick(&mut turn);
        node.send_reports(&mut turn);
        self.advance_join(now, verdict);
        if verdict.everyone_full && !self.layouts.is_all_full() {
            self.layouts.retire();
            self.publish(now, outbox);
        }
        let everyone_knows = verdict.everyone_knows
            || (verdict.everyone_full && inject!(self.node.replica(), layouts_settle_in_one_step));
        if everyone_knows && !self.layouts.retired().is_empty() {
            self.layouts.settle(now);
            self.publish(now, outbox);
        }
        let is_done = self.node.is_leaving()
            && verdict.everyone_full
            && self.node.is_empty()
            && self.node.commit_leave();
        // Once it has said farewell it hears no gossip any more: there is no way back.
        if is_done || self.farewell_until.is_some() {
            let until = *self.farewell_until.get_or_insert(now + FAREWELL);
            self.leave(now, outbox);
            if until <= now {
                outbox.request_exit();
            }
        }
        verdict
    }

    fn advance_join(&mut self, now: Instant, verdict: Verdict) {
        let condition = self.node.states().condition();
        let join = if !condition.has_joined() && self.is_refused(now) {
            Join::Refused
        } else if self.others_await(now) {
            Join::AwaitingMembers
        } else if verdict.counting && !condition.is_fenced() && !condition.is_unverified() {
            Join::Joined
        } else if self.awaited.members.is_empty() {
            Join::Discovering
        } else {
            Join::AwaitingMembers
        };
        self.node.states().advance_join(join);
        if join == Join::Joined {
            self.membership.ensure_cluster_id();
            self.layouts.found();
            if !condition.has_joined() {
                self.note_cluster(now);
            }
        }
    }

    fn member_status(&self, now: Instant, full: bool) -> MemberStatus {
        let (cut_off_until, round) = self.cut_off_until;
        MemberStatus {
            layout: self.layouts.current().hash(),
            full,
            settled: self.layouts.previous().is_empty() && self.layouts.retired().is_empty(),
            cut_off: now < cut_off_until && round == self.node.states().round(),
            short: self.node.replica().is_short(),
            all_full: self.layouts.is_all_full(),
            awaits_data: self.awaits_data(),
            ..self.node.states().condition().member_status()
        }
    }

    /// Every frame carries this node's status. All members hear of a change at once. While some use another layout or are not full,
    /// this node asks them now and then.
    fn advertise_status(&mut self, now: Instant, verdict: Verdict, outbox: &mut Outbox) {
        let member_status = self.member_status(now, verdict.full);
        let has_changed = member_status != self.node.link().member_status();
        self.node.link().say(member_status);
        self.me.peer.say(member_status);
        let asks = !verdict.everyone_knows && ASK_STATUS_EVERY <= now.since(self.asked_status_at);
        if !has_changed && !asks {
            return;
        }
        self.asked_status_at = now;
        let view = self.node.view();
        let came_lately = now.since(self.node.states().resumed_at()) < self.forget_after + FORGOTTEN_WITHIN;
        for index in 0..view.members().len() as u16 {
            let member = view.member(index);
            let theirs = member.peer.member_status();
            let is_where_we_are = theirs.layout == member_status.layout && theirs.full && theirs.all_full;
            if member.id != self.me.id && view.is_up(index) && (has_changed || !is_where_we_are) {
                // This node is new or back. The others may have given a member up that it has missed for a shorter time.
                let may_know_better = asks && theirs.layout != member_status.layout && came_lately;
                let message = if may_know_better { Message::CatchUp { round: 0 } } else { Message::Ping };
                self.node.link().send(now, &view, index, &message, outbox);
            }
        }
    }

    /// When [`Control::tick`] should be called next, at the latest.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        self.membership.next_deadline().min(self.ticked_at + TICK_EVERY)
    }

    /// Tells the others that this node leaves; call a few times, some 50 ms apart, then stop.
    pub fn leave(&mut self, now: Instant, outbox: &mut Outbox) {
        let mut sends = Vec::new();
        self.membership.leave(now, &mut sends);
        self.send(now, sends, outbox);
    }

    fn send(&mut self, now: Instant, sends: Vec<(SocketAddr, Vec<u8>)>, outbox: &mut Outbox) {
        let member_status = self.node.link().member_status();
        for (to, packet) in sends {
            let peer = self.peers.entry(to).or_default();
            let envelope = Envelope {
                sender: self.me.id,
                generation: self.generation,
                sequence: peer.next_sequence(FrameLane::Gossip),
                sent_at: now,
                member_status,
                newest: self.key.newest(),
            };
            let newest = peer.newest_frames();
            let replicas = self.node.replicas_change();
            let cluster_tag = ClusterTag { replicas, ..self.membership.cluster_tag(to) }.encode();
            let key = &self.key;
            outbox.send(Lane::Gossip, to, |out| {
                key.seal((MemberId::of(to), newest), &envelope, out, |out| {
                    out.extend_from_slice(&cluster_tag);
                    out.extend_from_slice(&packet);
                });
            });
        }
    }

    /// After a gap: asks every living member what it keeps for this node, until none has anything.
    fn catch_up(&mut self, now: Instant, outbox: &mut Outbox) {
        let view = self.node.view();
        // Silence does not count here: a node that was away, or is late, hears nothing.
        let others = (0..view.members().len() as u16).filter(|index| *index != view.me());
        let asks_all = self.node.states().polls_down_members();
        let living = others.filter(|index| asks_all || view.is_up(*index)).map(|index| view.member(index).id);
        match self.node.states().poll_catch_up(now, living, &self.awaited.members) {
            Progress::Idle => {}
            Progress::Complete(round) => {
                // Workers must see the members' layouts before they may coordinate again.
                self.follow_members(now, outbox);
                let fenced_for = self.node.states().end_catch_up(now, round).unwrap_or_default();
                outbox.count_many(Metric::FenceMillis, fenced_for.as_millis() as u64);
            }
            Progress::Poll(round, members) => {
                for index in members.into_iter().filter_map(|member| view.index_of(member)) {
                    self.node.link().send(now, &view, index, &Message::CatchUp { round }, outbox);
                }
            }
        }
    }

    fn deliver_hints(&self, now: Instant, outbox: &mut Outbox) {
        let view = self.node.view();
        for owner in self.node.replica().hints.owners() {
            if view.is_settled() && !view.is_placed(owner) {
                // What it was kept for is owned by others now; this node's copy is handed over to them.
                let inherited = self.node.replica().hints.forget_owner(owner);
                outbox.count_many(Metric::HintsInherited, inherited as u64);
                continue;
            }
            let Some(index) = view.index_of(owner) else { continue };
            if !view.is_usable(index, now, self.node.suspect_after(now)) {
                continue;
            }
            let again_after = HINT_AGAIN_AFTER + view.member(index).peer.round_trip();
            let due = self.node.replica().hints.take_due(
                owner,
                now,
                again_after,
                self.node.replica().limits().hints_per_tick,
            );
            for (key, hint) in due {
                let message = Message::Hint { write: hint.write(key) };
                self.node.link().send(now, &view, index, &message, outbox);
            }
        }
    }
}
