//! `violet-testbed sweep`: runs one plan on new clusters that differ in size or in one node setting, and reports on them.
//!
//! Each cluster gets an ordinary run on the first hosts of the inventory. One that fails does not keep the others from running.
//! A signal stops the current run and its cluster before the command exits.

use std::collections::BTreeSet;
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use clap::{Arg, ArgMatches, Command, value_parser};
use violet_base::config::{Config, Setting};
use violet_results::reports::CHART_SERIES;

use crate::campaign::record::RUNS_READ_MAX;
use crate::campaign::{self, Campaign};
use crate::deploy::force;
use crate::inventory::at_once;
use crate::nodes::{given, scratch, statuses};
use crate::remote::{Fleet, interrupt, print_failures};
use crate::{report, when};

const PLAN_NAME: &str = "sweep";
const PLAN: &str = include_str!("sweep/plan.toml");
/// The default sizes begin with the default replica count. A smaller cluster does less work per write.
pub const HOSTS_FIRST: usize = 3;
const REPEATS_MAX: i64 = 100;
const CLIENTS_MAX: i64 = 1_024;
/// The default plan has at least this many keys.
const KEYS_MIN: usize = 5_000;

/// Defines the `sweep` subcommand.
pub fn command() -> Command {
    Command::new("sweep")
        .about("Compare values of a node setting, or cluster sizes, by running a plan on new clusters; stop the nodes first")
        .args(campaign::args())
        .arg(campaign::timeline::arg())
        .arg(
            Arg::new("vary")
                .long("vary")
                .value_name("name=value,…")
                .help("Compare two to six values of a node setting. The first is the baseline."),
        )
        .arg(
            Arg::new("repeats")
                .long("repeats")
                .value_name("count")
                .help("Runs of each size and value, each on a new cluster [default: 4 with --vary, or else 1].")
                .value_parser(value_parser!(u16).range(1..=REPEATS_MAX)),
        )
        .mut_arg("plan", |plan| plan.required(false).default_value(PLAN_NAME))
        .arg(
            Arg::new("hosts")
                .long("hosts")
                .value_name("count,…")
                .help("Cluster sizes; each uses the first hosts of the inventory [default: all with --vary, or else 3, 6, 12, … and all].")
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

/// Runs `sweep`. The status is 1 if any run failed.
pub fn run(matches: &ArgMatches) -> Result<ExitCode> {
    let campaign = Campaign::from_matches(matches)?;
    ensure!(campaign.is_whole, "a sweep needs the address of every host; select hosts with --only");
    let inventory = &campaign.inventory;
    let sizes = sizes(matches, inventory.hosts.len())?;
    let largest = sizes[sizes.len() - 1];
    let (started, variants) = (when::now_unix_seconds(), variants(matches)?);
    let part = |&size: &usize| {
        campaign.in_sweep(started, size, default_plan(matches, size, largest)).with_timeline(matches)
    };
    let parts: Vec<Campaign> = sizes.iter().map(part).collect::<Result<_>>()?;
    let repeats = matches.get_one::<u16>("repeats").map(|it| usize::from(*it));
    let turns = turns(
        &parts,
        &variants,
        repeats.unwrap_or(if variants.len() == 1 { 1 } else { report::REPEATS_MIN }),
    );
    ensure!(
        turns.len() <= RUNS_READ_MAX,
        "this sweep has {} runs; allowed: up to {RUNS_READ_MAX}",
        turns.len()
    );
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
    parts[0].check_plan(&fleet)?;
    interrupt::defer();
    let mut passed = 0;
    for (number, (part, variant)) in (1..).zip(&turns).take_while(|_| interrupt::pending().is_none()) {
        let label = variant.map(|(name, value)| format!("{name}={value}"));
        // The runs of one repeat get the same requests, so that their differences are not the generator's.
        let repeat = (number - 1) / (parts.len() * variants.len());
        let seed = started * REPEATS_MAX as u64 + repeat as u64;
        let (part, members) = (part.with_variant(label.clone(), seed), part.targets());
        let cluster =
            format!("of {}{}", members.hosts.len(), label.map_or(String::new(), |it| format!(" with {it}")));
        println!("Cluster {cluster}, run {number} of {}:", turns.len());
        let mut has_run = false;
        passed += usize::from(scratch::with_cluster(&fleet, members, *variant, matches, || {
            has_run = true;
            let run = part.perform(&fleet, &part.from)?;
            Ok(campaign::tell(&part.directory, &run))
        })?);
        if !has_run {
            let why = if interrupt::pending().is_some() { "was interrupted" } else { "did not form" };
            part.skip(&format!("the cluster {cluster} {why}"))?;
        }
    }
    println!("{passed} of {} runs passed", turns.len());
    report::of_sweep(&campaign.directory, started)?;
    Ok(ExitCode::from(interrupt::pending().unwrap_or(u8::from(passed < turns.len()))))
}

/// The name and value of a node setting; `None` in a sweep that varies none.
type Variant<'a> = Option<(&'a str, &'a str)>;

/// The variants of `--vary`, or else a single `None`.
fn variants(matches: &ArgMatches) -> Result<Vec<Variant<'_>>> {
    let Some(text) = matches.get_one::<String>("vary") else { return Ok(vec![None]) };
    let (name, values) = given::split("--vary", text)?;
    Setting::named(name).with_context(|| format!("--vary {name}"))?;
    let values: Vec<&str> = values.split(',').map(str::trim).collect();
    ensure!(
        (2..=CHART_SERIES.len()).contains(&values.len())
            && BTreeSet::from_iter(&values).len() == values.len(),
        "--vary {text}: list 2 to {} different values",
        CHART_SERIES.len()
    );
    for value in &values {
        let loaded = Config::load(None, |_| None, |flag| (flag == name).then(|| (*value).to_owned()));
        loaded.with_context(|| format!("--vary {text}"))?;
    }
    Ok(values.into_iter().map(|value| Some((name, value))).collect())
}

/// All runs in order. The variants take turns, backwards in every other repeat, so that a drift favours none.
fn turns<'a, 'b, T>(parts: &'a [T], variants: &[Variant<'b>], repeats: usize) -> Vec<(&'a T, Variant<'b>)> {
    let (mut all, mut variants) = (Vec::new(), variants.to_vec());
    for _ in 0..repeats {
        all.extend(parts.iter().flat_map(|part| variants.iter().map(move |variant| (part, *variant))));
        variants.reverse();
    }
    all
}

/// The default plan's text for `size` hosts, or `None` if the user has named another plan.
fn default_plan(matches: &ArgMatches, size: usize, largest: usize) -> Option<String> {
    let clients = usize::from(*matches.get_one::<u16>("clients")?);
    // Each client needs a key of its own, and all sizes need the same data set.
    let keys = KEYS_MIN.max(largest * clients);
    let plan = PLAN.replace("CLIENTS", &(size * clients).to_string()).replace("KEYS", &keys.to_string());
    (matches.get_one::<String>("plan")? == PLAN_NAME).then_some(plan)
}

/// The cluster sizes to test, in ascending order.
fn sizes(matches: &ArgMatches, hosts: usize) -> Result<Vec<usize>> {
    let first = if HOSTS_FIRST < hosts { HOSTS_FIRST } else { 1 };
    let sizes: BTreeSet<usize> = match matches.get_many("hosts") {
        Some(given) => given.copied().collect(),
        None if matches.contains_id("vary") => [hosts].into(),
        None => (0..).map(|power| first << power).take_while(|size| *size < hosts).chain([hosts]).collect(),
    };
    if let Some(size) = sizes.iter().find(|size| !(1..=hosts).contains(size)) {
        bail!("--hosts {size}: must be 1 to {hosts}, the number of hosts");
    }
    ensure!(
        2 <= sizes.len() || matches.contains_id("vary"),
        "a sweep needs at least two cluster sizes, or --vary"
    );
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
        assert_eq!(check("sweep", 1), "a sweep needs at least two cluster sizes, or --vary");
        assert_eq!(check("sweep --vary workers=1,2", 5), "[5]");
    }

    #[test]
    fn variants_are_checked_before_any_cluster_starts_and_take_turns() {
        let check = |text: &str| match variants(&command().get_matches_from(["sweep", "--vary", text])) {
            Ok(all) => turns(&[()], &all, 2).iter().map(|(_, it)| it.unwrap().1).collect(),
            Err(error) => format!("{error:#}"),
        };
        assert_eq!(check("workers=1,2,3,4,5,6"), "123456654321");
        for (text, reason) in [
            ("workers=1,2,3,4,5,6,7", "2 to 6 different"),
            ("workers=1,1", "2 to 6 different"),
            ("workers=1,many", "'many'"),
            ("wokers=1,2", "did you mean workers"),
            ("site=a,b", "derives it"),
        ] {
            assert!(check(text).contains(reason), "{}", check(text));
        }
        assert!(command().try_get_matches_from(["sweep", "--repeats", "101"]).is_err());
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
