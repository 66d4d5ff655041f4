//! Keeps loopback addresses out of a cluster that spans machines.
//!
//! Debian and Ubuntu map a host's own name to `127.0.1.1`, so one list of names resolves differently on every host.
//!
//! Invariant: a list that names only this machine is left as it is, in any mix of its addresses.

use std::net::SocketAddr;
use violet_cli_support::machine::{is_elsewhere, is_loopback};
use violet_client::servers::{Found, Server};

/// A node that a seed on another machine cannot reach.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node's address {own} is loopback, so the seed {seed} on another machine cannot reach it: {cause}; set listen \
     (in place of --index), and advertise if you use it, to an address that the other machines reach"
)]
pub struct Unreachable {
    own: SocketAddr,
    seed: String,
    cause: String,
}

/// Checks that a node with a loopback address has no seed on another machine.
pub(super) fn check_own_address(own: SocketAddr, servers: &[Server]) -> Option<Unreachable> {
    let seed = servers.iter().find(|seed| is_loopback(own) && is_elsewhere(seed.address))?;
    let cause = match servers.iter().find(|it| it.address.ip() == own.ip() && is_named(it)) {
        Some(server) => format!("{} resolves to it, usually because of a line in /etc/hosts", server.name),
        None => "it is the default, was set, or is what /etc/hosts gives for the host's name".to_owned(),
    };
    Some(Unreachable { own, seed: seed.name.clone(), cause })
}

/// A warning if a node advertises a real address but listens on loopback. Only a local proxy makes that work.
pub(super) fn check_listen_address(listen: SocketAddr, own: SocketAddr) -> Option<String> {
    (is_loopback(listen) && !is_loopback(own)).then(|| {
        format!(
            "this node advertises {own}, but listens on the loopback address {listen}, which other machines cannot \
             reach; unless a proxy forwards to it, set listen (in place of --index) to a real address"
        )
    })
}

/// Removes the loopback seeds of a node with a real address, if the list names another machine. Returns a warning for each.
///
/// A name with the node's port is probably its own. That entry keeps its site, and for it a name that does not resolve counts
/// as another machine: the node would otherwise take itself for a seed that has resolved.
pub(super) fn skip_seeds(own: SocketAddr, Found { servers, unknown }: &mut Found) -> Vec<String> {
    if is_loopback(own) || !servers.iter().any(|seed| is_loopback(seed.address)) {
        return Vec::new();
    }
    let has_other_machine =
        servers.iter().any(|seed| seed.address.ip() != own.ip() && is_elsewhere(seed.address));
    let is_own_name = |seed: &Server| is_named(seed) && seed.address.port() == own.port();
    let is_skipped = |seed: &mut Server| {
        is_loopback(seed.address) && (has_other_machine || (is_own_name(seed) && !unknown.is_empty()))
    };
    let skipped: Vec<Server> = servers.extract_if(.., is_skipped).collect();
    if servers.iter().all(|seed| seed.address != own) {
        servers.extend(
            skipped.iter().find(|it| is_own_name(it)).map(|it| Server { address: own, ..it.clone() }),
        );
    }
    let warning = |seed: &Server| {
        let cause = match is_named(seed) {
            true => {
                format!("resolves to {} here, usually because of a line in /etc/hosts. That", seed.address)
            }
            false => "is loopback. That address".to_owned(),
        };
        format!("servers: {} {cause} is skipped, because other machines cannot reach it", seed.name)
    };
    skipped.iter().map(warning).collect()
}

fn is_named(server: &Server) -> bool {
    server.name.parse::<SocketAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use violet_client::servers::{self, Family};

    // The addresses in 203.0.113.0/24 are reserved for documentation, so they are not this machine's.
    fn found(entries: &[(&str, &str)]) -> Found {
        let server = |(name, address): &(&str, &str)| Server {
            name: (if name.is_empty() { address } else { name }).to_string(),
            address: address.parse().unwrap(),
            site: Some(format!("site-{name}")),
        };
        Found { servers: entries.iter().map(server).collect(), unknown: Vec::new() }
    }

    fn addresses(found: &Found) -> Vec<String> {
        found.servers.iter().map(|it| it.address.to_string()).collect()
    }

    #[test]
    fn a_loopback_node_is_refused_only_beside_another_machine() {
        let check = |own: &str, entries: &[(&str, &str)]| {
            check_own_address(own.parse().unwrap(), &found(entries).servers).map(|it| it.to_string())
        };
        let list = [("n1:4410", "127.0.1.1:4410"), ("n2:4410", "203.0.113.2:4410")];
        let text = check("127.0.1.1:4410", &list).unwrap();
        assert!(
            text.contains("127.0.1.1:4410 is loopback") && text.contains("n1:4410 resolves to it"),
            "{text}"
        );
        assert!(check("127.0.0.1:4410", &list).unwrap().contains("the seed n2:4410"));
        assert_eq!(check("203.0.113.1:4410", &list), None);
        assert_eq!(check("127.0.1.1:4410", &[list[0], ("", "127.0.0.9:1"), ("", "0.0.0.0:2")]), None);
    }

    #[test]
    fn advertising_a_real_address_does_not_hide_a_loopback_socket() {
        let [loopback, real] = ["127.0.1.1:4410", "203.0.113.1:4410"].map(|it| it.parse().unwrap());
        assert!(check_listen_address(loopback, real).unwrap().contains("127.0.1.1:4410"));
        assert_eq!(check_listen_address(loopback, loopback).or(check_listen_address(real, real)), None);
    }

    #[test]
    fn loopback_seeds_are_skipped_only_beside_another_machine() {
        let own = "203.0.113.1:4410".parse().unwrap();
        let local = [("n1:4410", "127.0.1.1:4410"), ("", "127.0.0.1:4411"), ("", "203.0.113.1:4412")];
        let mut list = found(&local);
        assert!(skip_seeds(own, &mut list).is_empty() && list.servers.len() == 3);

        let mut list = found(&[&local[..], &[("n2:4410", "203.0.113.2:4410")]].concat());
        let warnings = skip_seeds(own, &mut list);
        assert!(
            warnings.len() == 2 && warnings[0].contains("n1:4410 resolves to 127.0.1.1:4410"),
            "{warnings:?}"
        );
        assert_eq!(addresses(&list), ["203.0.113.1:4412", "203.0.113.2:4410", "203.0.113.1:4410"]);
        assert_eq!(list.servers[2].site.as_deref(), Some("site-n1:4410"));
    }

    #[test]
    fn the_own_name_is_no_seed_while_the_others_do_not_resolve() {
        let mut list = found(&[("n1:4410", "127.0.1.1:4410"), ("", "127.0.0.1:4411")]);
        list.unknown = servers::find_in_file_for("s", "n2.invalid:4410", Family::V4).unwrap().unknown;
        assert_eq!(skip_seeds("203.0.113.1:4410".parse().unwrap(), &mut list).len(), 1);
        assert_eq!(addresses(&list), ["127.0.0.1:4411", "203.0.113.1:4410"]);
    }
}
