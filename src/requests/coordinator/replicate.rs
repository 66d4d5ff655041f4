//! Replication of one write: all live holders, hints for the absent (Dynamo, 4.6).
//!
//! A holder that stands in for an absent replica keeps a hint as well. A holder that does not acknowledge within
//! `hint_after` is replaced by the next member on the list with a hint; when none is left, the coordinator keeps the
//! hint itself. The client is told only when the late one has the write, too, or counts as silent. Until then it may
//! answer reads from what it held before. After that it has noticed itself that it was away. A new key that a replica
//! has no memory for is taken back; what replaces a value is not, since the old value is gone where it has arrived.
//!
//! Values are not copied for repeats: what is sent again is what the engine holds by then, the same
//! write or a newer one, for which it waits a while (`is_overtaken`).

use super::write_op::{Ack, Found, Kind, Phase, Route, Target, TargetState, WriteOp};
use crate::cluster::HolderInfo;
use crate::ids::{MemberId, Token, Version};
use crate::metrics::Metric;
use crate::peer::{Message, Write, WriteOutcome};
use crate::replica::state::Skip;
use crate::requests::commit::{Committed, Evidence};
use crate::requests::shared::pending::Next;
use crate::requests::{Coordinator, Turn};
use crate::storage::{Meta, Record};
use crate::time::Duration;
use violet_client::Key;

/// How often a write starts over because a replica was wiped later than its version says.
const RESTARTS_MAX: u8 = 4;

/// What follows a change of an operation, once the table is unlocked.
pub(super) enum After {
    Nothing,
    Answer(Committed),
    Undo,
    StartOver(u64),
    RemoveFromAll,
}

/// One more write (or one less) waits for a member; says how long the way to it and back is.
fn count_write(turn: &Turn<'_>, member: MemberId, change: i64) -> Duration {
    let Some(index) = turn.view.index_of(member) else { return Duration::ZERO };
    let peer = &turn.view.member(index).peer;
    peer.count_writes(change);
    peer.round_trip()
}

impl Coordinator {
    /// Sends what the engine holds for the key to the other holders.
    pub(crate) fn replicate(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        mut op: WriteOp,
        holders: &[HolderInfo],
    ) {
        let mut bytes = Vec::new();
        let write = self.write_as_held(&op, &mut bytes);
        self.send_writes(turn, token, &mut op, &write, holders);
        self.wait_or_finish(turn, token, op);
    }

    /// The write to repeat: what is held by now, which is this version or a newer one.
    ///
    /// Nothing is held any more when it was wiped, or handed over to the replica that this node stood in for. Then a holder
    /// that lacks the write is at least not to keep what the write replaced: it gets a removal that is older than the write
    /// by a hair, and so changes nothing where the write is.
    pub(super) fn write_as_held<'a>(&self, op: &WriteOp, bytes: &'a mut Vec<u8>) -> Write<'a> {
        let removal = op.tombstone();
        if op.kind.polls_holders() {
            return removal;
        }
        match self.shared.replica.read_record(op.partition, &op.key, bytes) {
            Some(Record { version, value, is_set, .. }) => Write { version, value, is_set, ..removal },
            None if op.kind != Kind::Put => removal,
            None if inject!(self.shared.replica, wiped_writes_are_done) => {
                Write { version: Version::default(), ..removal }
            }
            None => Write { version: Version { writer: 0, ..op.version }, ..removal },
        }
    }

    /// Whether a newer write of the key is on its way from here. What is held is that one's then: it would be stored under
    /// this one's request, and a repeat of the newer one taken for new by the next coordinator. So this one waits until the
    /// newer one is everywhere, but not for ever, nor for those that come after that one: some keys are always written, and a
    /// lost datagram must not keep a client waiting for as long as a dead member.
    pub(super) fn is_overtaken(&self, turn: &Turn<'_>, token: Token, op: &WriteOp) -> bool {
        if op.kind.polls_holders() || turn.suspect_after <= turn.now.since(op.began) {
            return false;
        }
        let held = || self.shared.replica.meta(op.partition, &op.key).map(|meta| meta.version);
        let newer = op.waits_for.or_else(held).filter(|newer| op.version < *newer);
        let Some(newer) = newer else { return false };
        if op.waits_for.is_none() {
            self.writes.update(token, |op| {
                op.waits_for = Some(newer);
                (Next::Keep, ())
            });
        }
        0 < self.writes.count(|other| other.version == newer && other.key == op.key)
    }

    pub(super) fn add_targets(&self, turn: &Turn<'_>, op: &mut WriteOp, holders: &[HolderInfo]) {
        for holder in holders.iter().filter(|holder| holder.member != turn.view.me()) {
            let hint_for = holder.fallback_for.map(|absent| turn.view.member(absent).id);
            op.targets.push(Target {
                member: turn.view.member(holder.member).id,
                hint_for,
                state: TargetState::Waiting,
                sent_at: turn.now,
            });
        }
    }

    pub(crate) fn send_writes(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        op: &mut WriteOp,
        write: &Write<'_>,
        holders: &[HolderInfo],
    ) {
        self.add_targets(turn, op, holders);
        for target in &op.targets {
            self.send_write(turn, token, op, target, write);
        }
        self.keep_uncovered_hints(turn, op, write, holders);
    }

    /// Absent replicas for which no other member stands in: this node keeps the hint.
    fn keep_uncovered_hints(
        &self,
        turn: &mut Turn<'_>,
        op: &WriteOp,
        write: &Write<'_>,
        holders: &[HolderInfo],
    ) {
        if op.kind == Kind::RemoveIfPresent {
            return;
        }
        for &primary in turn.view.replicas_of(op.partition) {
            let is_holder = holders.iter().any(|holder| holder.member == primary);
            let me = turn.view.me();
            let is_covered =
                holders.iter().any(|holder| holder.member != me && holder.fallback_for == Some(primary));
            if !is_holder && !is_covered {
                self.holder.keep_hint(turn, turn.view.member(primary).id, write);
            }
        }
    }

    pub(super) fn send_write(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        op: &WriteOp,
        target: &Target,
        write: &Write<'_>,
    ) {
        let Some(to) = turn.view.index_of(target.member) else { return };
        let message = Message::Write {
            token,
            write: *write,
            hint_for: target.hint_for,
            replaces: op.replaces(),
            only_if_present: op.kind == Kind::RemoveIfPresent,
        };
        self.shared.send(turn, to, &message);
    }

    #[inline]
    pub(super) fn wait_or_finish(&self, turn: &mut Turn<'_>, token: Token, mut op: WriteOp) {
        if let Some(committed) = self.try_commit(turn, &mut op) {
            self.finish(turn, &op, committed);
        }
        if !op.is_complete() {
            self.insert_write(turn, token, op);
        }
    }

    /// Commits an operation at most once.
    fn try_commit(&self, turn: &Turn<'_>, op: &mut WriteOp) -> Option<Committed> {
        let committed = self.shared.commit(turn, Evidence::Replicated(op))?;
        (std::mem::replace(&mut op.ack, Ack::Sent) != Ack::Sent).then_some(committed)
    }

    /// Puts an operation into the table; it waits for its targets from now on.
    fn insert_write(&self, turn: &Turn<'_>, token: Token, op: WriteOp) {
        let open = op.targets.iter().filter(|target| target.state.is_open());
        let farthest = open.map(|target| count_write(turn, target.member, 1)).max().unwrap_or_default();
        self.writes.insert(token, turn.now + self.ack_timeout() + farthest, op);
    }

    /// How long the targets that have to speak yet may take: the client waits for the farthest anyway.
    pub(super) fn targets_timeout(&self, turn: &Turn<'_>, op: &WriteOp) -> Duration {
        let open = op.targets.iter().filter(|target| target.state.is_open());
        self.ack_timeout() + turn.farthest(open.map(|target| target.member))
    }

    /// Changes an operation in the table, and counts the members for which it waits no more or anew.
    pub(super) fn update_write<R>(
        &self,
        turn: &Turn<'_>,
        token: Token,
        change: impl FnOnce(&mut WriteOp) -> (Next, R),
    ) -> Option<(R, Option<WriteOp>)> {
        self.writes.update(token, |op| {
            let before = op.open_mask();
            let (next, result) = change(op);
            let after = if next == Next::Remove { 0 } else { op.open_mask() };
            for (place, target) in op.targets.iter().enumerate() {
                let waits = |mask: u32| i64::from(mask >> place & 1);
                match waits(after) - waits(before) {
                    0 => {}
                    change => {
                        count_write(turn, target.member, change);
                    }
                }
            }
            (next, result)
        })
    }

    /// How long a replica may take beyond the way to it and back: `hint_after`, longer while all of them are slow,
    /// so that load alone does not turn every write into a hint.
    pub(super) fn ack_timeout(&self) -> Duration {
        self.usual_ack.late_after(self.shared.settings.hint_after, self.shared.settings.suspect_after)
    }

    /// A replica has spoken.
    pub fn on_stored(
        &self,
        turn: &mut Turn<'_>,
        from: u16,
        token: Token,
        outcome: WriteOutcome,
        existed: bool,
    ) {
        let member = turn.view.member(from).id;
        let (mut waited, mut left_chain) = (None, false);
        let changed = self.update_write(turn, token, |op| {
            left_chain = op.route == Route::Chain;
            if left_chain {
                op.route = Route::FanOut;
            }
            let place =
                op.targets.iter().position(|target| target.member == member && target.state.is_open());
            let Some(place) = place.filter(|_| op.phase == Phase::Writing) else {
                return (Next::Keep, After::Nothing);
            };
            let target = op.targets[place];
            op.targets[place].state = match outcome {
                WriteOutcome::Applied => {
                    // An overdue target has been counted as late.
                    waited = (target.state == TargetState::Waiting).then(|| turn.now.since(target.sent_at));
                    op.found = op.found.with(existed);
                    TargetState::Acknowledged
                }
                WriteOutcome::NoSpace if target.hint_for.is_some() => TargetState::Skipped(Skip::Fallback),
                WriteOutcome::NoSpace
                    if target.state == TargetState::Overdue || op.ack != Ack::Pending || op.replaces() =>
                {
                    TargetState::Skipped(Skip::HoldsNothing)
                }
                // The other links of a chain do not report whether they had the key.
                WriteOutcome::NoSpace if left_chain => return self.roll_back(turn, op),
                WriteOutcome::NoSpace => TargetState::Refused,
                WriteOutcome::BelowWipe(_) if op.restarts == RESTARTS_MAX => {
                    TargetState::Skipped(Skip::HoldsNothing)
                }
                WriteOutcome::BelowWipe(_) if self.may_precede_wipe(op, &target) => TargetState::Acknowledged,
                WriteOutcome::BelowWipe(floor) => return (Next::Remove, After::StartOver(floor)),
            };
            if op.kind == Kind::RemoveIfPresent && op.found == Found::Somewhere && op.is_complete() {
                return (Next::Remove, After::RemoveFromAll);
            }
            self.after_change(turn, op)
        });
        if let Some(waited) = waited {
            let peer = &turn.view.member(from).peer;
            self.usual_ack.note(waited.saturating_sub(peer.round_trip()));
            peer.lateness.note(turn.now, false);
        }
        if outcome == WriteOutcome::NoSpace {
            turn.view.member(from).peer.note_refused_space(turn.now);
        }
        self.follow_up(turn, token, changed);
        if left_chain {
            self.write_to_rest(turn, token);
        }
    }

    /// Whether the wipeout of a target may have been requested after this write, and so must erase it.
    fn may_precede_wipe(&self, op: &WriteOp, target: &Target) -> bool {
        // A witness knows the order itself, and would have answered `Applied`.
        let is_witness = op.client.fast_path != 0 && target.hint_for.is_none();
        self.holds_nothing(op)
            || (op.ack != Ack::Pending
                && !is_witness
                && !inject!(self.shared.replica, wiped_writes_start_over))
    }

    pub(super) fn after_change(&self, turn: &Turn<'_>, op: &mut WriteOp) -> (Next, After) {
        if op.targets.iter().any(|target| target.state == TargetState::Refused) {
            // This node may lack the key for want of room itself. A holder that had it has replaced its value by now, and
            // would be left with nothing if the write was taken back.
            if !op.is_complete() {
                return (Next::Keep, After::Nothing);
            }
            if !op.existed() {
                return self.roll_back(turn, op);
            }
            // It replaces a value. Who has no room for it must hear that, and forget what it has.
            for target in op.targets.iter_mut().filter(|target| target.state == TargetState::Refused) {
                target.state = TargetState::Waiting;
            }
            return (Next::WakeAt(turn.now), After::Nothing);
        }
        let after = self.try_commit(turn, op).map_or(After::Nothing, After::Answer);
        let next = if op.is_complete() { Next::Remove } else { Next::Keep };
        (next, after)
    }

    pub(super) fn follow_up(
        &self,
        turn: &mut Turn<'_>,
        token: Token,
        changed: Option<(After, Option<WriteOp>)>,
    ) {
        let Some((after, removed)) = changed else {
            return turn.outbox.count(Metric::PeerUnexpected);
        };
        if matches!(after, After::Nothing) {
            return;
        }
        let op = removed.or_else(|| {
            let (op, _) = self.writes.update(token, |op| (Next::Keep, op.clone()))?;
            Some(op)
        });
        let Some(op) = op else { return };
        match after {
            After::Nothing => {}
            After::Answer(committed) => {
                self.bury_what_others_held(turn, &op);
                self.finish(turn, &op, committed);
            }
            After::Undo => self.send_undos(turn, token, &op),
            After::StartOver(floor) => self.start_over(turn, token, op, floor),
            After::RemoveFromAll => self.remove_from_all(turn, token, op),
        }
    }

    /// Some replicas had the key and others did not: another coordinator's write of it may be on its way to those, and
    /// would stay there. So all are told to remove it, like of any other write.
    fn remove_from_all(&self, turn: &mut Turn<'_>, token: Token, mut op: WriteOp) {
        op.kind = Kind::Remove;
        op.targets.clear();
        let write = op.tombstone();
        let _ = self.shared.replica.apply(op.partition, &write, true, false);
        let holders = turn.view.holders(op.partition, turn.now, turn.suspect_after);
        self.send_writes(turn, token, &mut op, &write, holders.as_slice());
        self.wait_or_finish(turn, token, op);
    }

    /// A removal that found the key elsewhere leaves its mark here too, and a hint for every replica
    /// that did not hear of it: that one may hold the key as well.
    fn bury_what_others_held(&self, turn: &mut Turn<'_>, op: &WriteOp) {
        if op.kind != Kind::RemoveIfPresent || !op.existed() {
            return;
        }
        let write = op.tombstone();
        let _ = self.shared.replica.apply(op.partition, &write, true, false);
        for &primary in turn.view.replicas_of(op.partition) {
            let id = turn.view.member(primary).id;
            let has_heard =
                |target: &Target| target.member == id && target.state == TargetState::Acknowledged;
            if primary != turn.view.me() && !op.targets.iter().any(has_heard) {
                self.holder.keep_hint(turn, id, &write);
            }
        }
    }

    /// Whether what was written is gone here.
    fn holds_nothing(&self, op: &WriteOp) -> bool {
        op.kind != Kind::RemoveIfPresent && self.shared.replica.meta(op.partition, &op.key).is_none()
    }

    /// A replica was wiped at a time that this node's clock has not reached: the write is later than
    /// that wipe-out (it was asked for later), so it needs a later version.
    fn start_over(&self, turn: &mut Turn<'_>, token: Token, mut op: WriteOp, floor: u64) {
        self.shared.clock.observe(floor);
        if self.holds_nothing(&op) {
            // Wiped just now. The replica is asked again, and that is seen to when it answers.
            return self.insert_write(turn, token, op);
        }
        let mut bytes = Vec::new();
        let held = self.write_as_held(&op, &mut bytes);
        let write = Write { version: self.shared.clock.next(turn.now), ..held };
        if op.kind != Kind::RemoveIfPresent {
            let is_unchanged = |meta: Option<Meta>| (meta?.version == held.version).then_some(write.version);
            if self.shared.replica.apply_if(op.partition, &write, is_unchanged).is_none() {
                // Another worker has written the key. The retransmission sends that value.
                return self.insert_write(turn, token, op);
            }
        }
        (op.version, op.restarts) = (write.version, op.restarts + 1);
        op.targets.clear();
        let holders = turn.view.holders(op.partition, turn.now, turn.suspect_after);
        self.send_writes(turn, token, &mut op, &write, holders.as_slice());
        self.wait_or_finish(turn, token, op);
    }

    /// Whether a write of this key is in progress here.
    pub fn is_writing(&self, key: &Key) -> bool {
        0 < self.writes.count(|op| op.key == *key)
    }
}
