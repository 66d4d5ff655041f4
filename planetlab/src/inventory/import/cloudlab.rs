//! Hosts from CloudLab's manifest (RSpec): `<node client_id="n1" component_manager_id="urn:publicid:IDN+utah.cloudlab.us+…">`
//! with a `<login hostname="…" port="22" username="…"/>` for each user of the project. Attributes are all that is needed,
//! so no XML library is.

use super::Machine;
use crate::inventory::Host;
use anyhow::{Result, bail};
use std::collections::BTreeMap;

type Attributes = BTreeMap<String, String>;

/// Parses a manifest's hosts, preferring the login of `user`. Hosts with an ambiguous login are reported in `notes`.
pub fn machines(text: &str, user: Option<&str>, notes: &mut Vec<String>) -> Result<Vec<Machine>> {
    if !text.contains("<rspec") && !text.contains(":rspec") {
        bail!("not a manifest: no <rspec> element found");
    }
    let mut nodes: Vec<(Attributes, Vec<Attributes>)> = Vec::new();
    // Skip XML comments.
    let mut parts = text.split("<!--");
    let before = parts.next().into_iter();
    let parts = before.chain(parts.filter_map(|part| Some(part.split_once("-->")?.1)));
    for tag in parts.flat_map(|part| part.split('<').skip(1)) {
        let (element, attributes) = tag.split_once(char::is_whitespace).unwrap_or((tag, ""));
        // Ignore any namespace prefix. The closing tag "/node" does not match.
        match element.rsplit(':').next().unwrap_or(element) {
            "node" => nodes.push((attributes_of(attributes), Vec::new())),
            "login" => {
                if let Some((_, logins)) = nodes.last_mut() {
                    logins.push(attributes_of(attributes));
                }
            }
            _ => {}
        }
    }
    // The nodes with an ambiguous login, keyed by their list of candidate users.
    let mut unclear = BTreeMap::new();
    let machines =
        nodes.iter().filter_map(|(node, logins)| machine(node, logins, user, &mut unclear)).collect();
    notes.extend(unclear.into_iter().map(|(users, names)| {
        format!("{}: user not set: found logins for {users}; choose one with --user", names.join(", "))
    }));
    Ok(machines)
}

/// Converts a `<node>` element to a host. Returns `None` if it has no `client_id`.
fn machine(
    node: &Attributes,
    logins: &[Attributes],
    user: Option<&str>,
    unclear: &mut BTreeMap<String, Vec<String>>,
) -> Option<Machine> {
    let name = node.get("client_id")?;
    let of_user = logins.iter().find(|login| login.get("username").map(String::as_str) == user);
    let Some(login) = of_user.or(logins.first()) else { return Some(Err(name.clone())) };
    let Some(address) = login.get("hostname") else { return Some(Err(name.clone())) };
    let mut host = Host::new(name, address);
    let mut users: Vec<&str> =
        logins.iter().filter_map(|login| Some(login.get("username")?.as_str())).collect();
    users.dedup();
    // The first of several logins may belong to any project member, so it is not a safe default.
    if of_user.is_some() || users.len() < 2 {
        host.user = login.get("username").cloned();
    } else {
        unclear.entry(users.join(", ")).or_default().push(name.clone());
    }
    host.ssh_port = login.get("port").and_then(|port| port.parse().ok()).filter(|port| *port != 22);
    host.site = node.get("component_manager_id").and_then(|urn| urn.split('+').nth(1)).map(str::to_owned);
    host.provider = Some("cloudlab".into());
    Some(Ok(host))
}

/// `name="value"` pairs up to the tag's end, with either quote.
fn attributes_of(text: &str) -> Attributes {
    let mut found = BTreeMap::new();
    let mut rest = text;
    while let Some((name, after)) = rest.split_once('=').filter(|(name, _)| !name.contains('>')) {
        let after = after.trim_start();
        let Some(quote) = after.chars().next().filter(|c| matches!(c, '"' | '\'')) else { break };
        let Some((value, next)) = after[1..].split_once(quote) else { break };
        found.insert(name.trim().to_owned(), value.replace("&amp;", "&"));
        rest = next;
    }
    found
}
