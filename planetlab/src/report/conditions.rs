//! What makes two runs the same experiment: their plan, hosts, network, and the nodes' version and settings.

use std::collections::BTreeSet;

use violet_base::config::{SETTINGS, Setting};
use violet_results::experiment::Experiment;
use violet_results::result::RunResult;

use super::method::grouped;
use crate::campaign::record::Run;
use crate::inventory::OWN_SETTINGS;
use crate::setup::{NodeSetup, Setup};

/// The condition that lists the hosts under test.
pub const HOSTS: &str = "hosts";

/// The experiment that a result belongs to.
pub fn experiment(run: &Run, setup: Option<&Setup>, result: &RunResult) -> Experiment {
    let hosts: Vec<&str> = run.servers.iter().map(|server| server.name.as_str()).collect();
    let agents: Vec<&str> = run.agents.keys().map(String::as_str).collect();
    let mut conditions = vec![(HOSTS, hosts.join(" ")), ("load hosts", agents.join(" "))];
    if let Some(setup) = setup {
        let nodes = || hosts.iter().filter_map(|host| Some((*host, setup.node(host)?)));
        let of_nodes = |value: &dyn Fn(&NodeSetup) -> String| {
            grouped("on", usize::MAX, nodes().map(|(host, node)| (host, value(node)))).join(" and ")
        };
        let machines = hosts.iter().filter_map(|host| Some((*host, setup.hosts.get(*host)?)));
        let sysctls = grouped("on", usize::MAX, machines.map(|(host, it)| (host, it.sysctls.join(" "))));
        conditions.extend([
            ("network", setup.emulation.clone().unwrap_or_else(|| "real".to_owned())),
            ("sysctls", sysctls.join(" and ")),
            ("lost", setup.lost.join(" ")),
            ("relayed", Vec::from_iter(setup.relayed_links()).join(", ")),
            ("version", of_nodes(&|node| node.version.clone())),
            ("release", of_nodes(&|node| node.release.clone())),
        ]);
        let known = SETTINGS.iter().map(|setting| setting.name).filter(|name| !OWN_SETTINGS.contains(name));
        let given = nodes().flat_map(|(_, node)| node.settings.keys().map(String::as_str));
        for name in known.chain(given).collect::<BTreeSet<_>>() {
            let default = match Setting::named(name).map(Setting::described_default) {
                Ok("") => "none",
                default => default.unwrap_or("default"),
            };
            conditions.push((
                name,
                of_nodes(&|node| node.settings.get(name).map_or(default, String::as_str).to_owned()),
            ));
        }
    }
    let recorded = conditions.into_iter().filter(|(_, value)| !value.is_empty());
    recorded.fold(Experiment::of(result), |experiment, (name, value)| experiment.with(name, value))
}

/// Appends to `name` what distinguishes an experiment from the others.
pub fn named<'a>(name: &str, own: &Experiment, among: impl IntoIterator<Item = &'a Experiment>) -> String {
    let label = own.label(among);
    if label.is_empty() { name.to_owned() } else { format!("{name} ({label})") }
}

#[cfg(test)]
mod tests {
    use super::super::results::tests::{run_of, sample};
    use super::*;
    use crate::campaign::record::Ending;
    use crate::setup::HostSetup;

    fn check(change: fn(&mut Setup, &mut NodeSetup)) -> String {
        let measured = sample("eu", 1, 1.0, 0);
        let both = [change, |_, _| {}].map(|change| {
            let (mut setup, mut node) = (Setup::default(), NodeSetup::default());
            change(&mut setup, &mut node);
            for (name, node) in [("fra", node), ("nyc", NodeSetup::default())] {
                setup.hosts.insert(name.into(), HostSetup { node: Some(node), ..HostSetup::default() });
            }
            experiment(&run_of(&measured, Ending::Ended(0)), Some(&setup), &measured.result)
        });
        both[0].label(&both)
    }

    #[test]
    fn each_recorded_difference_makes_another_experiment() {
        assert_eq!(check(|_, _| {}), "");
        assert_eq!(check(|setup, _| setup.emulation = Some("us".into())), "network=us");
        assert_eq!(check(|setup, _| setup.lost = vec!["nyc".into()]), "lost=nyc");
        assert_eq!(check(|_, node| node.version = "2".into()), "version=2");
        assert_eq!(check(|_, node| node.release = "ab".into()), "release=ab");
        assert_eq!(
            check(|_, node| node.settings = [("workers".into(), "2".into())].into()),
            "workers=0 (on nyc) and 2 (on fra)"
        );
    }
}
