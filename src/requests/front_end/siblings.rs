//! PutWithContext and GetSiblings: concurrent values of a key, kept apart by causality.
//!
//! A PutWithContext is a mutation like a PUT (`put`, `replicate`): the same routing, at-most-once rules,
//! hints and space. Only its write is another one. It changes the set that is there in one step, so that two writers at
//! one coordinator both stay. The whole set goes to the other holders, which merge it with what they have. A plain PUT
//! over a set replaces what the coordinator knows of, and leaves a set as well: what a replica got from elsewhere
//! meanwhile stays beside it.
//!
//! The context of a reply is not remembered for repeats, only that there was a success. A repeat gets an
//! empty context, which has seen nothing: a client that would replace what it wrote must read before.
//!
//! A GetSiblings asks every holder for its record and merges what they say: that has all that any of them
//! has. "No such key" is said by the same rule as to a GET.
//!
//! Deliberately not here: what a set is (`storage::siblings`).

use super::get::READ_MAX;
use super::read_op::{AskedState, ReadOp};
use crate::cluster::HolderInfo;
use crate::ids::{MemberId, Token, Version};
use crate::metrics::Metric;
use crate::peer::{Message, ReadRole, Write};
use crate::replica::state::Reader;
use crate::requests::coordinator::replicate::WriteOp;
use crate::requests::shared::mutation::Change;
use crate::requests::shared::pending::Next;
use crate::requests::{Arrival, Client, Coordinator, FrontEnd, Holder, Shared, Turn};
use crate::storage::siblings::{CausalContext, Dot, Siblings};
use crate::storage::{Existing, Record, Written};
use crate::time::{Duration, Instant};
use violet_client::wire::{self, Accept};
use violet_client::{Key, Response, Status, Value};

/// Most GetSiblings in progress: each may keep 60 KB.
pub(super) const READS_MAX: usize = 64;

/// Whether a mutation can be executed: a server of this cluster can have given its context out, if it has one. `now` is
/// the latest time that any clock shows.
pub(crate) fn is_acceptable(change: &Change<'_>, now: Instant) -> bool {
    let Change::PutWithContext(context, _) = change else { return true };
    let context = CausalContext::decode(context.as_bytes());
    context.is_some_and(|context| context.is_possible_at(now.as_nanos()))
}

/// What the success of this mutation carries as long as nothing more is known.
pub(crate) fn first_reply(change: &Change<'_>) -> Option<Box<[u8]>> {
    matches!(change, Change::PutWithContext(..)).then(|| reply_of(&CausalContext::default()))
}

/// What the success of a mutation carries of which only the status is remembered.
pub(crate) fn forgotten_reply(datagram: &[u8]) -> Option<Box<[u8]>> {
    let request = wire::decode_request(datagram, Accept::Auto).ok()?;
    let (_, change) = Change::of(&request.operation)?;
    first_reply(&change)
}

fn reply_of(context: &CausalContext) -> Box<[u8]> {
    let mut reply = Vec::new();
    context.encode_reply(&mut reply);
    reply.into()
}

/// A GetSiblings that waits for holders.
#[derive(Clone, Debug)]
pub struct SiblingsRead {
    read: ReadOp,
    /// What was said so far.
    merged: Siblings,
}

/// How a read of siblings ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Values,
    NoSuchKey,
    /// No holder that can tell has spoken.
    Unavailable,
}

impl SiblingsRead {
    fn take(&mut self, member: MemberId, unknown: bool, record: &Record<'_>) {
        // A holder that is catching up may have what was removed since.
        let siblings = Siblings::of_record(record).filter(|_| !unknown);
        if let Some(siblings) = &siblings {
            self.merged = self.merged.merge(siblings);
        }
        let state = match record.value {
            _ if unknown => AskedState::Unknown,
            // `load` of release 5895255 could leave an empty set.
            Some(_) if !siblings.is_some_and(|siblings| siblings.is_empty()) => {
                AskedState::Hit(record.version)
            }
            Some(_) | None => AskedState::Missed(record.version),
        };
        self.read.set(member, state);
    }

    /// The holders that have not said what they have.
    fn silent(&self) -> impl Iterator<Item = MemberId> + '_ {
        let is_silent = |state| !matches!(state, AskedState::Hit(_) | AskedState::Missed(_));
        self.read.asked.iter().filter(move |asked| is_silent(asked.state)).map(|asked| asked.member)
    }

    /// Whether the newest value is a stand-in's, which may have it from the last time, and an owner has not said what it
    /// has. The same rule as for a GET.
    fn may_be_old(&self) -> bool {
        self.read.newest_hit().is_some_and(|(member, _)| self.read.may_be_old(member))
    }

    /// The end, once all have spoken.
    fn end(&self) -> Option<End> {
        let waits = |state| matches!(state, AskedState::Waiting(_) | AskedState::Not);
        if self.read.asked.iter().any(|asked| waits(asked.state)) {
            return None;
        }
        if !self.merged.is_empty() {
            return (!self.may_be_old()).then_some(End::Values);
        }
        // A hit that left nothing was removed, as another holder knows: that is a miss.
        self.read.may_say_missing().then_some(End::NoSuchKey)
    }

    /// The end, when some are late.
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

impl Coordinator {
    /// Executes an admitted mutation that leaves a set of siblings.
    pub(crate) fn run_set_write(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        mut op: WriteOp,
        change: &Change<'_>,
        holders: &[HolderInfo],
    ) {
        let (context, value) = match *change {
            Change::PutWithContext(context, value) => (CausalContext::decode(context.as_bytes()), value),
            Change::Put(value) => (None, value),
            Change::Remove => return,
        };
        let mut set = Vec::new();
        let mut made = None;
        let mut update = |existing: Existing| {
            if let Some(meta) = existing.meta {
                self.shared.clock.observe(meta.version.time);
            }
            let version = self.shared.clock.next(turn.now);
            let writer = Dot::writer_after(version.writer, existing.losses);
            let siblings = existing.siblings;
            let (siblings, dot) = match &context {
                Some(context) => {
                    let updated = siblings.update(context, value, writer, version.time)?;
                    (updated.siblings, Some(updated.dot))
                }
                None => (siblings.replaced_by(Version { writer, ..version }, value), None),
            };
            made = Some((version, dot));
            Some((version, siblings))
        };
        let written = self.shared.replica.rewrite(
            op.partition,
            (&op.key, op.request),
            op.existed,
            &mut update,
            &mut set,
        );
        let Some((version, dot)) = made else { return self.refuse_context(turn, &op) };
        op.version = version;
        if written == Written::NoSpace {
            return self.refuse_space(turn, op.partition, &op.client, op.request);
        }
        if let (Some(context), Some(dot)) = (context, dot) {
            op.reply = Some(reply_of(&context.after(dot)));
        }
        let value = Some(Value { bytes: &set, version: 0 });
        let write = Write { key: op.key, version, value, is_set: true, request: op.request };
        self.send_writes(turn, token, &mut op, &write, holders);
        self.wait_or_finish(turn, token, op);
    }

    /// The context has become impossible since it was looked at: only a clock that was set back does that.
    fn refuse_context(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        self.shared.reply_cache.forget(op.request);
        self.shared.answer_status(turn, &op.client, Status::Malformed);
    }
}

impl FrontEnd {
    /// GetSiblings, at the front end.
    pub(super) fn start_siblings_read(&self, turn: &mut Turn<'_>, arrival: &Arrival<'_>, key: Key) {
        if self.siblings_reads.is_full() {
            return self.shared.shed(turn, &arrival.client, Metric::ShedPending);
        }
        let partition = Shared::partition_of(turn, &key);
        let holders = turn.view.holders(partition, turn.now, turn.suspect_after);
        let me = turn.view.member(turn.view.me()).id;
        let read = self.read_op(turn, arrival, key, partition, holders.as_slice(), AskedState::Unknown);
        let mut siblings_read = SiblingsRead { read, merged: Siblings::default() };
        if siblings_read.read.asked.iter().any(|asked| asked.member == me) {
            let mut bytes = Vec::new();
            let record = self.shared.replica.read_record(partition, &key, &mut bytes);
            siblings_read.take(
                me,
                !self.shared.rules.may_read(turn, partition, &key, Reader::Local),
                &record.unwrap_or_default(),
            );
        }
        let token = self.siblings_reads.token();
        self.ask_for_records(turn, token, &mut siblings_read);
        match siblings_read.end() {
            Some(end) => self.end_siblings_read(turn, &siblings_read, end),
            None => self.siblings_reads.insert(
                token,
                turn.now + self.siblings_timeout(turn, &siblings_read),
                siblings_read,
            ),
        }
    }

    fn siblings_timeout(&self, turn: &Turn<'_>, siblings_read: &SiblingsRead) -> Duration {
        self.shared.settings.hint_after
            + turn.farthest(siblings_read.read.asked.iter().map(|asked| asked.member))
    }

    fn ask_for_records(&self, turn: &mut Turn<'_>, token: Token, siblings_read: &mut SiblingsRead) {
        let Client { address, format, id, .. } = siblings_read.read.client;
        let (key, me) = (siblings_read.read.key, turn.view.me());
        let silent: Vec<MemberId> = siblings_read.silent().collect();
        for member in silent {
            let Some(to) = turn.view.index_of(member).filter(|to| *to != me) else { continue };
            siblings_read.read.set(member, AskedState::Waiting(ReadRole::Record));
            let (role, at_least) = (ReadRole::Record, Version::default());
            let as_owner = siblings_read.read.takes_for_owner(member);
            let message = Message::Read { token, role, client: address, format, id, key, at_least, as_owner };
            self.shared.send(turn, to, &message);
        }
    }

    /// A holder says what it has.
    pub fn on_record(&self, turn: &mut Turn<'_>, from: u16, message: &Message<'_>) {
        let Message::ReadRecord { token, unknown, version, value, is_set } = *message else { return };
        let member = turn.view.member(from).id;
        let changed = self.siblings_reads.update(token, |siblings_read| {
            siblings_read.take(member, unknown, &Record { version, value, is_set, ..Record::default() });
            let end = siblings_read.end();
            (if end.is_some() { Next::Remove } else { Next::Keep }, end)
        });
        match changed {
            Some((Some(end), Some(siblings_read))) => self.end_siblings_read(turn, &siblings_read, end),
            Some(_) => {}
            None => turn.outbox.count(Metric::PeerUnexpected),
        }
    }

    /// Some are late: what a majority says suffices if it is a value; else they are asked again.
    pub(super) fn on_siblings_timeout(&self, turn: &mut Turn<'_>, token: Token) {
        let changed = self.siblings_reads.update(token, |siblings_read| {
            let again = turn.now + self.siblings_timeout(turn, siblings_read);
            let end = siblings_read.end_at(turn.now);
            let copy = end.is_none().then(|| siblings_read.clone());
            (if end.is_some() { Next::Remove } else { Next::WakeAt(again) }, (end, copy))
        });
        match changed {
            Some(((Some(end), _), Some(siblings_read))) => self.end_siblings_read(turn, &siblings_read, end),
            // A holder that could not tell is asked again as well; its answer sets its new state.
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
        match end {
            End::Values => {
                let mut bytes = Vec::new();
                siblings_read.merged.encode_reply(&mut bytes);
                let value = Some(Value { bytes: &bytes, version: 0 });
                let response = Response { value, ..Response::of_status(client.id, Status::Success) };
                self.shared.answer(turn, client, &response);
            }
            End::NoSuchKey => self.shared.answer_status(turn, client, Status::NoSuchKey),
            End::Unavailable => turn.outbox.count(Metric::DroppedUnavailable),
        }
    }
}

impl Holder {
    /// A front end reads siblings; answers for this holder.
    pub(crate) fn send_record(
        &self,
        turn: &mut Turn<'_>,
        (to, as_owner): (u16, bool),
        token: Token,
        key: &Key,
    ) {
        let partition = Shared::partition_of(turn, key);
        let unknown = !self.shared.rules.may_read(
            turn,
            partition,
            key,
            Reader::Peer { member: to, as_replica: as_owner },
        );
        let mut bytes = Vec::new();
        let record = self.shared.replica.read_record(partition, key, &mut bytes).filter(|_| !unknown);
        let Record { version, value, is_set, .. } = record.unwrap_or_default();
        let message = Message::ReadRecord { token, unknown, version, value, is_set };
        self.shared.send(turn, to, &message);
    }
}
