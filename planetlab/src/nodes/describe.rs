//! `on-host setup`: describes this host and its running node, from `/proc`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use violet_client::Operation;
use violet_results::words;
use violet_stats::Stats;

use super::OWN_SETTINGS;
use super::keeper::{Paths, PidFile, boot};
use super::on_host::own_client;
use crate::probe::facts;
use crate::setup::{HostSetup, NodeSetup};

/// The `net.*` sysctls that affect the results most, as (group, name).
const SYSCTLS: [(&str, &str); 3] =
    [("ipv4", "tcp_congestion_control"), ("ipv4", "tcp_slow_start_after_idle"), ("core", "rmem_max")];

/// Describes this host and the node that is deployed in `dir`.
pub fn host(dir: &Path) -> Result<HostSetup> {
    let (facts, cpus) = (facts::gather(dir), read("/proc/cpuinfo"));
    let model =
        cpus.lines().find_map(|line| Some(line.strip_prefix("model name")?.split_once(':')?.1.trim()));
    let sysctls = SYSCTLS.iter().filter_map(|(group, name)| {
        Some(format!("{name}={}", read(&format!("/proc/sys/net/{group}/{name}")).lines().next()?))
    });
    let running = PidFile::read(&Paths::of(dir))?.filter(|file| file.alive().contains(&file.node));
    Ok(HostSetup {
        boot_id: boot(),
        hardware: format!(
            "{}, {}{}",
            model.unwrap_or(std::env::consts::ARCH),
            words::several(facts.cores as u64, "core", "cores"),
            facts.memory_bytes.map(|bytes| format!(", {}", words::bytes(bytes as f64))).unwrap_or_default()
        ),
        kernel: facts.kernel,
        sysctls: sysctls.collect(),
        relayed_links: running.as_ref().and_then(|file| relayed_links(dir, file)).unwrap_or_default(),
        node: running.and_then(|file| node(file.node.pid, file.release)),
    })
}

fn relayed_links(dir: &Path, file: &PidFile) -> Option<BTreeSet<String>> {
    let (mut client, address) = own_client(file.listen.parse().ok()?, &Paths::of(dir));
    let stats = client.poll(&[address], Operation::GetStats).pop()?.ok()?.reply.text()?;
    relayed_in(&Stats::parse(&stats)?)
}

fn relayed_in(stats: &Stats) -> Option<BTreeSet<String>> {
    let own = stats.address?;
    let others = stats.cut_links.iter().filter(|link| link.relay.is_some()).map(|link| link.member);
    Some(others.map(|other| format!("{} and {}", own.min(other), own.max(other))).collect())
}

fn node(pid: i32, release: String) -> Option<NodeSetup> {
    let ask = |arguments: &[&str]| {
        let output = Command::new(format!("/proc/{pid}/exe")).args(arguments).output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let [flags, environment] = ["cmdline", "environ"].map(|file| read(&format!("/proc/{pid}/{file}")));
    Some(NodeSetup {
        version: ask(&["--version"])?,
        release,
        settings: settings(&flags, &environment, &ask(&["serve", "--help"])?),
    })
}

/// Extracts a node's settings from its command line and environment. A `VIOLET_*` variable is included only if `help`
/// lists its setting, because others may hold secrets and reports get published.
fn settings(flags: &str, environment: &str, help: &str) -> BTreeMap<String, String> {
    let variables = environment.split('\0').filter_map(|it| it.strip_prefix("VIOLET_")?.split_once('='));
    let variables = variables
        .map(|(name, value)| (name.to_lowercase().replace('_', "-"), value))
        .filter(|(name, _)| help.contains(&format!("--{name} ")));
    let flags = flags.split('\0').filter_map(|it| it.strip_prefix("--")?.split_once('='));
    let all = variables.chain(flags.map(|(name, value)| (name.to_owned(), value)));
    let mut settings: BTreeMap<_, _> = all.map(|(name, value)| (name, value.to_owned())).collect();
    settings.retain(|name, value| !value.is_empty() && !OWN_SETTINGS.contains(&name.as_str()));
    settings
}

fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_ends_give_a_relayed_link_one_name() {
        let links = |own: &str, other: &str| {
            let links = serde_json::json!([{ "member": other, "relay": "10.0.0.3:1" }, { "member": "10.0.0.4:1", "relay": null }]);
            let stats = serde_json::json!({ "address": own, "cut_links": links }).to_string();
            Vec::from_iter(relayed_in(&Stats::parse(&stats).unwrap()).unwrap())
        };
        assert_eq!(
            [links("10.0.0.1:1", "10.0.0.2:1"), links("10.0.0.2:1", "10.0.0.1:1")],
            [["10.0.0.1:1 and 10.0.0.2:1"]; 2]
        );
    }

    #[test]
    fn flags_override_the_environment_and_other_variables_stay_private() {
        let found = settings(
            "violet\0serve\0--listen=a\0--workers=2\0--data=\0",
            "VIOLET_WORKERS=9\0VIOLET_MEMORY_MIB=64\0VIOLET_DATA=d\0VIOLET_PASSWORD=p\0HOME=h\0",
            "--workers <n> --memory-mib <n> --data <path> --password-file <path>",
        );
        assert_eq!(format!("{found:?}"), r#"{"memory-mib": "64", "workers": "2"}"#);
    }
}
