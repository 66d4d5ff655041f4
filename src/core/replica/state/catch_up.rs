//! The catch-up handshake: a fenced node polls every live member until none has hints left for it.
//!
//! Invariant: only answers to the current round count, so the hints of every write before the fence are covered.

use super::Completions;
use violet_base::ids::MemberId;
use violet_base::sorted::{VecMap, VecSet};
use violet_base::time::Instant;

/// A member is abandoned after this many unanswered polls. A timeout would blame it for this node's own slowness.
pub(super) const POLLS_MAX: u32 = 10;

/// One round of the handshake.
#[derive(Debug)]
pub(super) struct CatchUp {
    pub(super) round: u64,
    /// When the node was fenced, in this round or in an unfinished earlier one.
    pub(super) since: Instant,
    pub(super) completions: Completions,
    /// The most up-to-date kind of member that has answered.
    pub(super) answered_by: Option<Responder>,
    /// A member was added after the last poll.
    pub(super) is_extended: bool,
    known: VecSet<MemberId>,
    /// Members that were added, or whose frames were dropped as stale. They are running, even if gossip has them down.
    running: VecSet<MemberId>,
    /// Members that may have hints, with their unanswered polls; `None` before the first poll.
    waiting: Option<VecMap<MemberId, u32>>,
}

/// How current a member's knowledge of the cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Responder {
    /// The member was paused as well.
    Paused,
    /// The member kept running.
    Running,
}

/// A member's answer to a poll.
#[derive(Clone, Copy, Debug)]
pub struct Answer {
    /// The round of the poll.
    pub round: u64,
    /// The hints that the member has yet to deliver.
    pub hints: u64,
    /// The member's reply cache is not empty.
    pub has_completions: bool,
    /// Whether the member was paused too.
    pub responder: Responder,
}

/// What the controller must do next.
#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    /// Nothing.
    Idle,
    /// Poll these members in this round.
    Poll(u64, Vec<MemberId>),
    /// Adopt the members' layouts, then end this round.
    Complete(u64),
}

impl CatchUp {
    pub(super) fn new(round: u64, since: Instant) -> Self {
        Self {
            round,
            since,
            completions: Completions::Complete,
            answered_by: None,
            is_extended: false,
            known: VecSet::new(),
            running: VecSet::new(),
            waiting: None,
        }
    }

    /// Returns the members to poll now, or that the round is complete. The `awaited` members are never abandoned.
    pub(super) fn poll(
        &mut self,
        is_due: impl Fn(MemberId) -> bool,
        mut members: VecSet<MemberId>,
        awaited: &VecSet<MemberId>,
        has_joined: bool,
    ) -> Progress {
        members.extend(&self.running);
        self.is_extended = false;
        let adds_members = self.waiting.is_none() || !has_joined;
        let waiting = self.waiting.get_or_insert_default();
        // A new process that has had no answer cannot tell dead members from its own isolation.
        let may_abandon = has_joined || self.answered_by.is_some();
        if adds_members {
            waiting.extend(members.iter().filter(|member| self.known.insert(**member)).map(|new| (*new, 0)));
        }
        let (before, mut due) = (waiting.len(), Vec::new());
        waiting.retain(|member, polls| {
            if !members.contains(member) || !is_due(*member) {
                return members.contains(member);
            }
            *polls += 1;
            let stays = !may_abandon || *polls <= POLLS_MAX || awaited.contains(member);
            due.extend(stays.then_some(*member));
            stays
        });
        if waiting.len() < before {
            self.completions = Completions::Incomplete;
        }
        match (waiting.is_empty(), due.is_empty()) {
            (true, _) => Progress::Complete(self.round),
            (false, true) => Progress::Idle,
            (false, false) => Progress::Poll(self.round, due),
        }
    }

    pub(super) fn on_answer(&mut self, member: MemberId, answer: Answer) {
        if self.round != answer.round {
            return;
        }
        self.answered_by = self.answered_by.max(Some(answer.responder));
        if answer.has_completions {
            self.completions = Completions::Incomplete;
        }
        let Some(waiting) = &mut self.waiting else { return };
        if answer.hints == 0 {
            waiting.remove(&member);
        } else {
            self.keep_polling(member);
        }
    }

    pub(super) fn on_stale_frame(&mut self, member: MemberId) {
        self.running.insert(member);
        self.keep_polling(member);
    }

    pub(super) fn add(&mut self, member: MemberId) {
        self.running.insert(member);
        self.waiting.iter_mut().for_each(|waiting| _ = waiting.insert(member, 0));
        self.is_extended = true;
    }

    fn keep_polling(&mut self, member: MemberId) {
        if let Some(polls) = self.waiting.as_mut().and_then(|waiting| waiting.get_mut(&member)) {
            *polls = 0;
        }
    }

    pub(super) fn waits_only_for(&self, predicate: impl Fn(&MemberId) -> bool) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.keys().all(predicate))
    }
}
