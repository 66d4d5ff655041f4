//! One master's log with two backups per segment: head changes, fencing and recovery. The register may declare the master dead
//! at any time while it keeps running, and recovery may hear any subset of the backups.
//!
//! It runs the server's `Rollover`, `prove` and `Chains`. What a master has sent stays deliverable for ever, and it may learn
//! of an acknowledgement at any later time or never. A chunk has length 1.

use crate::backup::message::{Condition, CopyInfo};
use crate::backup::proof::prove;
use crate::backup::rollover::{Rollover, Step};
use crate::backup::segment::Digest;
use crate::backup::{Id, LogId, SegmentNumber};
use crate::common::{Shared, founding};
use crate::strict::chains::{Chains, Change, Update};
use crate::strict::logs::{Anchor, LogUpdate};
use stateright::{Model, Property};
use std::collections::BTreeMap;

const LOG: LogId = LogId { master: 1, since: 1 };

#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// The backups that each segment may get, in the order of the segments.
    pub choices: &'static [&'static [[Id; 2]]],
    pub writes: u8,
    pub has_read: bool,
    pub restarts: u8,
    /// Backups delete the log after its recovery.
    pub deletes: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mutation {
    OneBackupCommits,
    BackupsDoNotFence,
    OneCloseSuffices,
    HeadsChangeWithoutAnchor,
    DeadLogsTakeAnchors,
    AnchorIsIgnored,
    OneBackupConfirmsReads,
    DeletedLogsLoseTheirFence,
    RestartedBackupsAcknowledge,
    CrashedBackupsAreTrusted,
}

pub type Goal = (&'static str, fn(&LogModel, &State) -> bool);

pub const AFTER_CLOSE: Goal = ("writes in two segments are recovered without a second anchor", |_, it| {
    it.spans_segments() && it.anchor() == 1
});
pub const AFTER_ANCHOR: Goal = ("writes in two segments are recovered after a second anchor", |_, it| {
    it.spans_segments() && 1 < it.anchor()
});
pub const READ_ENDS: Goal = ("a read ends after a head change", |_, it| {
    it.read == Read::Answered { is_late: false } && 1 < it.rollover.head()
});
pub const AFTER_RESTART: Goal = ("a write is recovered from a restarted backup alone", |_, it| {
    0 < it.acknowledged
        && it.recovered.is_some()
        && it.inventories.keys().all(|id| 0 < it.backups[id].incarnation)
});

#[derive(Clone, Debug, PartialEq, Hash)]
struct Segment {
    /// Each backup's member and incarnation, the chunks that it has acknowledged, and whether it has confirmed the read.
    backups: [(Id, u8, u8, bool); 2],
    previous: Option<(SegmentNumber, u32)>,
    writes: Vec<u8>,
    has_trailer: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Hash)]
struct BackupState {
    incarnation: u8,
    /// The chunks of each copy, and whether a crash may have shortened it.
    copies: BTreeMap<SegmentNumber, (u8, bool)>,
    is_fenced: bool,
    has_deleted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Hash)]
enum Read {
    None,
    /// It is late if it began after the recovery.
    Waiting {
        is_late: bool,
    },
    Answered {
        is_late: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub struct State {
    chains: Shared<Chains>,
    rollover: Rollover,
    /// By number, from 1.
    segments: Vec<Segment>,
    /// The last segment that took writes, and its committed length.
    last: Option<(SegmentNumber, u32)>,
    /// The heads whose anchor was requested.
    requested: Vec<SegmentNumber>,
    acknowledged: u8,
    is_writing: bool,
    read: Read,
    backups: BTreeMap<Id, BackupState>,
    restarts: u8,
    inventories: BTreeMap<Id, Vec<CopyInfo>>,
    /// The writes that the new master has.
    recovered: Option<Vec<u8>>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Action {
    /// The master's head is full, or one of its backups seems to have failed.
    BeginHead {
        backups: [Id; 2],
        has_failed: bool,
    },
    TakeStep,
    GiveUpClose,
    Write,
    Commit,
    BeginRead,
    AnswerRead,
    Store(SegmentNumber, usize),
    Confirm(usize),
    Restart {
        id: Id,
        is_intact: bool,
    },
    GrantAnchor(SegmentNumber),
    DeclareDead,
    Fence(Id),
    Recover,
    Delete(Id),
}

impl State {
    fn anchor(&self) -> SegmentNumber {
        let logs = self.chains.logs.as_ref().expect("it has backups");
        logs.live.get(&LOG).unwrap_or_else(|| &logs.dead[&LOG].anchor).segment
    }

    fn is_dead(&self) -> bool {
        !self.chains.is_active(LOG.master)
    }

    fn spans_segments(&self) -> bool {
        self.acknowledged == 2
            && self.recovered.is_some()
            && self.segments.iter().all(|it| it.writes.len() < 2)
    }

    fn change(&mut self, update: Update, logs: LogUpdate) -> Option<()> {
        self.chains = Shared::new(Chains::after(Some(&self.chains), &Change::UpdateLogs(update, logs))?);
        Some(())
    }

    /// As `Store::fence` lists them.
    fn inventory(&self, id: Id, trusts_all: bool) -> Vec<CopyInfo> {
        let describe = |(&number, &(chunks, has_crashed)): (&SegmentNumber, &(u8, bool))| {
            let Segment { previous, writes, .. } = &self.segments[number as usize - 1];
            let length = u32::from(chunks).min(1 + writes.len() as u32);
            let unclosed = if has_crashed && !trusts_all { Condition::Unproven } else { Condition::Open };
            let condition = if length < chunks.into() { Condition::Closed } else { unclosed };
            let digest = Digest { first: 0, recent: 0, previous: *previous };
            CopyInfo {
                segment: number,
                length,
                has_entries: 1 < length,
                condition,
                digest,
                backups: Vec::new(),
            }
        };
        self.backups[&id].copies.iter().map(describe).collect()
    }
}

impl Segment {
    fn chunks(&self) -> u8 {
        1 + self.writes.len() as u8 + u8::from(self.has_trailer)
    }

    fn acknowledgements(&self) -> usize {
        self.backups.iter().filter(|it| it.2 == self.chunks()).count()
    }
}

pub struct LogModel {
    pub bounds: Bounds,
    pub goals: &'static [Goal],
    pub mutation: Option<Mutation>,
}

impl LogModel {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn quorum(&self, unless: Mutation) -> usize {
        if self.has(unless) { 1 } else { 2 }
    }

    /// As `Strict::on_append` and `Store::append` decide it.
    fn answers(&self, backup: &BackupState, incarnation: u8) -> bool {
        !backup.is_fenced
            && (!backup.has_deleted || self.has(Mutation::DeletedLogsLoseTheirFence))
            && (backup.incarnation == incarnation || self.has(Mutation::RestartedBackupsAcknowledge))
    }

    /// As `Replicator` does it.
    fn step_master(&self, state: &mut State, action: Action) -> Option<()> {
        let (step, head) = (state.rollover.step(), state.rollover.head() as usize);
        match action {
            Action::BeginHead { backups, has_failed } => {
                (has_failed || (step == Step::Write && !state.is_writing)).then_some(())?;
                let backups = backups.map(|id| (id, state.backups[&id].incarnation, 0, false));
                state.segments.push(Segment {
                    backups,
                    previous: state.last,
                    writes: Vec::new(),
                    has_trailer: false,
                });
                state.rollover.begin();
                if has_failed {
                    state.rollover.on_close_failed();
                }
                state.is_writing = false;
            }
            Action::TakeStep if step == Step::Open => {
                (state.segments.last()?.acknowledgements() == 2).then(|| state.rollover.on_opened())?;
                if state.rollover.step() == Step::Close {
                    state.segments[head - 2].has_trailer = true;
                }
            }
            Action::TakeStep if step == Step::Close => {
                (self.quorum(Mutation::OneCloseSuffices) <= state.segments[head - 2].acknowledgements())
                    .then(|| state.rollover.on_closed())?;
            }
            Action::TakeStep if step == Step::Anchor => {
                let is_granted = (self.has(Mutation::HeadsChangeWithoutAnchor) && 1 < head)
                    || (self.has(Mutation::DeadLogsTakeAnchors) && state.is_dead());
                state.rollover.on_anchor(if is_granted { head as u32 } else { state.anchor() });
            }
            Action::GiveUpClose if step == Step::Close => state.rollover.on_close_failed(),
            Action::Write
                if step == Step::Write && !state.is_writing && state.acknowledged < self.bounds.writes =>
            {
                state.segments[head - 1].writes.push(state.acknowledged);
                state.is_writing = true;
            }
            Action::Commit
                if state.is_writing
                    && self.quorum(Mutation::OneBackupCommits)
                        <= state.segments[head - 1].acknowledgements() =>
            {
                (state.acknowledged, state.is_writing) = (state.acknowledged + 1, false);
                state.last = Some((head as u32, state.segments[head - 1].chunks().into()));
            }
            Action::BeginRead if self.bounds.has_read && state.read == Read::None => {
                state.read = Read::Waiting { is_late: state.recovered.is_some() }
            }
            Action::AnswerRead if step == Step::Write => {
                let Read::Waiting { is_late } = state.read else { return None };
                let confirmations = state.segments[head - 1].backups.iter().filter(|it| it.3).count();
                (self.quorum(Mutation::OneBackupConfirmsReads) <= confirmations)
                    .then(|| state.read = Read::Answered { is_late })?;
            }
            _ => return None,
        }
        match state.rollover.step() {
            Step::Anchor if !state.requested.contains(&(head as u32)) => state.requested.push(head as u32),
            Step::Write if step != Step::Write => state.last = Some((head as u32, 1)),
            _ => {}
        }
        Some(())
    }

    fn step_others(&self, state: &mut State, action: Action) -> Option<()> {
        match action {
            Action::Store(number, place) => {
                let segment = &mut state.segments[number as usize - 1];
                let (chunks, (id, incarnation, acknowledged, _)) =
                    (segment.chunks(), &mut segment.backups[place]);
                let backup = state.backups.get_mut(id).filter(|it| self.answers(it, *incarnation))?;
                let may_open = backup.copies.keys().all(|newest| *newest <= number);
                let stored = &mut if may_open {
                    backup.copies.entry(number).or_default()
                } else {
                    backup.copies.get_mut(&number)?
                }
                .0;
                *stored = chunks.min(*stored + 1);
                *acknowledged = (*stored).max(*acknowledged);
            }
            Action::Confirm(place) => {
                let (id, incarnation, _, confirms) = &mut state.segments.last_mut()?.backups[place];
                *confirms |= matches!(state.read, Read::Waiting { .. })
                    && self.answers(&state.backups[id], *incarnation);
            }
            Action::Restart { id, is_intact } => {
                let backup = state.backups.get_mut(&id).filter(|_| state.restarts < self.bounds.restarts)?;
                (backup.incarnation, backup.is_fenced, state.restarts) =
                    (backup.incarnation + 1, false, state.restarts + 1);
                backup.copies.retain(|_, (chunks, has_crashed)| {
                    (*chunks, *has_crashed) = (*chunks - u8::from(!is_intact), *has_crashed || !is_intact);
                    0 < *chunks
                });
            }
            Action::GrantAnchor(segment) if !state.is_dead() && state.anchor() < segment => {
                let anchors = [(LOG, Anchor { segment, backups: Vec::new() })].into();
                state.change(Update::default(), LogUpdate { anchors, ..LogUpdate::default() })?;
            }
            Action::DeclareDead if !state.is_dead() => state
                .change(Update { deactivate: vec![LOG.master], ..Update::default() }, LogUpdate::default())?,
            Action::Fence(id)
                if state.is_dead() && state.recovered.is_none() && !state.inventories.contains_key(&id) =>
            {
                state
                    .inventories
                    .insert(id, state.inventory(id, self.has(Mutation::CrashedBackupsAreTrusted)));
                state.backups.get_mut(&id)?.is_fenced = !self.has(Mutation::BackupsDoNotFence);
            }
            Action::Recover if state.is_dead() && state.recovered.is_none() => {
                let anchor =
                    if self.has(Mutation::AnchorIsIgnored) { state.anchor().min(1) } else { state.anchor() };
                let plan = prove(
                    anchor,
                    state.inventories.iter().flat_map(|(id, all)| all.iter().map(|it| (*id, it))),
                );
                let writes = plan
                    .parts
                    .iter()
                    .flat_map(|it| &state.segments[it.segment as usize - 1].writes[..it.length as usize - 1]);
                state.recovered = Some(plan.gap.is_none().then(|| writes.copied().collect())?);
            }
            Action::Delete(id) if self.bounds.deletes && state.recovered.is_some() => {
                let backup = state.backups.get_mut(&id)?;
                *backup = BackupState {
                    incarnation: backup.incarnation,
                    has_deleted: true,
                    ..BackupState::default()
                };
            }
            _ => return None,
        }
        Some(())
    }
}

impl Model for LogModel {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let Change::Found(first) = founding(&[1, 2, 3, 4, 5], 1) else { unreachable!("it founds") };
        let ids = self.bounds.choices.iter().copied().flatten().flatten();
        vec![State {
            chains: Shared::new(Chains::after(None, &Change::FoundWithLogs(first)).expect("it is valid")),
            rollover: Rollover::default(),
            segments: Vec::new(),
            last: None,
            requested: Vec::new(),
            acknowledged: 0,
            is_writing: false,
            read: Read::None,
            backups: ids.map(|id| (*id, BackupState::default())).collect(),
            restarts: 0,
            inventories: BTreeMap::new(),
            recovered: None,
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::*;
        for &backups in self.bounds.choices.get(state.segments.len()).copied().unwrap_or_default() {
            actions.extend([true, false].map(|has_failed| BeginHead { backups, has_failed }));
        }
        actions.extend([
            TakeStep,
            GiveUpClose,
            Write,
            Commit,
            BeginRead,
            AnswerRead,
            Confirm(0),
            Confirm(1),
            DeclareDead,
            Recover,
        ]);
        actions.extend((1..=state.rollover.head()).flat_map(|number| [Store(number, 0), Store(number, 1)]));
        actions.extend(state.requested.iter().copied().map(GrantAnchor));
        for &id in state.backups.keys() {
            actions.extend([
                Fence(id),
                Delete(id),
                Restart { id, is_intact: true },
                Restart { id, is_intact: false },
            ]);
        }
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        self.step_others(&mut state, action).or_else(|| self.step_master(&mut state, action))?;
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let mut properties = vec![
            Property::<Self>::always(
                "the new master has every acknowledged write, once and in order",
                |_, it| {
                    it.recovered.as_ref().is_none_or(|writes| {
                        usize::from(it.acknowledged) <= writes.len()
                            && (0..).zip(writes).all(|(at, write)| at == *write)
                    })
                },
            ),
            Property::<Self>::always("no read that begins after the recovery is answered", |_, it| {
                it.read != Read::Answered { is_late: true }
            }),
        ];
        properties
            .extend(self.goals.iter().map(|(name, condition)| Property::<Self>::sometimes(name, *condition)));
        properties
    }
}
