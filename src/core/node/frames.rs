//! Validates peer frames and dispatches their messages to the roles.
//!
//! Invariant: a handler sees only authentic, fresh, unreplayed frames of known members, received after the last fence.

use super::Node;
use crate::cluster::{ClusterView, FrameLane, Turn};
use crate::ids::{Form, Generation, MemberId, Version};
use crate::metrics::Metric;
use crate::outbox::{Datagram, Outbox};
use crate::peer::fragments::{Fragment, Reassembled};
use crate::peer::message::answered::split_answered;
use crate::peer::notice::Notice;
use crate::peer::{ITEMS_SINCE, Message, NOTICES_SINCE, OWN_IDS_SINCE, Write};
use crate::replica::anti_entropy::Since;
use crate::requests::Roles;
use crate::requests::shared::items::Hit;
use crate::requests::shared::reply_cache::RequestId;
use crate::time::{Duration, Instant};
use std::net::SocketAddr;
use violet_client::Key;

/// How long a frame took.
#[derive(Clone, Copy)]
pub(super) struct Delay {
    /// The time beyond that of its sender's fastest frames.
    pub(super) late_by: Duration,
    /// The kernel's timestamp.
    pub(super) received_at: Instant,
}

impl Node {
    pub(super) fn on_frame(&self, turn: &mut Turn<'_>, datagram: &Datagram<'_>) {
        if datagram.received_at < self.states.fenced_at() {
            return turn.outbox.count(Metric::PeerFenced);
        }
        let Some((envelope, body)) = self.link.key().open(self.me, datagram.bytes) else {
            return turn.outbox.count(Metric::PeerForged);
        };
        let Some(from) = turn.view.index_of(envelope.sender).filter(|from| *from != turn.view.me()) else {
            self.on_stranger(envelope.sender, body);
            return turn.outbox.count(Metric::PeerUnknown);
        };
        let member = turn.view.member(from);
        let peer = &member.peer;
        let is_home = || self.is_at(member.address, datagram) && self.admits_release(envelope.newest);
        let (received_at, heard_at) = (datagram.received_at, peer.heard_at());
        let accepted =
            peer.accept(FrameLane::Peer, &envelope, is_home, received_at, turn.now, self.stale_after);
        let late_by = match accepted {
            Ok(late_by) => late_by,
            Err(metric) => {
                self.answer_stale(turn.now, turn.view, from, metric, turn.outbox);
                return turn.outbox.count(metric);
            }
        };
        if self.detect_frozen_clock(turn.now, peer, heard_at, envelope.sent_at, turn.outbox) {
            return turn.outbox.count(Metric::PeerFenced);
        }
        if self.ends_partition(peer, envelope.member_status) {
            self.rejoin(turn.now, heard_at, turn.outbox);
            // In an even split the other side also holds requests until it learns that the partition has healed.
            self.answer_peer(turn, from, &Message::Pong);
            return turn.outbox.count(Metric::PeerFenced);
        }
        self.on_body(turn, from, envelope.generation, body, Delay { late_by, received_at });
    }

    /// Pings the sender of a stale frame. Its clock may have frozen, which it can detect only from a peer's frame.
    pub(crate) fn answer_stale(
        &self,
        now: Instant,
        view: &ClusterView,
        from: u16,
        metric: Metric,
        outbox: &mut Outbox,
    ) {
        if metric != Metric::PeerStale {
            return;
        }
        if view.is_up(from) || !inject!(self.replica, stale_frames_of_down_members_are_ignored) {
            self.states.on_stale_frame(view.member(from).id);
        }
        if view.member(from).peer.take_ping(now, self.suspect_after / 4) {
            self.link.send(now, view, from, &Message::Ping, outbox);
        }
    }

    /// Whether a process with this newest frame version may be a member.
    pub(crate) fn admits_release(&self, newest: u8) -> bool {
        (OWN_IDS_SINCE <= newest || !self.needs_own_ids())
            && (ITEMS_SINCE <= newest || self.replica.eviction.floor() == 0)
    }

    /// Whether a datagram comes from its sender's advertised address.
    pub(crate) fn is_at(&self, address: SocketAddr, datagram: &Datagram<'_>) -> bool {
        inject!(self.replica, addresses_are_not_proven) || datagram.from == address
    }

    fn on_body(&self, turn: &mut Turn<'_>, from: u16, generation: Generation, body: &[u8], delay: Delay) {
        let Some((answered, body)) = split_answered(body) else {
            return turn.outbox.count(Metric::PeerMalformed);
        };
        let reachability = &turn.view.member(from).peer.reachability;
        let mut ends_chain = false;
        for one in answered {
            if one.version == Version::default() {
                ends_chain = true;
                self.roles.coordinator.on_chain_end(turn, from, &one);
            } else {
                self.roles.front_end.on_answered(turn, from, &one);
            }
        }
        match Message::decode(body) {
            Some(Message::Fragment(fragment)) => self.on_fragment(turn, from, generation, &fragment, delay),
            Some(message) => {
                // The tail of a chain got the write from another member.
                if !ends_chain && message.is_reply() {
                    reachability.reset();
                }
                self.on_message(turn, from, &message, delay);
            }
            None => turn.outbox.count(Metric::PeerMalformed),
        }
    }

    fn on_fragment(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        generation: Generation,
        fragment: &Fragment<'_>,
        delay: Delay,
    ) {
        let mut reassembly = self.reassembly.lock();
        let gathered = reassembly.add(turn.now, (turn.view.member(from).id, generation), fragment);
        turn.outbox.count_many(Metric::PeerIncomplete, reassembly.take_given_up());
        drop(reassembly);
        match gathered {
            Reassembled::Kept => {}
            Reassembled::Odd => turn.outbox.count(Metric::PeerMalformed),
            Reassembled::Whole { bytes, recovered } => {
                turn.outbox.count_many(Metric::FramesMended, u64::from(recovered));
                self.on_body(turn, from, generation, &bytes, delay);
            }
        }
    }

    pub(super) fn on_message(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>, delay: Delay) {
        let Roles { front_end, coordinator, holder, shared, strict } = &self.roles;
        match *message {
            Message::Write { ref write, .. }
            | Message::Chained { ref write, .. }
            | Message::Hint { ref write }
                if write.form.is_set() && shared.parks_merge(turn, (from, delay.late_by), message, write) => {
            }
            Message::Forward { client, front_end, waited_ms, hops, fast_path, datagram } => {
                // Excess network delay counts as queueing delay.
                let received_at = turn.now - delay.late_by;
                let datagram =
                    Datagram { bytes: datagram, from: client.address, received_at, to: client.asked };
                let waited = Duration::from_millis(waited_ms.into());
                coordinator.on_forward(turn, (front_end, fast_path), client, waited, hops, &datagram);
            }
            Message::Reply { client, asked, token, datagram } => {
                front_end.on_reply(turn, (client, asked), token, datagram);
            }
            Message::Witness { .. } => holder.on_witness(turn, from, message),
            Message::Witnessed { token } => front_end.on_witnessed(turn, from, token),
            Message::Write { ref write, .. } if !coordinator.admits_write(turn, write) => {}
            Message::Write { .. } => holder.on_write(turn, from, message),
            Message::Chained { .. } => holder.on_chained(turn, message),
            Message::Stored { token, outcome, existed } => {
                coordinator.on_stored(turn, from, token, outcome, existed);
            }
            Message::Undo { token, key, version, request, tombstone } => {
                let write = Write { key, version, value: None, form: Form::Plain, request };
                coordinator.on_undo(turn, from, &write, tombstone);
                holder.on_undo(turn, from, token, &write, tombstone);
            }
            Message::Writes { token, entries } => holder.on_writes(turn, from, token, entries),
            Message::WritesStored { token, outcome } => {
                coordinator.on_group_stored(turn, from, token, outcome)
            }
            Message::Undone { token } => coordinator.on_undone(turn, from, token),
            Message::Read { .. } => holder.on_read(turn, from, message, delay.late_by),
            Message::ReadHit { token, version } => front_end.on_read_hit(turn, from, token, version),
            Message::ReadMiss { token, unknown, removed } => {
                front_end.on_read_miss(turn, from, token, unknown, removed);
            }
            Message::ReadValue { token, version, value, item } => {
                front_end.on_read_value(turn, from, token, &Hit { value, version, item });
            }
            Message::ReadRecord { .. } => front_end.on_record(turn, from, message),
            Message::Hint { .. } | Message::Covered { .. } if !self.admits_repair(turn, from, 0) => {}
            Message::Compare { wiped_at, .. } if !self.admits_repair(turn, from, wiped_at) => {}
            Message::Hint { write } => holder.on_hint(turn, from, &write),
            Message::HintStored { key, version } => {
                if self.replica.hints.on_stored(turn.view.member(from).id, &key, version) {
                    turn.outbox.count(Metric::HintsDelivered);
                    self.drop_handed_off(turn, &key, version);
                }
            }
            Message::CatchUp { round } => self.on_catch_up(turn, from, round),
            Message::HintsLeft { .. } => self.on_hints_left(turn, from, message),
            Message::Notice(body) => self.on_notice(turn, from, body),
            Message::Strict(body) => {
                strict.iter().for_each(|strict| strict.on_frame(turn, from, body, delay.late_by))
            }
            Message::Compare { asked_at, wiped_at, tombstones_from, roots } => {
                let since = Since { wiped_at, tombstones_from, serves: false, origin: None };
                self.anti_entropy.on_compare(turn, from, asked_at, since, roots);
            }
            Message::Compared { floor, origin, asked_at, wiped_at, tombstones_from, serves, roots } => {
                if !self.on_floor(turn, from, floor, Instant::from_nanos(asked_at))
                    || !self.is_in_scope(turn.view.member(from), wiped_at)
                {
                    return self.send_floors(turn, from);
                }
                // Copies of a release that tracks no origin count as old as the cluster.
                let origin = origin.or(serves.then_some(0)).filter(|origin| *origin != u64::MAX);
                let since = Since { wiped_at, tombstones_from, serves, origin };
                self.anti_entropy.on_compared(turn, from, asked_at, since, roots);
            }
            Message::Covered { roots } => self.anti_entropy.on_covered(turn, from, roots),
            Message::ReadRepair { key, to } => holder.on_read_repair(turn, (from, delay.late_by), key, to),
            Message::AskCompletion { token, request: key, session, room } => {
                holder.on_ask_completion(turn, from, token, RequestId { key, session }, room.as_ref());
            }
            Message::Completion { token, known, number } => {
                coordinator.on_completion(turn, from, token, (known, number))
            }
            Message::Finished { request: key, session, status } => {
                holder.on_finished(turn, RequestId { key, session }, status)
            }
            Message::Probe { stamp, late } => {
                let peer = &turn.view.member(from).peer;
                peer.lateness.on_accused(turn.now, late);
                let queued_us = u32::try_from(turn.now.since(delay.received_at).as_micros()).ok();
                let queued_us = queued_us.filter(|_| self.link.speaks(peer, NOTICES_SINCE));
                self.answer_peer(turn, from, &Message::Echo { stamp, queued_us });
            }
            Message::Echo { stamp, queued_us } => {
                let queued_there = Duration::from_micros(queued_us.unwrap_or(0).into());
                coordinator.on_echo(turn, from, stamp, queued_there + turn.now.since(delay.received_at));
            }
            Message::Ping => {
                self.detect_backlog(turn.now, delay.received_at, turn.outbox);
                self.answer_peer(turn, from, &Message::Pong);
            }
            // A pong only proves liveness, and `on_body` handles fragments.
            Message::Pong | Message::Fragment(_) => {}
        }
    }

    fn on_notice(&self, turn: &mut Turn<'_>, from: u16, body: &[u8]) {
        let sender = turn.view.member(from);
        match Notice::decode(body) {
            Some(Notice::Report(serial, report)) => {
                sender.peer.set_suspect_after_ms(report.suspect_after_ms);
                self.reports.lock().on_report(sender, serial, report);
                self.send_notice(turn, from, &Notice::ReportReceived(serial));
            }
            Some(Notice::ReportReceived(serial)) => self.reports.lock().on_acknowledged(sender, serial),
            Some(Notice::CheckDirectory { round, cluster, member, synced_until }) => {
                self.hold_horizon(turn.now);
                let history = self.gc_history(cluster, MemberId(member), Instant::from_nanos(synced_until));
                if history.is_live {
                    self.hold_tombstones(turn.now, sender.id, synced_until, history.purged_until);
                }
                self.send_notice(turn, from, &Notice::GcHistory(history));
                if let Some(round) = round {
                    self.on_catch_up(turn, from, round);
                }
            }
            Some(Notice::CheckCopies(query)) => self.on_check_copies(turn, from, query),
            Some(Notice::Copies(copies)) => self.on_copies(sender.id, copies),
            Some(Notice::HintRefused(key, time, writer)) => {
                if Key::parse(&key)
                    .is_ok_and(|key| self.replica.hints.on_stored(sender.id, &key, Version { time, writer }))
                {
                    turn.outbox.count(Metric::HintsDropped);
                }
            }
            Some(Notice::Fence { token, key, version: (time, writer), is_set }) => {
                let Ok(key) = Key::parse(&key) else { return turn.outbox.count(Metric::PeerMalformed) };
                let version = Version { time, writer };
                if self.roles.coordinator.forgo_rollback(&key, version) {
                    self.on_fence(turn, from, &key, version, is_set);
                    self.send_notice(turn, from, &Notice::Fenced(token));
                }
            }
            Some(Notice::Fenced(token)) => self.roles.coordinator.on_fenced(turn, from, token),
            Some(Notice::SuspectAfterMs(timeout)) => {
                sender.peer.set_suspect_after_ms(timeout);
                self.update_fence_timeout(turn.view);
            }
            Some(Notice::Floor(floor)) => _ = self.on_floor(turn, from, floor, Instant::ZERO),
            Some(Notice::Floors(report)) => self.on_floors(turn, from, &report),
            Some(Notice::CheckReturn(query)) => self.on_check_return(turn, from, query),
            Some(Notice::ReturnHistory(history)) => self.on_return_history(sender.id, history),
            Some(Notice::Flush(token, floor)) => self.roles.front_end.on_flush(turn, from, token, floor),
            Some(Notice::Flushed(token, floor, newest)) => {
                self.roles.front_end.on_flushed(turn, from, token, floor, newest)
            }
            Some(Notice::CheckProgress(report, probes)) => self.on_progress(turn, from, report, Some(probes)),
            Some(Notice::Progress(report)) => self.on_progress(turn, from, report, None),
            Some(Notice::Evicted) => self.on_evicted(turn, from),
            Some(Notice::EvictedReceived) => drop(self.evictions.lock().remove(&sender.id)),
            Some(Notice::GcHistory(history)) => self.on_gc_history(sender.id, history),
            None => turn.outbox.count(Metric::PeerMalformed),
        }
    }

    pub(super) fn send_notice(&self, turn: &mut Turn<'_>, to: u16, notice: &Notice) {
        self.answer_peer(turn, to, &Message::Notice(&notice.encode()));
    }

    /// Drops a fallback replica's record after hinted handoff. It would be stale in the next outage.
    fn drop_handed_off(&self, turn: &Turn<'_>, key: &Key, version: Version) {
        let partition = turn.view.partition_of(key.as_bytes());
        let is_mine = turn.view.is_replica_of(partition, turn.view.me());
        if !is_mine && !self.replica.hints.has_key(key) && !self.roles.coordinator.is_writing(key) {
            self.replica.forget_record(partition, key, version);
        }
    }
}
