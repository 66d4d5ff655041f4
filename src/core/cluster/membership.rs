//! Membership and failure detection by SWIM (Das et al. 2002), built on the `foca` crate.
//!
//! [`Membership`] owns a `Foca` and its timers, and is driven from outside: packets and the time come
//! in, packets go out. It adds:
//!
//! * the seed list as the first list of members, and tombstones for members that are gone for good (`roster`);
//! * dialling every known address without an active member, seed or not, for ever, so that partitions heal. The members
//!   take turns: a dead address gets one packet a second from all of them together (`pace` has the rates);
//! * comparing whole lists from time to time, so that every member learns of every other, dead ones included, though
//!   one packet does not hold the list (`compare`);
//! * longer timeouts while this node is itself slow or suspects members falsely (`health`);
//! * dropping the suspicion timer of a member that has refuted it: foca 2.0 would force that healthy
//!   member to rejoin.
//!
//! Invariant: a member ID has one entry, here and in foca; the highest generation wins, with its address, and gossip
//! about lower ones is ignored. Every start and rejoin raises the generation, which placement does not use.
//!
//! Measured by this module's tests (`lan`, 100 members, 1% loss), each member of a stable cluster sends 4.6 packets and
//! 400 B per second, envelope included. With a restart or pause every 15 s and up to 5% loss, it sends 8 to 10 packets
//! and 800 to 970 B. All members detect a crash within 5 to 6 s (3 s with three members, 4 s with twenty, 30 s with
//! twenty and `wan`). A network partition heals within a second.
//!
//! Foca's limits remain. Only the accuser runs a suspicion's timer, so if it dies, the next failed probe must raise the
//! suspicion again. A member wrongly marked down cannot refute that, only rejoin with a higher generation. A process
//! whose wall clock was set back before its restart is taken for an earlier generation until a peer tells it
//! ([`Membership::advance_generation`]).

pub mod cluster_id;
mod compare;
mod dial;
mod foca_runtime;
mod health;
mod name;
mod pace;
mod roster;
#[cfg(test)]
mod tests;
mod timers;
#[cfg(test)]
mod world;

use super::MemberState;
use compare::{Body, Comparison, KIND_FOCA};
use foca::{Codec, Foca, Member, PostcardCodec, State, Timer};
use foca_runtime::FocaRuntime;
use health::{Health, Outcome};
pub use name::Name;
use pace::Pace;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
pub use roster::{Known, LEFT_LISTED_FOR, LEFT_LISTED_MAX, ListingReason};
use std::net::SocketAddr;
use timers::{Timers, Waiting};
use violet_base::config::GossipPreset;
use violet_base::ids::{Generation, MemberId};
use violet_base::sorted::VecMap;
use violet_base::time::{Duration, Instant};

/// A seed that was not heard yet counts as alive for this long after the start, not counting pauses.
const SEED_GRACE: Duration = Duration::from_secs(5);
/// The least grace for each seed that a supervisor starts, because the first nodes slow the start of the last.
const SUPERVISED_GRACE_PER_SEED: Duration = Duration::from_millis(200);
/// The longest interval between updates of the known members from foca's records.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// The longest scheduled interval between ticks, so that a pause shows as a gap.
const ROUND_EVERY: Duration = Duration::from_millis(100);
/// After a pause of this length, the node announces itself and compares member lists as after a start.
const LONG_GAP: Duration = Duration::from_secs(1);

/// The failure detector of one node.
pub struct Membership {
    me: SocketAddr,
    foca: Foca<Name, PostcardCodec, StdRng, foca::NoCustomBroadcast>,
    pace: Pace,
    health: Health,
    timers: Timers,
    rng: StdRng,
    born: Instant,
    /// The end of [`SEED_GRACE`].
    grace_until: Instant,
    first_start: Generation,
    /// The cluster ID; 0 if there is none yet.
    cluster: u64,
    /// The seed addresses, each with the latest generation seen there; 0 = none.
    seeds: VecMap<SocketAddr, Generation>,
    known: VecMap<MemberId, Known>,
    /// See [`Membership::recall_generations`].
    stored: VecMap<MemberId, Name>,
    has_own_ids: bool,
    changes: u64,
    /// `known` may be behind foca.
    dirty: bool,
    refresh_at: Instant,
    dial_at: Instant,
    /// The last address dialled, which is the round-robin cursor.
    dialled: SocketAddr,
    /// When each address was last dialled.
    dialled_at: VecMap<SocketAddr, Instant>,
    compare_at: Instant,
    /// The index at which the next answer to a comparison begins. It rotates, because the whole list may not fit.
    next_record: usize,
    restless_until: Instant,
    /// The time of the last tick; `None` before the first.
    ticked_at: Option<Instant>,
    /// The token of foca's timers for the current probe.
    probing: foca::TimerToken,
    leaving: bool,
}

impl std::fmt::Debug for Membership {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Membership").field("me", &self.me).field("known", &self.known).finish_non_exhaustive()
    }
}

impl Membership {
    /// The detector of a process that starts now; `seeds` may or may not contain `me`.
    #[must_use]
    pub fn new(name: Name, seeds: &[SocketAddr], preset: GossipPreset, seed: u64, now: Instant) -> Self {
        let me = name.address;
        let seeds: VecMap<_, _> = seeds.iter().filter(|seed| **seed != me).map(|seed| (*seed, 0)).collect();
        let guesses = seeds.keys().map(|seed| Name::at(*seed, 0)).filter(|guess| guess.id != name.id);
        let known = guesses.map(|name| {
            (name.id, Known { name, state: MemberState::Alive, listing_reason: ListingReason::Seed })
        });
        let pace = Pace::new(preset);
        let mut rng = StdRng::seed_from_u64(seed);
        // A random start keeps the nodes from all dialling the same seed first.
        let first = seeds.keys().nth(rng.random_range(0..seeds.len().max(1)));
        Self {
            me,
            foca: Foca::new(name, pace.config(), StdRng::seed_from_u64(rng.random()), PostcardCodec),
            pace,
            health: Health::new(pace.config().probe_rtt),
            timers: Timers::default(),
            dialled: first.copied().unwrap_or(me),
            dialled_at: VecMap::new(),
            rng,
            born: now,
            grace_until: now + SEED_GRACE,
            first_start: name.generation,
            cluster: 0,
            known: known.collect(),
            stored: VecMap::new(),
            seeds,
            has_own_ids: name.has_own_id(),
            changes: 0,
            dirty: false,
            refresh_at: now + REFRESH_EVERY,
            dial_at: now,
            compare_at: now + pace::COMPARE_QUICK,
            next_record: 0,
            restless_until: now + pace::RESTLESS_FOR,
            ticked_at: None,
            probing: 0,
            leaving: false,
        }
    }

    /// Handles a gossip packet. Returns `false` if it was rejected.
    pub fn handle(&mut self, now: Instant, packet: &[u8], sends: &mut Vec<(SocketAddr, Vec<u8>)>) -> bool {
        if self.leaving {
            return true;
        }
        match packet.split_first() {
            Some((&KIND_FOCA, packet)) => self.on_foca(now, packet, sends),
            Some(_) => {
                Comparison::parse(packet).is_some_and(|comparison| self.on_comparison(now, comparison, sends))
            }
            None => false,
        }
    }

    /// Extends the grace period of the seeds, all of which a supervisor is starting.
    pub fn await_supervised_seeds(&mut self) {
        self.grace_until =
            self.grace_until.max(self.born + SUPERVISED_GRACE_PER_SEED * self.known.len() as u32);
    }

    /// Runs the timers that are due. Call it after handling all queued packets, so that no suspicion expires while its
    /// refutation is queued.
    pub fn tick(&mut self, now: Instant, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        if self.leaving {
            return;
        }
        // The time before the first tick is startup, and does not count as a pause.
        let gap = self.ticked_at.replace(now).map_or(Duration::ZERO, |ticked_at| now.since(ticked_at));
        if now - gap < self.grace_until {
            self.grace_until = self.grace_until + gap.saturating_sub(ROUND_EVERY);
        }
        if self.health.on_round(now, gap) && LONG_GAP <= gap {
            self.note_unrest(now);
            // A member that has marked this node down says so only in reply to a packet. That reply triggers the rejoin.
            let members = self.foca.iter_members().map(|member| member.id().address);
            for address in members.take(pace::DIAL.1).collect::<Vec<_>>() {
                self.announce_to(now, address, sends);
            }
        }
        while let Some(waiting) = self.timers.take_due(now) {
            self.on_timer(now, waiting, sends);
        }
        if self.dial_at <= now {
            self.dial(now, sends);
        }
        if self.compare_at <= now {
            self.compare(now, sends);
        }
        if self.dirty || self.refresh_at <= now {
            self.refresh(now);
        }
    }

    /// When [`Membership::tick`] is due. A much later call counts as a pause.
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        if self.leaving {
            return Instant::FAR;
        }
        let round_at = self.ticked_at.map_or(self.born, |ticked_at| ticked_at + ROUND_EVERY);
        let own = self.dial_at.min(self.compare_at).min(self.refresh_at).min(round_at);
        self.timers.next_deadline().min(own)
    }

    /// Tells some members that this node leaves; call a few times, then stop.
    pub fn leave(&mut self, now: Instant, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let mut runtime = FocaRuntime::default();
        if self.leaving {
            let _ = self.foca.gossip(&mut runtime);
        } else {
            let _ = self.foca.leave_cluster(&mut runtime);
        }
        self.grant(now, runtime, sends);
        self.leaving = true;
    }

    /// Scales the timeouts to `round_trip`, the largest RTT to a live member.
    pub fn allow_for(&mut self, round_trip: Duration) {
        self.pace.allow_for(round_trip);
        self.health.expect_within(self.pace.stretched(self.pace.config().probe_rtt));
    }

    /// The time in which a single crashed member is marked down, in a cluster of this size.
    #[must_use]
    pub fn down_within(&self, members: usize) -> Duration {
        self.pace.down_within(members)
    }

    fn on_foca(&mut self, now: Instant, packet: &[u8], sends: &mut Vec<(SocketAddr, Vec<u8>)>) -> bool {
        let Ok(mut header): Result<foca::Header<Name>, _> = PostcardCodec.decode_header(packet) else {
            return false;
        };
        let mut readdressed = Vec::new();
        let packet = if header.message == foca::Message::Announce && header.dst.address == self.me {
            // Its sender knows only the address.
            header.dst.id = self.foca.identity().id;
            PostcardCodec.encode_header(&header, &mut readdressed).expect("a vector has room for everything");
            &readdressed
        } else {
            packet
        };
        if header.dst == *self.foca.identity() {
            self.health.on_heard(now, &header);
        } else if header.dst.address == self.me && header.message != foca::Message::Announce {
            // The sender addresses an earlier generation of this node. Foca would not reply, so this node would seem
            // dead. A digest packet tells the sender the current generation.
            sends.push((
                header.src.address,
                compare::digest_packet(&self.myself(), &header.src, self.digest()),
            ));
        }
        let mut runtime = FocaRuntime::default();
        let result = self.foca.handle_data(packet, &mut runtime);
        self.grant(now, runtime, sends);
        result.is_ok()
    }

    fn on_comparison(
        &mut self,
        now: Instant,
        comparison: Comparison,
        sends: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) -> bool {
        let Comparison { from, to, body } = comparison;
        let sender = *from.id();
        if sender.id == self.foca.identity().id {
            return false;
        }
        // Ignore a packet for another generation or from an inactive sender. Foca's own packets resolve both cases.
        if to != *self.foca.identity() || !self.believe(now, [from], sends) || !self.is_active(&sender) {
            return true;
        }
        match body {
            Body::Digest(digest) if digest == self.digest() => true,
            Body::Digest(_) => {
                self.answer(&sender, sends);
                true
            }
            Body::Records(records) => self.believe(now, records, sends),
        }
    }

    /// Merges records like gossip, except those about other generations of this node. Returns whether foca accepted them.
    fn believe(
        &mut self,
        now: Instant,
        records: impl IntoIterator<Item = Member<Name>>,
        sends: &mut Vec<(SocketAddr, Vec<u8>)>,
    ) -> bool {
        let name = *self.foca.identity();
        let records = records.into_iter().filter(|record| record.id().id != name.id || *record.id() == name);
        let mut runtime = FocaRuntime::default();
        let result = self.foca.apply_many(records, true, &mut runtime);
        // Foca sends no notification for a member whose first record is Down.
        self.dirty = true;
        self.grant(now, runtime, sends);
        result.is_ok()
    }

    fn answer(&mut self, to: &Name, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let members: Vec<_> = self.others().collect();
        let packets = compare::record_packets(&self.myself(), to, &members, self.next_record);
        self.next_record = self.next_record.wrapping_add(members.len() / 3 + 1);
        sends.extend(packets.into_iter().map(|packet| (to.address, packet)));
    }

    fn on_timer(&mut self, now: Instant, waiting: Waiting, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        match &waiting.timer {
            Timer::ChangeSuspectToDown { .. } => {
                if self.is_refuted(&waiting.timer) {
                    return;
                }
                let due = self.health.verdict_at(waiting.asked_at, self.suspect_for());
                if now < due || !self.health.may_judge() {
                    let soon = now + Duration::from_millis(250);
                    return self.timers.insert(due.max(soon), waiting);
                }
            }
            Timer::ProbeRandomMember(token) if *token == self.probing => {
                if let Outcome::Pardoned(target, number) = self.health.on_probe_end() {
                    self.pardon(now, target, number, sends);
                }
            }
            Timer::ProbeRandomMember(_)
            | Timer::SendIndirectProbe { .. }
            | Timer::PeriodicAnnounce(_)
            | Timer::PeriodicGossip(_)
            | Timer::RemoveDown(_)
            | Timer::PeriodicAnnounceDown(_) => {}
        }
        let mut runtime = FocaRuntime::default();
        // An error means that timers fired out of order after a pause. The next probe cycle recovers.
        let _ = self.foca.handle_timer(waiting.timer, &mut runtime);
        self.grant(now, runtime, sends);
    }

    /// Feeds foca a synthetic ack for a probe during which this node was paused.
    fn pardon(&mut self, now: Instant, target: Name, number: u8, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let Some(member) = self.foca.iter_members().find(|member| *member.id() == target) else { return };
        let header = foca::Header {
            src: target,
            src_incarnation: member.incarnation(),
            dst: *self.foca.identity(),
            message: foca::Message::Ack(number),
        };
        let mut packet = Vec::new();
        PostcardCodec.encode_header(&header, &mut packet).expect("a vector has room for everything");
        let mut runtime = FocaRuntime::default();
        let _ = self.foca.handle_data(&packet, &mut runtime);
        self.grant(now, runtime, sends);
    }

    fn grant(&mut self, now: Instant, runtime: FocaRuntime, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        for (_, packet) in &runtime.sends {
            let header = PostcardCodec.decode_header(&packet[1..]).expect("foca has just made it");
            self.health.on_sent(now, &header);
        }
        sends.extend(runtime.sends);
        self.dirty |= runtime.changed;
        if runtime.rejoined {
            self.health.on_rejoin();
        }
        if runtime.rejoined || runtime.arrived {
            self.note_unrest(now);
        }
        for (after, timer) in runtime.timers {
            if let Timer::SendIndirectProbe { token, .. } = &timer {
                self.probing = *token;
            }
            let at = match &timer {
                Timer::SendIndirectProbe { .. } | Timer::ProbeRandomMember(_) => {
                    now + self.pace.stretched(after) * self.health.multiplier()
                }
                Timer::ChangeSuspectToDown { .. } => self.health.verdict_at(now, self.suspect_for()),
                Timer::PeriodicAnnounce(_)
                | Timer::PeriodicGossip(_)
                | Timer::RemoveDown(_)
                | Timer::PeriodicAnnounceDown(_) => now + after,
            };
            self.timers.insert(at, Waiting { timer, asked_at: now });
        }
    }

    fn suspect_for(&self) -> Duration {
        self.pace
            .suspect_for(self.known.values().filter(|known| !known.listing_reason.is_removed()).count() + 1)
    }

    fn is_refuted(&self, timer: &Timer<Name>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let stands = |member: &Member<Name>| member.id() == member_id && member.incarnation() == *incarnation;
        !self.foca.iter_membership_state().any(stands)
    }

    fn note_unrest(&mut self, now: Instant) {
        self.restless_until = now + pace::RESTLESS_FOR;
        self.compare_at = self.compare_at.min(now + Duration::from_millis(100));
    }

    fn is_restless(&self, now: Instant) -> bool {
        now < self.restless_until || self.foca.num_members() == 0
    }

    /// Asks a member whether its list is the same.
    fn compare(&mut self, now: Instant, sends: &mut Vec<(SocketAddr, Vec<u8>)>) {
        let every = if self.is_restless(now) { pace::COMPARE_QUICK } else { pace::COMPARE_SLOW };
        self.compare_at = now + every;
        let members = self.foca.num_members();
        if members == 0 {
            return;
        }
        let chosen = self.foca.iter_members().nth(self.rng.random_range(0..members));
        let Some(to) = chosen.map(|member| *member.id()) else { return };
        sends.push((to.address, compare::digest_packet(&self.myself(), &to, self.digest())));
    }

    fn digest(&self) -> u64 {
        let myself = self.myself();
        compare::digest(self.others().chain([&myself]))
    }

    fn myself(&self) -> Member<Name> {
        Member::new(*self.foca.identity(), self.health.incarnation(), State::Alive)
    }

    /// Foca's member records, without earlier generations of this node.
    fn others(&self) -> impl Iterator<Item = &Member<Name>> {
        self.foca.iter_membership_state().filter(|member| member.id().id != self.foca.identity().id)
    }

    fn is_active(&self, name: &Name) -> bool {
        self.foca.iter_members().any(|member| member.id() == name)
    }
}

#[cfg(test)]
impl Membership {
    /// Disables the local health multiplier, for comparison with plain SWIM.
    fn doubt_nothing(&mut self) {
        self.health.disable();
    }

    /// Entries of foca and of the timer queue: (members, updates to spread, timers).
    fn sizes(&self) -> (usize, usize, usize) {
        (self.foca.iter_membership_state().len(), self.foca.updates_backlog(), self.timers.len())
    }
}
