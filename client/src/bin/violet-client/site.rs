//! Finds the servers of the site where a command runs. Most commands end before the library could measure distances.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use violet_client::{Client, Server};

use crate::report::{Failure, Report};

/// The environment variable of `--site`.
pub const VARIABLE: &str = "VIOLET_SITE";
/// How many servers of each site are probed; more than one, because one may be down.
const PROBES_PER_SITE: usize = 2;

/// The servers of the site that the user has named, if any.
pub fn named(
    name: Option<&str>,
    servers: &[Server],
    report: &mut Report,
) -> Result<Option<Vec<SocketAddr>>, Failure> {
    let Some(name) = name.filter(|name| !name.is_empty()) else { return Ok(None) };
    let sites = Vec::from_iter(sites(servers.iter()));
    if sites.contains(&name) {
        return Ok(Some(addresses(servers, name).collect()));
    }
    let known = match sites.is_empty() {
        true => "no sites; use a file with lines of HOST:PORT SITE".to_owned(),
        false => sites.join(", "),
    };
    let problem = format!("unknown site \"{name}\"; the server list has {known}");
    // The variable may be set for a node on this host, whose site need not be listed.
    if std::env::var_os(VARIABLE).is_none_or(|value| value != name) {
        return Err(Failure::Usage(problem));
    }
    if !sites.is_empty() {
        report.hint(&format!("ignoring {VARIABLE}: {problem}"));
    }
    Ok(None)
}

/// The servers of the sites that answer a probe first; none if all sites are equally near.
pub fn nearest(client: &mut Client, servers: &[Server]) -> Vec<SocketAddr> {
    let all = sites(servers.iter());
    if all.len() < 2 || servers.iter().all(|server| server.address.ip().is_loopback()) {
        return Vec::new();
    }
    let probed = all.iter().flat_map(|site| addresses(servers, site).take(PROBES_PER_SITE));
    let first = client.nearest_of(&Vec::from_iter(probed));
    let near = sites(servers.iter().filter(|server| first.contains(&server.address)));
    if near == all { Vec::new() } else { near.iter().flat_map(|site| addresses(servers, site)).collect() }
}

fn sites<'a>(servers: impl Iterator<Item = &'a Server>) -> BTreeSet<&'a str> {
    servers.filter_map(|server| server.site.as_deref()).collect()
}

fn addresses(servers: &[Server], site: &str) -> impl Iterator<Item = SocketAddr> {
    servers.iter().filter(move |server| server.site.as_deref() == Some(site)).map(|server| server.address)
}
