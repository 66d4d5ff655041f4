//! The calls outside the request path that depend on the consistency mode. In strict mode, [`Strict`] takes the place of
//! anti-entropy, hinted handoff and the reply cache.

use super::Node;
use crate::cluster::Turn;
use crate::ids::MemberId;
use crate::log::Integrity;
use crate::outbox::Outbox;
use crate::peer::{Message, glance_body};
use crate::replica::anti_entropy::{Backlog, Verdict};
use crate::requests::Protocol;
use crate::requests::available::reply_cache::ReplyCache;
use crate::requests::shared::replayed::ReplayedRequests;
use crate::requests::strict::status::{Recovery, StrictStatus};
use crate::requests::strict::{Replayed, Strict, Unusable};
use crate::time::Instant;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use violet_client::Key;

impl Node {
    pub(crate) fn strict(&self) -> Option<&Strict> {
        self.requests.protocol.strict()
    }

    /// The default mode's completion records.
    pub(super) fn reply_cache(&self) -> Option<&ReplyCache> {
        Some(self.requests.protocol.available()?.reply_cache())
    }

    /// Whether the reply cache is nearly full.
    #[must_use]
    pub fn is_reply_cache_nearly_full(&self) -> bool {
        self.reply_cache().is_some_and(ReplyCache::is_nearly_full)
    }

    /// Whether a completion record did not fit within the last reply window.
    pub(crate) fn has_dropped_completions(&self, now: Instant) -> bool {
        self.reply_cache().is_some_and(|cache| cache.is_incomplete(now))
    }

    /// Whether members exchange eviction and wipeout floors. Strict mode has neither.
    pub(super) fn has_floors(&self) -> bool {
        self.strict().is_none()
    }

    /// Whether the protocol can do without this node.
    pub(super) fn is_dispensable(&self) -> bool {
        self.strict().is_none_or(Strict::is_dispensable)
    }

    /// The state of strict mode; `None` in the default mode.
    #[must_use]
    pub fn strict_status(&self) -> Option<StrictStatus> {
        let (strict, view) = (self.strict()?, self.view.load());
        let mut status = strict.status(&view);
        status.under_replicated = status.under_replicated.max(self.under_replicated_by_standby(&view));
        Some(status)
    }

    /// In strict mode, the chain of a partition from head to tail.
    #[must_use]
    pub fn strict_chain(&self, partition: u16) -> Option<Vec<MemberId>> {
        self.strict()?.chain(partition)
    }

    /// Plans the recovery from a lost voter majority or lost chains, and starts it if the loss is accepted. It is complete
    /// when a later plan is empty.
    ///
    /// # Errors
    /// Why this node cannot do that now.
    pub fn recover(&self, accepts_loss: bool) -> Result<Recovery, &'static str> {
        let strict = self.strict().ok_or("recover needs consistency=strict")?;
        strict.recover(self.last_tick(), &self.view.load(), accepts_loss)
    }

    /// Runs the copies that are due, and returns the progress of the layout transition. In strict mode the gossip layout only
    /// guides the chains, so it needs no transition.
    pub fn repair(&self, turn: &mut Turn<'_>) -> Verdict {
        self.replica.resume_drops();
        let Some(strict) = self.strict() else {
            let (cluster, has_departures) = {
                let persisted = self.persisted.lock();
                (persisted.cluster, !persisted.departed.is_empty())
            };
            self.reconciler.check_reports(turn);
            let is_checking = self.reconciler.check_returns(turn, cluster);
            let verdict = self.anti_entropy.tick(turn, is_checking);
            if self.reconciler.follow_repair(turn, &self.anti_entropy, verdict, has_departures) {
                self.note_presence(turn.now);
            }
            return verdict;
        };
        strict.tick_control(turn);
        let has_joined = self.states.condition().has_joined();
        Verdict { full: has_joined, counting: true, cluster_synced: has_joined, cluster_retired: has_joined }
    }

    /// When the controller should call [`Node::continue_copies`] ahead of its next tick. Writes wait for strict copies.
    pub(crate) fn next_copy_deadline(&self) -> Instant {
        self.strict()
            .map_or_else(|| self.anti_entropy.next_scan_deadline(), |strict| strict.next_control_deadline())
    }

    pub(crate) fn continue_copies(&self, now: Instant, outbox: &mut Outbox) {
        if self.next_copy_deadline() <= now {
            let turn =
                &mut Turn { now, view: &self.view.load(), suspect_after: self.suspect_after(now), outbox };
            if self.strict().is_some() {
                self.repair(turn);
            } else {
                self.anti_entropy.resume_scans(turn);
            }
            self.watch_bulk_asks(turn);
        }
    }

    pub(crate) fn apply_pages(&self, responses: &[(u64, &[u8])]) {
        match self.strict() {
            Some(strict) => strict.apply_pages(responses),
            None => self.anti_entropy.apply_pages(responses),
        }
    }

    pub(crate) fn on_bulk(&self, turn: &mut Turn<'_>, ticket: u64, response: Option<&[u8]>) {
        if self.on_link_probe(ticket, response.is_some()) {
            return;
        }
        match self.strict() {
            Some(strict) => strict.on_bulk(turn, ticket, response),
            None => {
                self.reconciler.on_bulk(turn, ticket, response);
                self.anti_entropy.on_bulk(turn, ticket, response);
            }
        }
    }

    pub(super) fn answer_strict(&self, from: MemberId, request: &[u8], response: &mut Vec<u8>) -> bool {
        self.strict().is_some_and(|strict| strict.answer_bulk(self.last_tick(), from, request, response))
    }

    /// Whether repair has nothing to do. Strict mode needs every tick for its chains.
    pub(crate) fn is_idle(&self) -> bool {
        self.strict().is_none() && self.anti_entropy.backlog().total() == 0
    }

    /// The outstanding copies.
    pub(super) fn backlog(&self) -> Backlog {
        self.strict().map_or_else(|| self.anti_entropy.backlog(), |it| it.backlog(&self.view.load(), true))
    }

    /// The same if only the assigned partitions matter, which is cheaper.
    pub fn syncing(&self) -> Backlog {
        self.strict().map_or_else(|| self.anti_entropy.backlog(), |it| it.backlog(&self.view.load(), false))
    }

    pub(super) fn pending_handoffs_to(&self, turn: &Turn<'_>, member: u16) -> usize {
        if self.strict().is_some() { 0 } else { self.anti_entropy.pending_handoffs_to(turn, member) }
    }

    /// Passes on the seed list, all of which must found a layout register together.
    pub(crate) fn update_seeds(&self, addresses: &[SocketAddr], is_complete: bool) {
        self.strict().iter().for_each(|strict| strict.update_seeds(addresses, is_complete));
    }

    /// Takes an authentic frame from a sender that is no member here.
    #[cold]
    #[inline(never)]
    pub(super) fn on_stranger(&self, sender: MemberId, body: &[u8]) {
        let Some(strict) = self.strict() else { return };
        for (_, message) in glance_body(body) {
            if let Message::Strict(body) = message {
                strict.on_stranger(sender.0, body);
            }
        }
    }

    /// Records that a member of another cluster knew an earlier process at this address.
    pub(crate) fn note_former_peer(&self, sender: MemberId) {
        self.strict().iter().for_each(|strict| strict.note_former_peer(sender.0));
    }

    /// In strict mode with several sites, a voter of the site that has a majority of them.
    #[must_use]
    pub fn voter_of_majority_site(&self) -> Option<MemberId> {
        self.strict()?.voter_of_majority_site(&self.view.load())
    }

    /// Whether a restarted node must wait for members with newer data. In strict mode the register says who has it.
    pub(crate) fn needs_startup_barrier(&self) -> bool {
        self.strict().is_none()
    }

    /// Asks the other replicas for a value that the disk does not return.
    pub(super) fn request_repair(&self, turn: &mut Turn<'_>, key: &Key) {
        if let Some(strict) = self.strict() {
            return strict.request_repair(turn, key);
        }
        let replicas = turn.view.replicas_of(turn.view.partition_of(key.as_bytes()));
        for &replica in replicas.iter().filter(|replica| **replica != turn.view.me()) {
            self.answer_peer(turn, replica, &Message::ReadRepair { key: *key, to: self.me });
        }
    }

    /// The memory of the completion records.
    pub fn completion_bytes(&self) -> usize {
        self.requests.protocol.completion_bytes()
    }

    /// An empty queue for the requests that a replay finds.
    pub(super) fn replayed_requests(&self) -> ReplayedRequests {
        match &self.requests.protocol {
            Protocol::Available(available) => available.reply_cache().replay_queue(),
            Protocol::Strict(strict) => ReplayedRequests::for_strict(
                self.requests.shared.settings.reply_window(),
                strict.records_max(),
            ),
        }
    }

    /// Restores the completion records after a replay, and the state of strict mode.
    pub(super) fn restore_requests(
        &self,
        now: Instant,
        log_id: u64,
        integrity: Integrity,
        strict_state: Replayed,
        requests: ReplayedRequests,
    ) -> Result<(), Unusable> {
        match &self.requests.protocol {
            Protocol::Strict(strict) => {
                return strict.restore(now, log_id, integrity, strict_state, requests);
            }
            Protocol::Available(available) => available.reply_cache().restore(now, requests),
        }
        Ok(())
    }

    /// Appends all state that is not a record, before compaction frees its entries.
    pub(super) fn persist_all(&self) {
        self.persist(&self.persisted.lock());
        self.replica.persist_floor();
        self.replica.persist_receipts();
        self.strict().iter().for_each(|strict| strict.persist());
    }

    pub(super) fn last_tick(&self) -> Instant {
        Instant::from_nanos(self.ticked_at.load(Ordering::Relaxed))
    }
}
