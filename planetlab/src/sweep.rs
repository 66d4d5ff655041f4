//! `violet-testbed sweep`: runs one plan on new clusters of several sizes, for the report's charts by host count.
//!
//! Each size is an ordinary run on the first hosts of the inventory. A size that fails does not keep the others from running.
//! A signal stops the current run and its cluster before the command exits.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Result, bail, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};

use crate::campaign::{self, Campaign};
use crate::deploy::force;
use crate::inventory::{Inventory, at_once};
use crate::nodes::{scratch, statuses};
use crate::remote::{Fleet, interrupt, print_failures};
use crate::when;

const PLAN_NAME: &str = "sweep";
const PLAN: &str = include_str!("sweep/plan.toml");
/// The default sizes begin with the default replica count. A smaller cluster does less work per write.
pub const HOSTS_FIRST: usize = 3;
const CLIENTS_MAX: i64 = 1_024;
/// The default plan has at least this many keys.
const KEYS_MIN: usize = 5_000;

/// Defines the `sweep` subcommand.
pub fn command() -> Command {
    Command::new("sweep")
        .about("Run a plan on new clusters of several sizes, to chart throughput by host count; stop the nodes first")
        .args(campaign::args())
        .mut_arg("plan", |plan| plan.required(false).default_value(PLAN_NAME))
        .arg(
            Arg::new("hosts")
                .long("hosts")
                .value_name("count,…")
                .help("Cluster sizes; each uses the first hosts of the inventory [default: 3, 6, 12, … and all].")
                .value_delimiter(',')
                .value_parser(value_parser!(usize)),
        )
        .arg(
            Arg::new("clients")
                .long("clients")
                .value_name("count")
                .help("Clients per node in the default plan.")
                .default_value("16")
                .conflicts_with("plan")
                .value_parser(value_parser!(u16).range(1..=CLIENTS_MAX)),
        )
        .arg(force())
}

/// Runs `sweep`. The status is 1 if any size failed.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let campaign = Campaign::from_matches(matches)?;
    ensure!(campaign.is_whole, "a sweep needs the address of every host; select hosts with --only");
    let inventory = &campaign.inventory;
    let sizes = sizes(matches, inventory.hosts.len())?;
    let largest = sizes[sizes.len() - 1];
    let fleet = Fleet::new()?;
    let before = statuses(&fleet, &inventory.all()[..largest], at_once(matches));
    if let Some((host, _)) =
        before.iter().find(|(_, status)| status.as_ref().is_ok_and(|it| it.pid.is_some()))
    {
        bail!(
            "a node is running on {}; a sweep starts its own, so run 'violet-testbed stop' first",
            host.name
        );
    }
    if !print_failures(&before) {
        return Ok(ExitCode::FAILURE);
    }
    let (started, mut passed) = (when::now_unix_seconds(), 0);
    interrupt::defer();
    for &size in sizes.iter().take_while(|_| interrupt::pending().is_none()) {
        println!("Cluster of {size}:");
        let part = campaign.in_sweep(started, size, default_plan(matches, size, largest));
        let members = Inventory { hosts: inventory.hosts[..size].to_vec(), ..inventory.clone() };
        let mut has_run = false;
        passed += usize::from(scratch::with_cluster(&fleet, members, matches, || {
            has_run = true;
            let run = part.perform(&fleet, &part.from)?;
            Ok(campaign::tell(&part.directory, &run))
        })?);
        if !has_run {
            let why = if interrupt::pending().is_some() { "was interrupted" } else { "did not form" };
            part.skip(&format!("the cluster of {size} {why}"))?;
        }
    }
    println!("{passed} of {} sizes passed; 'violet-testbed report' charts them", sizes.len());
    Ok(ExitCode::from(interrupt::pending().unwrap_or(u8::from(passed < sizes.len()))))
}

/// The default plan's text for `size` hosts, or `None` if the user has named another plan.
fn default_plan(matches: &ArgMatches, size: usize, largest: usize) -> Option<String> {
    let clients = usize::from(*matches.get_one::<u16>("clients")?);
    // Each client needs a key of its own, and all sizes need the same data set.
    let keys = KEYS_MIN.max(largest * clients);
    let plan = PLAN.replace("CLIENTS", &(size * clients).to_string()).replace("KEYS", &keys.to_string());
    (matches.get_one::<String>("plan")? == PLAN_NAME).then_some(plan)
}

/// The cluster sizes to test: at least two, in ascending order.
fn sizes(matches: &ArgMatches, hosts: usize) -> Result<Vec<usize>> {
    let first = if HOSTS_FIRST < hosts { HOSTS_FIRST } else { 1 };
    let sizes: BTreeSet<usize> = match matches.get_many("hosts") {
        Some(given) => given.copied().collect(),
        None => (0..).map(|power| first << power).take_while(|size| *size < hosts).chain([hosts]).collect(),
    };
    if let Some(size) = sizes.iter().find(|size| !(1..=hosts).contains(size)) {
        bail!("--hosts {size}: must be 1 to {hosts}, the number of hosts");
    }
    ensure!(2 <= sizes.len(), "a sweep needs at least two cluster sizes");
    Ok(sizes.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_double_by_default_and_must_fit_the_inventory() {
        let check = |line: &str, hosts| match sizes(&command().get_matches_from(line.split(' ')), hosts) {
            Ok(sizes) => format!("{sizes:?}"),
            Err(error) => error.to_string(),
        };
        assert_eq!([check("sweep", 15), check("sweep", 3)], ["[3, 6, 12, 15]", "[1, 2, 3]"]);
        assert_eq!(check("sweep --hosts 5,1,5", 5), "[1, 5]");
        assert_eq!(check("sweep --hosts 1,6", 5), "--hosts 6: must be 1 to 5, the number of hosts");
        assert_eq!(check("sweep", 1), "a sweep needs at least two cluster sizes");
    }

    #[test]
    fn only_the_default_plan_scales_its_clients() {
        let check =
            |line: &str| command().try_get_matches_from(line.split(' ')).map(|it| default_plan(&it, 3, 60));
        assert!(check("sweep --clients 10").unwrap().unwrap().contains("clients = [30]"));
        assert!(check("sweep --clients 100").unwrap().unwrap().contains("keys = 6000"));
        assert_eq!(check("sweep smoke").unwrap(), None);
        assert!(check("sweep smoke --clients 10").is_err() && check("sweep --clients 1025").is_err());
    }
}
