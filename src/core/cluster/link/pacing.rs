//! What mechanisms ask a link before they send, and its periodic review.

use super::flow::QUEUE_TIME;
use super::retry::{PROCESSING_TIME, Topic};
use super::stream::Connection;
use super::{Demand, FAR_FROM, Link, PayloadId, QUEUED_BYTES_MAX, SMALL_BYTES_MAX};
use crate::cluster::{Peer, Turn};
use crate::inject;
use crate::metrics::Metric;
use crate::peer::stream::Class;
use crate::peer::{FLOW_CONTROL_SINCE, Message};
use crate::time::{Duration, Instant};
use std::sync::atomic::Ordering::Relaxed;

/// The packets that a member may be resent per review when the budget is half spent, so that a lossy one leaves some to the others.
const RESERVED_RESENDS: u64 = 8;
/// Every so many frames earn one resend.
const FRAMES_PER_RESEND: u64 = 3;
/// The interval of probes while the RTT changes or a stream is busy, and of those to a remote member otherwise.
const PROBE_SOON: Duration = Duration::from_millis(100);
const PROBE_FAR_EVERY: Duration = Duration::from_secs(2);
/// In a larger cluster, streams are opened and remote members probed only on demand.
const WARM_MEMBERS_MAX: usize = 32;
/// A longer local delay was a pause, and says nothing about the time that the next answer needs.
const BACKLOG_PER_MEMBER_MAX: Duration = Duration::from_millis(10);
/// A new link has a reliable RTT after this many samples.
const SAMPLES_MIN: u32 = 3;
/// The hints that may go by UDP per review, however full the window is.
const HINT_BYTES_MIN: usize = 2 << 10;

/// The hints that a link can take now.
#[derive(Clone, Copy, Debug)]
pub struct HintRoom {
    datagram_bytes: usize,
    stream_bytes: usize,
    /// A longer value takes the stream.
    datagram_value_max: usize,
}

impl HintRoom {
    /// Takes the room for a value, if any is left on its route.
    pub fn take(&mut self, bytes: usize) -> bool {
        const OVERHEAD_BYTES: usize = 160;
        let room =
            if bytes <= self.datagram_value_max { &mut self.datagram_bytes } else { &mut self.stream_bytes };
        0 < std::mem::replace(room, room.saturating_sub(bytes + OVERHEAD_BYTES))
    }
}

impl Link {
    /// Whether the link to a member has room for a write. That of a silent member blocks nothing.
    #[inline]
    pub fn admits(&self, turn: &Turn<'_>, to: u16, demand: impl FnOnce() -> Demand) -> bool {
        !turn.view.member(to).peer.flow.is_loaded() || self.admits_under_load(turn, to, demand())
    }

    #[cold]
    fn admits_under_load(&self, turn: &Turn<'_>, to: u16, demand: Demand) -> bool {
        let has_memory = self.common.queued_bytes.load(Relaxed) < QUEUED_BYTES_MAX * 3 / 4;
        !turn.is_usable(to)
            || inject!(self, full_windows_admit_writes)
            || inject!(self, links_resend_blindly)
            || turn.view.member(to).peer.flow.admits(turn.now, demand, has_memory)
    }

    /// What the link to a member can take of hints.
    #[must_use]
    pub fn hint_room(&self, peer: &Peer) -> HintRoom {
        let flow = &peer.flow;
        if inject!(self, links_resend_blindly) {
            return HintRoom { datagram_bytes: usize::MAX, stream_bytes: 0, datagram_value_max: usize::MAX };
        }
        peer.update_link(|state| HintRoom {
            datagram_bytes: if flow.is_constrained() {
                flow.datagram_room().max(HINT_BYTES_MIN)
            } else {
                usize::MAX
            },
            stream_bytes: (1 + flow.new_bytes_max(&state.stream))
                .saturating_sub(state.stream.queue.bytes_of(Class::Repair)),
            datagram_value_max: match self.may_choose_stream(peer, &state.stream) {
                true => SMALL_BYTES_MAX,
                false => super::DATAGRAM_VALUE_BYTES_MAX,
            },
        })
    }

    /// Whether a message is still on its way over a stream that makes progress, so that its answer is not late. If the caller
    /// would otherwise send the same message again, `renews` keeps it from expiring.
    pub fn is_in_flight(&self, turn: &Turn<'_>, to: u16, id: PayloadId, renews: bool) -> bool {
        let peer = &turn.view.member(to).peer;
        peer.update_link(|state| {
            if renews && !inject!(self, queued_messages_are_not_renewed) {
                state.stream.queue.renew(turn.now, id);
            }
            state.stream.queue.has(turn.now, id)
                && !state.stream.is_broken()
                && !state.stream.has_stalled(turn.now, &peer.flow.rtt, turn.suspect_after)
        })
    }

    /// Whether a request of this length may be resent now. If so, it is counted and paid for.
    pub fn may_resend(&self, turn: &Turn<'_>, to: u16, bytes: usize) -> bool {
        self.pay_for_retry(turn, to, bytes, Metric::Retransmissions)
    }

    /// The same for a short question that may spare a resend.
    pub fn may_poll(&self, turn: &Turn<'_>, to: u16) -> bool {
        self.pay_for_retry(turn, to, 0, Metric::ResendsAvoided)
    }

    fn pay_for_retry(&self, turn: &Turn<'_>, to: u16, bytes: usize, metric: Metric) -> bool {
        let flow = &turn.view.member(to).peer.flow;
        // A stream has its own congestion control, so a large value costs no more than a full datagram.
        let packets = 1 + (bytes.min(super::DATAGRAM_VALUE_BYTES_MAX) / SMALL_BYTES_MAX) as u64;
        let leaves_reserve = RESERVED_RESENDS <= flow.resent.load(Relaxed);
        let may = inject!(self, links_resend_blindly)
            || (flow.window_admits(true) && self.common.resends.take(turn.now, packets, leaves_reserve));
        flow.note_timeout();
        flow.resent.fetch_add(if may { packets } else { 0 }, Relaxed);
        turn.outbox.count(if may { metric } else { Metric::ResendsDelayed });
        may
    }

    /// Whether to send a control request to a member now. Call it every tick for as long as the answer is needed.
    pub fn may_ask(&self, turn: &Turn<'_>, to: u16, topic: Topic) -> bool {
        if inject!(self, control_requests_have_no_budget) || inject!(self, links_resend_blindly) {
            return true;
        }
        let peer = &turn.view.member(to).peer;
        // The answer may be waiting here unread, and a member on the same machine is as far behind.
        let local_delay = turn.suspect_after.saturating_sub(self.common.suspect_after);
        let interval = PROCESSING_TIME
            + peer.flow.rtt.timeout()
            + (2 * local_delay).min(BACKLOG_PER_MEMBER_MAX * turn.view.members().len() as u32);
        let attempt =
            peer.update_link(|state| state.topics.take(turn, topic, interval, &self.common.control));
        turn.outbox.count_many(Metric::ControlResends, u64::from(attempt == Some(true)));
        attempt.is_some()
    }

    /// A member has answered a control request, which ends its backoff.
    pub fn on_answer(&self, turn: &Turn<'_>, from: u16, topic: Topic) {
        turn.view.member(from).peer.update_link(|state| state.topics.on_answer(turn.now, topic));
    }

    /// Measures the RTT to a member. `late` accuses it.
    pub fn probe(&self, turn: &mut Turn<'_>, to: u16, late: bool) {
        let peer = &turn.view.member(to).peer;
        peer.flow.had_timeout.store(false, Relaxed);
        peer.flow.window.on_probe(turn.now, peer.frames_sent());
        self.send(turn.now, turn.view, to, &Message::Probe { stamp: turn.now.as_nanos(), late }, turn.outbox);
    }

    /// Takes the echo of a probe, after its RTT was noted.
    pub fn on_echo(&self, now: Instant, peer: &Peer, stamp: Instant, received: Option<u32>) {
        peer.flow.window.on_echo(now, stamp, received, &peer.flow.rtt);
    }

    /// Expires messages, opens and closes streams, and sends probes. Call it every [`REVIEW_EVERY`](super::REVIEW_EVERY).
    pub fn review(&self, turn: &mut Turn<'_>) {
        let (view, now) = (turn.view, turn.now);
        let is_small = view.members().len() <= WARM_MEMBERS_MAX;
        for (index, member) in (0..).zip(view.members()).filter(|(index, _)| *index != view.me()) {
            let (peer, flow, is_usable) = (&*member.peer, &member.peer.flow, turn.is_usable(index));
            let (needs_driver, is_streaming) = peer.update_link(|state| {
                if std::mem::replace(&mut state.was_silent, !is_usable) && is_usable {
                    state.topics.reset();
                    state.stream.forgive();
                    flow.window.reset();
                }
                let frames = peer.frames_sent();
                self.common.resends.earn(
                    (frames - std::mem::replace(&mut state.reviewed_frames, frames)) / FRAMES_PER_RESEND,
                );
                flow.resent.store(0, Relaxed);
                flow.window.review(now, state.saturation.1);
                let (before, stream) = (state.stream.connection, &mut state.stream);
                stream.stays_open = is_small
                    && is_usable
                    && flow.is_far()
                    && SAMPLES_MIN <= flow.rtt.samples()
                    && self.speaks(peer, FLOW_CONTROL_SINCE);
                stream.queue.expire(now, self.expires_after());
                turn.outbox
                    .count_many(Metric::StreamFailures, stream.review(now, &flow.rtt, is_usable).into());
                turn.outbox.count_many(Metric::StreamDropped, std::mem::take(&mut stream.queue.dropped));
                let needs_driver = stream.connection != before || stream.should_connect(now);
                let is_streaming = stream.connection == Connection::Open && stream.is_busy();
                let for_clients = stream.queue.bytes() - stream.queue.bytes_of(Class::Repair);
                if is_streaming && is_usable && QUEUE_TIME < stream.time_for(for_clients, &flow.rtt) {
                    state.note_saturated(now);
                }
                (needs_driver, is_streaming)
            });
            if needs_driver {
                turn.outbox.stream(member.id, |_| {});
            }
            // Ejection probes an accused member, and counts the timely echoes.
            if is_usable && !peer.lateness.is_accused() && self.needs_probe(now, peer, is_streaming, is_small)
            {
                self.probe(turn, index, false);
            }
        }
    }

    fn needs_probe(&self, now: Instant, peer: &Peer, is_streaming: bool, is_small: bool) -> bool {
        let (flow, quiet_for) = (&peer.flow, now.since(peer.flow.window.probed_at()));
        let is_uncertain = || is_streaming || flow.had_timeout.load(Relaxed) || flow.rtt.wants_samples();
        let is_wanted = (PROBE_SOON <= quiet_for && is_uncertain())
            || (PROBE_FAR_EVERY <= quiet_for && is_small && FAR_FROM <= flow.rtt.path());
        (!quiet_for.is_zero() && flow.window.needs_probe(now, flow.rtt.timeout() + PROBE_SOON))
            || (is_wanted && self.common.control.take(now, 1, true))
    }
}
