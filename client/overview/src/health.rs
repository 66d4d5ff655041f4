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

use serde_json::Value;

use super::mode::Mode;
use super::traffic::Traffic;
use super::{Cluster, Member, State, Strict};

/// The most characters kept of a member's version string, which is untrusted input.
const VERSION_CHARS_MAX: usize = 32;
/// The most characters kept of a reported impairment, or of the reason why a member is not ready.
const IMPAIRMENT_CHARS_MAX: usize = 400;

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
    version: Option<String>,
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
    retained_members: Option<u64>,
    clock_offset_ms: Option<i64>,
    clock_within_limit: Option<bool>,
    /// A step of its system clock that exceeds the limit.
    strict: Option<Strict>,
    impairment: Option<Impairment>,
    shedding: Option<shedding::Shedding>,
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
    fallbacks: Vec<&'static str>,
    /// It lacks receipts for an absent member, or has pruned values without them.
    prunes_by_contact: bool,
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

/// Why a member cannot do all its work.
#[derive(Clone, Debug, PartialEq)]
struct Impairment {
    cause: String,
    text: String,
}

impl Health {
    pub(super) fn parse<'a>(
        members: &[Member],
        answers: impl Iterator<Item = (SocketAddr, &'a Value)>,
        mut measure: impl FnMut(SocketAddr, &Value) -> Traffic,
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
        self.reported(|report| report.retained_members).max().unwrap_or(0)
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
        object["clock_offset_ms_max"] = self.clock_offset_ms_max().into();
        object["mode"] = self.mode().into();
        object["warnings"] = self.warnings().iter().map(Warning::to_json).collect();
        for (index, member) in cluster.members.iter().enumerate() {
            let (report, object) = (self.report(member), &mut object["members"][index]);
            report.write(object);
            object["clock_offset_ms"] = report.clock_offset_ms.into();
            object["mode"] = report.mode.map(|mode| mode.text()).into();
            object["version"] = report.version.into();
            object["impairment"] = report.impairment.map(|it| it.cause).into();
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

impl Impairment {
    fn parse(impairment: &Value) -> Option<Self> {
        Some(Self { cause: sentence(&impairment["cause"])?, text: sentence(&impairment["text"])? })
    }
}

impl Report {
    fn parse(stats: &Value) -> Self {
        let (repair, memory, clock) = (&stats["repair"], &stats["memory"], &stats["clock"]);
        let mode = Mode::parse(stats);
        // A cache exceeds its capacity for a moment before it evicts.
        let clamp = |(live, capacity): (u64, u64)| {
            (if mode.is_some_and(|mode| mode.is_cache) { live.min(capacity) } else { live }, capacity)
        };
        let cut_links = stats["cut_links"].as_array().into_iter().flatten();
        let unreachable = stats["tcp_unreachable"].as_array().into_iter().flatten();
        let member_with =
            |it: &Value, name: &str| Some((it["member"].as_str()?.parse().ok()?, it[name].as_u64()?));
        Self {
            saturated_link: member_with(&stats["links"][0], "saturated_ms"),
            unconfirmed_write: member_with(&stats["unconfirmed_write"], "age_ms"),
            mode,
            access: access::Access::parse(&stats["access"]),
            shedding: shedding::Shedding::parse(&stats["shedding"]),
            lacks_statistics: !memory.is_object(),
            has_wan_slow_start: stats["wan_slow_start"] == true,
            unready: sentence(&stats["unready"]),
            no_majority: sentence(&stats["no_majority"]),
            awaited: sentence(&stats["awaited"]),
            absent_replicas: sentence(&repair["absent_replicas"]),
            fallbacks: fallbacks::parse(stats),
            prunes_by_contact: stats["receipts_missing"] == true
                || Some(0) < stats["counters"]["values_pruned_by_contact"].as_u64(),
            wiped_replica: stats["wiped_replica"].as_str().and_then(|address| address.parse().ok()),
            has_refused_space: stats["counters"]["refused_space"].as_u64().is_some_and(|count| 0 < count),
            is_disk_full: stats["disk"]["full"] == true || stats["strict"]["backups"]["log_full"] == true,
            is_listener_bottleneck: stats["listener_bottleneck"] == true,
            cut_links: cut_links
                .filter_map(|it| Some((it["member"].as_str()?.parse().ok()?, it["relay"].is_string())))
                .collect(),
            tcp_unreachable: unreachable.filter_map(|address| address.as_str()?.parse().ok()).collect(),
            version: stats["version"]
                .as_str()
                .map(|version| version.chars().take(VERSION_CHARS_MAX).collect()),
            replicas: stats["placement"]["replicas"].as_u64(),
            traffic: Traffic::default(),
            under_replicated: repair["under_replicated_partitions"].as_u64(),
            incomplete: repair["incomplete_partitions"].as_u64(),
            orphaned: repair["orphaned_partitions"].as_u64(),
            fill: memory["live_bytes"].as_u64().zip(memory["capacity_bytes"].as_u64()).map(clamp),
            owners: MemoryOwners::parse(stats),
            first_owners: MemoryOwners::parse(stats),
            failover_fits: memory["failover_fits"].as_bool(),
            site_loss: sentence(&stats["site"]).zip(memory["site_loss_fits"].as_bool()),
            retained_members: stats["retained_members"].as_u64(),
            clock_offset_ms: clock["offset_ms"].as_i64(),
            clock_within_limit: clock["within_limit"].as_bool(),
            strict: Strict::parse(stats),
            impairment: Impairment::parse(&stats["impairment"]),
        }
    }

    /// Writes the fields that the cluster and its members have in common.
    fn write(&self, object: &mut Value) {
        self.traffic.write(object);
        object["replicas"] = self.replicas.into();
        object["under_replicated_partitions"] = self.under_replicated.into();
        object["incomplete_partitions"] = self.incomplete.into();
        object["orphaned_partitions"] = self.orphaned.into();
        object["memory_live_bytes"] = self.fill.map(|(live, _)| live).into();
        object["memory_capacity_bytes"] = self.fill.map(|(_, capacity)| capacity).into();
        object["failover_fits"] = self.failover_fits.into();
        object["clock_within_limit"] = self.clock_within_limit.into();
        object["strict"] = self.strict.as_ref().map(Strict::to_json).into();
    }
}

/// A text from the network, without control characters and of bounded length.
fn sentence(text: &Value) -> Option<String> {
    Some(text.as_str()?.chars().filter(|it| !it.is_control()).take(IMPAIRMENT_CHARS_MAX).collect())
}

/// Whether a member reports under-replicated, incomplete or unavailable partitions.
pub(super) fn lacks_copies(stats: &Value) -> bool {
    let report = Report::parse(stats);
    [report.under_replicated, report.incomplete].into_iter().flatten().any(|count| 0 < count)
        || report.strict.is_some_and(|strict| !strict.is_fully_replicated())
}
