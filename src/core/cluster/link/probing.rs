//! When a link measures its RTT. Invariant: in a large cluster, the probes of a node do not grow with the number of members.

use super::{FAR_FROM, Link};
use crate::cluster::ejection::PROBE_EVERY;
use crate::cluster::{ClusterView, Peer, Turn};
use std::sync::atomic::Ordering::Relaxed;
use violet_base::peer::Message;
use violet_base::time::{Duration, Instant};

/// The probe interval while the RTT is uncertain or a stream is busy.
const PROBE_SOON: Duration = Duration::from_millis(100);
/// The probe interval for a remote member of a small cluster at other times.
const PROBE_FAR_EVERY: Duration = Duration::from_secs(2);
/// A new link is probed in every round until it has this many samples.
const MEASURED_MIN: u32 = 4;
/// A link with enough RTT samples is probed once in this many rounds: every ten seconds.
const MEASURE_ONE_IN: u64 = 40;
/// In a large cluster, the mean probe interval for a nearby member is this many rounds times the number of members.
const ROUNDS_PER_MEMBER: u64 = 8;

impl Link {
    /// Sends a probe to measure the RTT to a member. `late` tells the member that this node accuses it of being slow.
    pub fn probe(&self, turn: &mut Turn<'_>, to: u16, late: bool) {
        let peer = &turn.view.member(to).peer;
        peer.flow.had_timeout.store(false, Relaxed);
        peer.flow.window.on_probe(turn.now, peer.frames_sent());
        self.send(turn.now, turn.view, to, &Message::Probe { stamp: turn.now.as_nanos(), late }, turn.outbox);
    }

    /// Passes the echo of a probe to the send window. The caller has already recorded its RTT.
    pub fn on_echo(&self, now: Instant, peer: &Peer, stamp: Instant, received: u32) {
        peer.flow.window.on_echo(now, stamp, received, &peer.flow.rtt);
    }

    /// Sends the routine probes. Call it every [`PROBE_EVERY`]. Ejection probes the accused members.
    pub fn measure(&self, turn: &mut Turn<'_>, is_large: bool) {
        let (view, count) = (turn.view, turn.view.members().len() as u64);
        let round = turn.now.as_nanos() / PROBE_EVERY.as_nanos() as u64;
        for (to, member) in (0..).zip(view.members()).filter(|(to, _)| *to != view.me() && view.is_up(*to)) {
            let peer = &member.peer;
            let is_due = match is_large {
                _ if peer.lateness.is_accused() => false,
                _ if !is_measured(peer, is_large) => {
                    // A member drops a probe that does not name its generation.
                    !is_large || (peer.generation() != 0 && self.common.first_probes.take(turn.now, 1, false))
                }
                true => {
                    // Rounds may be skipped. The first probes go out together, so the intervals differ by member.
                    let rounds = if peer.is_far() { MEASURE_ONE_IN } else { ROUNDS_PER_MEMBER * count };
                    let every = PROBE_EVERY
                        * (rounds / 2 + rounds * ((u64::from(to) + u64::from(view.me())) % count) / count)
                            as u32;
                    every <= turn.now.since(peer.flow.window.probed_at())
                }
                false => (round + u64::from(to)).is_multiple_of(MEASURE_ONE_IN),
            };
            if is_due {
                self.probe(turn, to, false);
            }
        }
    }

    /// Whether a link needs a probe before the next routine one.
    pub(super) fn needs_probe(&self, now: Instant, peer: &Peer, is_streaming: bool, is_small: bool) -> bool {
        let (flow, quiet_for) = (&peer.flow, now.since(peer.flow.window.probed_at()));
        let is_uncertain = || is_streaming || flow.had_timeout.load(Relaxed) || flow.rtt.wants_samples();
        let is_wanted = (PROBE_SOON <= quiet_for && is_uncertain())
            || (PROBE_FAR_EVERY <= quiet_for
                && is_small
                && !flow.is_rarely_used()
                && FAR_FROM <= flow.rtt.path());
        // On a busy machine every link's RTT looks uncertain, so rarely used links have a smaller budget of their own.
        let budget =
            if is_streaming || !flow.is_rarely_used() { &self.common.control } else { &self.common.probes };
        (!quiet_for.is_zero() && flow.window.needs_probe(now, flow.rtt.timeout() + PROBE_SOON))
            || (is_wanted && budget.take(now, 1, true))
    }
}

/// Whether a link has enough RTT samples. In a large cluster, one short RTT suffices to show that a member is near.
fn is_measured(peer: &Peer, is_large: bool) -> bool {
    (if is_large && !peer.is_far() { 1 } else { MEASURED_MIN }) <= peer.flow.rtt.samples()
}

impl ClusterView {
    /// The number of live members with too few RTT samples to tell whether they are near.
    #[must_use]
    pub fn unmeasured_links(&self) -> usize {
        let others = (0..).zip(self.members()).filter(|(index, _)| *index != self.me() && self.is_up(*index));
        others.filter(|(_, member)| !is_measured(&member.peer, true)).count()
    }
}
