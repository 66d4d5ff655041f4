//! Imports a plain list with one `[user@]host[:port]` per line, such as a slice's nodes or the course's `servers.txt`.
//!
//! As in Violet's server lists, the port is the node's, a site may follow it, and `#` starts a comment.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Context, Result};

use super::{Machine, is_nothing};
use crate::inventory::Host;

/// The words of first lines that name a column, in lowercase and singular.
const HEADER_WORDS: [&str; 9] =
    ["host", "hostname", "name", "node", "server", "machine", "address", "ip", "fqdn"];
/// An invalid line is quoted up to this length.
const QUOTED_CHARS_MAX: usize = 80;

/// Parses the hosts of a list. Skipped lines are reported in `notes`.
pub fn machines(text: &str, notes: &mut Vec<String>) -> Result<Vec<Machine>> {
    let (mut machines, mut hosts, mut nodes) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    let mut header = None;
    for (number, line) in (1..).zip(text.replace("\r\n", "\n").split(['\n', '\r'])) {
        // Spreadsheets add quotes and empty cells.
        let is_padding = |c: char| c.is_whitespace() || "\",;\u{feff}".contains(c);
        let line = line.split('#').next().unwrap_or_default().trim_matches(is_padding);
        if line.is_empty() {
            continue;
        }
        if is_nothing(line) {
            notes.push(format!("line {number}: ignored '{line}', which is no address"));
            continue;
        }
        // Lists that were joined repeat their header.
        if (machines.is_empty() && is_header(line)) || header == Some(line.to_owned()) {
            header = Some(line.to_owned());
            notes.push(format!("line {number}: ignored the header '{line}'"));
            continue;
        }
        let mut host = host(line, notes).with_context(|| {
            format!("line {number}: '{line:.QUOTED_CHARS_MAX$}' is not [user@]host[:port]; for other formats, see --from")
        })?;
        if !nodes.insert((host.host.to_lowercase(), host.node_port)) {
            notes.push(format!("line {number}: ignored a duplicate of {}", host.host));
            continue;
        }
        if !hosts.insert(host.host.to_lowercase()) {
            // A further node on one machine needs its own directory.
            host.name = format!("{}-{}", host.name, host.node_port);
            host.dir = format!("{}-{}", host.dir, host.node_port);
        }
        machines.push(Ok(host));
    }
    Ok(machines)
}

/// Whether a line names a column, as `Servers` and `ip_address` do. A hyphen joins the words of a host's name instead.
fn is_header(line: &str) -> bool {
    line.to_lowercase().split([' ', '_']).all(|word| {
        HEADER_WORDS.iter().any(|known| matches!(word.strip_prefix(known), Some("" | "s" | "es")))
    })
}

fn host(line: &str, notes: &mut Vec<String>) -> Option<Host> {
    let (login, site) =
        line.split_once(char::is_whitespace).map_or((line, None), |(login, site)| (login, Some(site.trim())));
    let (user, address) =
        login.split_once('@').map_or((None, login), |(user, address)| (Some(user), address));
    let (address, port) = match address.rsplit_once(':') {
        Some((host, port)) if ip(address).is_none() => {
            (host, Some(port.parse::<std::num::NonZeroU16>().ok()?))
        }
        _ => (address, None),
    };
    let is_dns_name = is_name(address) && address.contains(|c: char| c.is_ascii_alphabetic());
    let address = ip(address).map(|ip| ip.to_string()).or_else(|| is_dns_name.then(|| address.to_owned()))?;
    // Without a port, a second word could as well be another host.
    if !user.is_none_or(is_name) || !site.is_none_or(|site| port.is_some() && is_name(site)) {
        return None;
    }
    let mut host = Host {
        user: user.map(str::to_owned),
        site: site.map(str::to_owned),
        ..Host::new(&address, &address)
    };
    if let Some(port) = port {
        notes.push(
            "ports were read as node_port; if they are for SSH, rename that key to ssh_port".to_owned(),
        );
        host.node_port = port.get();
    }
    Some(host)
}

fn ip(text: &str) -> Option<IpAddr> {
    text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text).parse().ok()
}

fn is_name(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_node_is_imported_once_with_its_own_directory() {
        let text =
            "Host\r\n# slice\n\n me@a.example # first\rA.example\na.example:5000 fra\n::1\n\"[::2]:7\",";
        let mut notes = Vec::new();
        let line = |it: Host| format!("{:?} {} {} {:?} {}", it.user, it.host, it.node_port, it.site, it.dir);
        let hosts: Vec<String> =
            machines(text, &mut notes).unwrap().into_iter().flatten().map(line).collect();
        let expected = [
            r#"Some("me") a.example 4410 None violet"#,
            r#"None a.example 5000 Some("fra") violet-5000"#,
            "None ::1 4410 None violet",
            "None ::2 7 None violet",
        ];
        assert_eq!(hosts, expected);
        assert_eq!(
            notes[..2],
            ["line 1: ignored the header 'Host'", "line 5: ignored a duplicate of A.example"]
        );
    }

    #[test]
    fn column_names_are_no_hosts() {
        assert!(["Server", "Hostnames", "Machines", "ip_address", "IP addresses"].into_iter().all(is_header));
        assert!(!["server1", "name-server", "node.example"].into_iter().any(is_header));
    }

    #[test]
    fn anything_else_is_refused_with_its_line() {
        for line in
            ["a b", "a,b", "a:1 b:2", "a:0", "a:65536", "-v", "@a", "[web]", "10.0.0.256", &"{".repeat(999)]
        {
            let error = machines(&format!("good\n{line}"), &mut Vec::new()).unwrap_err().to_string();
            assert!(error.starts_with("line 2: '") && error.len() < 200, "{error}");
        }
    }
}
