//! What this process knows of one member: which frames of it were seen, when it was heard, what it was
//! asked, and what it says of itself. It changes with every frame, beside the views and under no lock of
//! theirs.

use super::ejection::Lateness;
use super::inbound::Inbound;
use super::reachability::Reachability;
use crate::ids::{Generation, Token, Version};
use crate::metrics::Metric;
use crate::peer::message::ANSWERED_MAX;
use crate::peer::{Answered, Envelope, MemberStatus};
use crate::time::{Duration, Instant, LeastDuration, TailDuration, UsualDuration};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU64, Ordering};

/// A member that was away has shown within this time what it kept from before: partitions are compared every
/// ten seconds.
const BACK_AFTER: Duration = Duration::from_secs(30);

/// A member that is this far away, there and back, is not on the same site.
const FAR_FROM: Duration = Duration::from_millis(2);

/// What this process knows of a member, changed with every frame.
#[derive(Debug, Default)]
pub struct Peer {
    /// Sequence number of the next frame to it, per lane.
    next_peer: AtomicU64,
    next_gossip: AtomicU64,
    heard_at: AtomicU64,
    /// When it first said that it has ejected itself, the last time that it did.
    ejected_at: AtomicU64,
    /// When the oldest question was asked since it was last heard; 0 = none.
    asked_at: AtomicU64,
    pinged_at: AtomicU64,
    /// When the first ping went out since it was last heard; 0 = none.
    first_ping_at: AtomicU64,
    /// When this node last had to do without it, and since when; 0 = never since it started.
    apart_at: AtomicU64,
    apart_since: AtomicU64,
    /// This node was cut off from it, as from most others, and has not heard it since ([`super::isolation`]).
    lost: AtomicBool,
    reads_in_flight: AtomicI64,
    writes_in_flight: AtomicI64,
    /// 0 until its current process has reported it.
    suspect_after_ms: AtomicU64,
    refused_space_at: AtomicU64,
    /// How long it usually takes to answer a read.
    pub usual_read: UsualDuration,
    /// Within which time, beyond the way to it and back, it answers nearly all reads.
    pub read_tail: TailDuration,
    /// The way to it and back, as probes measure it. What waits for this member waits for so much longer.
    pub min_rtt: LeastDuration,
    /// Whether its answers are late too often.
    pub lateness: Lateness,
    /// Whether it receives this node's frames.
    pub reachability: Reachability,
    /// What it last said of itself ([`MemberStatus`], packed).
    member_status: AtomicU64,
    /// The newest version of frames that it speaks; 0 = it has not said so.
    newest_frames: AtomicU8,
    /// Hash of the layout of which it last said that none is being replaced by it any more.
    settled: AtomicU64,
    /// Hash of the layout from which on it replaces the same ones as this node ([`Peer::share`]).
    shared: AtomicU64,
    /// A start of it that has answered at its address, and was not heard since; 0 = none.
    proven: AtomicU64,
    /// By how much its frames came earlier than they could have, in nanoseconds.
    ahead: AtomicU64,
    /// Lock order: a leaf; nothing else is locked while it is held.
    inbound: Mutex<Inbound>,
    /// Since when it is to be told of the first of `answered`; 0 = there is none.
    ack_queued_at: AtomicU64,
    /// Its reads that this node has answered. A leaf, too.
    answered: Mutex<SmallVec<[QueuedAck; ANSWERED_MAX]>>,
}

/// A read of a front end that this node has answered, and when.
#[derive(Clone, Copy, Debug)]
struct QueuedAck {
    token: Token,
    version: Version,
    at: Instant,
}

/// Which lane a frame came by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameLane {
    /// Requests, writes, reads.
    Peer,
    /// Membership.
    Gossip,
}

impl Peer {
    /// Which start of it was heard last.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.inbound.lock().generation
    }

    /// Its clock minus the local one, in nanoseconds, once a frame was received.
    #[must_use]
    pub fn clock_offset(&self) -> Option<i64> {
        self.inbound.lock().clock_offset()
    }

    /// The next sequence number for a frame to this member; the first is 1.
    pub fn next_sequence(&self, lane: FrameLane) -> u64 {
        let counter = match lane {
            FrameLane::Peer => &self.next_peer,
            FrameLane::Gossip => &self.next_gossip,
        };
        counter.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// This start of it has answered at its address: its frames are taken from now on.
    pub fn prove(&self, start: Generation) {
        if self.generation() != start {
            self.proven.store(start, Ordering::Release);
        }
    }

    /// Whether frames of this start are taken: it is in force, or has answered at its address, or is a new one and `is_home`
    /// (its frames come from the address that it names).
    #[must_use]
    pub fn knows(&self, start: Generation, is_home: impl FnOnce() -> bool) -> bool {
        let Inbound { generation, latest, .. } = *self.inbound.lock();
        generation == start || self.may_begin(latest, start, is_home)
    }

    fn may_begin(&self, latest: Generation, start: Generation, is_home: impl FnOnce() -> bool) -> bool {
        self.proven.load(Ordering::Acquire) == start || (latest < start && is_home())
    }

    /// Takes an authentic frame in: the start it comes from, its place in the window, its age. Says how much longer it was
    /// on its way, until now, than the quickest ones. See [`Peer::knows`] for `is_home`.
    ///
    /// # Errors
    /// The count under which it is to be dropped.
    pub fn accept(
        &self,
        lane: FrameLane,
        envelope: &Envelope,
        is_home: impl FnOnce() -> bool,
        received_at: Instant,
        now: Instant,
        stale_after: Duration,
    ) -> Result<Duration, Metric> {
        let mut inbound = self.inbound.lock();
        if inbound.generation != envelope.generation {
            if !self.may_begin(inbound.latest, envelope.generation, is_home) {
                return Err(Metric::PeerUnknown);
            }
            inbound.begin(envelope.generation);
            self.proven.store(0, Ordering::Release);
            self.reachability.reset();
            self.set_suspect_after_ms(0);
            self.apart_at.store(0, Ordering::Relaxed);
            self.shared.store(0, Ordering::Release);
            // A new process has nothing to tell of the time when the other one was out of reach.
            self.lost.store(false, Ordering::Relaxed);
        }
        // Frames may overtake each other; what was said last counts.
        let is_newest = inbound.member_status_at <= envelope.sent_at;
        let paused = is_newest && envelope.member_status.paused;
        let is_news = !self.member_status().paused;
        let age = inbound
            .age(envelope.sent_at, received_at, now, stale_after, paused, is_news)
            .ok_or(Metric::PeerStale)?;
        if age.was_away {
            self.note_apart(now);
        }
        if age.ahead != 0 {
            self.ahead.fetch_max(age.ahead, Ordering::Relaxed);
        }
        if !inbound.admit(lane, envelope.sequence) {
            return Err(Metric::PeerReplayed);
        }
        if is_newest {
            inbound.member_status_at = envelope.sent_at;
            if envelope.member_status.ejected && !self.member_status().ejected {
                self.ejected_at.store(now.as_nanos(), Ordering::Relaxed);
            }
            self.say(envelope.member_status);
            self.note_newest_frames(envelope.newest);
        }
        drop(inbound);
        self.heard_at.fetch_max(now.as_nanos(), Ordering::Relaxed);
        self.reset_silence();
        Ok(age.lag)
    }

    /// By how much its frames came earlier than they could have, if that is more than `allowed`: so long this node's own
    /// clock has stood still. It is told once.
    pub fn take_ahead(&self, allowed: Duration) -> Option<Duration> {
        let ahead = Duration::from_nanos(self.ahead.load(Ordering::Relaxed));
        if ahead <= allowed {
            return None;
        }
        self.inbound.lock().forget_ahead();
        self.ahead.store(0, Ordering::Relaxed);
        Some(ahead)
    }

    /// This node has to do without it now.
    pub fn note_apart(&self, now: Instant) {
        if !self.was_apart(now, BACK_AFTER) {
            self.apart_since.store(self.heard_at().as_nanos(), Ordering::Relaxed);
        }
        self.apart_at.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Since when it was out of reach, if it is or was until lately: what it holds and does not own may be from
    /// before that, and others may not have seen it yet.
    #[must_use]
    pub fn apart_since(&self, now: Instant) -> Option<Instant> {
        let since = Instant::from_nanos(self.apart_since.load(Ordering::Relaxed));
        self.was_apart(now, BACK_AFTER).then_some(since)
    }

    /// Whether it was out of reach within this time and lives on: it may have done things, for clients that
    /// came to it, of which this node heard nothing.
    #[must_use]
    pub fn was_apart(&self, now: Instant, window: Duration) -> bool {
        match self.apart_at.load(Ordering::Relaxed) {
            0 => false,
            at => now.since(Instant::from_nanos(at)) < window,
        }
    }

    /// This node is cut off from it.
    pub fn mark_lost(&self) {
        self.lost.store(true, Ordering::Relaxed);
    }

    /// Whether this node was cut off from it and has not taken note of the end of that.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.lost.load(Ordering::Relaxed)
    }

    /// It was heard again, if it was lost; says so once.
    pub fn take_lost(&self) -> bool {
        self.is_lost() && self.lost.swap(false, Ordering::AcqRel)
    }

    /// What it last said of itself.
    #[must_use]
    pub fn member_status(&self) -> MemberStatus {
        MemberStatus::unpack(self.member_status.load(Ordering::Acquire))
    }

    /// Whether it has done with what this layout replaced, be it in use there still or not.
    #[must_use]
    pub fn has_settled(&self, layout: u64) -> bool {
        self.settled.load(Ordering::Acquire) == layout
    }

    /// It uses this layout, as all members did that this node knew, or it has taken over what this node has replaced
    /// since. So it writes to the same former owners as this node.
    pub fn share(&self, layout: u64) {
        self.shared.store(layout, Ordering::Release);
    }

    /// Whether that is the last layout for which [`Peer::share`] was called.
    #[must_use]
    pub fn shares(&self, layout: u64) -> bool {
        self.shared.load(Ordering::Acquire) == layout
    }

    /// What it says of itself; this node does, too, for its own place in the view.
    pub fn say(&self, member_status: MemberStatus) {
        self.member_status.store(member_status.pack(), Ordering::Release);
        if member_status.settled {
            self.settled.store(member_status.layout, Ordering::Release);
        }
    }

    /// The newest version of frames that it speaks; 0 = it has not said so.
    #[must_use]
    pub fn newest_frames(&self) -> u8 {
        self.newest_frames.load(Ordering::Relaxed)
    }

    /// It speaks frames up to this version. After a restart that may be an older one.
    pub fn note_newest_frames(&self, version: u8) {
        if self.newest_frames() != version {
            self.newest_frames.store(version, Ordering::Relaxed);
        }
    }

    /// The silence after which it skips this node, once it has reported that.
    #[must_use]
    pub fn suspect_after_ms(&self) -> Option<u64> {
        Some(self.suspect_after_ms.load(Ordering::Relaxed)).filter(|timeout| *timeout != 0)
    }

    /// See [`Peer::suspect_after_ms`].
    pub fn set_suspect_after_ms(&self, timeout: u64) {
        self.suspect_after_ms.store(timeout, Ordering::Relaxed);
    }

    /// Forgets open questions: it was heard, or this node was away and could not hear it.
    pub fn reset_silence(&self) {
        self.asked_at.store(0, Ordering::Relaxed);
        self.first_ping_at.store(0, Ordering::Relaxed);
    }

    /// When the member was last heard.
    #[must_use]
    pub fn heard_at(&self) -> Instant {
        Instant::from_nanos(self.heard_at.load(Ordering::Relaxed))
    }

    /// Until when it may have ordered writes, as far as this node knows: one that has ejected itself orders none.
    #[must_use]
    pub fn led_until(&self) -> Instant {
        if self.member_status().ejected {
            Instant::from_nanos(self.ejected_at.load(Ordering::Relaxed))
        } else {
            self.heard_at()
        }
    }

    /// Notes that it was asked something.
    pub fn note_asked(&self, now: Instant) {
        self.reachability.on_request(now);
        let _ = self.asked_at.compare_exchange(0, now.as_nanos(), Ordering::Relaxed, Ordering::Relaxed);
    }

    /// For how long a question has gone without a sign of life; zero when none is open.
    #[must_use]
    pub fn silent_for(&self, now: Instant) -> Duration {
        match self.asked_at.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            asked => now.since(Instant::from_nanos(asked)),
        }
    }

    /// How long an answer from it takes by itself: the way there and back, and an eighth of that for jitter; zero
    /// until it was measured.
    #[must_use]
    pub fn round_trip(&self) -> Duration {
        let least = self.min_rtt.get();
        least + least / 8
    }

    /// Whether it is so far away that there is more than one room between: packets get lost there.
    #[must_use]
    pub fn is_far(&self) -> bool {
        FAR_FROM <= self.min_rtt.get()
    }

    /// Whether it has been silent for longer than a healthy member would be, a ping included: it may answer other questions to
    /// the client or another member. What a round trip takes is allowed on top.
    #[must_use]
    pub fn is_silent(&self, now: Instant, suspect_after: Duration) -> bool {
        let silent_for = self.silent_for(now);
        if silent_for <= suspect_after {
            return false;
        }
        let pinged_for = match self.first_ping_at.load(Ordering::Relaxed) {
            0 => Duration::ZERO,
            at => now.since(Instant::from_nanos(at)),
        };
        let round_trip = self.round_trip();
        suspect_after + round_trip < silent_for && suspect_after / 4 + round_trip < pinged_for
    }

    /// Whether it is time for another ping; notes it when it is.
    pub fn take_ping(&self, now: Instant, every: Duration) -> bool {
        let last = Instant::from_nanos(self.pinged_at.load(Ordering::Relaxed));
        let due = every <= now.since(last);
        if due {
            self.pinged_at.store(now.as_nanos(), Ordering::Relaxed);
            let first = &self.first_ping_at;
            let _ = first.compare_exchange(0, now.as_nanos(), Ordering::Relaxed, Ordering::Relaxed);
        }
        due
    }

    /// It has answered a read after so long.
    pub fn note_read(&self, waited: Duration) {
        self.usual_read.note(waited);
        self.note_read_tail(waited);
    }

    /// It has answered a read after so long, or was given up then.
    pub fn note_read_tail(&self, waited: Duration) {
        self.read_tail.note(waited.saturating_sub(self.round_trip()));
    }

    /// Its read was answered: it is to be told with the next frame. Says whether there is no room for another.
    pub fn note_answered(&self, now: Instant, token: Token, version: Version) -> bool {
        let mut answered = self.answered.lock();
        if answered.is_empty() {
            self.ack_queued_at.store(now.as_nanos(), Ordering::Relaxed);
        }
        answered.push(QueuedAck { token, version, at: now });
        ANSWERED_MAX <= answered.len()
    }

    /// Since when it has to be told of an answered read.
    #[must_use]
    pub fn ack_queued_at(&self) -> Option<Instant> {
        match self.ack_queued_at.load(Ordering::Relaxed) {
            0 => None,
            since => Some(Instant::from_nanos(since)),
        }
    }

    /// Takes out what it is to be told of, as much as one frame takes.
    pub fn take_answered(&self, now: Instant) -> SmallVec<[Answered; ANSWERED_MAX]> {
        if self.ack_queued_at().is_none() {
            return SmallVec::new();
        }
        let mut answered = self.answered.lock();
        let told = |QueuedAck { token, version, at }| Answered { token, version, held: now.since(at) };
        // Other threads may have added more before this one came to send.
        let count = answered.len().min(ANSWERED_MAX);
        let taken = answered.drain(..count).map(told).collect();
        let since = answered.first().map_or(0, |untold| untold.at.as_nanos());
        self.ack_queued_at.store(since, Ordering::Relaxed);
        taken
    }

    /// Adds to (or takes from) the number of reads that it has been asked and has not answered.
    pub fn count_reads(&self, change: i64) {
        self.reads_in_flight.fetch_add(change, Ordering::Relaxed);
    }

    /// Reads asked and not answered.
    #[must_use]
    pub fn reads_in_flight(&self) -> i64 {
        self.reads_in_flight.load(Ordering::Relaxed)
    }

    /// Adds to (or takes from) the number of writes that wait for it.
    pub fn count_writes(&self, change: i64) {
        self.writes_in_flight.fetch_add(change, Ordering::Relaxed);
    }

    /// Reads and writes that wait for it.
    #[must_use]
    pub fn in_flight(&self) -> i64 {
        self.reads_in_flight() + self.writes_in_flight.load(Ordering::Relaxed)
    }

    /// Notes that it has no memory for new keys.
    pub fn note_refused_space(&self, now: Instant) {
        self.refused_space_at.store(now.as_nanos(), Ordering::Relaxed);
    }

    /// Forgets that: everything is being wiped.
    pub fn forget_refused_space(&self) {
        self.refused_space_at.store(0, Ordering::Relaxed);
    }

    /// Whether it refused a new key lately.
    #[must_use]
    pub fn refused_space_within(&self, now: Instant, span: Duration) -> bool {
        match self.refused_space_at.load(Ordering::Relaxed) {
            0 => false,
            at => now.since(Instant::from_nanos(at)) < span,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALLOWED: Duration = Duration::from_millis(250);

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn check(peer: &Peer, generation: u64, sequence: u64, sent: u64, received: u64) -> Result<(), Metric> {
        let envelope = Envelope { generation, sequence, sent_at: at(sent), ..Envelope::default() };
        let stale_after = Duration::from_millis(1_000);
        peer.accept(FrameLane::Peer, &envelope, || true, at(received), at(received), stale_after).map(drop)
    }

    #[test]
    fn a_start_is_taken_from_its_address_or_when_it_has_answered_there() {
        let peer = Peer::default();
        let hear = |generation: u64, is_home: bool| {
            let sequence = peer.next_sequence(FrameLane::Peer);
            let envelope = Envelope { generation, sequence, sent_at: at(100), ..Envelope::default() };
            let stale_after = Duration::from_millis(1_000);
            let accepted = peer.accept(FrameLane::Peer, &envelope, || is_home, at(101), at(101), stale_after);
            accepted.is_ok()
        };
        assert!(!hear(5, false) && hear(5, true) && hear(5, false), "it is known by then");
        assert!(!hear(9, false), "somebody else uses its address");
        peer.prove(9);
        assert!(hear(9, false) && !hear(5, true));
        assert!(!hear(7, true), "a recorded frame, or a clock that was set back");
        peer.prove(7);
        assert!(hear(7, true) && !hear(9, true) && !hear(5, true), "only the last one that answered");
        assert!(hear(10, true) && !hear(7, true));
    }

    #[test]
    fn frames_are_taken_once_in_any_order_within_the_window() {
        let peer = Peer::default();
        for sequence in [1, 3, 2, 2_000, 1_999] {
            assert_eq!(check(&peer, 5, sequence, 100, 101), Ok(()), "{sequence}");
            assert_eq!(check(&peer, 5, sequence, 100, 101), Err(Metric::PeerReplayed), "{sequence}");
        }
        assert_eq!(check(&peer, 5, 10_000, 100, 101), Ok(()));
        assert_eq!(check(&peer, 5, 1_808, 100, 101), Err(Metric::PeerReplayed), "8,192 behind");
        assert_eq!(check(&peer, 5, 1_809, 100, 101), Ok(()));
    }

    #[test]
    fn an_older_start_is_refused_and_a_newer_one_begins_afresh() {
        let peer = Peer::default();
        assert_eq!(check(&peer, 5, 1, 100, 101), Ok(()));
        assert_eq!(check(&peer, 6, 1, 100, 101), Ok(()));
        assert_eq!(check(&peer, 5, 2, 100, 101), Err(Metric::PeerUnknown));
    }

    #[test]
    fn late_frames_are_refused_whatever_the_clocks_say() {
        for sender_clock in [0u64, 50_000, 200_000] {
            let peer = Peer::default();
            let sent = |at: u64| at + sender_clock;
            assert_eq!(check(&peer, 1, 1, sent(1_000), 100_000), Ok(()));
            assert_eq!(check(&peer, 1, 2, sent(1_010), 100_900), Ok(()));
            assert_eq!(check(&peer, 1, 3, sent(1_020), 101_200), Err(Metric::PeerStale));
            assert_eq!(check(&peer, 1, 4, sent(2_220), 101_220), Ok(()));
            // Two that were held up for long do not show another clock.
            assert_eq!(check(&peer, 1, 5, sent(2_230), 104_000), Err(Metric::PeerStale));
            assert_eq!(check(&peer, 1, 6, sent(2_240), 105_500), Err(Metric::PeerStale));
        }
    }

    #[test]
    fn a_clock_that_stood_still_is_noticed_on_both_sides() {
        let (sleeper, other) = (Peer::default(), Peer::default());
        // A frame every 100 ms from each to the other; after 2 s the sleeper's clock stands still for 5 s.
        let mut refused = 0;
        for time in (1..90).map(|count| count * 100) {
            let (asleep, lost) = ((2_000..7_000).contains(&time), if time < 7_000 { 0 } else { 5_000 });
            if asleep {
                continue;
            }
            assert_eq!(check(&other, 1, time, time, time - lost + 1), Ok(()), "the sleeper hears everybody");
            let expected = (time == 7_000).then_some(Duration::from_millis(5_000));
            assert_eq!(other.take_ahead(ALLOWED), expected, "{time}");
            refused += u64::from(check(&sleeper, 1, time, time - lost, time + 1).is_err());
        }
        assert_eq!(refused, 10, "it is heard again after a second");
        assert_eq!(sleeper.take_ahead(ALLOWED), None);
    }

    #[test]
    fn who_says_that_it_stood_still_is_heard_at_once() {
        let peer = Peer::default();
        let hear = |sequence, sent: u64, received, paused| {
            let member_status = MemberStatus { paused, ..MemberStatus::default() };
            let envelope =
                Envelope { generation: 1, sequence, sent_at: at(sent), member_status, ..Envelope::default() };
            let (received_at, now) = (at(received), at(received + 2));
            let accepted =
                peer.accept(FrameLane::Peer, &envelope, || true, received_at, now, Duration::from_secs(1));
            accepted.map(|lag| lag.as_millis())
        };
        assert_eq!(hear(1, 1_000, 1_000, false), Ok(2));
        assert_eq!(hear(2, 1_010, 6_010, false), Err(Metric::PeerStale), "it has not noticed yet");
        assert_eq!(hear(3, 1_020, 6_020, true), Ok(2));
        assert_eq!(hear(4, 1_040, 6_050, true), Ok(12), "its clock counts as it is now");
        assert_eq!(
            hear(5, 1_030, 8_000, true),
            Err(Metric::PeerStale),
            "what it said before is late all the same"
        );
        assert_eq!(hear(6, 1_050, 12_060, true), Ok(2), "it stood still again before it had caught up");
    }

    #[test]
    fn what_waited_outside_shows_that_the_clock_stood_still_although_no_frame_does_alone() {
        let peer = Peer::default();
        let mut told = Vec::new();
        // A frame every 40 ms. From 2 s to 3 s they wait outside, and are received when the clock goes on at 2 s.
        for time in (0..100).map(|count| count * 40) {
            let received = if time < 2_000 { time } else { time.max(3_000) - 1_000 };
            assert_eq!(check(&peer, 1, time + 1, time, received), Ok(()), "{time}");
            told.extend(peer.take_ahead(ALLOWED).map(|ahead| (time, ahead.as_millis())));
        }
        assert_eq!(told, [(2_280, 281), (2_560, 280), (2_840, 280)]);
    }

    #[test]
    fn of_answered_reads_none_is_left_untold() {
        let peer = Peer::default();
        assert!(peer.take_answered(at(1)).is_empty());
        for token in 0..20 {
            let is_full = peer.note_answered(at(10 + token), token, Version::default());
            assert_eq!(is_full, ANSWERED_MAX as u64 <= token + 1, "{token}");
        }
        assert_eq!(peer.ack_queued_at(), Some(at(10)));
        let tokens = |now| peer.take_answered(now).iter().map(|one| one.token).collect::<Vec<_>>();
        assert_eq!(tokens(at(40)), (0..16).collect::<Vec<_>>());
        assert_eq!(peer.ack_queued_at(), Some(at(26)), "more than one frame takes is told with the next");
        assert_eq!(peer.take_answered(at(40))[0].held, Duration::from_millis(14));
        assert_eq!((tokens(at(41)), peer.ack_queued_at()), (vec![], None));
    }

    #[test]
    fn who_is_far_away_is_not_silent() {
        let peer = Peer::default();
        let suspect_after = Duration::from_millis(80);
        peer.min_rtt.note(at(1), Duration::from_millis(200));
        peer.note_asked(at(10));
        assert!(peer.take_ping(at(30), suspect_after / 4));
        assert!(!peer.is_silent(at(315), suspect_after) && peer.is_silent(at(316), suspect_after));
    }

    #[test]
    fn silence_is_counted_from_the_first_open_question() {
        let peer = Peer::default();
        peer.note_asked(at(10));
        peer.note_asked(at(20));
        assert_eq!(peer.silent_for(at(110)), Duration::from_millis(100));
        let suspect_after = Duration::from_millis(80);
        assert!(!peer.is_silent(at(110), suspect_after), "it was not pinged");
        assert!(peer.take_ping(at(110), suspect_after) && !peer.take_ping(at(115), suspect_after));
        assert!(!peer.is_silent(at(130), suspect_after) && peer.is_silent(at(131), suspect_after));
        assert_eq!(check(&peer, 1, 1, 100, 120), Ok(()));
        assert_eq!(peer.silent_for(at(500)), Duration::ZERO);
        assert_eq!(peer.heard_at(), at(120));
    }
}
