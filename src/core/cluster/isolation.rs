//! Heartbeat-based detection of a network partition that separates this node from the majority.
//!
//! A paused process sees a gap in its own clock ([`crate::replica::state`]), but an idle, partitioned one sees nothing while
//! writes bypass it. So each node pings its quiet successors in id order. It is isolated when most are silent:
//!
//! - It holds key requests for one ping RTT ([`Review::defer`]) and pings at once. If the partition persists, it serves plain
//!   commands from its own side, so both sides stay available. Items have a [guard](crate::replica::state::guard).
//! - It [marks](super::Peer::mark_lost) the silent members as lost and advertises `MemberStatus::isolated`. A frame from a
//!   lost member ends the isolation, as does one from a member that is not isolated and so reaches the majority.
//!
//! In a large cluster a node pings only its neighbours in that order, until it [is alarmed](is_alarmed). Every network partition
//! separates some neighbours, and the nodes that find themselves isolated alarm the rest of their side.
//!
//! Invariant: before handling that frame, the node fences itself and abandons its reads and held requests, which clients
//! retry. After the heal it therefore serves nothing older than what the majority has acknowledged.
//!
//! Only the minority does this, or both sides of an even split; the majority keeps serving. Partitions too short to detect
//! and writes accepted by the minority are not covered: reads may be stale until the hints arrive.
//!
//! Survivors of a mass crash hold requests in the same way until the dead members are removed from the layout. A node
//! that has removed more members than it can reach may be the minority of a network partition. It keeps pinging them
//! for an hour, and for `await-members-s` it does not reply "no such key" in partitions that only they held.

use super::ClusterView;
use violet_base::time::{Duration, Instant};

/// The most members that a node monitors. In a larger cluster they are a sample.
const MONITORED_MAX: usize = 31;
/// The neighbours that a node pings on each side in ID order. One ping serves both ends of a pair.
const NEIGHBOURS: usize = 2;
/// The ping interval for lost members that are not monitored.
const LOST_EVERY: Duration = Duration::from_secs(1);
/// A node that receives no frame for this long pings a member.
const IDLE_PING_AFTER: Duration = Duration::from_millis(100);
/// The interval between reviews.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// Added to the RTT when holding a request, to allow for processing on both sides.
const DEFER: Duration = Duration::from_millis(20);
/// Lost members pinged per held request; the next request pings others. One reply ends the isolation.
const PINGS_PER_REQUEST: usize = 8;
/// The minimum interval between pings to one lost member on behalf of held requests.
pub const ASK_EVERY: Duration = Duration::from_millis(5);

/// Removed members of a lost majority are pinged for this long. After that only gossip looks for them.
const REMOVED_PINGED_FOR: Duration = Duration::from_secs(3_600);

/// The result of one isolation check.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Review {
    /// Monitored and lost members that are due for a ping.
    pub ping: Vec<u16>,
    /// Whether most monitored members are silent.
    pub is_isolated: bool,
    /// How long to hold a request, so that a ping sent after its arrival can be answered.
    pub defer: Duration,
    /// The silent members, if this node is isolated.
    pub lost: Vec<u16>,
}

/// Checks for isolation. Call it every 50 ms, after draining received frames.
///
/// Silence before `since`, the end of this node's last pause, is ignored.
#[must_use]
pub fn review(view: &ClusterView, now: Instant, since: Instant, suspect_after: Duration) -> Review {
    let peer = |member: u16| &*view.member(member).peer;
    let quiet_for = |member: u16| now.since(peer(member).heard_at().max(since));
    // Three suspicion timeouts, so that several consecutive pings must be lost.
    let is_silent = |member: u16| 3 * suspect_after + peer(member).round_trip() < quiet_for(member);
    let monitored = monitored(view);
    let silent = monitored.iter().filter(|member| is_silent(**member)).count();
    let is_isolated = monitored.len() < 2 * silent;
    let is_due = |member: &u16| {
        let every = if is_isolated { LOOK_EVERY } else { LOOK_EVERY + peer(*member).round_trip() };
        2 * suspect_after < quiet_for(*member) && peer(*member).take_ping(now, every)
    };
    let others = || (0..view.members().len() as u16).filter(|member| *member != view.me());
    let is_still_lost = |member: &u16| peer(*member).is_lost() && peer(*member).take_ping(now, LOST_EVERY);
    // Gossip probes down members, with the nodes taking turns. An isolated node must detect the heal sooner.
    let may_be_present = |member: &u16| is_isolated || view.is_up(*member);
    let due = monitored.iter().copied().filter(may_be_present).filter(is_due);
    let ping = due.chain(others().filter(may_be_present).filter(is_still_lost)).collect();
    if !is_isolated {
        return Review { ping, ..Review::default() };
    }
    let farthest = monitored.iter().map(|member| peer(*member).round_trip()).max();
    Review {
        ping,
        is_isolated,
        defer: DEFER + farthest.unwrap_or_default(),
        lost: others()
            .filter(|member| Instant::ZERO < peer(*member).heard_at() && is_silent(*member))
            .collect(),
    }
}

/// Whether a neighbour has missed a ping, or a member reports that it is isolated.
#[must_use]
pub fn is_alarmed(view: &ClusterView, now: Instant, since: Instant, suspect_after: Duration) -> bool {
    let is_overdue = |Neighbour { member, contact_at, .. }| {
        suspect_after * 5 / 2 + view.member(member).peer.round_trip() < now.since(contact_at.max(since))
    };
    let warns = |peer: &super::Peer| {
        (peer.member_status().isolated && now.since(peer.heard_at()) < 3 * suspect_after) || peer.is_lost()
    };
    neighbours(view).any(is_overdue)
        || (0..).zip(view.members()).any(|(index, it)| warns(&it.peer) && view.is_up(index))
}

/// The cheap isolation check of a node that is not [alarmed](is_alarmed): it only pings quiet neighbours.
#[must_use]
pub fn review_neighbours(
    view: &ClusterView,
    now: Instant,
    since: Instant,
    suspect_after: Duration,
) -> Review {
    let is_due = |it: &Neighbour| {
        let peer = &view.member(it.member).peer;
        let due_after = if it.is_successor { suspect_after * 3 / 2 } else { 2 * suspect_after };
        due_after < now.since(it.contact_at.max(since)) && peer.take_ping(now, LOOK_EVERY + peer.round_trip())
    };
    Review { ping: neighbours(view).filter(is_due).map(|it| it.member).collect(), ..Review::default() }
}

/// A member next to this node in ID order.
struct Neighbour {
    member: u16,
    is_successor: bool,
    /// The last reply of a successor, which also reveals a one-way cut, or the last frame of a predecessor.
    contact_at: Instant,
}

fn neighbours(view: &ClusterView) -> impl Iterator<Item = Neighbour> {
    // A neighbour that is marked down has triggered the alarm long before.
    let live = || ring(view).filter(|member| view.is_up(*member));
    let side = |is_successor| {
        move |member| {
            let peer = &view.member(member).peer;
            let contact_at = if is_successor { peer.reachability.replied_at() } else { peer.heard_at() };
            Neighbour { member, is_successor, contact_at }
        }
    };
    live().take(NEIGHBOURS).map(side(true)).chain(live().rev().take(NEIGHBOURS).map(side(false)))
}

/// The member to ping after a short time without frames. After a clock freeze the last contact seems recent, but peers have
/// marked this node down and send nothing. The reply's timestamp reveals the freeze.
#[must_use]
pub fn clock_check_target(view: &ClusterView, now: Instant) -> Option<u16> {
    let peer = |member: u16| &*view.member(member).peer;
    let was_heard = |member: &u16| Instant::ZERO < peer(*member).heard_at() && view.is_up(*member);
    let others = || (0..view.members().len() as u16).filter(|member| *member != view.me()).filter(was_heard);
    if others().any(|member| now.since(peer(member).heard_at()) < IDLE_PING_AFTER) {
        return None;
    }
    // Rotate, because the previous target may be down. The offset keeps nodes from all asking the same one.
    let offset = if view.members().len() <= MONITORED_MAX { 0 } else { u64::from(view.me()) };
    let turn =
        (now.as_nanos() / LOOK_EVERY.as_nanos() as u64 + offset).checked_rem(others().count() as u64)?;
    let asked = others().nth(turn as usize)?;
    peer(asked).take_ping(now, IDLE_PING_AFTER).then_some(asked)
}

/// The lost members to ping for a held request.
pub fn lost_to_ping(view: &ClusterView, now: Instant) -> impl Iterator<Item = u16> + '_ {
    let is_due = move |member: &u16| {
        let peer = &view.member(*member).peer;
        peer.is_lost() && peer.take_ping(now, ASK_EVERY)
    };
    (0..view.members().len() as u16).filter(is_due).take(PINGS_PER_REQUEST)
}

/// Members that fell silent together with most others, and have shown progress within this time.
fn lost_within(view: &ClusterView, now: Instant, span: Duration) -> impl Iterator<Item = u16> + Clone + '_ {
    (0..view.members().len() as u16).filter(move |index| {
        let member = view.member(*index);
        member.peer.is_lost() && !member.has_left() && now.since(member.peer.progressed_at()) < span
    })
}

/// Whether more members were lost within this time than remain.
#[must_use]
pub fn is_minority(view: &ClusterView, now: Instant, span: Duration) -> bool {
    view.alive_count() < lost_within(view, now, span).count()
}

/// One lost and removed member per review, in rotation, so that a healed partition is detected within one tick.
#[must_use]
pub fn removed_to_ping(view: &ClusterView, now: Instant) -> Option<u16> {
    let mut removed =
        lost_within(view, now, REMOVED_PINGED_FOR).filter(|index| !view.is_placed(view.member(*index).id));
    let tick = (now.as_nanos() / LOOK_EVERY.as_nanos() as u64) as usize;
    let place = tick.checked_rem(removed.clone().count())?;
    removed.nth(place)
}

fn monitored(view: &ClusterView) -> Vec<u16> {
    ring(view).take(MONITORED_MAX).collect()
}

/// This node's placed successors in id order, except those that never sent a frame.
fn ring(view: &ClusterView) -> impl DoubleEndedIterator<Item = u16> {
    let (count, me) = (view.members().len() as u16, view.me());
    (1..count).map(move |step| (me + step) % count).filter(|member| {
        let member = view.member(*member);
        view.is_placed(member.id) && Instant::ZERO < member.peer.heard_at()
    })
}

#[cfg(test)]
mod tests {
    use super::super::layout::{Layout, Layouts};
    use super::super::{Member, MemberState, Peer};
    use super::*;
    use std::sync::Arc;
    use violet_base::ids::{Generation, MemberId};
    use violet_base::peer::Envelope;

    const SUSPECT_AFTER: Duration = Duration::from_millis(350);

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(1_000_000_000 + millis * 1_000_000)
    }

    fn view(count: u16) -> ClusterView {
        let member = |number: u16| {
            let address = std::net::SocketAddr::from(([127, 0, 0, 1], 1 + number));
            Member {
                id: MemberId::of(address),
                address,
                state: MemberState::Alive,
                peer: Arc::<Peer>::default(),
            }
        };
        let members: Vec<Member> = (0..count).map(member).collect();
        let me = members[0].id;
        let ids = members.iter().map(|member| member.id).collect();
        ClusterView::new(members, me, &Layouts::new(Layout::new(ids, 3, 6)))
    }

    fn hear(view: &ClusterView, member: u16, generation: Generation, now: Instant) {
        let peer = &view.member(member).peer;
        let envelope = Envelope {
            sender: view.member(member).id,
            generation,
            sequence: peer.next_sequence(),
            sent_at: now,
            ..Envelope::default()
        };
        let lane = super::super::FrameLane::Peer;
        peer.accept(lane, &envelope, || true, now, now, Duration::from_secs(1)).expect("new");
    }

    fn look(view: &ClusterView, now: Instant) -> Review {
        review(view, now, at(0), SUSPECT_AFTER)
    }

    fn others(view: &ClusterView) -> Vec<u16> {
        (0..view.members().len() as u16).filter(|member| *member != view.me()).collect()
    }

    #[test]
    fn isolation_needs_a_silent_majority() {
        let view = view(5);
        let others = others(&view);
        assert_eq!(look(&view, at(9_000)), Review::default(), "nobody was ever heard");
        others.iter().for_each(|member| hear(&view, *member, 1, at(0)));
        assert_eq!(look(&view, at(700)), Review::default());
        assert_eq!(look(&view, at(701)).ping.len(), 4, "they are asked for a sign of life");
        assert!(look(&view, at(702)).ping.is_empty(), "not at once again");
        others[..2].iter().for_each(|member| hear(&view, *member, 1, at(1_000)));
        assert!(!look(&view, at(1_100)).is_isolated, "two of four are heard");
        let review = look(&view, at(2_060));
        assert!(review.is_isolated && review.lost == others, "{review:?}");
        assert_eq!(review.defer, DEFER, "a ping is sent and answered meanwhile");
        hear(&view, others[3], 1, at(2_100));
        hear(&view, others[1], 1, at(2_100));
        assert!(!look(&view, at(2_150)).is_isolated);
    }

    #[test]
    fn an_idle_node_pings_members_in_rotation() {
        let view = view(4);
        assert_eq!(clock_check_target(&view, at(900)), None, "nobody was ever heard");
        others(&view)[..2].iter().for_each(|member| hear(&view, *member, 1, at(0)));
        assert_eq!(clock_check_target(&view, at(99)), None);
        let asked = [100, 150, 200, 250].map(|now| clock_check_target(&view, at(now)));
        assert!(asked[0].is_some() && asked[1].is_some() && asked[0] != asked[1], "{asked:?}");
        assert_eq!(asked[2..], asked[..2]);
    }

    #[test]
    fn silence_during_a_local_pause_is_ignored() {
        let view = view(3);
        others(&view).iter().for_each(|member| hear(&view, *member, 1, at(0)));
        assert!(look(&view, at(60_000)).is_isolated);
        assert!(!review(&view, at(60_000), at(59_900), SUSPECT_AFTER).is_isolated);
    }

    #[test]
    fn lost_members_are_pinged_until_they_respond_or_restart() {
        let view = view(40);
        let others = others(&view);
        others.iter().for_each(|member| hear(&view, *member, 1, at(0)));
        let review = look(&view, at(2_000));
        assert_eq!((review.lost.len(), review.ping.len()), (39, MONITORED_MAX));
        review.lost.iter().for_each(|member| view.member(*member).peer.mark_lost());
        assert_eq!(look(&view, at(3_000)).ping.len(), 39);
        let peer = |place: usize| &view.member(others[place]).peer;
        hear(&view, others[0], 1, at(3_100));
        assert!(peer(0).take_lost() && !peer(0).take_lost(), "it is noticed once");
        hear(&view, others[1], 2, at(3_100));
        assert!(!peer(1).take_lost(), "another process knows nothing of the time between");
    }

    #[test]
    fn excess_members_do_not_affect_the_isolation_check() {
        let view = view(80);
        others(&view).iter().for_each(|member| hear(&view, *member, 1, at(0)));
        assert!(look(&view, at(2_000)).is_isolated);
        let sample = monitored(&view);
        sample.iter().for_each(|member| hear(&view, *member, 1, at(2_000)));
        assert_eq!((sample.len(), look(&view, at(2_000)).is_isolated), (MONITORED_MAX, false));
        others(&view).iter().for_each(|member| view.member(*member).peer.mark_lost());
        assert_eq!(lost_to_ping(&view, at(3_000)).count(), PINGS_PER_REQUEST);
    }
}
