//! Cooperative outlier ejection: keeps a responsive but slow member from delaying every write.
//!
//! A member behind a slow or lossy link is never [silent](super::Peer::is_silent), and still serves reads. Invariant: it
//! stops serving before it advertises its ejection, and only then do peers leave it out of the holders.
//!
//! 1. Each coordinator tracks its peers' share of late replies ([`Lateness`]). A peer whose share stays too high for
//!    `LATE_FOR` is *accused*, by a [probe](violet_base::peer::Message::Probe) every [`PROBE_EVERY`]. A node that finds many peers
//!    slow, or many links lossy, accuses none.
//! 2. A member with enough accusers ejects itself: it stops serving and coordinating, and forwards its clients' requests.
//!    Fallback replicas take its writes and deliver the hints immediately, so it stays nearly current.
//! 3. An accusation ends after `ON_TIME_MIN` consecutive timely probe replies. The member then advertises its return,
//!    [catches up](crate::replica::state) and serves again.
//!
//! Delay from distance or saturation does not count as lateness, unless the link is a [bottleneck](note_bottlenecks).
//!
//! At most one member in `EJECTED_SHARE` is ejected, and none while a member is down: a slow replica is better than none.

use super::{ClusterView, Member, MemberState, Peer};
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use violet_base::time::{Duration, Instant};

/// The fixed-point scale of the share of late replies.
const ONE: u32 = 1 << 16;
const LATE_SHARE_MAX: u32 = ONE / 4;
/// Each reply has weight 1/n in the moving average.
const EWMA_SAMPLES: u32 = 16;
/// How long the share must stay too high before an accusation.
const LATE_FOR: Duration = Duration::from_secs(2);
/// The average expires after this long without a sample.
const AVERAGE_TTL: Duration = Duration::from_secs(3);
/// How often an accused member is probed.
pub const PROBE_EVERY: Duration = Duration::from_millis(250);
/// Consecutive timely replies that end an accusation.
const ON_TIME_MIN: u32 = 20;
/// An accusation expires unless it is renewed within this time.
const ACCUSATION_TTL: Duration = Duration::from_millis(1_500);
/// The fraction (1/n) of members that may be ejected; at least one.
const EJECTED_SHARE: usize = 8;
/// The fraction (1/n) of members that one node may accuse; at least one.
const ACCUSED_SHARE: usize = 4;
/// From this cluster size, ejection needs two accusers: a single one may itself be the slow node.
const ACCUSERS_TWO_FROM: usize = 4;

/// A link is a bottleneck if most comparable links are this many times as fast.
const BOTTLENECK_FACTOR: u64 = 8;

/// A peer's share of late replies, and the accusations in both directions.
#[derive(Debug, Default)]
pub struct Lateness {
    /// The moving average of late replies, scaled by [`ONE`].
    share: AtomicU32,
    noted_at: AtomicU64,
    /// Since when `share` has exceeded [`LATE_SHARE_MAX`]; 0 if it does not.
    late_since: AtomicU64,
    /// Since when this node has accused the peer of being slow; 0 if it does not.
    accused_at: AtomicU64,
    /// The send times of the last probe, and of the last one that was answered in time.
    probed_at: AtomicU64,
    answered: AtomicU64,
    /// Probes in a row that were answered in time.
    on_time: AtomicU32,
    /// When it last accused this node; 0 = never.
    accuses_me_at: AtomicU64,
    /// See [`note_bottlenecks`].
    is_bottleneck: AtomicBool,
}

impl Lateness {
    /// Records whether a live peer replied late. Racing threads may lose a sample, which the average tolerates.
    pub fn note(&self, now: Instant, is_late: bool) {
        let old = self.share.load(Ordering::Relaxed);
        if old == 0 && !is_late {
            // The usual case writes nothing.
            return;
        }
        let is_old = AVERAGE_TTL < now.since(at(&self.noted_at));
        let old = if is_old { 0 } else { old };
        let share = old - old / EWMA_SAMPLES + if is_late { ONE / EWMA_SAMPLES } else { 0 };
        self.share.store(share, Ordering::Relaxed);
        self.noted_at.store(now.as_nanos(), Ordering::Relaxed);
        if share <= LATE_SHARE_MAX {
            self.late_since.store(0, Ordering::Relaxed);
        } else if is_old || self.late_since.load(Ordering::Relaxed) == 0 {
            self.late_since.store(now.as_nanos(), Ordering::Relaxed);
        }
    }

    /// Whether it is a bottleneck, or has been late too often for this long.
    fn is_late_for(&self, now: Instant, time: Duration) -> bool {
        let since = at(&self.late_since);
        (since != Instant::ZERO && now.since(at(&self.noted_at)) < AVERAGE_TTL && time <= now.since(since))
            || self.is_bottleneck.load(Ordering::Relaxed)
    }

    fn is_late(&self, now: Instant) -> bool {
        self.is_late_for(now, LATE_FOR)
    }

    /// Forgets the late replies so far.
    pub fn forgive(&self) {
        self.late_since.store(0, Ordering::Relaxed);
        self.share.store(0, Ordering::Relaxed);
    }

    /// Whether this node currently accuses the peer of being slow.
    #[must_use]
    pub fn is_accused(&self) -> bool {
        self.accused_at.load(Ordering::Relaxed) != 0
    }

    /// Records that the peer has made or withdrawn an accusation.
    pub fn on_accused(&self, now: Instant, late: bool) {
        self.accuses_me_at.store(if late { now.as_nanos() } else { 0 }, Ordering::Relaxed);
    }

    fn accuses_me(&self, now: Instant) -> bool {
        let at = at(&self.accuses_me_at);
        at != Instant::ZERO && now.since(at) < ACCUSATION_TTL
    }

    /// Records the reply to the probe sent at `stamp`, unless it took longer than `late_after`.
    pub fn on_echo(&self, now: Instant, stamp: u64, late_after: Duration) {
        if now.since(Instant::from_nanos(stamp)) <= late_after {
            self.answered.store(stamp, Ordering::Relaxed);
        }
    }
}

fn at(nanos: &AtomicU64) -> Instant {
    Instant::from_nanos(nanos.load(Ordering::Relaxed))
}

/// A probe to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DueProbe {
    /// Index into the view.
    pub to: u16,
    /// Echoed in the reply.
    pub stamp: u64,
    /// Whether the member is still late.
    pub late: bool,
}

/// Finds the members whose link throttles writes that the other links could carry. Remote members are compared only with each
/// other, because distance alone makes a link slower. An accused member stays a bottleneck while its hints keep the link busy.
pub fn note_bottlenecks(view: &ClusterView, now: Instant) {
    let others = || (0..).zip(view.members()).filter(|(index, _)| *index != view.me() && view.is_up(*index));
    let is_remote = |peer: &Peer| peer.is_far() && peer.flow.rtt.detour().is_zero();
    for (index, member) in (0..).zip(view.members()) {
        let peer = &*member.peer;
        if peer.flow.is_rarely_used() && !peer.flow.is_loaded() {
            peer.lateness.is_bottleneck.store(false, Ordering::Relaxed);
            continue;
        }
        let status = peer.flow.status(now);
        let is_behind = match peer.lateness.is_accused() {
            true => 0 < status.queued_bytes || peer.flow.is_loaded(),
            false => status.saturated_for.is_some_and(|time| LATE_FOR <= time),
        };
        let is_bottleneck = status.rate.filter(|_| is_behind).is_some_and(|rate| {
            let comparable =
                others().filter(|(other, it)| *other != index && is_remote(&it.peer) == is_remote(peer));
            let votes = comparable.map(|(_, other)| {
                // A local link that has never been congested has no measurement.
                let is_fast = other
                    .peer
                    .flow
                    .status(now)
                    .rate
                    .map_or(!other.peer.is_far(), |it| BOTTLENECK_FACTOR * rate <= it);
                // A policer on this node's uplink drops frames on all links, but may limit only the busiest.
                let shares_policer = peer.flow.is_policed() && other.peer.flow.has_recent_loss();
                if is_fast && !shares_policer && !is_congested(&other.peer, now) { 1 } else { -1 }
            });
            0 < votes.sum::<i32>()
        });
        peer.lateness.is_bottleneck.store(is_bottleneck, Ordering::Relaxed);
    }
}

/// Whether frames to a member wait in a queue, or its link loses many. If that holds for many members, the cause is
/// this node's own uplink.
fn is_congested(peer: &Peer, now: Instant) -> bool {
    const QUEUED_FROM: Duration = Duration::from_millis(20);
    QUEUED_FROM <= peer.flow.rtt.detour() || peer.flow.is_saturated(now) || peer.flow.has_frequent_loss()
}

/// Starts and ends accusations, and returns the probes to send. Call it every [`PROBE_EVERY`].
#[must_use]
pub fn review(view: &ClusterView, now: Instant) -> Vec<DueProbe> {
    let others = || {
        (0..view.members().len() as u16)
            .filter(|member| *member != view.me() && !view.member(*member).has_left())
    };
    let lateness = |member: u16| &view.member(member).peer.lateness;
    let is_lossy = |member: &u16| {
        let flow = &view.member(*member).peer.flow;
        view.is_up(*member) && (flow.has_frequent_loss() || flow.is_policed())
    };
    if share_of(view, ACCUSED_SHARE) < others().filter(is_lossy).count() {
        // The loss is at this node or everywhere, so late replies say nothing about one member.
        others().for_each(|member| lateness(member).forgive());
    }
    // A cause that all members share reaches one of them first, so the others count as soon as they begin to be late.
    let wrong = |member: &u16| {
        lateness(*member).is_accused()
            || lateness(*member).is_late_for(now, Duration::ZERO)
            || (view.is_up(*member) && is_congested(&view.member(*member).peer, now))
    };
    if others().any(|member| lateness(member).is_late(now))
        && others().filter(wrong).count() <= share_of(view, ACCUSED_SHARE)
    {
        for member in
            others().filter(|member| !lateness(*member).is_accused() && lateness(*member).is_late(now))
        {
            lateness(member).accused_at.store(now.as_nanos(), Ordering::Relaxed);
            lateness(member).on_time.store(0, Ordering::Relaxed);
        }
    }
    let accused = others().filter(|member| lateness(*member).is_accused() && view.is_up(*member));
    accused.map(|to| probe(lateness(to), to, now, view.member(to).peer.round_trip())).collect()
}

fn probe(lateness: &Lateness, to: u16, now: Instant, round_trip: Duration) -> DueProbe {
    let answered = lateness.answered.load(Ordering::Relaxed);
    // If the RTT exceeds the probe interval, the latest probe cannot have been answered yet.
    let was_answered = answered == lateness.probed_at.load(Ordering::Relaxed)
        || PROBE_EVERY < round_trip
            && now.since(Instant::from_nanos(answered)) <= PROBE_EVERY * 3 / 2 + round_trip;
    let is_well = was_answered && !lateness.is_bottleneck.load(Ordering::Relaxed);
    let on_time = if is_well { lateness.on_time.load(Ordering::Relaxed) + 1 } else { 0 };
    lateness.on_time.store(on_time, Ordering::Relaxed);
    let late = on_time <= ON_TIME_MIN;
    if !late {
        lateness.accused_at.store(0, Ordering::Relaxed);
        lateness.forgive();
    }
    lateness.probed_at.store(now.as_nanos(), Ordering::Relaxed);
    DueProbe { to, stamp: now.as_nanos(), late }
}

fn share_of(view: &ClusterView, one_in: usize) -> usize {
    (view.size() / one_in).max(1)
}

/// Whether this node should be ejected now. Of members that have ejected themselves at the same time, the lowest IDs stay out.
#[must_use]
pub fn should_be_ejected(view: &ClusterView, now: Instant, is_ejected: bool) -> bool {
    let members = || (0..).zip(view.members()).filter(|(_, member)| !member.has_left());
    if members().any(|(_, member)| member.state != MemberState::Alive) {
        return false;
    }
    let others = || members().filter(|(index, _)| view.me() != *index);
    let comes_first = |index: u16, peer: &Peer| {
        !is_ejected || index < view.me() || peer.withdrawn_for().is_some() || peer.member_status().stopping
    };
    let ejected = others()
        .filter(|(index, it)| it.peer.member_status().ejected && comes_first(*index, &it.peer))
        .count();
    // A link that is slow in both directions makes its ends accuse each other. The end with the lower ID then steps aside.
    let late = || {
        others().filter(|(_, member)| {
            member.peer.lateness.is_accused() || member.peer.lateness.is_late_for(now, Duration::ZERO)
        })
    };
    let other_end = late()
        .next()
        .map(|(index, _)| index)
        .filter(|index| *index < view.me() && late().count() == 1 && !is_ejected);
    let accuses =
        |(index, member): &(u16, &Member)| member.peer.lateness.accuses_me(now) && Some(*index) != other_end;
    let accusers = others().filter(accuses).count();
    let accusers_min = if members().count() < ACCUSERS_TWO_FROM { 1 } else { 2 };
    ejected < share_of(view, EJECTED_SHARE) && accusers_min <= accusers
}

#[cfg(test)]
mod tests {
    use super::super::layout::{Layout, Layouts};
    use super::super::{Member, Peer};
    use super::*;
    use std::sync::Arc;
    use violet_base::ids::MemberId;
    use violet_base::peer::MemberStatus;

    /// This node has index 0.
    fn view(count: u16) -> ClusterView {
        let address = |number: u16| std::net::SocketAddr::from(([127, 0, 0, 1], 1 + number));
        let mut members: Vec<Member> = (0..count)
            .map(|number| Member {
                id: MemberId::of(address(number)),
                address: address(number),
                state: MemberState::Alive,
                peer: Arc::<Peer>::default(),
            })
            .collect();
        members.sort_by_key(|member| member.id);
        let me = members[0].id;
        let ids = members.iter().map(|member| member.id).collect();
        ClusterView::new(members, me, &Layouts::new(Layout::new(ids, 3, 6)))
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1_000_000_000 + millis * 1_000_000)
    }

    /// Records a reply from each member every 10 ms, of which one in `late_one_in` is late.
    fn answer(view: &ClusterView, members: &[u16], from: u64, to: u64, late_one_in: u64) {
        for time in (from..to).step_by(10) {
            let lateness = |member: &u16| &view.member(*member).peer.lateness;
            members.iter().for_each(|member| lateness(member).note(at(time), (time / 10) % late_one_in == 0));
        }
    }

    #[test]
    fn a_node_whose_own_uplink_is_congested_accuses_no_member() {
        for (other_rtt_ms, accused) in [(1, 1), (200, 0)] {
            let view = view(3);
            for millis in [1, other_rtt_ms, other_rtt_ms, other_rtt_ms] {
                view.member(2).peer.flow.rtt.note(at(0), Duration::from_millis(millis));
            }
            answer(&view, &[1], 0, 2_500, 1);
            assert_eq!(review(&view, at(2_500)).len(), accused);
        }
    }

    #[test]
    fn one_that_is_late_for_long_is_accused_until_it_is_on_time() {
        let view = view(8);
        answer(&view, &[3], 0, 1_500, 2);
        assert_eq!(review(&view, at(1_500)), [], "not for long enough");
        answer(&view, &[3], 1_500, 2_500, 2);
        let due = review(&view, at(2_500));
        assert_eq!(due, [DueProbe { to: 3, stamp: at(2_500).as_nanos(), late: true }]);
        let lateness = &view.member(3).peer.lateness;
        let mut stamp = due[0].stamp;
        let mut probe = |now: u64, echoed_after: u64| {
            lateness.on_echo(at(now - 250 + echoed_after), stamp, Duration::from_millis(50));
            let due = review(&view, at(now));
            stamp = due[0].stamp;
            due[0].late
        };
        let mut now = 2_500;
        let mut later = || {
            now += 250;
            now
        };
        for _ in 0..10 {
            assert!(probe(later(), 20));
        }
        assert!(probe(later(), 200), "one late answer, and the row begins anew");
        for _ in 0..ON_TIME_MIN {
            assert!(probe(later(), 20));
        }
        assert!(!probe(later(), 20), "it is told that it is well");
        assert_eq!(review(&view, at(60_000)), []);
    }

    #[test]
    fn a_few_late_answers_and_many_late_members_accuse_nobody() {
        let view = view(8);
        answer(&view, &[3], 0, 9_000, 10);
        assert_eq!(review(&view, at(9_000)), []);
        answer(&view, &[1, 2, 3], 20_000, 29_000, 1);
        assert_eq!(review(&view, at(29_000)), [], "it is this node that is late");
    }

    #[test]
    fn two_accusers_eject_a_node_unless_another_is_ejected() {
        let view = view(8);
        let lateness = |member: u16| &view.member(member).peer.lateness;
        lateness(1).on_accused(at(0), true);
        assert!(!should_be_ejected(&view, at(1), false), "one alone may be the one that is late");
        lateness(2).on_accused(at(0), true);
        assert!(should_be_ejected(&view, at(1), false));
        assert!(!should_be_ejected(&view, at(1_500), false), "accusations end");
        lateness(1).on_accused(at(2_000), true);
        lateness(2).on_accused(at(2_000), true);
        lateness(2).on_accused(at(2_001), false);
        assert!(!should_be_ejected(&view, at(2_002), false));
        lateness(2).on_accused(at(2_003), true);
        assert!(should_be_ejected(&view, at(2_004), false));
        view.member(5).peer.say(MemberStatus { ejected: true, ..MemberStatus::default() });
        assert!(!should_be_ejected(&view, at(2_004), false), "one at a time");
    }

    #[test]
    fn of_two_ejected_members_the_lower_id_stays_out() {
        let view = view(8);
        [1, 2].into_iter().for_each(|member| view.member(member).peer.lateness.on_accused(at(0), true));
        view.member(5).peer.say(MemberStatus { ejected: true, ..MemberStatus::default() });
        assert!(view.me() < 5 && should_be_ejected(&view, at(1), true));
    }

    #[test]
    fn an_ejected_member_is_reachable_but_not_a_holder() {
        let view = view(8);
        let late = Duration::from_millis(350);
        let ejected = view.replicas_of(0)[0];
        view.member(ejected).peer.say(MemberStatus { ejected: true, ..MemberStatus::default() });
        let holders = view.holders(0, at(0), late);
        assert!(holders.as_slice().iter().all(|holder| holder.member != ejected));
        assert!(holders.as_slice().iter().any(|holder| holder.fallback_for == Some(ejected)));
        assert!(view.is_usable(ejected, at(0), late));
    }
}
