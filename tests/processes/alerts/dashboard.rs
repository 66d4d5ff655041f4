//! The dashboard's queries are valid, keep clusters apart, and use metrics that a real node exposes.

use super::healthy::Cluster;
use super::{printed, promtool};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const SELECTORS: [&str; 4] = ["job", "namespace", "cluster", "instance"];

fn dashboard() -> Value {
    serde_json::from_str(&printed("grafana")).expect("JSON")
}

fn queries() -> Vec<String> {
    let dashboard = dashboard();
    let panels = dashboard["panels"].as_array().expect("a list");
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries: Vec<_> =
        targets.map(|target| target["expr"].as_str().expect("a query").to_owned()).collect();
    assert!(!queries.is_empty());
    queries
}

fn metric_names(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("violet_") || word.starts_with("process_"))
}

#[test]
fn every_query_follows_the_selectors_and_keeps_clusters_apart() {
    let dashboard = dashboard();
    let variables = dashboard["templating"]["list"].as_array().expect("a list");
    for label in SELECTORS {
        assert!(variables.iter().any(|it| it["name"] == label && it["allValue"] == ".*"), "{label}");
    }
    let matchers = SELECTORS.map(|label| format!("{label}=~\"${label}\"")).join(",");
    for query in queries() {
        let count = |text: &str| query.matches(text).count();
        assert_eq!(count(&matchers), metric_names(&query).count(), "{query}");
        let groupings = count(" by (") + count(" on (");
        assert_eq!(count("(job, namespace, cluster"), groupings, "{query}");
        assert!(["sum(", "avg(", "min(", "max(", "count("].iter().all(|it| count(it) == 0), "{query}");
        assert!(count("process_") == 0 || count("violet_build_info") == 1, "{query}");
    }
}

#[test]
#[ignore = "needs promtool"]
fn every_query_parses_needs_promtool() {
    let rule = |query: &String| {
        let query = query.replace("$__rate_interval", "1m");
        let query = SELECTORS.iter().fold(query, |query, label| query.replace(&format!("${label}"), ".*"));
        assert!(!query.contains('$'), "{query}");
        json!({ "record": "query", "expr": query })
    };
    let rules: Vec<Value> = queries().iter().map(rule).collect();
    promtool("check", &json!({ "groups": [{ "name": "dashboard", "rules": rules }] }))
        .unwrap_or_else(|output| panic!("{output}"));
}

#[test]
#[cfg(target_os = "linux")]
fn the_queries_and_rules_use_only_metrics_that_a_node_exposes() {
    // Between them, these two modes have every metric except the certificate's, which needs TLS.
    let modes = [(1, "--data"), (2, "--data --set replicas=1 --set backups=1")];
    let scrape = |(nodes, options)| Cluster::start(nodes, options).metrics(0);
    let metrics = modes.map(scrape).concat();
    let mut exposed: BTreeSet<_> = metric_names(&metrics).collect();
    exposed.insert("violet_tls_certificate_expiry_timestamp_seconds");
    let text = queries().join(" ") + "\n" + &printed("alerts");
    let missing: BTreeSet<_> = metric_names(&text).filter(|name| !exposed.contains(name)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
