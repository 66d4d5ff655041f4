//! Chooses the copies from which a chain resumes after all its members have stopped (Alagappan et al., *Protocol-Aware
//! Recovery*, 2018). It knows no storage, network or time, so the model checker runs it as it is.
//!
//! Invariant: unless an operator accepts a loss, a chain resumes only from a copy that its members' logs show to have every
//! acknowledged write. Copies resume together only if they are equal and cannot change meanwhile.
//!
//! A *position* is a write's epoch and sequence number. Only members that had `durability=sync` or stopped cleanly can
//! show that nothing is missing from the highest whole copy. The chain resumes:
//!
//! - at once, if one of their logs is whole;
//! - if two logs are damaged or torn but have a position after their last gap, and the copy has reached both positions;
//! - if one log is like that, all members and former members have reported, and the copy has reached the positions of
//!   the members;
//! - if all logs have a gap after their last position, all members have reported, they are at least two, and one's copy
//!   has reached all their positions.

use super::chain_state::Sequence;
use super::chains::{CHAIN_MAX, Chain, Chains, Choice, Epoch, Id, Ids, Process, Update};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use violet_base::sorted::VecSet;

/// The last write of a copy. As with Raft's term and index, a copy has every committed write of those at a lower position.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position {
    /// The epoch in which the head ordered the write, or in which the copy was made.
    pub epoch: Epoch,
    /// The write's sequence number.
    pub sequence: Sequence,
}

/// How reliably a copy's records match its position, from least to most reliable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Content {
    /// The copy has lost records, or this node has begun to overwrite it.
    Partial,
    /// The copy was written by a release that logs no positions.
    Unnumbered,
    /// The copy has the logged digest although the log has gaps. Completion records may be missing.
    Salvaged,
    /// The copy was fetched from a head. Its completion records are correct if the node has joined the chain with it.
    Copied,
    /// The copy is exactly the partition's state at its position.
    #[default]
    Exact,
}

/// What a node persists about its copy of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Label {
    /// The position of the copy's last write.
    pub position: Position,
    /// How reliably the records match `position`.
    pub content: Content,
    /// A gap in the log may hide a later position.
    pub is_lower_bound: bool,
}

/// What a node reports about its copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The copy's persisted label.
    pub label: Label,
    /// The root of its digest.
    pub digest: u64,
    /// The number of its records.
    pub records: u64,
}

/// When a data directory may have lost writes. Both fields are values of [`Process::starts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct LogHistory {
    /// Every process from this start on has fsynced all writes that it acknowledged or forwarded.
    pub fsynced_since: u64,
    /// The last start that found a torn tail or gaps; 0 if none did.
    pub damaged_at: u64,
}

/// How far a restarted member's log can be believed to have the writes of its listed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trust {
    /// The listed process crashed with writes that were not fsynced, or used another directory.
    None,
    /// The writes were fsynced, but a part of the log is unreadable. A torn tail looks like a corrupt last batch.
    Damaged,
    /// The writes were fsynced, and the whole log is readable.
    Whole,
}

/// A reachable copy.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// The node that has the copy. It is active after the change.
    pub id: Id,
    /// The node's report on the copy.
    pub report: Report,
    /// The trust in the node's log. It matters only for members of the chain.
    pub trust: Trust,
    /// The copy stays as reported until the next value of the register.
    pub is_stable: bool,
}

/// The result of comparing the copies of all chains.
#[derive(Clone, Debug, Default)]
pub struct Comparison {
    /// The next members of each chain, indexed by partition.
    pub choices: Vec<Choice>,
    /// The number of chains that resume.
    pub resumed: usize,
    /// The number of resumed chains that leave out a returning member, because its copy is not as good as the best.
    pub differing: usize,
    /// Members that should stay inactive, so that their damaged logs can be compared with those of absent members.
    pub waiting: VecSet<Id>,
}

impl Label {
    /// The label of a copy that is the state at this position.
    #[must_use]
    pub fn exact(position: Position) -> Self {
        Self { position, ..Self::default() }
    }

    /// The label once the copy is in a chain, where it defines the partition. `current` is the chain's epoch and sequence.
    #[must_use]
    pub fn in_chain(self, current: Position) -> Self {
        let is_right = Content::Salvaged <= self.content && self.position.sequence == current.sequence;
        Self::exact(if is_right { self.position } else { current })
    }
}

impl LogHistory {
    /// The trust in the log of `process` with regard to the process that the register lists.
    #[must_use]
    pub fn trust(self, process: &Process, listed: &Process) -> Trust {
        if process.directory != listed.directory
            || !(self.fsynced_since..process.starts).contains(&listed.starts)
        {
            Trust::None
        } else if listed.starts < self.damaged_at {
            Trust::Damaged
        } else {
            Trust::Whole
        }
    }
}

impl Candidate {
    fn position(&self) -> Position {
        self.report.label.position
    }

    fn content(&self) -> Content {
        self.report.label.content
    }

    fn is_member(&self, chain: &Chain) -> bool {
        chain.members.contains(&self.id)
    }

    /// Whether the copy is known to equal the partition's state at its position.
    fn is_sound(&self, chain: &Chain) -> bool {
        match self.content() {
            Content::Partial | Content::Unnumbered => false,
            Content::Copied => self.is_member(chain),
            Content::Salvaged | Content::Exact => true,
        }
    }

    /// Whether two copies end with the same write. For chain members the sequence number decides, because they may have
    /// been copied in different epochs.
    fn is_level_with(&self, other: &Self, chain: &Chain) -> bool {
        self.position() == other.position()
            || (self.is_member(chain)
                && other.is_member(chain)
                && self.position().sequence == other.position().sequence)
    }

    fn rank(&self) -> impl Ord + use<> {
        (self.position(), self.content(), self.trust, self.report.records)
    }
}

/// Whether an update activates a new process of a listed member.
#[must_use]
pub fn restarts(chains: &Chains, update: &Update, id: Id) -> bool {
    update.activate.iter().any(|(other, process)| *other == id && !chains.lists(id, process))
}

/// Whether an update would resume a chain from stored copies, because none of its members has kept running.
#[must_use]
pub fn needs_comparison(chains: &Chains, update: &Update, chain: &Chain) -> bool {
    let keeps_running = |id: &Id| match update.activate.iter().find(|(other, _)| other == id) {
        Some((_, process)) => chains.lists(*id, process),
        None => chains.is_active(*id) && !update.deactivate.contains(id),
    };
    !chain.members.iter().any(keeps_running)
        && (update.recovers || chain.members.iter().any(|id| restarts(chains, update, *id)))
}

/// Compares the copies of every chain that [needs it](needs_comparison).
#[must_use]
pub fn compare(chains: &Chains, update: &Update, copies_of: impl Fn(u16) -> Vec<Candidate>) -> Comparison {
    let (mut comparison, mut may_wait) = (Comparison::default(), VecSet::new());
    for (partition, chain) in (0..).zip(&chains.chains) {
        if !needs_comparison(chains, update, chain) {
            comparison.choices.push(Choice::Default);
            continue;
        }
        let copies = copies_of(partition);
        let (returning, absent): (Vec<Id>, Vec<Id>) =
            chain.members.iter().partition(|id| restarts(chains, update, **id));
        let best = complete_copy(chain, &copies)
            .or_else(|| most_complete_copy(chain, &copies).filter(|_| update.recovers));
        let choice = match best {
            Some(best) => {
                let members = equals_of(best, chain, &copies);
                comparison.resumed += 1;
                comparison.differing += usize::from(returning.iter().any(|id| !members.contains(id)));
                Choice::of(chains, chain, &members)
            }
            None if update.recovers => Choice::Default,
            None => {
                if !have_all_reported(chain, &copies) && witnesses(chain, &copies).next().is_some() {
                    // Without its last members a chain would be lost.
                    if absent.is_empty() { &mut comparison.waiting } else { &mut may_wait }.extend(returning);
                }
                Choice::of(chains, chain, &absent)
            }
        };
        comparison.choices.push(choice);
    }
    // Chains that can serve do not wait for the others.
    if comparison.resumed == 0 {
        comparison.waiting.extend(may_wait);
    }
    comparison
}

fn have_all_reported(chain: &Chain, copies: &[Candidate]) -> bool {
    chain.holders().all(|id| copies.iter().any(|copy| copy.id == id && copy.is_stable))
}

/// The members that have fsynced every acknowledged write.
fn witnesses<'a>(chain: &'a Chain, copies: &'a [Candidate]) -> impl Iterator<Item = &'a Candidate> + Clone {
    copies.iter().filter(|it| it.is_member(chain) && it.trust != Trust::None)
}

/// A copy that is known to have every acknowledged write.
fn complete_copy<'a>(chain: &'a Chain, copies: &'a [Candidate]) -> Option<&'a Candidate> {
    let witnesses = witnesses(chain, copies);
    let sound = copies.iter().filter(|it| it.is_stable && it.is_sound(chain));
    // Even a whole log is compared, because a disk can lose writes without a trace.
    let best_member = sound.clone().filter(|it| it.is_member(chain)).max_by_key(|it| it.rank());
    if witnesses.clone().any(|it| it.trust == Trust::Whole && it.is_sound(chain)) {
        return best_member;
    }
    let have_all_returned = copies.iter().filter(|it| it.is_member(chain)).count() == chain.members.len();
    let unnumbered = witnesses.clone().filter(|it| it.content() == Content::Unnumbered);
    if let Some(best) = unnumbered.max_by_key(|it| it.rank()) {
        return (best.trust == Trust::Whole || have_all_returned).then_some(best);
    }
    let best_former = sound.filter(|it| chain.former.contains(&it.id)).max_by_key(|it| it.rank());
    let best = best_former.into_iter().chain(best_member).max_by_key(|it| it.position())?;
    let covered =
        witnesses.clone().filter(|it| it.position() < best.position() || it.is_level_with(best, chain));
    let is_unanimous = have_all_returned && covered.clone().count() == witnesses.count();
    // Two disks are assumed not to lose the same last batch.
    let is_proven = match covered.clone().filter(|it| !it.report.label.is_lower_bound).count() {
        0 => is_unanimous && 2 <= covered.count() && best.is_member(chain),
        1 => is_unanimous && (!chain.needs_two || have_all_reported(chain, copies)),
        _ => true,
    };
    is_proven.then_some(best)
}

/// The copy that probably lacks the fewest writes.
fn most_complete_copy<'a>(chain: &Chain, copies: &'a [Candidate]) -> Option<&'a Candidate> {
    let recency = |copy: &Candidate| chain.holders().position(|id| id == copy.id).map(Reverse);
    let numbered = copies
        .iter()
        .filter(|it| Content::Salvaged <= it.content())
        .filter(|it| recency(it).is_some() || it.position() != Position::default())
        .max_by_key(|it| (it.rank(), recency(it)));
    let written = numbered.filter(|it| it.position() != Position::default());
    let unnumbered = copies
        .iter()
        .filter(|it| it.content() == Content::Unnumbered && written.and_then(recency) < recency(it))
        .max_by_key(|it| recency(it));
    let partial = copies
        .iter()
        .filter(|it| it.content() == Content::Partial && 0 < it.report.records)
        .filter(|it| written.is_none_or(|whole| outweighs(it, whole)))
        .max_by_key(|it| it.rank());
    unnumbered.or(partial).or(numbered)
}

/// Whether a partial copy is so far ahead of a whole one that it has probably lost less.
fn outweighs(partial: &Candidate, whole: &Candidate) -> bool {
    let writes_ahead = partial.position().sequence.saturating_sub(whole.position().sequence);
    match whole.report.records.checked_sub(partial.report.records) {
        None => whole.position() < partial.position() && 0 < writes_ahead,
        Some(records_behind) => {
            whole.position().epoch < partial.position().epoch && records_behind < writes_ahead
        }
    }
}

/// The nodes that can resume together with the best copy.
fn equals_of(best: &Candidate, chain: &Chain, copies: &[Candidate]) -> Ids {
    let may_join =
        |it: &Candidate| it.is_stable && it.is_sound(chain) && chain.holders().any(|id| id == it.id);
    if !may_join(best) || !chain.needs_two {
        return Ids::from_slice(&[best.id]);
    }
    let equal = copies
        .iter()
        .filter(|it| may_join(it) && it.is_level_with(best, chain) && it.report.digest == best.report.digest);
    // A salvaged copy joins afterwards, which gives it the completion records.
    let has_better = equal.clone().any(|it| it.content() != Content::Salvaged);
    equal
        .filter(|it| !has_better || it.content() != Content::Salvaged)
        .map(|it| it.id)
        .take(CHAIN_MAX)
        .collect()
}

// The model checker includes this file by its path, which changes where rustfmt looks for submodules.
#[cfg(test)]
#[path = "compare/tests.rs"]
mod tests;
