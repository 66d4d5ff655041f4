//! The commit point: the one function that decides whether a mutation may be acknowledged.
//!
//! Three roles acknowledge writes: the coordinator, the tail of a chain, and the front end of a witnessed write. Each
//! presents its [`Evidence`] to [`RequestContext::commit`] and gets a [`Committed`] token, which no other code can construct.
//!
//! Invariant: "success", "no such key" and "conflict" reach the client of a mutation only through
//! [`RequestContext::acknowledge`] or [`RequestContext::acknowledge_into`], which consume a token. All other reply
//! functions assert this.

use super::RequestContext;
use super::batch::places_in;
use super::replies::Replies;
use super::targets::{GroupTarget, Target, TargetState};
use crate::cluster::Turn;
use crate::requests::op::{ReplyTo, Requester};
use violet_base::config::WriteRule;
use violet_base::ids::{MemberId, OwnAddress};
use violet_base::metrics::Metric;
use violet_base::peer::{Message, WriteOutcome};
use violet_wire as wire;
use violet_wire::item::CONFLICT;
use violet_wire::{Key, Response, Status, Value};

/// Permission to acknowledge one mutation.
#[derive(Debug)]
#[must_use]
pub(crate) struct Committed(Status);

impl Committed {
    pub(crate) fn status(&self) -> Status {
        self.0
    }

    #[inline]
    fn into_response<'a>(self, client: &Requester, payload: Option<&'a [u8]>) -> Response<'a> {
        let value = payload.filter(|_| self.0 == Status::Success).map(|bytes| Value { bytes, version: 0 });
        Response { value, ..Response::of_status(client.id, self.0) }
    }
}

/// Permission to acknowledge the mutations of one write group.
#[derive(Debug)]
#[must_use]
pub(crate) struct GroupCommitted(());

impl GroupCommitted {
    /// The permission to acknowledge one mutation of the group with this status.
    pub(crate) fn with_status(&self, status: Status) -> Committed {
        Committed(status)
    }
}

/// What a role knows about the copies of a write.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Evidence<'a> {
    /// The coordinator's record of each holder.
    Replicated(&'a Copies<'a>),
    /// The other replicas of a write group, and the log offset after its entries; 0 if that is not known yet.
    Grouped { targets: &'a [GroupTarget], logged_until: u64 },
    /// The result at one link of a chain. Earlier links forward only what they have stored.
    Chained { outcome: WriteOutcome, next: Option<MemberId> },
    /// Whether the coordinator has confirmed a witnessed write, and how many holders have and have not.
    Witnessed { is_ordered: bool, copies: usize, missing: usize },
    /// In strict mode, the outcome of a write that has reached the tail of its chain.
    AtTail(Status),
    /// The outcome that this or another member has already sent to the client.
    Recorded(Status),
    /// A WIPEOUT, which concerns only this node, was applied.
    Wiped,
}

/// A write that its coordinator has stored and sent to the other holders.
#[derive(Debug)]
pub(crate) struct Copies<'a> {
    pub(crate) key: &'a Key,
    pub(crate) targets: &'a [Target],
    pub(crate) rule: WriteRule,
    /// The reply if it commits now.
    pub(crate) status: Status,
    /// Whether `status` depends on what the other holders find.
    pub(crate) polls_holders: bool,
}

/// Whether this status tells the client of a mutation that it took effect, or what it found.
fn is_acknowledgement(status: Status) -> bool {
    matches!(status, Status::Success | Status::NoSuchKey | CONFLICT)
}

#[inline]
fn assert_no_acknowledgement(client: &Requester, response: &Response<'_>) {
    assert!(!(client.mutates && is_acknowledgement(response.status)), "a mutation bypasses the commit point");
}

impl RequestContext {
    /// Issues the token if the evidence satisfies the write rule. In sync mode the handler's replies then wait for an fsync.
    #[inline]
    pub(crate) fn commit(&self, turn: &Turn<'_>, evidence: Evidence<'_>) -> Option<Committed> {
        let (is_committed, status) = match evidence {
            Evidence::Replicated(copies) => (self.satisfies_rule(turn, copies), copies.status),
            Evidence::Grouped { targets, .. } => (self.group_satisfies_rule(turn, targets), Status::Success),
            Evidence::Chained { outcome, next } => {
                (outcome == WriteOutcome::Applied && next.is_none(), Status::Success)
            }
            Evidence::Witnessed { is_ordered, copies, missing } => {
                let has_quorum = self.settings.write_rule == WriteRule::Quorum
                    && self.majority(turn, turn.view.members().len()) <= copies;
                (
                    missing == 0
                        || (has_quorum
                            && (is_ordered || inject!(self.replica, witnesses_need_no_coordinator))),
                    Status::Success,
                )
            }
            Evidence::AtTail(status) | Evidence::Recorded(status) => (is_acknowledgement(status), status),
            Evidence::Wiped => (true, Status::Success),
        };
        if self.is_sync() && is_committed {
            self.require_for_commit(turn, evidence);
        }
        is_committed.then_some(Committed(status))
    }

    /// Issues the token for a write group if all its writes satisfy the write rule; see [`Self::commit`].
    #[inline]
    pub(crate) fn commit_group(
        &self,
        turn: &Turn<'_>,
        targets: &[GroupTarget],
        logged_until: u64,
    ) -> Option<GroupCommitted> {
        self.commit(turn, Evidence::Grouped { targets, logged_until }).map(|_| GroupCommitted(()))
    }

    #[inline]
    fn group_satisfies_rule(&self, turn: &Turn<'_>, targets: &[GroupTarget]) -> bool {
        let incomplete = targets.iter().fold(0, |mask, target| mask | target.waiting);
        let has_majority = |place: usize| {
            let stored = targets.iter().filter(|target| (target.sent & !target.waiting) >> place & 1 == 1);
            self.majority(turn, turn.view.members().len()) <= 1 + stored.count()
        };
        match self.settings.write_rule {
            _ if incomplete == 0 => true,
            WriteRule::AllLive => false,
            WriteRule::Quorum => places_in(incomplete).all(has_majority),
            WriteRule::One => true,
        }
    }

    #[inline]
    fn satisfies_rule(&self, turn: &Turn<'_>, write: &Copies<'_>) -> bool {
        let states = || write.targets.iter().map(|target| target.state);
        if states().all(TargetState::is_settled) || inject!(self.replica, early_ack) {
            return true;
        }
        match write.rule {
            // Any holder may still find the key.
            _ if write.polls_holders => false,
            WriteRule::AllLive => false,
            WriteRule::Quorum => {
                let copies = 1 + states().filter(|state| *state == TargetState::Acknowledged).count();
                self.majority(turn, turn.view.members().len()) <= copies
            }
            WriteRule::One => true,
        }
    }

    /// Sends the reply to a committed mutation. A success carries `payload` as its value.
    #[inline]
    pub(crate) fn acknowledge(
        &self,
        turn: &mut Turn<'_>,
        client: &Requester,
        committed: Committed,
        payload: Option<&[u8]>,
    ) {
        self.route_reply(turn, client, &committed.into_response(client, payload));
    }

    /// Adds the reply to a committed mutation to the handler's `replies`. A success carries `payload` as its value.
    #[inline(always)]
    pub(crate) fn acknowledge_into(
        &self,
        turn: &mut Turn<'_>,
        replies: &mut Replies,
        client: &Requester,
        committed: Committed,
        payload: Option<&[u8]>,
    ) {
        self.add_reply(turn, replies, client, &committed.into_response(client, payload));
    }

    /// Sends a reply that does not acknowledge a mutation.
    #[inline]
    pub(crate) fn reply(&self, turn: &mut Turn<'_>, client: &Requester, response: &Response<'_>) {
        assert_no_acknowledgement(client, response);
        self.route_reply(turn, client, response);
    }

    /// Adds a reply that does not acknowledge a mutation to the handler's `replies`.
    #[inline(always)]
    pub(crate) fn reply_into(
        &self,
        turn: &mut Turn<'_>,
        replies: &mut Replies,
        client: &Requester,
        response: &Response<'_>,
    ) {
        assert_no_acknowledgement(client, response);
        self.add_reply(turn, replies, client, response);
    }

    /// Sends a reply directly, or through the front end if the client needs that.
    pub(super) fn route_reply(&self, turn: &mut Turn<'_>, client: &Requester, response: &Response<'_>) {
        let Requester { reply_to: to, asked, front_end, needs_proxy, fast_path, .. } = *client;
        let write = |out: &mut Vec<u8>| wire::encode_response(client.format, response, out);
        let Some(front_end) = front_end else { return self.deliver(turn, &client.reply_to, asked, write) };
        if (needs_proxy || fast_path != 0)
            && let Some(front_end) = turn.view.index_of(front_end)
        {
            turn.outbox.count(Metric::RepliesProxied);
            let mut datagram = turn.outbox.lend();
            write(&mut datagram);
            let message =
                Message::Reply { client: to.to_wire(), asked, token: fast_path, datagram: &datagram };
            self.send(turn, front_end, &message);
            turn.outbox.limit_large_values();
            turn.outbox.give_back(datagram);
        } else if !needs_proxy && let ReplyTo::Datagram(address) = to {
            // A node that is not the front end was not asked at any address of its own.
            turn.outbox.reply(OwnAddress::default(), address, write);
        }
    }
}
