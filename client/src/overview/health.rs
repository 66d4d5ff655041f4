//! Replication, capacity, clock and request health, as the members report it in their stats.
//!
//! Older nodes report none of these fields. An absent field is unknown: it is null in JSON and raises no warning. The
//! warning texts are built here so that `top` and the web page show the same ones.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{Value, json};

use super::traffic::Traffic;
use super::{Cluster, Level, Member, Strict, Voter};

/// A member whose live data exceeds this share of its capacity raises a warning, as in the alert rules.
const FILL_SHARE_MAX: f64 = 0.85;
/// Members that one warning names. The rest are counted.
const MEMBERS_NAMED_MAX: usize = 3;
/// Characters kept of a version, which comes from the network.
const VERSION_CHARS_MAX: usize = 32;
/// The same for an impairment.
const IMPAIRMENT_CHARS_MAX: usize = 200;

/// The health reports of the members that answered one poll.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Health {
    reports: BTreeMap<SocketAddr, Report>,
}

/// A current condition that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Warning {
    /// A stable identifier, such as `under-replicated`.
    pub name: &'static str,
    /// The severity.
    pub level: Level,
    /// A one-line description.
    pub text: String,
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
    failover_fits: Option<bool>,
    clock_offset_ms: Option<i64>,
    clock_within_limit: Option<bool>,
    strict: Option<Strict>,
    impairment: Option<Impairment>,
}

/// Why a member cannot do all its work.
#[derive(Clone, Debug, PartialEq)]
struct Impairment {
    cause: String,
    text: String,
}

impl Health {
    pub(super) fn parse<'a>(
        answers: impl Iterator<Item = (SocketAddr, &'a Value)>,
        mut measure: impl FnMut(SocketAddr, &Value) -> Traffic,
    ) -> Self {
        let report =
            |(address, stats)| (address, Report { traffic: measure(address, stats), ..Report::parse(stats) });
        Self { reports: answers.map(report).collect() }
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

    /// A member's live bytes and capacity. For an older node these are its used bytes and budget.
    #[must_use]
    pub fn fill_bytes(&self, member: &Member) -> Option<(u64, u64)> {
        let figures = member.figures.as_ref()?;
        Some(self.report(member).fill.unwrap_or((figures.memory_used_bytes, figures.memory_budget_bytes)))
    }

    /// The sum of [`Self::fill_bytes`] over the members that answered.
    #[must_use]
    pub fn total_fill_bytes(&self, cluster: &Cluster) -> (u64, u64) {
        let fills = cluster.members.iter().filter_map(|member| self.fill_bytes(member));
        fills.fold((0, 0), |sum, fill| (sum.0.saturating_add(fill.0), sum.1.saturating_add(fill.1)))
    }

    /// At most one warning of each kind, the most severe first.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let positive = |count: Option<u64>| count.filter(|count| 0 < *count).map(|count| count.to_string());
        let orphaned = positive(self.orphaned_partitions());
        let under_replicated = positive(self.under_replicated_partitions());
        let incomplete = self.affected(|report| Some(format!(" ({})", positive(report.incomplete)?)));
        let skewed = self.affected(|report| {
            let offset = report.clock_offset_ms.map(|offset| format!(" ({offset:+} ms)"));
            (!report.clock_within_limit?).then(|| offset.unwrap_or_default())
        });
        let full = self.affected(|report| {
            let (live, capacity) = report.fill.filter(|(_, capacity)| 0 < *capacity)?;
            let share = live as f64 / capacity as f64;
            (FILL_SHARE_MAX < share).then(|| format!(" ({:.0} %)", share * 100.0))
        });
        let irreplaceable = self.affected(|report| (!report.failover_fits?).then(String::new));
        let counted = |count: fn(&Strict) -> u64| {
            self.affected(|report| Some(format!(" ({})", positive(report.strict.as_ref().map(count))?)))
        };
        let no_quorum = self.affected(|report| (!report.strict.as_ref()?.has_quorum).then(String::new));
        let backups = self.strict().and_then(|strict| strict.backups.as_ref());
        let few = backups.filter(|it| it.members < it.count.saturating_add(2));
        let few = few.map(|it| {
            format!("{} active, {} needed to survive a failure", it.members, it.count.saturating_add(2))
        });
        let impaired = self.affected(|report| Some(format!(" ({})", report.impairment.as_ref()?.text)));
        let one_site = self
            .strict()
            .filter(|it| it.site_has_voter_majority)
            .map(|_| "its loss stops the cluster".into());
        [
            ("impaired", Level::Error, "impaired", impaired),
            (
                "missing-segment",
                Level::Error,
                "a recovery is blocked",
                backups.and_then(|it| it.missing.clone()),
            ),
            ("no-quorum", Level::Error, "no voter majority reachable from", no_quorum),
            ("lost", Level::Error, "lost partitions (see violet-client recover) on", counted(|it| it.lost)),
            ("unavailable", Level::Error, "unavailable partitions on", counted(|it| it.unavailable)),
            ("read-only", Level::Error, "read-only partitions on", counted(|it| it.read_only)),
            (
                "foreign-register",
                Level::Error,
                "members of another layout register seen by",
                counted(|it| it.foreign_members),
            ),
            ("incomplete", Level::Error, "incomplete partitions (out of memory or disk)", incomplete),
            ("clock-offset", Level::Error, "clock offset over the limit", skewed),
            ("voter-unreachable", Level::Warn, "unreachable voters", self.unreachable_voters()),
            ("voter-sites", Level::Warn, "one site has a majority of the voters", one_site),
            ("orphaned", Level::Warn, "orphaned partitions (all replicas lost)", orphaned),
            ("under-replicated", Level::Warn, "under-replicated partitions", under_replicated),
            ("few-members", Level::Warn, "too few members for the backups", few),
            ("memory-full", Level::Warn, "memory nearly full", full),
            (
                "failover-capacity",
                Level::Warn,
                "the remaining nodes could not absorb the failure of",
                irreplaceable,
            ),
        ]
        .into_iter()
        .filter_map(|(name, level, what, detail)| {
            Some(Warning { name, level, text: format!("{what}: {}", detail?) })
        })
        .collect()
    }

    /// [`Cluster::to_json`] of the same poll, extended with the health fields and warnings.
    #[must_use]
    pub fn to_json(&self, cluster: &Cluster) -> Value {
        let mut object = cluster.to_json();
        let all = |field: fn(&Report) -> Option<bool>| self.reported(field).reduce(|all, one| all && one);
        let total = Report {
            version: None,
            replicas: self.reported(|report| report.replicas).max(),
            traffic: Traffic::sum(self.reports.values().map(|report| &report.traffic)),
            under_replicated: self.under_replicated_partitions(),
            incomplete: self.incomplete_partitions(),
            orphaned: self.orphaned_partitions(),
            fill: self.reported(|report| report.fill).next().map(|_| self.total_fill_bytes(cluster)),
            failover_fits: all(|report| report.failover_fits),
            clock_offset_ms: None,
            clock_within_limit: all(|report| report.clock_within_limit),
            strict: self.strict().cloned(),
            impairment: None,
        };
        total.write(&mut object);
        object["clock_offset_ms_max"] = self.clock_offset_ms_max().into();
        let warning =
            |one: &Warning| json!({ "name": one.name, "level": one.level.name(), "text": one.text });
        object["warnings"] = self.warnings().iter().map(warning).collect();
        for (index, member) in cluster.members.iter().enumerate() {
            let (report, object) = (self.report(member), &mut object["members"][index]);
            report.write(object);
            object["clock_offset_ms"] = report.clock_offset_ms.into();
            object["version"] = report.version.into();
            object["impairment"] = report.impairment.map(|it| it.cause).into();
        }
        object
    }

    fn unreachable_voters(&self) -> Option<String> {
        let voters = self.strict()?.voters.iter().filter(|voter| !voter.is_reachable);
        Some(voters.map(Voter::name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    }

    fn report(&self, member: &Member) -> Report {
        self.reports.get(&member.address).cloned().unwrap_or_default()
    }

    fn reported<T>(&self, field: fn(&Report) -> Option<T>) -> impl Iterator<Item = T> {
        self.reports.values().filter_map(field)
    }

    /// Lists the members for which `detail` returns a suffix, or `None` if there are none.
    fn affected(&self, detail: impl Fn(&Report) -> Option<String>) -> Option<String> {
        let mut members =
            self.reports.iter().filter_map(|(address, report)| Some(format!("{address}{}", detail(report)?)));
        let named = members.by_ref().take(MEMBERS_NAMED_MAX).collect::<Vec<_>>().join(", ");
        match members.count() {
            0 => (!named.is_empty()).then_some(named),
            more => Some(format!("{named} and {more} more")),
        }
    }
}

impl Impairment {
    fn parse(impairment: &Value) -> Option<Self> {
        let field = |name: &str| {
            Some(
                impairment[name]
                    .as_str()?
                    .chars()
                    .filter(|it| !it.is_control())
                    .take(IMPAIRMENT_CHARS_MAX)
                    .collect(),
            )
        };
        Some(Self { cause: field("cause")?, text: field("text")? })
    }
}

impl Report {
    fn parse(stats: &Value) -> Self {
        let (repair, memory, clock) = (&stats["repair"], &stats["memory"], &stats["clock"]);
        Self {
            version: stats["version"]
                .as_str()
                .map(|version| version.chars().take(VERSION_CHARS_MAX).collect()),
            replicas: stats["placement"]["replicas"].as_u64(),
            traffic: Traffic::default(),
            under_replicated: repair["under_replicated_partitions"].as_u64(),
            incomplete: repair["incomplete_partitions"].as_u64(),
            orphaned: repair["orphaned_partitions"].as_u64(),
            fill: memory["live_bytes"].as_u64().zip(memory["capacity_bytes"].as_u64()),
            failover_fits: memory["failover_fits"].as_bool(),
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

/// Whether a member reports under-replicated, incomplete or unavailable partitions.
pub(super) fn lacks_copies(stats: &Value) -> bool {
    let report = Report::parse(stats);
    [report.under_replicated, report.incomplete].into_iter().flatten().any(|count| 0 < count)
        || report.strict.is_some_and(|strict| !strict.is_fully_replicated())
}
