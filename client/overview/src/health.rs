//! Replication, capacity, clock and request health, as the members report it in their stats.
//!
//! An absent field is unknown: it is null in JSON and raises no warning.

mod access;
mod fallbacks;
mod shedding;
mod versions;
mod warnings;

pub use warnings::Warning;

use super::MemoryOwners;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde_json::{Value, json};
use violet_stats::{Impairment, Memory, Shedding, Stats};

use super::mode::Mode;
use super::traffic::Traffic;
use super::{Cluster, Member, State, Strict, extend, sentence, shortened, strict};

/// The most characters kept of a member's version string, which is untrusted input.
const VERSION_CHARS_MAX: usize = 32;

/// The health reports of the members that answered one poll.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Health {
    reports: BTreeMap<SocketAddr, Report>,
    /// The members that are down or silent.
    absent: Vec<(SocketAddr, State)>,
    /// The listed servers that are not among the live members, and whether each answers.
    pub(super) outsiders: Vec<(SocketAddr, bool)>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct Report {
    id: Option<u64>,
    version: Option<String>,
    /// The partitions whose keys no running member had when it restarted empty.
    restarted_empty: Option<u64>,
    replicas: Option<u64>,
    traffic: Traffic,
    under_replicated: Option<u64>,
    incomplete: Option<u64>,
    orphaned: Option<u64>,
    /// Live bytes and capacity.
    fill: Option<(u64, u64)>,
    owners: Option<MemoryOwners>,
    /// The same at the first of its consecutive answers.
    first_owners: Option<MemoryOwners>,
    failover_fits: Option<bool>,
    /// Its site, and whether the others have room for that site's copies.
    site_loss: Option<(String, bool)>,
    retained_members: u64,
    clock_offset_ms: Option<i64>,
    clock_within_limit: Option<bool>,
    strict: Option<Strict>,
    impairment: Option<Impairment>,
    shedding: Option<Shedding>,
    mode: Option<Mode>,
    access: Option<access::Access>,
    /// The member has answered with an error, or only in part.
    lacks_statistics: bool,
    has_wan_slow_start: bool,
    unready: Option<String>,
    /// Why it refuses items, and which absent members its sync and its orphaned partitions wait for.
    no_majority: Option<String>,
    awaited: Option<String>,
    absent_replicas: Option<String>,
    /// The absent members that alone may have some of the newest items.
    absent_members: Option<String>,
    fallbacks: Vec<&'static str>,
    /// It lacks receipts for an absent member, or has pruned values without them.
    lacks_receipts: bool,
    is_disk_full: bool,
    has_refused_space: bool,
    is_listener_bottleneck: bool,
    wiped_replica: Option<SocketAddr>,
    tcp_unreachable: Vec<SocketAddr>,
    /// The other ends of its cut links, and whether each link is relayed.
    cut_links: Vec<(SocketAddr, bool)>,
    /// The link that has been saturated for the longest, and for how many milliseconds.
    saturated_link: Option<(SocketAddr, u64)>,
    /// The member that its oldest write waits for, and for how many milliseconds.
    unconfirmed_write: Option<(SocketAddr, u64)>,
}

impl Health {
    pub(super) fn parse<'a>(
        members: &[Member],
        answers: impl Iterator<Item = (SocketAddr, &'a Stats)>,
        mut measure: impl FnMut(SocketAddr, &Stats) -> Traffic,
    ) -> Self {
        let report =
            |(address, stats)| (address, Report { traffic: measure(address, stats), ..Report::parse(stats) });
        let absent = members.iter().filter(|member| matches!(member.state, State::Down | State::Silent));
        Self {
            reports: answers.map(report).collect(),
            absent: absent.map(|it| (it.address, it.state)).collect(),
            outsiders: Vec::new(),
        }
    }

    /// Takes over the starting points of growth from the poll before.
    pub(super) fn following(mut self, previous: &Self) -> Self {
        for (address, report) in &mut self.reports {
            let earlier = previous.reports.get(address).and_then(|it| it.first_owners);
            report.first_owners = earlier.or(report.first_owners);
        }
        self
    }

    /// The memory of all members by owner, if any reports it.
    #[must_use]
    pub fn memory_owners(&self) -> Option<MemoryOwners> {
        let add = |sum: MemoryOwners, one: MemoryOwners| {
            MemoryOwners(std::array::from_fn(|at| sum.0[at].saturating_add(one.0[at])))
        };
        self.reported(|report| report.owners).reduce(add)
    }

    /// The member and the owner whose memory has grown most since the first poll, and by how many bytes.
    #[must_use]
    pub fn largest_memory_growth(&self) -> Option<(SocketAddr, &'static str, u64)> {
        let growth = self.reports.iter().filter_map(|(address, report)| {
            let (owner, bytes) = report.owners?.largest_growth(&report.first_owners?)?;
            Some((*address, owner, bytes))
        });
        growth.max_by_key(|(.., bytes)| *bytes)
    }

    /// The mode in words, such as "strict, 3 replicas, fsync before reply". If the members differ, it lists each mode.
    #[must_use]
    pub fn mode(&self) -> Option<String> {
        let modes: BTreeSet<String> = self.reported(|report| Some(report.mode?.text())).collect();
        modes.into_iter().reduce(|all, one| format!("{all} / {one}"))
    }

    /// The copies that each key has and should have, if the cluster has too few members for its replica count.
    #[must_use]
    pub fn missing_replicas(&self) -> Option<(u64, u64)> {
        let (placed, wanted) =
            (self.reported(|it| it.replicas).max()?, self.reported(|it| Some(it.mode?.replicas)).max()?);
        (placed < wanted).then_some((placed, wanted))
    }

    /// What all members have served since the previous poll.
    #[must_use]
    pub fn traffic(&self) -> Traffic {
        Traffic::sum(self.reports.values().map(|report| &report.traffic))
    }

    /// Partitions with too few copies. Each member reports a cluster-wide count, so this is the maximum.
    #[must_use]
    pub fn under_replicated_partitions(&self) -> Option<u64> {
        self.reported(|report| report.under_replicated).max()
    }

    /// Partition copies that lack records because a member ran out of memory or disk, summed over the members.
    #[must_use]
    pub fn incomplete_partitions(&self) -> Option<u64> {
        self.reported(|report| report.incomplete).reduce(u64::saturating_add)
    }

    /// Partitions that lost all replicas at once: the maximum over the members.
    #[must_use]
    pub fn orphaned_partitions(&self) -> Option<u64> {
        self.reported(|report| report.orphaned).max()
    }

    /// The state of strict mode, from the member with the greatest [`Strict::authority`]. `None` in the default mode.
    #[must_use]
    pub fn strict(&self) -> Option<&Strict> {
        self.reports
            .values()
            .filter_map(|report| report.strict.as_ref())
            .max_by_key(|strict| strict.authority())
    }

    /// The largest distance of a member's clock from the median.
    #[must_use]
    pub fn clock_offset_ms_max(&self) -> Option<u64> {
        self.reported(|report| report.clock_offset_ms).map(i64::unsigned_abs).max()
    }

    /// A member's live bytes and capacity.
    #[must_use]
    pub fn fill_bytes(&self, member: &Member) -> Option<(u64, u64)> {
        self.reports.get(&member.address)?.fill
    }

    /// The sum of [`Self::fill_bytes`] over the members that answered.
    #[must_use]
    pub fn total_fill_bytes(&self, cluster: &Cluster) -> (u64, u64) {
        let fills = cluster.members.iter().filter_map(|member| self.fill_bytes(member));
        fills.fold((0, 0), |sum, fill| (sum.0.saturating_add(fill.0), sum.1.saturating_add(fill.1)))
    }

    /// For each site, whether the others have room for its copies. It is empty for one site, one replica, or a cache.
    #[must_use]
    pub fn site_loss_fits(&self) -> BTreeMap<&str, bool> {
        let mut sites = BTreeMap::new();
        for (site, fits) in self.reports.values().filter_map(|report| report.site_loss.as_ref()) {
            *sites.entry(site.as_str()).or_insert(true) &= fits;
        }
        sites
    }

    /// How many dead members stay in the layout because their copies would not fit.
    #[must_use]
    pub fn retained_members(&self) -> u64 {
        self.reports.values().map(|report| report.retained_members).max().unwrap_or(0)
    }

    /// [`Cluster::to_json`] of the same poll, extended with the health fields and warnings.
    #[must_use]
    pub fn to_json(&self, cluster: &Cluster) -> Value {
        let mut object = cluster.to_json();
        let all = |field: fn(&Report) -> Option<bool>| self.reported(field).reduce(|all, one| all && one);
        let total = Report {
            replicas: self.reported(|report| report.replicas).max(),
            traffic: self.traffic(),
            under_replicated: self.under_replicated_partitions(),
            incomplete: self.incomplete_partitions(),
            orphaned: self.orphaned_partitions(),
            fill: self.reported(|report| report.fill).next().map(|_| self.total_fill_bytes(cluster)),
            failover_fits: all(|report| report.failover_fits),
            clock_within_limit: all(|report| report.clock_within_limit),
            strict: self.strict().cloned(),
            ..Report::default()
        };
        total.write(&mut object);
        let totals = json!({
            "clock_offset_ms_max": self.clock_offset_ms_max(),
            "mode": self.mode(),
            "warnings": self.warnings().iter().map(Warning::to_json).collect::<Value>(),
        });
        extend(&mut object, totals);
        for (index, member) in cluster.members.iter().enumerate() {
            let (report, object) = (self.report(member), &mut object["members"][index]);
            report.write(object);
            let own = json!({
                "clock_offset_ms": report.clock_offset_ms,
                "mode": report.mode.map(|mode| mode.text()),
                "version": report.version,
                "impairment": report.impairment.map(|it| it.cause),
            });
            extend(object, own);
        }
        object
    }

    fn report(&self, member: &Member) -> Report {
        self.reports.get(&member.address).cloned().unwrap_or_default()
    }

    fn reported<T>(&self, field: fn(&Report) -> Option<T>) -> impl Iterator<Item = T> {
        self.reports.values().filter_map(field)
    }
}

impl Report {
    fn parse(stats: &Stats) -> Self {
        let Stats { repair, memory, clock, .. } = stats;
        let mode = stats.mode.as_ref().map(Mode::of);
        // A cache exceeds its capacity for a moment before it evicts.
        let clamp = |(live, capacity): (u64, u64)| {
            (if mode.is_some_and(|mode| mode.is_cache) { live.min(capacity) } else { live }, capacity)
        };
        let backups = stats.strict.as_ref().and_then(|strict| strict.backups.as_ref());
        Self {
            saturated_link: stats.links.first().and_then(|link| Some((link.member, link.saturated_ms?))),
            unconfirmed_write: stats.unconfirmed_write.as_ref().map(|write| (write.member, write.age_ms)),
            mode,
            access: stats.access.as_ref().map(access::Access::of),
            shedding: stats.shedding.as_ref().map(|it| Shedding {
                reason: sentence(&it.reason),
                text: sentence(&it.text),
                ..*it
            }),
            lacks_statistics: *memory == Memory::default(),
            has_wan_slow_start: stats.wan_slow_start,
            unready: stats.unready.as_deref().map(sentence),
            no_majority: stats.no_majority.as_deref().map(sentence),
            absent_members: stats.absent_members.as_deref().map(sentence),
            awaited: stats.awaited.as_deref().map(sentence),
            absent_replicas: repair.absent_replicas.as_deref().map(sentence),
            fallbacks: fallbacks::known(&stats.fallbacks),
            lacks_receipts: stats.receipts_missing,
            wiped_replica: stats.wiped_replica,
            has_refused_space: Some(0) < stats.counter("refused_space"),
            is_disk_full: stats.disk.as_ref().is_some_and(|it| it.full)
                || backups.is_some_and(|it| it.is_log_full),
            is_listener_bottleneck: stats.listener_bottleneck,
            cut_links: stats.cut_links.iter().map(|link| (link.member, link.relay.is_some())).collect(),
            tcp_unreachable: stats.tcp_unreachable.clone(),
            id: u64::from_str_radix(&stats.id, 16).ok(),
            restarted_empty: stats.counter("partitions_restarted_empty"),
            version: stats.version.as_deref().map(|version| shortened(version, VERSION_CHARS_MAX)),
            replicas: stats.placement.as_ref().map(|placement| placement.replicas),
            traffic: Traffic::default(),
            under_replicated: repair.under_replicated_partitions,
            incomplete: repair.incomplete_partitions,
            orphaned: repair.orphaned_partitions,
            fill: memory.live_bytes.zip(memory.capacity_bytes).map(clamp),
            owners: MemoryOwners::of(stats),
            first_owners: MemoryOwners::of(stats),
            failover_fits: memory.failover_fits,
            site_loss: memory.site_loss_fits.map(|fits| (sentence(&stats.site), fits)),
            retained_members: stats.retained_members,
            clock_offset_ms: clock.as_ref().map(|clock| clock.offset_ms),
            clock_within_limit: clock.as_ref().map(|clock| clock.within_limit),
            strict: stats.strict.clone().map(strict::bounded),
            impairment: stats
                .impairment
                .as_ref()
                .map(|it| Impairment { cause: sentence(&it.cause), text: sentence(&it.text) }),
        }
    }

    /// Writes the fields that the cluster and its members have in common.
    fn write(&self, object: &mut Value) {
        let fields = json!({
            "replicas": self.replicas,
            "under_replicated_partitions": self.under_replicated,
            "incomplete_partitions": self.incomplete,
            "orphaned_partitions": self.orphaned,
            "memory_live_bytes": self.fill.map(|(live, _)| live),
            "memory_capacity_bytes": self.fill.map(|(_, capacity)| capacity),
            "failover_fits": self.failover_fits,
            "clock_within_limit": self.clock_within_limit,
            "strict": self.strict.as_ref().map(strict::to_json),
        });
        extend(object, fields);
        extend(object, self.traffic.to_json());
    }
}

/// Whether a member reports under-replicated, incomplete or unavailable partitions.
pub(super) fn lacks_copies(Stats { repair, strict, .. }: &Stats) -> bool {
    Some(0) < repair.under_replicated_partitions.max(repair.incomplete_partitions)
        || strict.as_ref().is_some_and(|strict| !strict.is_fully_replicated())
}
