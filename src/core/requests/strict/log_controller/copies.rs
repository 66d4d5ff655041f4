//! Keeps the closed segments of this node's log on enough backups. An audit tells a backup which copies to keep, and learns
//! which it lacks. Re-replication passes a segment from one backup to another, a page at a time.
//!
//! Invariant: one request is in flight at a time, and work begins only while the head is writable. Before that, a segment
//! that was opened and given up may be the only proof of where the log ends.

use super::asks::{Answer, Asks, Purpose};
use crate::cluster::Turn;
use crate::requests::strict::ramcloud::RamCloud;
use violet_base::metrics::Metric;
use violet_base::time::{Duration, Instant};
use violet_store::backup::message::{COPIES_PER_PAGE, Request, Response};
use violet_store::backup::replicator::Replicator;
use violet_store::backup::scatter::Candidate;
use violet_store::backup::segment::{Kind, chunk_head, mark_as_copied};
use violet_store::backup::{Backup, Id, Name, SegmentNumber};

/// How often all members are audited. `PLAN_EVERY` is how often an idle master looks for work.
const AUDIT_EVERY: Duration = Duration::from_secs(30);
const PLAN_EVERY: Duration = Duration::from_millis(50);
/// The delay after a backup reports a full buffer. `FAILURE_PAUSE` is the delay after a failed request.
const BUSY_PAUSE: Duration = Duration::from_millis(2);
const FAILURE_PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
enum Work {
    /// Audits one page of a member's copies. `next` is the first segment of the following page.
    Audit { member: Id, request: Request, next: Option<SegmentNumber> },
    /// Re-replicates a segment. `page` has the bytes from `at` on that were read and not yet written.
    Copy { name: Name, length: u32, source: Id, target: Backup, at: u32, page: Vec<u8> },
}

/// The state of audits and re-replication for this node's log.
#[derive(Debug, Default)]
pub(super) struct Copies {
    work: Option<Work>,
    ticket: Option<u64>,
    not_before: Instant,
    audited_at: Instant,
    /// A member whose audit continues at this segment.
    next_page: Option<(Id, SegmentNumber)>,
    /// A counter that rotates the choice of work and member, so that one failing member blocks nothing else.
    attempts: usize,
}

impl Copies {
    pub(super) fn is_busy(&self) -> bool {
        self.work.is_some()
    }

    /// Chooses the next work, if there is none.
    pub(super) fn plan(
        &mut self,
        now: Instant,
        replicator: &mut Replicator,
        may_copy: bool,
        members: impl FnOnce() -> Vec<Candidate>,
    ) {
        if self.work.is_some() || now < self.not_before {
            return;
        }
        let members = members();
        if AUDIT_EVERY <= now.since(self.audited_at) {
            replicator
                .closed
                .to_audit
                .extend(members.iter().map(|it| it.backup.id).filter(|_| self.audited_at != Instant::ZERO));
            self.audited_at = now;
        }
        self.attempts += 1;
        self.work = match self.attempts % 2 {
            _ if !may_copy => self.plan_audit(replicator, &members),
            0 => self.plan_audit(replicator, &members).or_else(|| self.plan_copy(now, replicator, &members)),
            _ => self.plan_copy(now, replicator, &members).or_else(|| self.plan_audit(replicator, &members)),
        };
        if self.work.is_none() {
            self.not_before = now + PLAN_EVERY;
        }
    }

    fn plan_audit(&mut self, replicator: &mut Replicator, members: &[Candidate]) -> Option<Work> {
        let (head, closed) = (replicator.head(), &mut replicator.closed);
        let (member, from) = self.next_page.take().or_else(|| {
            let due: Vec<Id> =
                members.iter().map(|it| it.backup.id).filter(|id| closed.to_audit.contains(id)).collect();
            Some((closed.to_audit.take(due.get(self.attempts / 2 % due.len().max(1))?)?, 0))
        })?;
        let keep = closed.list_of(member, from);
        let next = keep.get(COPIES_PER_PAGE - 1).map(|(last, _)| last + 1);
        Some(Work::Audit {
            member,
            request: Request::Audit {
                log: replicator.id,
                range: from..next.unwrap_or(head),
                keep,
                serial: 0,
            },
            next,
        })
    }

    /// Chooses a segment to re-replicate. The newest comes first: it is the least likely to be cleaned soon.
    fn plan_copy(&self, now: Instant, replicator: &mut Replicator, members: &[Candidate]) -> Option<Work> {
        let Replicator { closed, scatter, .. } = replicator;
        closed.shortages().rev().find_map(|it| {
            let is_eligible = |member: &&Candidate| {
                !member.is_leaving
                    && (member.space.takes_copy(it.length) || it.holders.contains(&member.backup.id))
            };
            let eligible: Vec<Candidate> = members.iter().filter(is_eligible).copied().collect();
            let source = *it.sources.get(self.attempts / 2 % it.sources.len().max(1))?;
            let target = scatter.choose(now, &eligible, (1, &it.holders), |id| closed.held_by(id))?[0];
            Some(Work::Copy { name: it.name, length: it.length, source, target, at: 0, page: Vec::new() })
        })
    }

    /// Sends the next request of the work, if its member is idle.
    pub(super) fn send(&mut self, turn: &mut Turn<'_>, asks: &mut Asks) {
        let Some(work) = self.work.as_mut().filter(|_| self.ticket.is_none() && self.not_before <= turn.now)
        else {
            return;
        };
        let next_serial = asks.tickets + 1;
        let (member, request, bytes) = match work {
            Work::Audit { member, request, .. } => {
                if let Request::Audit { serial, .. } = request {
                    *serial = next_serial;
                }
                (*member, request.clone(), &[][..])
            }
            Work::Copy { name, length, source, at, page, .. } if page.is_empty() => {
                (*source, Request::Read(*name, *at..*length), &[][..])
            }
            Work::Copy { name, target, at, page, .. } => {
                (target.id, Request::Write { name: *name, at: *at, serial: next_serial }, &page[..])
            }
        };
        let is_free = asks.is_free(member);
        self.ticket = asks.ask(turn, member, Purpose::Upkeep, (&request, bytes));
        if is_free && self.ticket.is_none() {
            (self.work, self.not_before) = (None, turn.now + FAILURE_PAUSE);
        }
    }

    pub(super) fn on_answer(&mut self, turn: &Turn<'_>, cloud: &RamCloud, ticket: u64, answer: Answer<'_>) {
        let mut master = cloud.master.lock();
        let (Some(_), Some(replicator)) = (self.ticket.take_if(|it| *it == ticket), &mut master.replicator)
        else {
            return;
        };
        let (now, closed) = (turn.now, &mut replicator.closed);
        match (self.work.take(), answer) {
            (Some(Work::Audit { member, next, .. }), Some((Response::Missing(missing), _))) => {
                missing.into_iter().for_each(|segment| closed.remove_holder(segment, member));
                self.next_page = next.map(|next| (member, next));
                if next.is_none() {
                    closed.on_audited(member);
                }
            }
            (Some(Work::Audit { member, .. }), _) => {
                closed.to_audit.insert(member);
                self.not_before = now + FAILURE_PAUSE;
            }
            (Some(Work::Copy { name, length, source, target, at, .. }), Some((Response::Chunks, bytes))) => {
                let mut page = bytes.to_vec();
                if at == 0 {
                    mark_as_copied(name, &mut page);
                }
                self.work = Some(Work::Copy { name, length, source, target, at, page });
            }
            (Some(Work::Copy { name, length, target, at, .. }), Some((Response::Written, _)))
                if at == length =>
            {
                turn.outbox.count(Metric::SegmentsRereplicated);
                closed.add_holder(now, name.segment, target);
            }
            (Some(Work::Copy { name, length, source, target, at, page }), Some((Response::Written, _))) => {
                let at = at + page.len() as u32;
                let page = if at == length {
                    chunk_head(name, at as usize, Kind::Trailer, &[]).to_vec()
                } else {
                    Vec::new()
                };
                self.work = Some(Work::Copy { name, length, source, target, at, page });
            }
            (work, Some((Response::Busy, _))) => (self.work, self.not_before) = (work, now + BUSY_PAUSE),
            (Some(Work::Copy { name, source, target, page, .. }), answer) => {
                closed.to_audit.insert(target.id);
                if page.is_empty() && answer.is_some() {
                    closed.remove_holder(name.segment, source);
                } else if !page.is_empty() {
                    replicator.scatter.avoid(now, target.id);
                }
                self.not_before = now + FAILURE_PAUSE;
            }
            (None, _) => {}
        }
    }
}
