//! The settings that a local cluster passes to its nodes: the user's, and defaults for nodes that share a host.
//!
//! Invariant: each name appears once, because `violet serve` refuses a repeated flag.

use super::Plan;
use std::collections::BTreeMap;
use violet_base::config::{Config, Setting};
use violet_core::node::memory;

/// How long nodes with data wait for members of the previous run. All nodes start together, so a member that does not
/// appear soon is not part of this run.
const AWAIT_SECONDS: u64 = 5;
/// With more nodes per core, yielding saves more wakeups than it costs, and shared addresses pay.
const UNCROWDED_NODES_PER_CORE_MAX: usize = 2;
const YIELDING: &str = "yield-before-sleep";
/// A node waits for the CPU behind the other nodes of its core. If that fences it, its catch-up makes the others wait longer.
/// So each timeout lasts at least this many milliseconds for each of those nodes.
const TIMEOUTS: [(&str, u64); 2] = [("fence-after-ms", 8), ("suspect-after-ms", 10)];

/// What the defaults depend on.
#[derive(Clone, Copy)]
pub(super) struct Host {
    pub(super) cores: usize,
    /// Without short time slices, a busy process would starve nodes that yield.
    pub(super) has_short_slices: bool,
    /// Whether the nodes inherit this environment variable.
    pub(super) has_variable: fn(&str) -> bool,
}

impl Host {
    fn is_crowded_by(self, plan: &Plan) -> bool {
        UNCROWDED_NODES_PER_CORE_MAX * self.cores < plan.nodes
    }
}

/// Whether the nodes start without ASLR. That needs a crowded host, and nodes that no other machine can reach and that guard
/// neither stored data nor a secret.
pub(super) fn may_share_addresses(plan: &Plan, config: &Config, host: Host) -> bool {
    let is_local = plan.host.is_loopback() && config.memcached.is_none_or(|it| it.ip().is_loopback());
    let has_credential = config.client_credential().is_some()
        || config.admin_token_file.is_some()
        || config.tls_key_file.is_some();
    let is_throwaway = is_local && plan.public.is_none() && !plan.keeps_data && !has_credential;
    host.is_crowded_by(plan) && is_throwaway && !plan.keeps_aslr
}

/// The last `--set` of a name wins, then its environment variable, then the cluster's default.
pub(super) fn for_nodes(plan: &Plan, config: &Config, host: Host) -> Vec<(String, String)> {
    let mut settings = BTreeMap::new();
    if plan.keeps_data {
        settings.insert("await-members-s".to_owned(), AWAIT_SECONDS.to_string());
    }
    if host.has_short_slices && host.is_crowded_by(plan) {
        settings.insert(YIELDING.to_owned(), "on".to_owned());
    }
    let is_set = |name: &str| {
        plan.settings.iter().any(|(given, _)| given == name)
            || Setting::named(name).is_ok_and(|setting| (host.has_variable)(&setting.env()))
    };
    let per_core = (plan.nodes / host.cores) as u64;
    if config.fence_after_ms < TIMEOUTS[0].1 * per_core && !TIMEOUTS.iter().any(|(name, _)| is_set(name)) {
        settings.extend(TIMEOUTS.map(|(name, millis)| (name.to_owned(), (millis * per_core).to_string())));
    }
    settings.retain(|name, _| !is_set(name));
    settings.extend(plan.settings.iter().cloned());
    if config.workers == 0 {
        // Each node would otherwise size its pool for the whole machine.
        let workers = memory::default_workers(config, host.cores / plan.nodes);
        settings.insert("workers".to_owned(), workers.to_string());
    }
    settings.into_iter().collect()
}

/// The end of the ready line. Yielding, the timeouts and ASLR depend on the host and change measurements, so the user must see them.
pub(super) fn note(settings: &[(String, String)], is_without_aslr: bool) -> String {
    let shown =
        settings.iter().filter(|(name, _)| name == YIELDING || TIMEOUTS.iter().any(|it| it.0 == name));
    let shown = Vec::from_iter(shown.map(|(name, value)| format!("{name}={value}"))).join(" ");
    (if shown.is_empty() { shown } else { format!(", with {shown}") })
        + if is_without_aslr { ", without ASLR (--keep-aslr keeps it)" } else { "" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;
    use std::path::PathBuf;

    const HOST: Host = Host { cores: 8, has_short_slices: true, has_variable: |_| false };

    fn plan(nodes: usize, arguments: &str) -> Plan {
        let set = arguments.split(' ').filter_map(|it| it.split_once('='));
        Plan {
            program: PathBuf::new(),
            nodes,
            host: Ipv4Addr::LOCALHOST.into(),
            public: None,
            port: 1,
            directory: PathBuf::new(),
            admin_port: None,
            settings: set.map(|(name, value)| (name.into(), value.into())).collect(),
            keeps_data: arguments.contains("--data"),
            keeps_aslr: arguments.contains("--keep-aslr"),
            command: Vec::new(),
        }
    }

    fn check(host: Host, nodes: usize, arguments: &str, expected: &str) -> String {
        let plan = plan(nodes, arguments);
        let settings = for_nodes(&plan, &super::super::node_config(&plan).expect("valid"), host);
        let words: Vec<_> = settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(words.join(" "), expected);
        note(&settings, false)
    }

    #[test]
    fn the_cores_are_divided_unless_workers_are_set() {
        check(HOST, 2, "", "workers=3");
        check(HOST, 2, "workers=0", "workers=3");
        check(HOST, 2, "workers=5", "workers=5");
    }

    #[test]
    fn nodes_yield_only_on_a_crowded_host_with_short_slices() {
        assert_eq!(check(HOST, 16, "", "workers=1"), "");
        assert_eq!(check(HOST, 17, "", "workers=1 yield-before-sleep=on"), ", with yield-before-sleep=on");
        check(Host { has_short_slices: false, ..HOST }, 17, "", "workers=1");
    }

    #[test]
    fn the_timeouts_grow_with_the_nodes_per_core_unless_one_is_set() {
        let host = Host { cores: 2, has_short_slices: false, ..HOST };
        check(host, 75, "", "workers=1");
        let timeouts = "fence-after-ms=600 suspect-after-ms=750";
        assert_eq!(check(host, 150, "", &format!("{timeouts} workers=1")), format!(", with {timeouts}"));
        check(host, 150, "suspect-after-ms=400", "suspect-after-ms=400 workers=1");
    }

    #[test]
    fn the_last_choice_of_the_user_wins_and_appears_once() {
        check(HOST, 8, "replicas=1 replicas=2", "replicas=2 workers=1");
        check(HOST, 8, "--data", "await-members-s=5 workers=1");
        check(HOST, 8, "--data await-members-s=9", "await-members-s=9 workers=1");
        check(HOST, 17, "yield-before-sleep=off", "workers=1 yield-before-sleep=off");
        check(Host { has_variable: |name| name == "VIOLET_YIELD_BEFORE_SLEEP", ..HOST }, 17, "", "workers=1");
    }

    #[test]
    fn addresses_are_shared_only_by_a_local_crowd_without_data_or_secrets() {
        let shares =
            |plan: &Plan| may_share_addresses(plan, &super::super::node_config(plan).expect("valid"), HOST);
        let crowd = Plan { admin_port: Some(9410), ..plan(17, "memcached=127.0.0.1:11211") };
        assert!(shares(&crowd));
        for plan in [
            plan(16, ""),
            plan(17, "--keep-aslr"),
            plan(17, "--data"),
            plan(17, "client-key-file=key"),
            plan(17, "admin-commands=key"),
            plan(17, "admin-token-file=token"),
            plan(17, "tls-key-file=key"),
            plan(17, "memcached=0.0.0.0:11211"),
            Plan { public: Some("example.org".into()), ..crowd.clone() },
            Plan { host: [10, 0, 0, 1].into(), ..crowd },
        ] {
            assert!(!shares(&plan), "{plan:?}");
        }
    }
}
