//! A local health multiplier, after Lifeguard (Dadgar, Phillips and Currey 2017, sections IV.A and IV.B). Invariant:
//! a node's own pause never counts as a peer's failure.
//!
//! To a node that is starved of CPU or has a bad network, every other member seems to fail. So [`Health`] keeps a score
//! of local trouble. It rises when a tick is late, when this node has to refute a suspicion or was marked down, and
//! when two members that it suspected prove to be alive. It falls with every probe that is answered in time. Probe and
//! suspicion timeouts are multiplied by the score plus one, 1 to 8. While several different members in a row do not
//! answer, the suspicion timeout is at least doubled.
//!
//! A pause is worse than slowness, because the control plane drops what arrived meanwhile (see
//! "Self-fencing" in docs/internals/membership.md), including acks. So if a probe's ack was due during a pause, foca is
//! told that it arrived. No member is marked down in a late tick, or before the others have had time to be heard. As a
//! result, a node whose every tick is late marks no member down, and a cluster of only such nodes detects its dead
//! members only once the load is gone.
//!
//! Foca's suspicions do not name their accuser, so independent ones cannot be counted to shorten the timeout
//! (Lifeguard's section IV.B proper). Each accuser runs its own timer, and the first to expire decides. Foca has no
//! nack either. Hearing no member at all during a probe stands in for a missing nack.

use super::Name;
use foca::{Header, Incarnation, Message, ProbeNumber};
use std::net::SocketAddr;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::{Duration, Instant};

/// The highest score, at which timeouts are eight times as long.
const SCORE_MAX: u32 = 7;
/// After failed probes of this many different members in a row, this node cannot tell whether they are dead or it is deaf.
const BLIND_AFTER: usize = 3;
/// The least factor on the suspicion timeout of a node that may be deaf. It is small, and does not slow the probes,
/// because the last survivor of a cluster must learn that it is alone.
const BLIND_MULTIPLIER: u32 = 2;
/// A longer gap between ticks counts as a pause. It is below the default `fence-after-ms`, so that every pause in which
/// the fence drops packets is noticed here.
const LATE: Duration = Duration::from_millis(250);
/// After a pause, suspicions are extended by its length, up to this limit. A lost refutation is gossiped again within
/// this time.
const QUIET_MAX: Duration = Duration::from_secs(1);
/// The most consecutive failed probes that pauses excuse, if some member was heard meanwhile. Without a limit, a
/// cluster whose nodes all pause constantly would never detect a dead member.
const PARDONS_MAX: u32 = 8;
/// The most suspected members that are remembered, in order to detect false suspicions.
const BLAMED_MAX: usize = 16;
/// False suspicions of two different members within this time raise the score.
const PROOF_TIME: Duration = Duration::from_secs(30);

/// The probe that is under way.
#[derive(Debug)]
struct Probe {
    target: Name,
    number: ProbeNumber,
    answered: bool,
    /// When the last direct or indirect ping was sent.
    asked_at: Instant,
    /// Whether this node was paused while the ack was due.
    late: bool,
    /// Whether any member was heard during the probe.
    heard: bool,
}

/// What to do with the probe that ends.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// Foca's own result of the probe applies.
    Stands,
    /// A local pause explains the failure, so foca gets a synthetic ack from this member.
    Pardoned(Name, ProbeNumber),
}

/// This node's local health score, and the probe history behind it.
#[derive(Debug)]
pub(super) struct Health {
    answer_within: Duration,
    score: u32,
    probe: Option<Probe>,
    /// Members that failed to answer since the last answer.
    failing: VecSet<SocketAddr>,
    /// Members that this node accused lately.
    blamed: VecMap<SocketAddr, Name>,
    /// The last suspected member that proved to be alive, and when.
    proof: Option<(SocketAddr, Instant)>,
    pardons: u32,
    /// After a pause, suspicions are extended until this time.
    quiet_until: Instant,
    is_late: bool,
    incarnation: Incarnation,
    /// `false` only in tests that compare with plain SWIM.
    enabled: bool,
}

impl Health {
    /// `answer_within` is the time within which an ack arrives unless it is lost.
    pub(super) fn new(answer_within: Duration) -> Self {
        Self {
            answer_within,
            score: 0,
            probe: None,
            failing: VecSet::new(),
            blamed: VecMap::new(),
            proof: None,
            pardons: 0,
            quiet_until: Instant::ZERO,
            is_late: false,
            incarnation: 0,
            enabled: true,
        }
    }

    /// Updates the time within which an ack is expected.
    pub(super) fn expect_within(&mut self, answer_within: Duration) {
        self.answer_within = answer_within;
    }

    #[cfg(test)]
    pub(super) fn disable(&mut self) {
        self.enabled = false;
    }

    /// The factor on probe and suspicion timeouts.
    pub(super) fn multiplier(&self) -> u32 {
        if self.enabled { 1 + self.score } else { 1 }
    }

    /// How many times this identity has refuted a suspicion.
    pub(super) fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Records a tick that comes `gap` after the previous one. Returns whether that counts as a pause.
    pub(super) fn on_round(&mut self, now: Instant, gap: Duration) -> bool {
        self.is_late = LATE < gap;
        if self.is_late {
            self.quiet_until = now + gap.min(QUIET_MAX);
            // The gap's length limits the score: a probe period of twice the gap is enough. Otherwise a cluster whose
            // nodes all pause briefly would take minutes to detect a dead member.
            let enough = gap.as_millis() / LATE.as_millis();
            if u128::from(self.score) < enough {
                self.worsen(1 + gap.as_secs().min(2) as u32);
            }
            if let Some(probe) = &mut self.probe {
                probe.late |= now - gap < probe.asked_at + self.answer_within;
            }
        }
        self.is_late
    }

    /// Tracks the probes and refutations among foca's outgoing packets.
    pub(super) fn on_sent(&mut self, now: Instant, header: &Header<Name>) {
        if self.incarnation < header.src_incarnation {
            self.worsen(1);
        }
        self.incarnation = header.src_incarnation;
        match (&header.message, &mut self.probe) {
            (Message::Ping(number), probe) => {
                let (target, number) = (header.dst, *number);
                let (answered, late, heard) = (false, false, false);
                *probe = Some(Probe { target, number, answered, asked_at: now, late, heard });
            }
            (Message::PingReq { target, .. }, Some(probe)) if *target == probe.target => probe.asked_at = now,
            _ => {}
        }
    }

    /// Records a received packet that is addressed to this node's current identity.
    pub(super) fn on_heard(&mut self, now: Instant, header: &Header<Name>) {
        if self.blamed.get(&header.src.address).is_some_and(|name| *name == header.src) {
            self.blamed.remove(&header.src.address);
            self.on_proof(now, header.src.address);
        }
        let Some(probe) = &mut self.probe else { return };
        probe.heard = true;
        probe.answered |= match &header.message {
            Message::Ack(number) => *number == probe.number && header.src == probe.target,
            Message::ForwardedAck { origin, probe_number } => {
                *probe_number == probe.number && *origin == probe.target
            }
            _ => false,
        };
    }

    /// Records that this node was marked down while it was alive.
    pub(super) fn on_rejoin(&mut self) {
        self.worsen(1);
        self.probe = None;
    }

    /// Ends the current probe period, and decides whether a failure counts.
    pub(super) fn on_probe_end(&mut self) -> Outcome {
        let Some(probe) = self.probe.take() else { return Outcome::Stands };
        if probe.answered {
            self.failing.clear();
            self.pardons = 0;
            if !probe.late {
                self.score = self.score.saturating_sub(1);
            }
            return Outcome::Stands;
        }
        if self.enabled && probe.late && (!probe.heard || self.pardons < PARDONS_MAX) {
            self.pardons += 1;
            return Outcome::Pardoned(probe.target, probe.number);
        }
        self.pardons = 0;
        self.failing.insert(probe.target.address);
        if self.blamed.len() < BLAMED_MAX {
            self.blamed.insert(probe.target.address, probe.target);
        }
        Outcome::Stands
    }

    /// The earliest time at which a member suspected at `suspected_at` may be marked down.
    pub(super) fn verdict_at(&self, suspected_at: Instant, suspect_for: Duration) -> Instant {
        if !self.enabled {
            return suspected_at + suspect_for;
        }
        let is_blind = BLIND_AFTER <= self.failing.len();
        let multiplier = self.multiplier().max(if is_blind { BLIND_MULTIPLIER } else { 1 });
        let at_last = suspected_at + suspect_for * (SCORE_MAX + 1);
        (suspected_at + suspect_for * multiplier).max(self.quiet_until.min(at_last))
    }

    /// Whether members may be marked down in this tick. A late tick marks none.
    pub(super) fn may_judge(&self) -> bool {
        !(self.enabled && self.is_late)
    }

    fn on_proof(&mut self, now: Instant, address: SocketAddr) {
        let before = self.proof.replace((address, now));
        if before.is_some_and(|(other, at)| other != address && now.since(at) < PROOF_TIME) {
            self.worsen(1);
        }
    }

    fn worsen(&mut self, steps: u32) {
        self.score = (self.score + steps).min(SCORE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn name(port: u16) -> Name {
        Name::at(SocketAddr::from(([10, 0, 0, 1], port)), 5)
    }

    fn header(from: u16, to: u16, src_incarnation: Incarnation, message: Message<Name>) -> Header<Name> {
        Header { src: name(from), src_incarnation, dst: name(to), message }
    }

    fn at(seconds: u64) -> Instant {
        Instant::from_nanos(seconds * 1_000_000_000)
    }

    /// A probe of this member, answered or not.
    fn probe(health: &mut Health, target: u16, number: u8, is_answered: bool) -> Outcome {
        health.on_sent(at(100), &header(1, target, 0, Message::Ping(number)));
        if is_answered {
            health.on_heard(at(100), &header(target, 1, 0, Message::Ack(number)));
        }
        health.on_probe_end()
    }

    #[test]
    fn lateness_stretches_and_answered_probes_relax() {
        let mut health = Health::new(SECOND / 4);
        assert!(!health.on_round(at(1), LATE) && health.multiplier() == 1);
        assert!(health.on_round(at(2), LATE * 2) && health.multiplier() == 2 && !health.may_judge());
        (0..9).for_each(|_| assert!(health.on_round(at(2), LATE * 2)));
        assert_eq!(health.multiplier(), 3, "no more than gaps of this length deserve");
        (0..9).for_each(|_| assert!(health.on_round(at(2), 9 * SECOND)));
        assert_eq!(health.multiplier(), 8);
        assert!(!health.on_round(at(3), Duration::ZERO) && health.may_judge());
        for left in (1..8).rev() {
            assert_eq!(probe(&mut health, 2, left, true), Outcome::Stands);
            assert_eq!(health.multiplier(), u32::from(left));
        }
    }

    #[test]
    fn a_probe_with_a_gap_in_it_blames_nobody() {
        let mut health = Health::new(SECOND / 4);
        for number in 0..20 {
            health.on_sent(at(100), &header(1, 2, 0, Message::Ping(number)));
            health.on_round(at(101), SECOND);
            assert_eq!(health.on_probe_end(), Outcome::Pardoned(name(2), number), "it heard nobody");
        }
        let mut health = Health::new(SECOND / 4);
        let mut pardons = 0;
        loop {
            health.on_sent(at(100), &header(1, 2, 0, Message::Ping(1)));
            health.on_round(at(101), SECOND);
            health.on_heard(at(2), &header(3, 1, 0, Message::Gossip));
            if health.on_probe_end() == Outcome::Stands {
                break;
            }
            pardons += 1;
        }
        assert_eq!(pardons, PARDONS_MAX, "it hears others well enough");
        assert_eq!(probe(&mut health, 2, 2, false), Outcome::Stands, "there was no gap");
        health.on_sent(at(100), &header(1, 2, 0, Message::Ping(1)));
        health.on_round(at(102), SECOND);
        assert_eq!(health.on_probe_end(), Outcome::Stands, "the answer would have been heard before");
        health.on_sent(at(100), &header(1, 2, 0, Message::Ping(1)));
        let request = Message::PingReq { target: name(2), probe_number: 1 };
        health.on_sent(at(101), &header(1, 3, 0, request));
        health.on_round(at(102), SECOND);
        assert_eq!(health.on_probe_end(), Outcome::Pardoned(name(2), 1), "others may have answered");
    }

    #[test]
    fn only_the_right_answer_counts() {
        let mut health = Health::new(SECOND / 4);
        let forwarded =
            |origin: u16, probe_number| Message::ForwardedAck { origin: name(origin), probe_number };
        for (message, from, is_answer) in [
            (Message::Ack(7), 2, true),
            (Message::Ack(6), 2, false),
            (Message::Ack(7), 3, false),
            (forwarded(2, 7), 3, true),
            (forwarded(3, 7), 2, false),
        ] {
            health.worsen(1);
            let before = health.score;
            health.on_sent(at(100), &header(1, 2, 0, Message::Ping(7)));
            health.on_heard(at(1), &header(from, 1, 0, message));
            health.on_probe_end();
            assert_eq!(health.score < before, is_answer);
        }
    }

    #[test]
    fn two_wrong_accusations_and_refutations_count() {
        let mut health = Health::new(SECOND / 4);
        probe(&mut health, 2, 1, false);
        probe(&mut health, 3, 2, false);
        health.on_heard(at(100), &header(2, 1, 0, Message::Gossip));
        assert_eq!(health.multiplier(), 1, "one may be an accident");
        health.on_heard(at(101), &header(3, 1, 0, Message::Gossip));
        assert_eq!(health.multiplier(), 2);
        health.on_sent(at(100), &header(1, 3, 1, Message::Gossip));
        assert_eq!(health.multiplier(), 3, "it had to refute");
        health.on_rejoin();
        assert_eq!(health.multiplier(), 4);
    }

    #[test]
    fn verdicts_wait_for_the_deaf_and_after_gaps() {
        let mut health = Health::new(SECOND / 4);
        assert_eq!(health.verdict_at(at(100), 4 * SECOND), at(104));
        (2..5).for_each(|target| assert_eq!(probe(&mut health, target, 1, false), Outcome::Stands));
        assert_eq!(health.verdict_at(at(100), 4 * SECOND), at(108), "three are silent");
        probe(&mut health, 5, 1, true);
        assert_eq!(health.verdict_at(at(100), 4 * SECOND), at(104));
        health.on_round(at(120), SECOND);
        assert_eq!(health.verdict_at(at(100), 4 * SECOND), at(121), "the others are heard first");
        health.on_round(at(200), SECOND);
        assert_eq!(health.verdict_at(at(100), 4 * SECOND), at(132), "not for ever");
    }

    #[test]
    fn excess_suspects_are_not_tracked_but_their_failures_count() {
        let mut health = Health::new(SECOND / 4);
        (2..BLAMED_MAX as u16 + 5)
            .for_each(|target| assert_eq!(probe(&mut health, target, 1, false), Outcome::Stands));
        assert_eq!(health.blamed.len(), BLAMED_MAX);
    }
}
