//! Predicts whether the data fits into a planned layout.
//!
//! This node knows the size of its own partitions exactly. Any other partition is assumed to have the average size of
//! the other partitions of its replicas, from their reports.

pub mod operations;
mod standby;

use super::backups::BackupService;
use super::current_view::CurrentView;
use super::foundation::Foundation;
use super::local_capacity::LocalCapacity;
use super::member_reports::MemberReports;
use super::metadata::Metadata;
use super::refusal::Shortfall;
use crate::cluster::ClusterView;
use crate::cluster::layout::Layout;
use crate::replica::Replica;
use crate::replica::state::ReplicaStates;
use standby::JoinCheck;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use violet_base::clock::HybridClock;
use violet_base::config::Config;
use violet_base::ids::MemberId;
use violet_base::peer::notice::Report;
use violet_base::sync::Mutex;

/// A plan may fill a node to this percentage of its capacity. The rest covers estimation error.
const FILL_PERCENT_MAX: u64 = 95;
/// A member that has room for this many even shares of a lost site needs no exact plan.
const SKEW_MAX: u64 = 8;

/// Admits a join, a leave or a new replica count if the data fits.
#[derive(Debug)]
pub struct LayoutPlanner {
    me: MemberId,
    view: Arc<CurrentView>,
    clock: Arc<HybridClock>,
    states: Arc<ReplicaStates>,
    replica: Arc<Replica>,
    capacity: Arc<LocalCapacity>,
    backups: Arc<BackupService>,
    metadata: Arc<Metadata>,
    member_reports: Arc<MemberReports>,
    is_strict: bool,
    configured_replicas: usize,
    /// Keeps the partition table of the last capacity check cached. A leaf lock.
    last_plan: Mutex<Option<Layout>>,
    /// Keeps the table for the loss of a site cached. A leaf lock.
    site_plan: Mutex<Option<Layout>>,
    site_loss_fits: Mutex<Option<bool>>,
    failover_fits: AtomicBool,
    join_check: Mutex<JoinCheck>,
}

impl LayoutPlanner {
    pub(super) fn new(
        base: &Foundation,
        config: &Config,
        capacity: &Arc<LocalCapacity>,
        backups: &Arc<BackupService>,
        metadata: &Arc<Metadata>,
        member_reports: &Arc<MemberReports>,
    ) -> Self {
        Self {
            me: base.me,
            view: Arc::clone(&base.view),
            clock: Arc::clone(&base.clock),
            states: Arc::clone(&base.states),
            replica: Arc::clone(&base.replica),
            capacity: Arc::clone(capacity),
            backups: Arc::clone(backups),
            metadata: Arc::clone(metadata),
            member_reports: Arc::clone(member_reports),
            is_strict: base.strict.is_some(),
            configured_replicas: config.replicas,
            last_plan: Mutex::default(),
            site_plan: Mutex::default(),
            site_loss_fits: Mutex::default(),
            failover_fits: AtomicBool::new(true),
            join_check: Mutex::default(),
        }
    }

    /// Checks the layout of the reachable members, less one if given, with this replica count. Members that have not
    /// reported their capacity are assumed to have enough.
    fn shortfall(&self, without: Option<MemberId>, replicas: usize) -> Option<Shortfall> {
        self.shortfall_without(|id| Some(id) == without, replicas, &self.last_plan)
    }

    /// The most overfull member, if any, in a layout without the members that `is_lost` selects. The layout stays in
    /// `kept`, so that the next check need not compute its table again.
    fn shortfall_without(
        &self,
        is_lost: impl Fn(MemberId) -> bool,
        replicas: usize,
        kept: &Mutex<Option<Layout>>,
    ) -> Option<Shortfall> {
        if self.replica.eviction.is_on() {
            return None;
        }
        let view = self.view.load();
        let reports = self.member_reports.reports(&view);
        let stays = |id: MemberId| {
            let is_staying = |index: u16| {
                let peer = &view.member(index).peer;
                (reports[usize::from(index)].is_some() || peer.is_retained()) && !peer.member_status().leaving
            };
            !is_lost(id) && view.index_of(id).is_some_and(is_staying)
        };
        if !view.current().ids().iter().copied().any(stays) {
            return None;
        }
        let plan = view.current().planned(stays, replicas);
        let shortfall = worst_member(&view, &plan, &reports, &self.partition_bytes(&view, &reports));
        *kept.lock() = Some(plan);
        shortfall.map(|shortfall| Shortfall {
            has_values_on_disk: self.replica.tiered().is_some(),
            has_disk: self.replica.journal.keeps_data(),
            ..shortfall
        })
    }

    /// Checks whether the other members could take over this node's data, and remembers the result for metrics.
    pub(crate) fn check_failover(&self) -> Option<Shortfall> {
        let (view, own_bytes) = (self.view.load(), self.replica.usage().live_bytes as u64);
        let is_tight = |report: &Report| usable_bytes(report) < report.live_bytes + own_bytes;
        let needs_plan = self.member_reports.reports(&view).iter().flatten().any(is_tight);
        let shortfall =
            needs_plan.then(|| self.shortfall(Some(self.me), view.replicas_of(0).len())).flatten();
        self.failover_fits.store(shortfall.is_none(), Ordering::Relaxed);
        shortfall
    }

    /// Checks whether the other sites could take over the data of this node's site, and remembers the result for statistics.
    pub(crate) fn check_site_loss(&self) {
        let view = self.view.load();
        let (layout, replicas) = (view.current(), view.replicas_of(0).len());
        let is_local = |id: MemberId| layout.site_of(id) == layout.site_of(self.me);
        let survivors = layout.ids().iter().filter(|id| !is_local(**id)).count() as u64;
        let applies =
            layout.site_of(self.me) != 0 && 0 < survivors && 1 < replicas && !self.replica.eviction.is_on();
        *self.site_loss_fits.lock() = applies.then(|| {
            let reports = self.member_reports.reports(&view);
            let local = view.members().iter().zip(&reports).filter(|(member, _)| is_local(member.id));
            let lost_bytes: u64 = local.filter_map(|(_, report)| Some(report.as_ref()?.live_bytes)).sum();
            let is_ample = |report: &Report| {
                report.live_bytes + lost_bytes.min(SKEW_MAX * lost_bytes / survivors) <= usable_bytes(report)
            };
            reports.iter().flatten().all(is_ample)
                || self.shortfall_without(is_local, replicas, &self.site_plan).is_none()
        });
    }

    /// Whether the reachable members have room for the copies of the others.
    pub(crate) fn fits_without_the_absent(&self) -> bool {
        self.shortfall(None, self.view.load().replicas_of(0).len()).is_none()
    }

    /// The live bytes of each partition.
    fn partition_bytes(&self, view: &ClusterView, reports: &[Option<Report>]) -> Vec<u64> {
        let holders = |partition| match view.oldest_replicas(partition) {
            [] => view.replicas_of(partition),
            oldest => oldest,
        };
        let exact: Vec<Option<u64>> = (0..view.partitions())
            .map(|partition| {
                self.member_reports
                    .is_complete(partition)
                    .then(|| self.replica.size(partition).live_bytes as u64)
            })
            .collect();
        // Per member: the bytes and the number of its partitions whose size is not known here.
        let mut rest: Vec<(u64, u64)> =
            reports.iter().map(|report| (report.as_ref().map_or(0, |report| report.live_bytes), 0)).collect();
        for (partition, bytes) in (0..).zip(&exact) {
            for holder in holders(partition) {
                let rest = &mut rest[usize::from(*holder)];
                *rest = (rest.0.saturating_sub(bytes.unwrap_or(0)), rest.1 + u64::from(bytes.is_none()));
            }
        }
        let average = |holder: &u16| rest[usize::from(*holder)].0 / rest[usize::from(*holder)].1;
        (0..)
            .zip(exact)
            .map(|(partition, bytes)| {
                bytes.or_else(|| holders(partition).iter().map(average).max()).unwrap_or(0)
            })
            .collect()
    }

    /// Whether the other members could take over this node's data, as of the last check.
    pub(super) fn failover_fits(&self) -> bool {
        self.failover_fits.load(Ordering::Relaxed)
    }

    /// Whether the other sites could take the copies of this node's site, if there are any.
    pub(super) fn site_loss_fits(&self) -> Option<bool> {
        *self.site_loss_fits.lock()
    }
}

fn usable_bytes(report: &Report) -> u64 {
    if report.capacity_bytes == 0 { u64::MAX } else { report.capacity_bytes / 100 * FILL_PERCENT_MAX }
}

fn worst_member(
    view: &ClusterView,
    plan: &Layout,
    reports: &[Option<Report>],
    sizes: &[u64],
) -> Option<Shortfall> {
    let shortfall_of = |(place, id): (u16, &MemberId)| {
        let index = view.index_of(*id)?;
        let report = reports[usize::from(index)].as_ref()?;
        let (mut total, mut gained) = (0, 0);
        for (partition, bytes) in
            (0..).zip(sizes).filter(|(partition, _)| plan.table().replicas_of(*partition).contains(&place))
        {
            total += bytes;
            gained += if view.is_read_replica(partition, index) { 0 } else { *bytes };
        }
        // The live bytes of a member that is still copying are too low.
        let is_copying = !view.is_settled() || !report.syncing.is_empty() || !report.incomplete.is_empty();
        let needed_bytes = (report.live_bytes + gained).max(if is_copying { total } else { 0 });
        let (address, live_bytes, usable_bytes) =
            (view.member(index).address, report.live_bytes, usable_bytes(report));
        // Reports lag a little, so a small difference to the estimate is no growth.
        let grows =
            0 < gained || !report.incomplete.is_empty() || live_bytes + live_bytes / 50 < needed_bytes;
        (grows && usable_bytes < needed_bytes).then_some(Shortfall {
            address,
            live_bytes,
            needed_bytes,
            usable_bytes,
            has_values_on_disk: false,
            has_disk: false,
        })
    };
    (0..)
        .zip(plan.ids())
        .filter_map(shortfall_of)
        .max_by_key(|shortfall| shortfall.needed_bytes - shortfall.usable_bytes)
}
