//! Collects the members' reports on their copies, for [`compare`](super::compare).
//!
//! Invariant: the reports belong to one value of the register. While a chain is down in the value that a node knows, the
//! node does not change its copy.

use super::{Consensus, Register};
use crate::cluster::Turn;
use crate::cluster::link::retry::Retry;
use crate::requests::strict::chains::{Chains, Epoch, Id, Process};
use crate::requests::strict::compare::{Candidate, Report, Trust};
use crate::requests::strict::message::{ControlMessage, Page};
use violet_base::ids::MemberId;
use violet_base::sorted::{VecMap, VecSet};

/// The partitions per page of reports, so that a page takes at most two or three datagrams.
pub(super) const PAGE_PARTITIONS: u16 = 64;
/// The pages that are requested at a time, from all members together.
const PAGES_IN_FLIGHT_MAX: usize = 64;

/// The pages of reports received so far, by member and page number.
#[derive(Debug, Default)]
pub(super) struct CopyReports {
    pages: VecMap<(Id, u16), Page>,
    in_flight: VecSet<(Id, u16)>,
    retry: Retry,
}

impl CopyReports {
    /// Drops the pages whose sender was behind, so that they are requested again.
    pub(super) fn retry_outdated(&mut self) {
        self.pages.retain(|_, page| page.is_current);
    }

    /// The copies that these members have of a partition.
    pub(super) fn candidates(
        &self,
        chains: &Chains,
        members: &VecMap<Id, Process>,
        partition: u16,
    ) -> Vec<Candidate> {
        let is_down = !chains.is_up(&chains.chains[usize::from(partition)]);
        let candidate = |&id: &Id| {
            let page = self.pages.get(&(id, partition / PAGE_PARTITIONS))?;
            let listed = chains.members.get(&id);
            Some(Candidate {
                id,
                report: *page.reports.get(usize::from(partition % PAGE_PARTITIONS))?,
                trust: listed.map_or(Trust::None, |it| page.history.trust(&page.process, &it.process)),
                // A process changes nothing before the register lists it.
                is_stable: !chains.lists(id, &page.process) || (page.is_current && is_down),
            })
        };
        members.keys().filter_map(candidate).collect()
    }
}

impl Consensus {
    /// Requests what is missing of these pages from these processes. Returns whether all have arrived.
    pub(super) fn collect_reports(
        &self,
        turn: &mut Turn<'_>,
        register: &mut Register,
        members: &VecMap<Id, Process>,
        numbers: &VecSet<u16>,
    ) -> bool {
        let epoch = register.epoch();
        for &number in numbers {
            if !register.copy_reports.pages.contains_key(&(self.me, number)) {
                let page = self.page(register, epoch, number);
                register.copy_reports.pages.insert((self.me, number), page);
            }
        }
        let copy_reports = &mut register.copy_reports;
        let missing: VecSet<(Id, u16)> = members
            .keys()
            .filter(|id| **id != self.me)
            .flat_map(|id| numbers.iter().map(|number| (*id, *number)))
            .filter(|key| copy_reports.pages.get(key).is_none_or(|page| page.process != members[&key.0]))
            .take(PAGES_IN_FLIGHT_MAX)
            .collect();
        let is_complete = missing.is_empty();
        if copy_reports.in_flight.is_disjoint(&missing) {
            copy_reports.retry = Retry::default();
        }
        if copy_reports.retry.take(turn, missing.iter().map(|(id, _)| MemberId(*id))) {
            missing.iter().for_each(|&(id, number)| {
                self.outbound.send_control(turn, id, ControlMessage::AskReports(epoch, number))
            });
            copy_reports.in_flight = missing;
        }
        is_complete
    }

    pub(super) fn on_ask_reports(
        &self,
        turn: &mut Turn<'_>,
        register: &Register,
        from: Id,
        epoch: Epoch,
        number: u16,
    ) {
        if number < self.slots.count().div_ceil(PAGE_PARTITIONS) {
            self.outbound.send_control(
                turn,
                from,
                ControlMessage::Reports(self.page(register, epoch, number)),
            );
        }
    }

    pub(super) fn on_reports(register: &mut Register, from: Id, page: Page) {
        if page.epoch == register.epoch() && register.copy_reports.in_flight.contains(&(from, page.number)) {
            register.copy_reports.pages.insert((from, page.number), page);
        }
    }

    fn page(&self, register: &Register, epoch: Epoch, number: u16) -> Page {
        let (replica, mut logged_until) = (&self.shared.replica, 0);
        let report = |partition| {
            let slot = self.slots.get(partition)?;
            logged_until = logged_until.max(slot.logged_until);
            let (digest, records) =
                (replica.digest(partition).root(), replica.size(partition).records as u64);
            Some(Report { label: slot.label, digest, records })
        };
        let reports = (number * PAGE_PARTITIONS..).take(PAGE_PARTITIONS.into()).filter_map(report).collect();
        let is_current = epoch == register.epoch()
            && replica.journal.commit_queue().is_none_or(|queue| queue.is_durable(logged_until));
        Page {
            epoch,
            number,
            process: self.published.process(),
            history: register.history,
            is_current,
            reports,
        }
    }
}
