//! A temporary cluster on some hosts, with the settings of the last start.
//!
//! It has its own cluster key and data directory, so it can neither join the deployment's nodes nor touch their data.

use std::time::Duration;

use anyhow::Result;
use clap::ArgMatches;

use super::rolling::await_settled;
use super::{Given, Plan, member, stop_node};
use crate::inventory::{Host, Inventory, at_once, local_dir};
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, print_failures, quoted};

/// The temporary cluster's data directory, relative to the node's directory.
const DATA: &str = "sweep-data";
/// The timeout for a new node to settle, equal to the default of `restart --settle-seconds`.
const SETTLE_TIME_MAX: Duration = Duration::from_secs(120);

/// Starts an empty cluster on all hosts of `inventory`, runs `body` once it has settled, and removes it. Returns whether
/// all of that succeeded; hosts that failed are named on stderr. `variant` is the name and value of one more setting.
pub fn with_cluster(
    fleet: &Fleet,
    inventory: Inventory,
    variant: Option<(&str, &str)>,
    matches: &ArgMatches,
    body: impl FnOnce() -> Result<bool>,
) -> Result<bool> {
    let (plan, at_once) =
        (plan(inventory, variant, matches)?.admitting_hosts(fleet, matches)?, at_once(matches));
    let hosts = plan.inventory.all();
    let starts =
        fleet.on_all(&hosts, at_once, |host| remove_data(fleet, host).and_then(|()| plan.start(fleet, host)));
    let settle = |host| await_settled(fleet, host, hosts.len(), SETTLE_TIME_MAX);
    let is_up = print_failures(&starts) && print_failures(&fleet.on_all(&hosts, at_once, settle));
    if is_up {
        plan.announce();
    }
    let outcome = if is_up { body() } else { Ok(false) };
    // Where the start failed, the node may be another operator's.
    let started: Vec<&Host> =
        starts.iter().filter(|(_, start)| start.is_ok()).map(|(host, _)| *host).collect();
    let stop = |host| stop_node(fleet, host, plan.is_forced).and_then(|_| remove_data(fleet, host));
    let is_removed = print_failures(&fleet.on_all(&started, at_once, stop));
    if !is_removed || started.len() < hosts.len() {
        eprintln!("nodes may remain on the hosts that failed; check with 'violet-testbed status'");
    }
    Ok(outcome? && is_removed)
}

fn plan(inventory: Inventory, variant: Option<(&str, &str)>, matches: &ArgMatches) -> Result<Plan> {
    let mut given = Given::read(&local_dir(matches))?;
    given.settings.extend(variant.map(|(name, value)| (name.to_owned(), value.to_owned())));
    let has_data =
        given.settings.get("data").or(inventory.settings.get("data")).is_some_and(|it| !it.is_empty());
    // The empty value overrides a host's VIOLET_DATA.
    given.settings.insert("data".into(), if has_data { DATA } else { "" }.into());
    let members: Vec<String> = inventory.hosts.iter().filter_map(member).collect();
    let plan = Plan::new(inventory, &members, given, matches)?;
    let key =
        blake3::derive_key("violet-testbed sweep", format!("{}\n{}", plan.key, plan.servers).as_bytes());
    Ok(Plan { key: blake3::Hash::from(key).to_string(), ..plan })
}

fn remove_data(fleet: &Fleet, host: &Host) -> Result<(), HostError> {
    fleet.run(host, &format!("rm -rf {}/node/{DATA}", quoted(&host.dir)), &[], SHORT_DEADLINE).map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::{cluster_key, stop_command};
    use super::*;

    #[test]
    fn it_stays_locked_but_shares_neither_key_nor_data_with_the_deployment() {
        let dir = tempfile::tempdir().unwrap();
        Given { locked: true, ..Given::default() }.keep(dir.path()).unwrap();
        let matches = stop_command().get_matches_from(["x", "--dir", dir.path().to_str().unwrap()]);
        let (settings, hosts) =
            ([("data".into(), "/precious".into())].into(), vec![Host::new("a", "127.0.0.1")]);
        let plan =
            plan(Inventory { path: "i".into(), gossip: None, settings, hosts }, None, &matches).unwrap();
        assert_eq!(plan.settings.iter().map(|(_, value)| value).collect::<Vec<_>>(), ["key", DATA, "on"]);
        assert_ne!(plan.key, cluster_key(dir.path()).unwrap());
    }
}
