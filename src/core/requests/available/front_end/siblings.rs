//! GetSiblings: a scatter-gather read that merges all holders' [concurrent values](violet_store::storage::siblings) of a key.
//!
//! Invariant: only records of serving holders are merged, and "no such key" follows the same rule as for a GET.

use super::FrontEnd;
use super::get::READ_MAX;
use crate::cluster::Turn;
use crate::replica::state::Reader;
use crate::requests::available::read_op::{AskedState, ReadOp};
use crate::requests::op::{Op, Requester};
use crate::requests::shared::cold::NotParked;
use crate::requests::shared::pending::Disposition;
use crate::requests::shared::read::Want;
use violet_base::ids::{Form, MemberId, Token, Version};
use violet_base::metrics::Metric;
use violet_base::peer::{Message, ReadRole};
use violet_base::time::{Duration, Instant};
use violet_store::storage::Record;
use violet_store::storage::siblings::Siblings;
use violet_wire::VALUE_BYTES_MAX;
use violet_wire::bulk::item::Item;
use violet_wire::{Response, Status, Value};

/// Limit on GetSiblings in progress. Each may hold 60 KB.
pub(super) const READS_MAX: usize = 64;

/// A GetSiblings that waits for holders.
#[derive(Clone, Debug)]
pub struct SiblingsRead {
    read: ReadOp,
    merged: Siblings,
    is_too_long: bool,
}

/// How a read of siblings ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Values,
    NoSuchKey,
    /// Too few serving holders responded in time.
    Unavailable,
}

impl SiblingsRead {
    fn take(&mut self, member: MemberId, unknown: bool, record: &Record<'_>) {
        // An item counts as one value, unless that is too long for a set.
        let item = record
            .value
            .filter(|_| record.form == Form::Item)
            .and_then(|it| Some(Value { bytes: Item::decode(it.bytes)?.value, ..it }));
        let record =
            &item.map_or(*record, |value| Record { value: Some(value), form: Form::Plain, ..*record });
        self.is_too_long |= !unknown && item.is_some_and(|value| VALUE_BYTES_MAX < value.bytes.len());
        // A syncing holder may have values that were since removed.
        let siblings = Siblings::of_record(record).filter(|_| !unknown);
        if let Some(siblings) = &siblings {
            self.merged = self.merged.merge(siblings);
        }
        let state = match record.value {
            _ if unknown => AskedState::Unknown,
            // The `load` command of early 0.1.0 could leave an empty set.
            Some(_) if !siblings.is_some_and(|siblings| siblings.is_empty()) => {
                AskedState::Hit(record.version)
            }
            Some(_) | None => AskedState::Missed(record.version),
        };
        self.read.set(member, state);
    }

    /// The holders that have reported neither a hit nor a miss.
    fn silent(&self) -> impl Iterator<Item = MemberId> + '_ {
        let is_silent = |state| !matches!(state, AskedState::Hit(_) | AskedState::Missed(_));
        self.read.asked.iter().filter(move |asked| is_silent(asked.state)).map(|asked| asked.member)
    }

    /// Applies [`ReadOp::may_be_old`] to the newest value.
    fn may_be_old(&self) -> bool {
        self.read.newest_hit().is_some_and(|(member, _)| self.read.may_be_old(member))
    }

    /// The outcome once all holders have responded.
    fn end(&self) -> Option<End> {
        let waits = |state| matches!(state, AskedState::Waiting(_) | AskedState::Not);
        if self.read.asked.iter().any(|asked| waits(asked.state)) {
            return None;
        }
        let has_values = !self.merged.is_empty() || self.is_too_long;
        if has_values && !self.may_be_old() {
            return Some(End::Values);
        }
        // A hit that another holder's tombstone supersedes is a miss.
        let is_absent = !has_values && self.read.is_absence_proven();
        (is_absent || (self.read.prefers_miss && self.read.is_exhausted())).then_some(End::NoSuchKey)
    }

    /// The outcome at a timeout.
    fn end_at(&self, now: Instant) -> Option<End> {
        let is_over = READ_MAX <= now.since(self.read.started);
        let spoken = self.read.asked.len() - self.silent().count();
        match !self.merged.is_empty() && !self.may_be_old() {
            true if is_over || self.read.majority <= spoken => Some(End::Values),
            false if is_over => Some(End::Unavailable),
            _ => None,
        }
    }
}

impl FrontEnd {
    pub(super) fn start_siblings_read(&self, turn: &mut Turn<'_>, op: &Op<'_>, waited: Duration) {
        if self.siblings_reads.is_full() {
            return self.shared.shed(turn, &op.client, Metric::ShedPending);
        }
        let Op { key, partition, .. } = *op;
        let holders = turn.view.holders(partition, turn.now, turn.suspect_after);
        let me = turn.view.member(turn.view.me()).id;
        let read = self.read_op(turn, op, holders.as_slice(), AskedState::Unknown);
        let mut siblings_read = SiblingsRead { read, merged: Siblings::default(), is_too_long: false };
        if siblings_read.read.asked.iter().any(|asked| asked.member == me) {
            let mut bytes = Vec::new();
            match self.shared.read(turn, partition, &key, Want::Record, &mut bytes).into_record() {
                Ok(record) => {
                    let serves = self.shared.rules.may_read(turn, partition, &key, Reader::Local);
                    siblings_read.take(me, !serves, &record);
                }
                Err(cold) => match self.waiters.park_request(turn, op, waited, 0, cold) {
                    Ok(()) => return,
                    Err(NotParked::Full) => return self.shared.shed(turn, &op.client, Metric::ShedColdReads),
                    Err(NotParked::Unreadable) if siblings_read.read.asked.len() == 1 => {
                        return self.shared.answer_status(turn, &op.client, Status::InternalFailure);
                    }
                    // This node stays "unknown".
                    Err(NotParked::Unreadable) => {}
                },
            }
        }
        let token = self.siblings_reads.token();
        self.ask_for_records(turn, token, &mut siblings_read);
        match siblings_read.end() {
            Some(end) => self.end_siblings_read(turn, &siblings_read, end),
            None => {
                self.siblings_reads.insert(token, self.siblings_retry_at(turn, &siblings_read), siblings_read)
            }
        }
    }

    fn siblings_retry_at(&self, turn: &Turn<'_>, SiblingsRead { read, .. }: &SiblingsRead) -> Instant {
        turn.retry_at(
            read.started,
            self.shared.settings.hint_after,
            read.asked.iter().map(|asked| asked.member),
        )
    }

    fn ask_for_records(&self, turn: &mut Turn<'_>, token: Token, siblings_read: &mut SiblingsRead) {
        let Requester { reply_to, format, id, .. } = siblings_read.read.client;
        let (key, me) = (siblings_read.read.key, turn.view.me());
        let silent: Vec<MemberId> = siblings_read.silent().collect();
        for member in silent {
            let Some(to) = turn.view.index_of(member).filter(|to| *to != me) else { continue };
            siblings_read.read.set(member, AskedState::Waiting(ReadRole::Record));
            let (role, at_least) = (ReadRole::Record, Version::default());
            let as_replica = siblings_read.read.treats_as_replica(member);
            let message = Message::Read {
                token,
                role,
                client: reply_to.to_wire(),
                format,
                id,
                key,
                at_least,
                as_owner: as_replica,
                is_item: false,
            };
            self.shared.send(turn, to, &message);
        }
    }

    /// Merges a holder's record into the read.
    pub fn on_record(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>) {
        let Message::ReadRecord { token, unknown, version, value, form } = *message else { return };
        let member = turn.view.member(from).id;
        let changed = self.siblings_reads.update(token, |siblings_read| {
            siblings_read.take(member, unknown, &Record { version, value, form, ..Record::default() });
            let end = siblings_read.end();
            (if end.is_some() { Disposition::Remove } else { Disposition::Keep }, end)
        });
        match changed {
            Some((Some(end), Some(siblings_read))) => self.end_siblings_read(turn, &siblings_read, end),
            Some(_) => {}
            None => turn.outbox.count(Metric::PeerUnexpected),
        }
    }

    /// Replies if a majority has responded and there is a value. Otherwise retransmits, until `READ_MAX`.
    pub(super) fn on_siblings_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        let changed = self.siblings_reads.update(token, |siblings_read| {
            let again = self.siblings_retry_at(turn, siblings_read);
            let end = siblings_read.end_at(turn.now);
            let copy = end.is_none().then(|| siblings_read.clone());
            (if end.is_some() { Disposition::Remove } else { Disposition::WakeAt(again) }, (end, copy))
        });
        match changed {
            Some(((Some(end), _), Some(siblings_read))) => self.end_siblings_read(turn, &siblings_read, end),
            // Holders that answered "unknown" are queried again too. Their responses update the state.
            Some(((_, Some(mut siblings_read)), None)) => {
                let me = turn.view.member(turn.view.me()).id;
                let again = siblings_read.silent().filter(|member| *member != me).count();
                turn.outbox.count_many(Metric::Retransmissions, again as u64);
                self.ask_for_records(turn, token, &mut siblings_read);
            }
            _ => {}
        }
    }

    fn end_siblings_read(&self, turn: &mut Turn<'_>, siblings_read: &SiblingsRead, end: End) {
        let client = &siblings_read.read.client;
        self.shared.reveal(turn, &siblings_read.read.key);
        match end {
            End::Values if siblings_read.merged.is_empty() => {
                self.shared.answer_status(turn, client, Status::InvalidValue)
            }
            End::Values => {
                let mut bytes = Vec::new();
                siblings_read.merged.encode_reply(&mut bytes);
                let value = Some(Value { bytes: &bytes, version: 0 });
                let response = Response { value, ..Response::of_status(client.id, Status::Success) };
                turn.outbox.count(Metric::ReadHits);
                self.shared.answer(turn, client, &response);
            }
            End::NoSuchKey => {
                turn.outbox.count(Metric::ReadMisses);
                self.shared.answer_status(turn, client, Status::NoSuchKey)
            }
            End::Unavailable => turn.outbox.count(Metric::DroppedUnavailable),
        }
    }
}
