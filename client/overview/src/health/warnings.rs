//! The rules that turn the members' reports into problems, each with its remedy. `violet-client health`, `top` and the web
//! page all show these.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{Health, Report};
use crate::{Level, State, Strict, Voter};

/// A member whose live data exceeds this share of its capacity raises a warning, as in the alert rules.
const FILL_SHARE_MAX: f64 = 0.85;
/// A node allocates memory in chunks of this size. If the last chunk does not fit, a very small node is full below
/// [`FILL_SHARE_MAX`].
const CHUNK_BYTES: u64 = 2 << 20;
/// The most members that one warning names. The rest are only counted.
const MEMBERS_NAMED_MAX: usize = 3;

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
    /// What the operator should do.
    pub remedy: &'static str,
}

impl Warning {
    /// The form that it has in `cluster.json`.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!({ "name": self.name, "level": self.level.name(), "text": self.text, "remedy": self.remedy })
    }
}

/// A rule's name, its description, the details if it applies, and the remedy.
pub(super) type Rule = (&'static str, &'static str, Option<String>, &'static str);

impl Health {
    /// At most one warning of each kind, the most severe first.
    #[must_use]
    pub fn warnings(&self) -> Vec<Warning> {
        let errors = self
            .missing_members()
            .into_iter()
            .chain(self.faults())
            .chain(self.strict_faults())
            .chain(self.data_faults());
        let [unconfirmed, saturated] = self.link_faults();
        let (errors, risks) = (
            errors.chain([unconfirmed]).chain(self.access_faults()),
            self.risks().into_iter().chain([saturated]),
        );
        let rules = errors.map(|rule| (Level::Error, rule)).chain(risks.map(|rule| (Level::Warn, rule)));
        rules
            .filter_map(|(level, (name, what, detail, remedy))| {
                Some(Warning { name, level, text: format!("{what}: {}", detail?), remedy })
            })
            .collect()
    }

    /// Keys that are gone. No repair brings them back, so this is no problem that could end.
    #[must_use]
    pub fn loss_note(&self) -> Option<String> {
        let members =
            self.affected(|report| Some(format!(" ({} partitions)", positive(report.restarted_empty)?)))?;
        Some(format!(
            "keys were lost, because partitions restarted empty while no running member had a copy, on {members}; \
             start any stopped member that has its data, or restore a backup"
        ))
    }

    /// What a cluster of two members does not survive.
    #[must_use]
    pub fn pair_note(&self) -> Option<String> {
        (self.reports.len() == 2 && self.absent.is_empty()).then_some(())?;
        if self.strict().is_some() {
            return Some(
                "two strict members survive no failure: if either fails, the cluster stops; run three".into(),
            );
        }
        let (address, report) = self.reports.iter().min_by_key(|(_, report)| report.id)?;
        (!report.mode?.is_cache).then(|| {
            format!("of two members, the other refuses items if {address} fails, unless minority-items is serve; run three")
        })
    }

    /// A kernel setting that would speed up large writes across sites.
    #[must_use]
    pub fn slow_start_note(&self) -> Option<String> {
        let members = self.affected(|report| report.has_wan_slow_start.then(String::new))?;
        Some(format!(
            "TCP slow start after idle can delay large writes to distant members on {members}; \
             run `sysctl -w net.ipv4.tcp_slow_start_after_idle=0` there, which affects the whole host"
        ))
    }

    /// A setting that would raise the throughput. This is no problem, so it is not among the warnings.
    #[must_use]
    pub fn tuning_note(&self) -> Option<String> {
        let members = self.affected(|report| report.is_listener_bottleneck.then(String::new))?;
        Some(format!(
            "the UDP listener is saturated while workers are idle on {members}; set worker-receive=on to use more cores"
        ))
    }

    /// Requests that are refused or wait until absent members return.
    fn missing_members(&self) -> [Rule; 3] {
        let mut causes = self.reports.values().filter_map(|report| report.no_majority.as_ref());
        let are_all_new = causes.all(|cause| cause.starts_with(violet_stats::NO_SEEDS));
        [
            (
                "no-majority",
                "items are refused on",
                self.affected(|report| Some(format!(" ({})", report.no_majority.as_ref()?))),
                if are_all_new { SEEDS_REMEDY } else { QUORUM_REMEDY },
            ),
            (
                "items-absent",
                "some partitions refuse items, because only absent members may have the newest, on",
                self.affected(|report| Some(format!(" (missing: {})", report.absent_members.as_ref()?))),
                "Start or reconnect the missing members, with their data directories if they have any. Run `violet-client forget \
                 ADDRESS` for each that has stopped for good, but never for one that is only cut off. That loses the writes that \
                 only they have, so counters can go back and locks can be granted again.",
            ),
            (
                "member-awaited",
                "reads wait for absent replicas that may have newer data on",
                self.affected(|report| Some(format!(" ({})", report.awaited.as_ref()?))),
                "Start or reconnect the missing members. Plain reads wait only for await-members-s. After that, run \
                 `violet-client forget ADDRESS` for each that has stopped for good, but never for one that is only cut off.",
            ),
        ]
    }

    /// Members, disks and links that do not work.
    fn faults(&self) -> [Rule; 7] {
        let absent = |state| listed(self.absent.iter().filter(|it| it.1 == state).map(|it| it.0.to_string()));
        let impaired = self.affected(|report| Some(format!(" ({})", report.impairment.as_ref()?.text)));
        let cause = self.reports.values().find_map(|report| Some(report.impairment.as_ref()?.cause.as_str()));
        let are_all_relayed = self.reports.values().flat_map(|report| &report.cut_links).all(|link| link.1);
        let blocked: BTreeSet<_> = self.reports.values().flat_map(|report| &report.tcp_unreachable).collect();
        [
            (
                "link-cut",
                if are_all_relayed { "UDP does not pass between" } else { "no timely answers between" },
                self.cut_links(),
                "Open the members' port for UDP and TCP in both directions, and check the routes. A relay only buys time. Without \
                 one, plain reads may be stale, and the cause can also be a node that is short of CPU.",
            ),
            ("impaired", "impaired", impaired, remedy_for_impairment(cause.unwrap_or_default())),
            (
                "outside-cluster",
                "listed servers that run apart from these members",
                self.outsiders(true),
                "Their logs say if they were refused. Otherwise check their seeds, and the network between the nodes.",
            ),
            (
                "member-down",
                "members down",
                absent(State::Down),
                "Restart them, or check the network and their logs. Run `violet-client forget` only for one that has stopped for good.",
            ),
            (
                "member-silent",
                "members that did not answer this poll",
                absent(State::Silent),
                "Check that they run, and that UDP passes between them and this host.",
            ),
            (
                "no-statistics",
                "members that refused this poll or answered only in part",
                self.affected(|report| report.lacks_statistics.then(String::new)),
                "They have another client key, or none and are open to strangers. Give all nodes the same key and access settings, and pass that key to this command. If those agree, look for heavy packet loss.",
            ),
            (
                "tcp-blocked",
                "TCP is blocked, although UDP passes, to",
                listed(blocked.iter().map(ToString::to_string)),
                TCP_REMEDY,
            ),
        ]
    }

    /// Each cut link once, with both ends. Those without a relay come first.
    fn cut_links(&self) -> Option<String> {
        let mut links = BTreeMap::new();
        for (own, report) in &self.reports {
            for (other, is_relayed) in &report.cut_links {
                *links.entry((own.min(other), own.max(other))).or_insert(true) &= is_relayed;
            }
        }
        let mut links: Vec<_> = links.into_iter().collect();
        links.sort_by_key(|(_, is_relayed)| *is_relayed);
        listed(links.into_iter().map(|((first, second), is_relayed)| {
            format!("{first} and {second} ({})", if is_relayed { "relayed" } else { "not relayed" })
        }))
    }

    /// Partitions that strict mode does not serve.
    fn strict_faults(&self) -> [Rule; 6] {
        let counted = |count: fn(&Strict) -> u64| {
            self.affected(|report| Some(format!(" ({})", positive(report.strict.as_ref().map(count))?)))
        };
        [
            (
                "missing-segment",
                "a recovery is blocked",
                self.strict().and_then(|strict| strict.backups.as_ref()?.missing.clone()),
                "Start the stopped nodes. If their disks are gone, run `violet-client recover` to see the loss.",
            ),
            (
                "no-quorum",
                "no voter majority reachable from",
                self.affected(|report| (!report.strict.as_ref()?.has_quorum).then(String::new)),
                "Start the voters or repair the network. If they are gone for good, run `violet-client recover`.",
            ),
            (
                "lost",
                "lost partitions (see violet-client recover) on",
                counted(|it| it.lost),
                "Start any stopped members. If that does not help, `violet-client recover` shows what may be lost, \
                 and `--accept-loss` brings the partitions back.",
            ),
            (
                "unavailable",
                "unavailable partitions on",
                // Stay quiet if all unavailable partitions are lost, because those have their own rule and remedy.
                counted(|it| if it.lost < it.unavailable { it.unavailable } else { 0 }),
                "Start the members that are down, or repair the network.",
            ),
            (
                "read-only",
                "read-only partitions on",
                counted(|it| it.read_only),
                "Their chains have a single member. Start the members that are down, or add nodes.",
            ),
            (
                "foreign-register",
                "members of another layout register seen by",
                counted(|it| it.foreign_members),
                "Compare strict.voters in `violet-client stats`, and stop the nodes that do not belong.",
            ),
        ]
    }

    /// Traffic between members that does not get through in time.
    fn link_faults(&self) -> [Rule; 2] {
        /// The thresholds exceed the time for which a burst saturates a link (3 s) and a failover delays a write (10 s).
        const SATURATED_MS_MIN: u64 = 3_000;
        const UNCONFIRMED_MS_MIN: u64 = 10_000;
        let lasting = |link: Option<(std::net::SocketAddr, u64)>, millis_min| {
            let (member, millis) = link.filter(|(_, millis)| millis_min <= *millis)?;
            Some(format!(" to {member} (for {} s)", millis / 1_000))
        };
        [
            (
                "write-unconfirmed",
                "a write stays unconfirmed",
                self.affected(|report| lasting(report.unconfirmed_write, UNCONFIRMED_MS_MIN)),
                "Check the link to that member, and the disk and memory of the key's replicas.",
            ),
            (
                "link-saturated",
                "saturated links",
                self.affected(|report| lasting(report.saturated_link, SATURATED_MS_MIN)),
                "Requests are delayed or shed. Send fewer or smaller values, or add bandwidth.",
            ),
        ]
    }

    /// Records that are missing or refused.
    fn data_faults(&self) -> [Rule; 4] {
        let skewed = self.affected(|report| {
            let offset = report.clock_offset_ms.map(|offset| format!(" ({offset:+} ms)"));
            (!report.clock_within_limit?).then(|| offset.unwrap_or_default())
        });
        [
            (
                "incomplete",
                "incomplete partitions (out of memory or disk)",
                self.affected(|report| Some(format!(" ({})", positive(report.incomplete)?))),
                INCOMPLETE_REMEDY,
            ),
            (
                "wiped",
                "a wipeout has left fewer copies, because it reached only",
                self.reported(|report| report.wiped_replica).next().map(|member| member.to_string()),
                "Restart that node with an empty directory to refill it, or wipe all nodes.",
            ),
            (
                "disk-full",
                "no disk space for new keys on",
                self.affected(|report| report.is_disk_full.then(String::new)),
                "Free disk space, delete keys, raise disk-mib or add nodes.",
            ),
            ("clock-offset", "clock offset over the limit", skewed, "Correct the system time."),
        ]
    }

    /// Conditions under which the cluster serves, but may not survive the next failure.
    fn risks(&self) -> [Rule; 9] {
        let backups = self.strict().and_then(|strict| strict.backups.as_ref());
        let few = backups.filter(|it| it.members < it.count.saturating_add(2));
        let few = few.map(|it| {
            format!("{} active, {} needed to survive a failure", it.members, it.count.saturating_add(2))
        });
        let one_site = self.strict().filter(|it| it.site_has_voter_majority);
        let full = self.affected(|report| {
            let is_cache = report.mode.is_some_and(|mode| mode.is_cache);
            let (live, capacity) = report.fill.filter(|(_, capacity)| 0 < *capacity && !is_cache)?;
            let share = live as f64 / capacity as f64;
            let lacks_last_chunk = report.has_refused_space && capacity.saturating_sub(live) < CHUNK_BYTES;
            (FILL_SHARE_MAX < share || lacks_last_chunk).then(|| format!(" ({:.0} %)", share * 100.0))
        });
        // With `values=disk`, a node reports one capacity: the lower of what its memory and `disk-mib` allow.
        let has_values_on_disk = self.reported(|report| report.mode).any(|mode| mode.has_values_on_disk);
        let full_text =
            if has_values_on_disk { "memory or disk-mib nearly full" } else { "memory nearly full" };
        let unready = self.affected(|report| {
            Some(format!(
                " ({})",
                report
                    .unready
                    .as_ref()
                    .filter(|_| report.impairment.is_none() && report.no_majority.is_none())?
            ))
        });
        [
            (
                "voter-unreachable",
                "unreachable voters",
                self.unreachable_voters(),
                "Restart them, or run `violet-client forget` so that another member votes.",
            ),
            (
                "voter-sites",
                "one site has a majority of the voters",
                one_site.map(|_| "its loss stops the cluster".into()),
                "Run nodes in at least three sites, and restart those that are down.",
            ),
            (
                "orphaned",
                "orphaned partitions (all replicas lost)",
                positive(self.orphaned_partitions()).map(|count| {
                    match self.reports.values().find_map(|report| report.absent_replicas.as_ref()) {
                        Some(members) => format!("{count} (missing: {members})"),
                        None => count,
                    }
                }),
                "Restart their members, with their data directories if they have any. If they have stopped for good, run \
                 `violet-client forget` for each, and restore a backup if you need the keys.",
            ),
            (
                "under-replicated",
                "under-replicated partitions",
                positive(
                    self.under_replicated_partitions()
                        .filter(|count| self.strict().is_none_or(|it| it.lost < *count)),
                ),
                if 0 < self.retained_members() {
                    "Restart the members that are down, or add capacity for their copies."
                } else {
                    "Repair ends this by itself. If the count does not fall, restart the members that are down, and check \
                 TCP and free memory."
                },
            ),
            ("few-members", "too few members for the backups", few, "Restart members or add nodes."),
            ("memory-full", full_text, full, ROOM_REMEDY),
            (
                "failover-capacity",
                "the remaining nodes could not absorb the failure of",
                self.affected(|report| (!report.failover_fits?).then(String::new)),
                ROOM_REMEDY,
            ),
            (
                "server-silent",
                "listed servers that are no members and do not answer",
                self.outsiders(false),
                "Start them, or remove them from the server list. If a name resolves to loopback here, correct /etc/hosts.",
            ),
            (
                "not-ready",
                "not ready",
                unready,
                "A join, sync or leave ends by itself. For any other reason, read the node's log.",
            ),
        ]
    }

    fn outsiders(&self, answer: bool) -> Option<String> {
        listed(self.outsiders.iter().filter(|it| it.1 == answer).map(|it| it.0.to_string()))
    }

    fn unreachable_voters(&self) -> Option<String> {
        let voters = self.strict()?.voters.iter().filter(|voter| !voter.is_reachable);
        Some(voters.map(Voter::name).collect::<Vec<_>>().join(", ")).filter(|names| !names.is_empty())
    }

    /// Lists the members for which `detail` returns a suffix, or `None` if there are none.
    pub(super) fn affected(&self, detail: impl Fn(&Report) -> Option<String>) -> Option<String> {
        listed(
            self.reports.iter().filter_map(|(address, report)| Some(format!("{address}{}", detail(report)?))),
        )
    }
}

const QUORUM_REMEDY: &str = "Start the missing members or repair the network. Run `violet-client forget ADDRESS` for each that has \
     stopped for good, but never for one that is only cut off. That loses the data that only they have, and a restarted node \
     accepts it only after await-members-s. To run fewer nodes, start all and use `violet-client leave`.";
const SEEDS_REMEDY: &str = "Start a majority of the seeds, or repair the network. Only if this is the cluster's first start and the \
     missing seeds run nowhere else, you can instead restart the nodes without them in the seed list.";
const TCP_REMEDY: &str = "Open the members' port for TCP as well as UDP, with an MTU of at least 1,280. Repair, rebalancing and large values need it.";
const ROOM_REMEDY: &str = "Add nodes, delete keys, or raise memory-mib (disk-mib with values=disk).";
const INCOMPLETE_REMEDY: &str = "If the node's disk is full, free space on it. Otherwise add nodes, delete keys, or raise memory-mib \
     (disk-mib with values=disk).";

fn remedy_for_impairment(cause: &str) -> &'static str {
    match cause {
        "disk-stalled" => {
            "Check or replace the disk. The node returns to service when its fsyncs are fast again."
        }
        "read-only" => "Free space on the filesystem, or put the data directory back.",
        "replication-stalled" => TCP_REMEDY,
        "damaged" => {
            "Check the disk. The node repairs itself from other copies, and logs the keys that have none."
        }
        _ => "Read the node's log.",
    }
}

fn positive(count: Option<u64>) -> Option<String> {
    count.filter(|count| 0 < *count).map(|count| count.to_string())
}

/// The first few of some members, and how many more there are.
fn listed(mut members: impl Iterator<Item = String>) -> Option<String> {
    let named = members.by_ref().take(MEMBERS_NAMED_MAX).collect::<Vec<_>>().join(", ");
    match members.count() {
        0 => (!named.is_empty()).then_some(named),
        more => Some(format!("{named} and {more} more")),
    }
}
