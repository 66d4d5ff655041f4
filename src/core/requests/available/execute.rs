//! Evaluates a change and stores its result atomically. Single, batched and memcached writes all run here.
//!
//! A PUT or REMOVE is evaluated under the key's lock. An item command may need the value, so it is evaluated before, and again
//! if the record has changed meanwhile (optimistic concurrency).
//!
//! Invariant: a result is stored only over the record that it was evaluated against.

use crate::cluster::Turn;
use crate::requests::op::{Change, is_conditional};
use crate::requests::shared::RequestContext;
use crate::requests::shared::evaluate::{Decision, ItemInputs, evaluate};
use crate::requests::shared::store::{Decided, Stored, Update, Versioning};
use violet_base::ids::{Form, Version};
use violet_base::peer::Write;
use violet_store::storage::siblings::{CausalContext, Dot, Refused};
use violet_store::storage::{ColdValue, Existing, Meta, Written};
use violet_wire::item::{CONFLICT, Command};
use violet_wire::{Status, Value};

/// What became of a change.
#[derive(Clone, Copy, Debug)]
pub(super) enum Executed {
    Stored,
    /// The key's set of siblings was updated. `dot` names the new one if the change had a context.
    StoredSibling {
        dot: Option<Dot>,
        existed: bool,
    },
    /// The record with this version has failed the condition of an item command, or has no room for another sibling. Zero stands for no record.
    Failed {
        status: Status,
        seen: Version,
    },
    /// The caller declined this decision.
    Declined(Decision),
    NoSpace,
    /// The causal context became invalid after admission, which happens only if the clock stepped back.
    InvalidContext,
    /// The change needs a value that is only on disk.
    Cold(ColdValue),
    /// The turn [has expired](RequestContext::has_expired), and nothing was stored.
    Expired,
}

impl RequestContext {
    /// Executes a change. `write` starts as its [`Update::plain_write`] and ends as what was stored, with any new value in
    /// `scratch`.
    ///
    /// `permit` sees the decision and the record under the key's lock, and declines or chooses the version. If it permits the
    /// REMOVE of an absent key, that stores a tombstone.
    #[inline(always)]
    pub(super) fn execute<'a>(
        &self,
        turn: &Turn<'_>,
        update: &Update<'a>,
        write: &mut Write<'a>,
        scratch: &'a mut Vec<u8>,
        mut permit: impl FnMut(Decision, Option<&Meta>) -> Option<Versioning>,
    ) -> Executed {
        if let Change::Item(command) = update.change {
            return self.execute_item(turn, update, command, write, scratch, &mut permit);
        }
        let (mut declined, mut has_value) = (None, false);
        let stored = self.store(
            turn.now,
            update.partition,
            write,
            || self.has_expired(turn),
            |held| {
                let live = held.filter(|meta| !meta.removed);
                let decision = evaluate(update.change, live, &ItemInputs::default(), scratch);
                let versioning = permit(decision, held);
                (declined, has_value) = (versioning.is_none().then_some(decision), live.is_some());
                versioning.filter(|_| !matches!(decision, Decision::UpdateSiblings))
            },
        );
        match (stored, declined) {
            // A concurrent wipeout is ordered after the write.
            (Stored::Applied | Stored::Wiped, _) => Executed::Stored,
            (Stored::NoSpace, _) => Executed::NoSpace,
            (Stored::Expired, _) => Executed::Expired,
            (Stored::Declined, Some(decision)) => Executed::Declined(decision),
            (Stored::Declined, None) => self.update_siblings(turn, update, has_value, write, scratch),
        }
    }

    #[inline(never)]
    fn execute_item<'a>(
        &self,
        turn: &Turn<'_>,
        update: &Update<'a>,
        command: &Command<'_>,
        write: &mut Write<'a>,
        item: &'a mut Vec<u8>,
        permit: &mut dyn FnMut(Decision, Option<&Meta>) -> Option<Versioning>,
    ) -> Executed {
        let is_refresh = update.change.is_refresh();
        let (decision, version) = loop {
            item.clear();
            let Decided { decision, seen } = match self.decide(turn.now, update, item) {
                Ok(decided) => decided,
                Err(cold) => return Executed::Cold(cold),
            };
            let is_source = |meta: &Meta| !meta.removed && matches!(decision, Decision::Store { .. });
            let source = seen.filter(is_source).map(|meta| meta.version);
            let seen = seen.map(|meta| meta.version);
            if let Decision::Unchanged(status) = decision {
                // The key may be missing only because it was handed off meanwhile.
                if self.has_expired(turn) {
                    return Executed::Expired;
                }
                return Executed::Failed { status, seen: seen.unwrap_or_default() };
            }
            let (mut attempt, mut has_changed) = (update.write(decision, item), false);
            let stored = self.store(
                turn.now,
                update.partition,
                &mut attempt,
                || self.has_expired(turn),
                |held| {
                    has_changed = is_conditional(command) && held.map(|meta| meta.version) != seen;
                    if has_changed {
                        return None;
                    }
                    let chosen = permit(decision, held)
                        .map(|it| if is_refresh { Versioning::Backdated } else { it })?;
                    let Some(source) = source else { return Some(chosen) };
                    let (next, eviction) = (self.version(turn.now, seen, chosen), &self.replica.eviction);
                    Some(Versioning::Given(self.pending_floors.limit(source, next, eviction.due_at())))
                },
            );
            match stored {
                Stored::Applied => break (decision, attempt.version),
                Stored::NoSpace => return Executed::NoSpace,
                Stored::Expired => return Executed::Expired,
                Stored::Declined if !has_changed => return Executed::Declined(decision),
                Stored::Declined | Stored::Wiped => {}
            }
        };
        *write = Write { version, ..update.write(decision, item) };
        Executed::Stored
    }

    /// Adds a value to a sibling set. A set contains its own version, so the engine builds it under the key's lock. A
    /// plain PUT replaces all known siblings.
    #[inline(never)]
    fn update_siblings<'a>(
        &self,
        turn: &Turn<'_>,
        update: &Update<'a>,
        may_use_reserve: bool,
        write: &mut Write<'a>,
        set: &'a mut Vec<u8>,
    ) -> Executed {
        let value = update.change.value().expect("only a PUT updates siblings");
        let context = match update.change {
            Change::PutWithContext { context, .. } => CausalContext::decode(context),
            Change::Put(_) | Change::Remove | Change::Item(_) => None,
        };
        let mut executed = Executed::InvalidContext;
        let mut add = |Existing { meta, siblings, losses }| {
            let version = self.version(turn.now, meta.map(|meta| meta.version), Versioning::Next);
            if self.has_expired(turn) {
                executed = Executed::Expired;
                return None;
            }
            let writer = Dot::writer_after(version.writer, losses);
            let (siblings, dot) = match &context {
                Some(context) => match siblings.update(context, value, writer, version.time) {
                    Ok(updated) if updated.siblings.leaves_room_for_merges() || !turn.misses_member() => {
                        (updated.siblings, Some(updated.dot))
                    }
                    Err(Refused::Context) => return None,
                    Ok(_) | Err(Refused::Full) => {
                        let seen = meta.map(|meta| meta.version).unwrap_or_default();
                        executed = Executed::Failed { status: CONFLICT, seen };
                        return None;
                    }
                },
                None => (siblings.replaced_by(Version { writer, ..version }, value), None),
            };
            write.version = version;
            executed = Executed::StoredSibling { dot, existed: meta.is_some_and(|meta| !meta.removed) };
            Some((version, siblings))
        };
        match self.replica.rewrite(
            update.partition,
            update.key,
            update.request,
            may_use_reserve,
            &mut add,
            set,
        ) {
            Err(cold) => Executed::Cold(cold),
            Ok(_) if !matches!(executed, Executed::StoredSibling { .. }) => executed,
            Ok(Written::NoSpace) => Executed::NoSpace,
            Ok(Written::Stored { .. } | Written::Older { .. }) => {
                (write.value, write.form) = (Some(Value { bytes: set, version: 0 }), Form::Set);
                executed
            }
        }
    }
}
