//! The `allow-clients` list of the testbed's nodes: the inventory's hosts, and the machine that controls them.
//!
//! A host with several addresses need not send from the one in the inventory, so each is asked for its source addresses
//! before a start. The answers are saved for starts with `--only`, which must not contact the other hosts.
//!
//! Deliberately not admitted: a jump host or NAT gateway in front of this machine, because strangers share its address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Result, ensure};
use clap::ArgMatches;
use violet_cli_support::machine::is_elsewhere;

use crate::files;
use crate::inventory::{Host, Inventory, at_once, local_dir};
use crate::remote::{Fleet, HostError, SHORT_DEADLINE, quoted};

/// The most entries that a node accepts in `allow-clients`.
const ADDRESSES_MAX: usize = 256;
/// The file in the local directory that stores each host's last answer, by the address of its node.
const SOURCES_FILE: &str = "sources.json";
/// The settings with which users decide themselves whom the nodes serve.
const ACCESS_SETTINGS: [&str; 2] = ["allow-clients", "client-key-file"];

/// Whom the nodes serve. The default adds nothing to their settings.
#[derive(Default)]
pub struct Admission {
    addresses: BTreeSet<IpAddr>,
    /// The answer of each host that was asked, by name.
    answers: BTreeMap<String, Result<Answer, HostError>>,
}

/// What a host reports.
#[derive(Debug, Default, PartialEq)]
struct Answer {
    /// The host's source addresses, and this machine's if it connects directly.
    addresses: BTreeSet<IpAddr>,
    /// Whether the host's environment or settings file has one of the [`ACCESS_SETTINGS`], which a flag would override.
    has_own_access: bool,
}

impl Admission {
    /// Asks the hosts that `matches` selects, unless `settings` already decide whom the nodes serve.
    ///
    /// # Errors
    /// The list would be too long, or a local file is unusable.
    pub fn gather(fleet: &Fleet, matches: &ArgMatches, settings: &[(String, String)]) -> Result<Self> {
        let setting = |name: &str| settings.iter().find(|(it, value)| it == name && !value.is_empty());
        if ACCESS_SETTINGS.into_iter().any(|name| setting(name).is_some()) {
            return Ok(Self::default());
        }
        let selected = Inventory::from_matches(matches)?;
        let whole = Inventory::read(&selected.path)?;
        let nodes: BTreeMap<&str, SocketAddr> =
            whole.hosts.iter().filter_map(|host| Some((host.name.as_str(), host.node().ok()?))).collect();
        let mut addresses: BTreeSet<IpAddr> = nodes.values().map(|node| node.ip().to_canonical()).collect();
        check_length(&addresses)?;

        let config = setting("config").map(|(_, path)| path.as_str());
        let targets = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(" ");
        let answers = fleet.on_all(&selected.all(), at_once(matches), |host| {
            Ok(Answer::parse(&fleet.run(host, &script(host, &targets, config), &[], SHORT_DEADLINE)?.text()))
        });
        let file = local_dir(matches).join(SOURCES_FILE);
        let mut known: BTreeMap<SocketAddr, BTreeSet<IpAddr>> =
            if file.exists() { files::read_json(&file)? } else { BTreeMap::new() };
        known.extend(answers.iter().filter_map(|(host, answer)| {
            Some((*nodes.get(host.name.as_str())?, answer.as_ref().ok()?.addresses.clone()))
        }));
        files::write(&file, &serde_json::to_vec(&known)?)?;

        addresses.extend(nodes.values().filter_map(|node| known.get(node)).flatten());
        check_length(&addresses)?;
        let answers = answers.into_iter().map(|(host, answer)| (host.name.clone(), answer)).collect();
        Ok(Self { addresses, answers })
    }

    /// The setting to add for a host's node, if any.
    ///
    /// # Errors
    /// Why the host could not be asked.
    pub fn setting(&self, host: &Host) -> Result<Option<(String, String)>, HostError> {
        match self.answers.get(&host.name) {
            Some(Err(error)) => Err(error.clone()),
            Some(Ok(answer)) if !answer.has_own_access => {
                let list: Vec<String> = self.addresses.iter().map(ToString::to_string).collect();
                Ok(Some(("allow-clients".to_owned(), list.join(","))))
            }
            Some(Ok(_)) | None => Ok(None),
        }
    }
}

impl Answer {
    /// Parses the output of [`script`].
    fn parse(text: &str) -> Self {
        let mut answer = Self { has_own_access: text.lines().any(|line| line == "own"), ..Self::default() };
        for (kind, address) in text.lines().filter_map(|line| line.split_once(' ')) {
            let Ok(address) = address.parse().map(|address: IpAddr| address.to_canonical()) else { continue };
            if kind == "source" || (kind == "client" && !is_elsewhere((address, 0).into())) {
                answer.addresses.insert(address);
            }
        }
        answer
    }
}

fn check_length(addresses: &BTreeSet<IpAddr>) -> Result<()> {
    ensure!(
        addresses.len() <= ADDRESSES_MAX,
        "the hosts send from {} addresses, but allow-clients takes at most {ADDRESSES_MAX}; name their networks with \
         --set allow-clients=NETWORK,… or in the inventory's [node.settings]",
        addresses.len()
    );
    Ok(())
}

/// A script that prints the lines `client ADDRESS`, `source ADDRESS` for the route to each of `targets`, and `own`.
///
/// It uses no deployed program, so that it works with every release. Without `ip`, the address of the host's sshd stands
/// in. A settings file that cannot be read here counts as deciding on access, so that it is never overridden.
fn script(host: &Host, targets: &str, config: Option<&str>) -> String {
    format!(
        r#"D={dir} C={config}
set -- $SSH_CONNECTION
echo "client $1"
command -v ip >/dev/null || echo "source $3"
for target in {targets}; do ip route get "$target"; done 2>/dev/null | sed -n 's/.* src \([^ ]*\).*/source \1/p'
[ -z "$VIOLET_ALLOW_CLIENTS$VIOLET_CLIENT_KEY_FILE" ] || echo own
case $C in '') exit ;; /*) ;; '~/'*) C=$HOME/${{C#??}} ;; *) C=$D/node/$C ;; esac
grep -qsE "^[[:space:]]*[\"']?({names})" "$C" || [ $? != 1 ] && echo own
exit 0"#,
        dir = quoted(&host.dir),
        config = quoted(config.unwrap_or_default()),
        names = ACCESS_SETTINGS.join("|"),
    )
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn ips(list: &[&str]) -> BTreeSet<IpAddr> {
        list.iter().map(|address| address.parse().unwrap()).collect()
    }

    #[test]
    fn the_ssh_client_is_admitted_only_if_it_is_this_machine() {
        let addresses = |text| Answer::parse(text).addresses;
        assert_eq!(addresses("client 127.0.0.1\nsource ::ffff:10.0.0.2"), ips(&["127.0.0.1", "10.0.0.2"]));
        assert_eq!(addresses("client 192.0.2.1\nsource "), ips(&[]));
    }

    #[test]
    fn a_host_reports_its_source_address_and_keeps_its_own_access_settings() {
        let dir = tempfile::tempdir().unwrap();
        let host = Host { dir: dir.path().display().to_string(), ..Host::new("a", "h") };
        files::write(&dir.path().join("node/open.toml"), b"# allow-clients = ''\nreplicas = 2\n").unwrap();
        files::write(&dir.path().join("node/listed.toml"), b"allow-clients = '10.0.0.0/8'\n").unwrap();
        let check = |config, variable| {
            let mut shell = std::process::Command::new("/bin/sh");
            shell.args(["-c", &script(&host, "127.0.0.7", config)]).env_clear().env("PATH", "/usr/bin:/bin");
            shell.env("SSH_CONNECTION", "127.0.0.2 9 127.0.0.1 22").env(variable, "set");
            let output = shell.output().unwrap();
            assert!(output.status.success());
            let answer = Answer::parse(&String::from_utf8(output.stdout).unwrap());
            assert_eq!(answer.addresses, ips(&["127.0.0.1", "127.0.0.2"]));
            answer.has_own_access
        };
        assert!(!check(None, "OTHER") && !check(Some("open.toml"), "OTHER"));
        assert!(check(Some("listed.toml"), "OTHER") && check(Some("missing.toml"), "OTHER"));
        assert!(check(None, "VIOLET_CLIENT_KEY_FILE") && check(None, "VIOLET_ALLOW_CLIENTS"));
    }

    #[test]
    fn a_list_that_a_node_would_refuse_asks_for_networks() {
        let check = |count| check_length(&(0..count as u32).map(|it| Ipv4Addr::from(it).into()).collect());
        check(ADDRESSES_MAX).unwrap();
        let message = check(ADDRESSES_MAX + 1).unwrap_err().to_string();
        assert!(message.contains("257 addresses") && message.contains("--set allow-clients="), "{message}");
    }
}
