//! Fences a dead log on all active members, collects their inventories, and proves the log from them. Every node does so for
//! itself, so any of them can replay the log, divide it, or name what is missing. If they lack a segment, the running nodes that
//! are not active are asked too.
//!
//! Invariant: a plan is safe whichever members have answered. Waiting for all of them only exposes damage.

use super::asks::{Answer, Asks, Purpose};
use crate::cluster::Turn;
use violet_base::sorted::{CompactSort, VecMap, VecSet};
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::{Inventory, Request, Response};
use violet_store::backup::proof::{Plan, prove_among};
use violet_store::backup::{Id, LogId, SegmentNumber, Size};

/// A round goes on without the members that have not answered after this long, beyond some RTTs.
const PATIENCE: Duration = Duration::from_secs(1);
/// The delay before a failed request is retried. `REPEAT_AFTER` is the delay before the next round.
const RETRY_AFTER: Duration = Duration::from_millis(50);
const REPEAT_AFTER: Duration = Duration::from_secs(1);

/// The result of a round.
#[derive(Debug)]
pub(super) struct Findings {
    pub(super) plan: Plan,
    pub(super) sizes: VecMap<u16, Size>,
    /// The memory that each active member that answered offers for the log's partitions.
    pub(super) free_bytes: VecMap<Id, u64>,
    at: Instant,
    /// The processes that were active.
    members: VecSet<LogId>,
}

#[derive(Debug, Default)]
struct Answers {
    inventory: Inventory,
    is_complete: bool,
    not_before: Instant,
}

/// The inventory of one dead log's segment copies.
#[derive(Debug, Default)]
pub(super) struct SegmentInventory {
    pub(super) findings: Option<Findings>,
    /// The running round: when it began, and what each member has answered.
    round: Option<(Instant, VecMap<Id, Answers>)>,
    /// Whether inactive members are asked too, because the active ones lack a segment.
    asks_inactive: bool,
}

impl SegmentInventory {
    /// Whether a round is running.
    pub(super) fn is_busy(&self) -> bool {
        self.round.is_some()
    }

    /// Begins a round if there are no findings, or they are old or from other members. `members` are the live logs.
    pub(super) fn refresh(&mut self, now: Instant, members: &VecSet<LogId>) {
        let is_due = self
            .findings
            .as_ref()
            .is_none_or(|it| REPEAT_AFTER <= now.since(it.at) || it.members != *members);
        if is_due && self.round.is_none() {
            self.round = Some((now, VecMap::new()));
        }
    }

    /// Sends the requests that are due. Returns whether that has ended the round.
    pub(super) fn advance(
        &mut self,
        turn: &mut Turn<'_>,
        asks: &mut Asks,
        (log, anchor): (LogId, SegmentNumber),
        (members, inactive): (&VecSet<LogId>, &VecSet<Id>),
        are_all_active: bool,
    ) -> bool {
        let Some((begun_at, answers)) = &mut self.round else { return false };
        let active = || members.iter().map(|it| it.master);
        let asked: VecSet<Id> =
            active().chain(inactive.iter().copied().filter(|_| self.asks_inactive)).collect();
        answers.retain(|id, _| asked.contains(id));
        for member in asked {
            let Answers { inventory, is_complete, not_before } = answers.entry(member).or_default();
            if !*is_complete && *not_before <= turn.now {
                let request = Request::Fence(log, inventory.next.unwrap_or(0));
                if asks.ask(turn, member, Purpose::Inventory(log), (&request, &[])).is_some()
                    && inactive.contains(&member)
                {
                    asks.note_inactive(member);
                }
            }
        }
        let round_trip = turn.timeout(answers.keys().map(|id| violet_base::ids::MemberId(*id)));
        if !answers.values().all(|it| it.is_complete) && turn.now.since(*begun_at) < PATIENCE + 8 * round_trip
        {
            return false;
        }
        let complete =
            || answers.iter().filter(|(_, it)| it.is_complete).map(|(id, it)| (*id, &it.inventory));
        let free_bytes: VecMap<Id, u64> =
            complete().filter(|(id, _)| !inactive.contains(id)).map(|(id, it)| (id, it.free_bytes)).collect();
        let everyone: Vec<Id> =
            active().filter(|_| are_all_active && free_bytes.len() == members.len()).collect();
        let plan = prove_among(
            &everyone,
            anchor,
            complete().flat_map(|(id, it)| it.copies.iter().map(move |copy| (id, copy))),
        );
        let newest = complete().map(|(_, it)| it).filter(|it| !it.sizes.is_empty());
        let newest = newest.max_by_key(|it| it.copies.last().map(|copy| copy.segment));
        let sizes = newest.iter().flat_map(|it| it.sizes.iter().copied()).collect();
        if plan.gap.is_some() && !inactive.is_empty() && !self.asks_inactive {
            (self.asks_inactive, *begun_at) = (true, turn.now);
            return false;
        }
        // A gap counts only if every active member has answered, because an operator may give up data for it.
        if plan.gap.is_some() && free_bytes.len() < members.len() {
            (self.findings, self.round) = (None, Some((turn.now, VecMap::new())));
            return false;
        }
        self.findings = Some(Findings { plan, sizes, free_bytes, at: turn.now, members: members.clone() });
        self.round = None;
        true
    }

    pub(super) fn on_answer(&mut self, now: Instant, from: Id, answer: Answer<'_>) {
        let Some(answers) =
            self.round.as_mut().and_then(|(_, all)| all.get_mut(&from)).filter(|it| !it.is_complete)
        else {
            return;
        };
        let Some((Response::Inventory(mut page), _)) = answer else {
            return answers.not_before = now + RETRY_AFTER;
        };
        page.copies.append(&mut answers.inventory.copies);
        page.copies.compact_sort_by_key(|copy| copy.segment);
        (answers.is_complete, answers.inventory) = (page.next.is_none(), page);
    }
}
