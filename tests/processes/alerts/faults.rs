//! Each fault fires its alert for the clusters that have it, and for no other.

use super::{Scenario, printed};
use serde_json::json;
use std::collections::BTreeSet;

/// Clusters with the fault. A rule that drops one of the labels merges two of them.
const FAULTY: [&str; 4] =
    [r#"job="a""#, r#"job="b""#, r#"job="a",namespace="x""#, r#"job="a",namespace="x",cluster="p""#];
/// Clusters without it. Each differs from the first faulty one in one label, so a join that ignores a label confuses them.
const HEALTHY: [&str; 3] = [r#"job="c""#, r#"job="a",namespace="y""#, r#"job="a",cluster="q""#];
/// The nodes of all clusters have the same name, as pods in different namespaces do.
const NODE: &str = r#"instance="n""#;

const ZERO: &str = "0+0x20";
const ONE: &str = "1+0x20";
const ABSENT: &str = "_";
/// A counter that rises by 2 per second.
const RISING: &str = "0+120x20";

const CACHE: &str = r#"violet_mode_info{when_full="evict"}"#;
const STORE: &str = r#"violet_mode_info{when_full="refuse"}"#;
const FULL: Series = ("violet_memory_live_bytes", "99+0x20", "99+0x20");
const CAPACITY: Series = ("violet_memory_capacity_bytes", "100+0x20", "100+0x20");
const EXPIRY: &str = "violet_tls_certificate_expiry_timestamp_seconds";

/// A metric, with its values in a healthy and in a faulty cluster.
type Series = (&'static str, &'static str, &'static str);
/// An alert without the prefix `Violet`, the labels that it has beside the cluster's and the severity, and what causes it.
type Case = (&'static str, &'static str, &'static [Series]);

const CRITICAL: &[Case] = &[
    ("MemberDown", "", &[(r#"violet_members{state="down"}"#, ZERO, ONE)]),
    ("Silent", "", &[("violet_build_info", ONE, "1 1 stale"), ("up", ONE, "1 1 0+0x18")]),
    ("Silent", "", &[("violet_build_info", ONE, "1 1 stale"), ("up", ONE, "1 1 stale")]),
    ("UnderReplicated", "", &[("violet_partitions_under_replicated", ZERO, ONE)]),
    ("PartitionsOrphaned", "", &[("violet_partitions_orphaned", ZERO, ONE)]),
    (
        "ReadOnly",
        NODE,
        &[("violet_disk_read_only", ZERO, ONE), (r#"violet_impaired{cause="read-only"}"#, ZERO, ONE)],
    ),
    (
        "NodeImpaired",
        r#"instance="n",cause="disk-stalled""#,
        &[(r#"violet_impaired{cause="disk-stalled"}"#, ZERO, ONE)],
    ),
    (
        "NoVoterMajority",
        "",
        &[("violet_strict_quorum", ONE, ZERO), (r#"violet_strict_voter_reachable{voter="1"}"#, ONE, ZERO)],
    ),
    ("PartitionsUnavailable", "", &[("violet_strict_partitions_unavailable", ZERO, ONE)]),
    ("PartitionsReadOnly", "", &[("violet_strict_partitions_read_only", ZERO, ONE)]),
    ("PartitionsLost", "", &[("violet_strict_partitions_lost", ZERO, ONE)]),
    ("ForeignRegister", "", &[("violet_strict_foreign_members", ZERO, ONE)]),
    ("BackupsFull", NODE, &[("violet_backup_log_full", ZERO, ONE)]),
    ("SegmentMissing", "", &[("violet_backup_partitions_blocked", ZERO, ONE)]),
];

const WARNING: &[Case] = &[
    ("NotReady", NODE, &[("violet_ready", ONE, ZERO)]),
    ("CatchingUp", NODE, &[("violet_partitions_to_copy", ZERO, ONE)]),
    ("MemoryNearlyFull", NODE, &[("violet_memory_live_bytes", "84+0x20", "86+0x20"), CAPACITY]),
    // flush_all counts as eviction in every mode.
    ("MemoryNearlyFull", NODE, &[FULL, CAPACITY, (CACHE, ONE, ABSENT), (STORE, ABSENT, ONE)]),
    ("NoFailoverCapacity", NODE, &[("violet_failover_fits", ONE, ZERO)]),
    (
        "NoFailoverCapacity",
        NODE,
        &[("violet_failover_fits", ZERO, ZERO), (CACHE, ONE, ABSENT), (STORE, ABSENT, ONE)],
    ),
    (
        "DiskNearlyFull",
        NODE,
        &[
            ("violet_disk_free_bytes", "11+0x20", "9+0x20"),
            ("violet_disk_size_bytes", "100+0x20", "100+0x20"),
        ],
    ),
    ("DiskNearlyFull", NODE, &[("violet_disk_full", ZERO, ONE)]),
    ("LogDamaged", NODE, &[("violet_disk_damaged_slots", ZERO, ONE), ("violet_disk_salvaged", ZERO, ONE)]),
    ("LogDamaged", NODE, &[("violet_disk_damage_found_total", ONE, "0 1+0x19")]),
    ("RequestsShed", NODE, &[(r#"violet_requests_shed_total{reason="full"}"#, "0+30x20", RISING)]),
    ("KernelDrops", NODE, &[("violet_kernel_drops_total", "0+30x20", RISING)]),
    (
        "WrongKey",
        r#"instance="n",reason="wrong_key""#,
        &[
            (r#"violet_requests_refused_total{reason="wrong_key"}"#, ONE, RISING),
            (r#"violet_requests_refused_total{reason="no_key"}"#, RISING, RISING),
        ],
    ),
    ("ClockOffset", NODE, &[("violet_clock_within_limit", ONE, ZERO)]),
    ("LinkCut", NODE, &[("violet_cut_links", ZERO, ONE)]),
    ("TcpBlocked", "", &[("violet_members_tcp_unreachable", ZERO, ONE)]),
    ("LinkSaturated", NODE, &[("violet_link_saturated", ZERO, ONE)]),
    ("WriteUnconfirmed", NODE, &[("violet_unconfirmed_write_seconds", ONE, RISING)]),
    // Healthy writes take up to three RTTs of 300 ms, and one in ten needs a retransmission.
    (
        "SlowCommits",
        NODE,
        &[
            (r#"violet_commit_duration_seconds_bucket{le="0.536870912"}"#, ZERO, ZERO),
            (r#"violet_commit_duration_seconds_bucket{le="1.073741824"}"#, "0+108x20", "0+60x20"),
            (r#"violet_commit_duration_seconds_bucket{le="2.147483648"}"#, RISING, RISING),
            (r#"violet_commit_duration_seconds_bucket{le="+Inf"}"#, RISING, RISING),
        ],
    ),
    (
        "SlowFsync",
        NODE,
        &[
            (r#"violet_fsync_duration_seconds_bucket{le="0.536870912"}"#, RISING, ZERO),
            (r#"violet_fsync_duration_seconds_bucket{le="2.147483648"}"#, RISING, RISING),
            (r#"violet_fsync_duration_seconds_bucket{le="+Inf"}"#, RISING, RISING),
        ],
    ),
    (
        "SlowFsync",
        NODE,
        &[
            (r#"violet_mode_info{durability="buffered"}"#, ONE, ABSENT),
            (r#"violet_mode_info{durability="sync"}"#, ABSENT, ONE),
            (r#"violet_fsync_duration_seconds_bucket{le="0.268435456"}"#, RISING, RISING),
            (r#"violet_fsync_duration_seconds_bucket{le="+Inf"}"#, RISING, RISING),
        ],
    ),
    // At this limit a node refuses memcached clients from 704 descriptors.
    (
        "FileDescriptorsLow",
        NODE,
        &[("process_open_fds", "500+0x20", "600+0x20"), ("process_max_fds", "1024+0x20", "1024+0x20")],
    ),
    (
        "FileDescriptorsLow",
        NODE,
        &[("process_open_fds", "14000+0x20", "15000+0x20"), ("process_max_fds", "16384+0x20", "16384+0x20")],
    ),
    // The clock starts at 0, so these are 8 and 6 days.
    ("CertificateExpiring", NODE, &[(EXPIRY, "691200+0x20", "518400+0x20")]),
    ("ReloadFailing", NODE, &[("violet_credential_reload_failing", ZERO, ONE)]),
    ("VotersInOneSite", "", &[("violet_strict_site_has_voter_majority", ZERO, ONE)]),
    (
        "VoterUnreachable",
        r#"voter="1",address="v""#,
        &[
            ("violet_strict_quorum", ONE, ONE),
            (r#"violet_strict_voter_reachable{voter="1",address="v"}"#, ONE, ZERO),
        ],
    ),
    ("NoSpareMember", "", &[("violet_backup_spare_members", ONE, ZERO)]),
    ("SegmentDamaged", NODE, &[("violet_backup_damaged_copies", ZERO, ONE)]),
];

fn check(severity: &str, (alert, labels, series): &Case) {
    let mut scenario = Scenario::default();
    for cluster in HEALTHY.into_iter().chain(FAULTY) {
        let target = format!("{cluster},{NODE}");
        for (metric, healthy, faulty) in *series {
            scenario.add(&target, metric, if HEALTHY.contains(&cluster) { healthy } else { faulty });
        }
        if series.iter().all(|(metric, ..)| *metric != "violet_build_info") {
            scenario.add(&target, "violet_build_info", ONE);
        }
    }
    // Other software in the same Prometheus, which is down or out of descriptors.
    scenario.add(r#"job="violet-app",instance="n""#, "up", "1 1 0+0x18");
    scenario.add(r#"job="a",instance="other""#, "process_open_fds", "1024+0x20");
    scenario.add(r#"job="a",instance="other""#, "process_max_fds", "1024+0x20");
    let expected = |cluster| format!(r#"alertname="Violet{alert}",severity="{severity}",{cluster},{labels}"#);
    scenario.expect("20m", &FAULTY.map(expected));
    scenario.run("1m").unwrap_or_else(|output| panic!("{alert} with {series:?}: {output}"));
}

#[test]
#[ignore = "needs promtool"]
fn each_fault_fires_its_alert_for_its_own_cluster_needs_promtool() {
    for (severity, cases) in [("critical", CRITICAL), ("warning", WARNING)] {
        for case in cases {
            check(severity, case);
        }
    }
}

#[test]
fn every_alert_has_a_case_and_annotations() {
    let rules = printed("alerts");
    let mut alerts = BTreeSet::new();
    for rule in rules.split("- alert: ").skip(1) {
        assert!(rule.contains(" summary: ") && rule.contains(" description: "), "{rule}");
        alerts.insert(rule.lines().next().expect("a name").to_owned());
    }
    let tested = CRITICAL.iter().chain(WARNING).map(|(alert, ..)| format!("Violet{alert}")).collect();
    assert_eq!(alerts, tested);
}

fn silent(cluster: &str) -> String {
    format!(r#"alertname="VioletSilent",severity="critical",{cluster}"#)
}

#[test]
#[ignore = "needs promtool"]
fn a_dead_cluster_is_named_throughout_a_long_outage_needs_promtool() {
    let mut scenario = Scenario::default();
    for (job, up, info) in [
        ("alive", "1+0x240", "1+0x240"),
        ("down", "1 0+0x239", "1 stale"),
        ("vanished", "1 stale", "1 stale"),
        ("back", "1 0+0x23 1+0x215", "1 _x24 1+0x215"),
    ] {
        let target = format!(r#"job="{job}",{NODE}"#);
        scenario.add(&target, "up", up);
        scenario.add(&target, "violet_build_info", info);
    }
    let [down, vanished, back] = ["down", "vanished", "back"].map(|job| silent(&format!(r#"job="{job}""#)));
    scenario.expect("12h", &[down.clone(), vanished.clone(), back]);
    scenario.expect("6d", &[down.clone(), vanished]);
    scenario.expect("10d", &[down]);
    scenario.run("1h").unwrap_or_else(|output| panic!("{output}"));
}

#[test]
#[ignore = "needs promtool"]
fn the_only_cluster_is_silent_once_whether_or_not_it_was_ever_scraped_needs_promtool() {
    for (info, cluster) in [(ABSENT, ""), ("1 stale", r#"job="a""#)] {
        let mut scenario = Scenario::default();
        scenario.add(r#"job="a",instance="n""#, "violet_build_info", info);
        scenario.expect("20m", &[silent(cluster)]);
        scenario.run("1m").unwrap_or_else(|output| panic!("{output}"));
    }
}

#[test]
#[ignore = "needs promtool"]
fn a_summary_names_the_cluster_needs_promtool() {
    let rules = printed("alerts");
    let (_, rule) = rules.split_once("- alert: VioletSilent").expect("the rule");
    let description =
        rule.lines().find_map(|line| line.trim().strip_prefix("description: ")).expect("one line");
    let mut scenario = Scenario::default();
    scenario.add(
        r#"job="violet",namespace="shop",cluster="eu",instance="n""#,
        "violet_build_info",
        "1 stale",
    );
    scenario.annotated.push(json!({
        "alertname": "VioletSilent",
        "eval_time": "5m",
        "exp_alerts": [{
            "exp_labels": { "severity": "critical", "job": "violet", "namespace": "shop", "cluster": "eu" },
            "exp_annotations": {
                "summary": "No node of violet/shop/eu is reporting metrics",
                "description": description.trim_matches('"'),
            },
        }],
    }));
    scenario.run("1m").unwrap_or_else(|output| panic!("{output}"));
}

#[test]
#[ignore = "needs promtool"]
fn a_short_lived_certificate_fires_only_when_renewal_stops_needs_promtool() {
    let mut scenario = Scenario::default();
    // Both are renewed every hour and are valid for a day, but one for the last time on day 8.
    for (instance, expiry) in [("renewed", "86400+3600x240"), ("stuck", "86400+3600x192 777600+0x47")] {
        let target = format!(r#"job="a",instance="{instance}""#);
        scenario.add(&target, "violet_build_info", "1+0x240");
        scenario.add(&target, EXPIRY, expiry);
    }
    scenario.expect("8d12h", &[]);
    let alert = r#"alertname="VioletCertificateExpiring",severity="warning",job="a",instance="stuck""#;
    scenario.expect("9d2h", &[alert.to_owned()]);
    scenario.run("1h").unwrap_or_else(|output| panic!("{output}"));
}
