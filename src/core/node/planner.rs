//! Predicts whether the data fits into a planned layout.
//!
//! This node knows the size of its own partitions exactly. Any other partition is assumed to have the average size of
//! the other partitions of its replicas, from their reports.

pub mod operations;
pub(super) mod standby;

use super::Node;
use crate::cluster::ClusterView;
use crate::cluster::layout::Layout;
use crate::ids::MemberId;
use crate::peer::notice::Report;
use crate::sync::Mutex;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;

/// A plan may fill a node to this percentage of its capacity. The rest covers estimation error.
const FILL_PERCENT_MAX: u64 = 95;
/// A member that has room for this many even shares of a lost site needs no exact plan.
const SKEW_MAX: u64 = 8;

/// Why a layout does not fit: its most overfull member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Shortfall {
    address: SocketAddr,
    live_bytes: u64,
    needed_bytes: u64,
    usable_bytes: u64,
    /// This node has `values=disk`, so the member probably has too.
    has_values_on_disk: bool,
    /// The same for a data directory.
    has_disk: bool,
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [live, needed, usable] = [self.live_bytes, self.needed_bytes, self.usable_bytes]
            .map(|bytes| bytes as f64 / f64::from(1 << 20));
        write!(
            f,
            "{} would need {needed:.1} MiB (now {live:.1} MiB) and has {usable:.1} MiB usable; add nodes, delete keys{} or raise memory-mib{}",
            self.address,
            if self.has_disk { ", free disk space" } else { "" },
            if self.has_values_on_disk { " or disk-mib" } else { "" }
        )
    }
}

impl Node {
    /// Checks the layout of the reachable members, less one if given, with this replica count. Members of a release that
    /// reports no capacity are assumed to have enough.
    pub(super) fn shortfall(&self, without: Option<MemberId>, replicas: usize) -> Option<Shortfall> {
        self.shortfall_without(|id| Some(id) == without, replicas, &self.last_plan)
    }

    /// The plan stays in `kept`, so that the next check need not compute its table again.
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
        let reports = self.reports(&view);
        let stays = |id: MemberId| {
            let is_staying = |index: u16| {
                let peer = &view.member(index).peer;
                (reports[usize::from(index)].is_some() || peer.is_retained()) && !peer.member_status().leaving
            };
            !is_lost(id) && view.index_of(id).is_some_and(is_staying)
        };
        if !view.current().ids().iter().copied().any(stays) || inject!(self.replica, capacity_is_not_checked)
        {
            return None;
        }
        let plan = view.current().planned(stays, replicas);
        let shortfall = worst_member(&view, &plan, &reports, &self.partition_bytes(&view, &reports));
        *kept.lock() = Some(plan);
        shortfall.map(|shortfall| Shortfall {
            has_values_on_disk: self.replica.tiered().is_some(),
            has_disk: self.replica.keeps_data(),
            ..shortfall
        })
    }

    /// Checks whether the other members could take over this node's data, and remembers the result for metrics.
    pub(crate) fn check_failover(&self) -> Option<Shortfall> {
        let (view, own_bytes) = (self.view.load(), self.replica.usage().live_bytes as u64);
        let is_tight = |report: &Report| usable_bytes(report) < report.live_bytes + own_bytes;
        let needs_plan = self.reports(&view).iter().flatten().any(is_tight);
        let shortfall =
            needs_plan.then(|| self.shortfall(Some(self.me), view.replicas_of(0).len())).flatten();
        self.failover_fits.store(shortfall.is_none(), Ordering::Relaxed);
        shortfall
    }

    /// The same for all members of this node's site.
    pub(crate) fn check_site_loss(&self) {
        let view = self.view.load();
        let (layout, replicas) = (view.current(), view.replicas_of(0).len());
        let is_local = |id: MemberId| layout.site_of(id) == layout.site_of(self.me);
        let survivors = layout.ids().iter().filter(|id| !is_local(**id)).count() as u64;
        let applies =
            layout.site_of(self.me) != 0 && 0 < survivors && 1 < replicas && !self.replica.eviction.is_on();
        *self.site_loss_fits.lock() = applies.then(|| {
            let reports = self.reports(&view);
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
    pub(super) fn partition_bytes(&self, view: &ClusterView, reports: &[Option<Report>]) -> Vec<u64> {
        let holders = |partition| match view.oldest_replicas(partition) {
            [] => view.replicas_of(partition),
            oldest => oldest,
        };
        let exact: Vec<Option<u64>> = (0..view.partitions())
            .map(|partition| {
                self.is_complete(partition).then(|| self.replica.size(partition).live_bytes as u64)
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
        let is_copying = !view.is_settled() || !report.syncing.is_empty() || !report.lacking.is_empty();
        let needed_bytes = (report.live_bytes + gained).max(if is_copying { total } else { 0 });
        let (address, live_bytes, usable_bytes) =
            (view.member(index).address, report.live_bytes, usable_bytes(report));
        // Reports lag a little, so a small difference to the estimate is no growth.
        let grows = 0 < gained || !report.lacking.is_empty() || live_bytes + live_bytes / 50 < needed_bytes;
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
