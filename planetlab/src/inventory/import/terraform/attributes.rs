//! Extracts a host from a Terraform resource's attributes, whose names differ between providers.

use super::super::{Machine, site_in, text_at};
use crate::inventory::Host;
use serde_json::Value;
use std::net::IpAddr;

/// Attributes under which providers keep the addresses at which a machine is reached, best first.
pub const ADDRESSES: [&str; 24] = [
    "public_ip",
    "public_ip_address",
    "public_ip_addresses",
    "public_ips/address",
    "ipv4_address",
    "network_interface/access_config/nat_ip",
    "network_interface/nat_ip_address",
    "access_public_ipv4",
    "access_ip_v4",
    "main_ip",
    "ip_address",
    "default_ip_address",
    "default_ipv4_address",
    "ipv4_addresses",
    "network_interface/ip_address",
    "network_interface/addresses",
    "network/fixed_ip_v4",
    "address",
    "ip",
    "ipv6_address",
    "ipv6_addresses",
    "access_ip_v6",
    "network_interface/ipv6_access_config/external_ipv6",
    "network/fixed_ip_v6",
];
/// The attributes that hold a machine's private address behind NAT.
pub const OWN_ADDRESSES: [&str; 3] = ["private_ip", "private_ip_address", "network/fixed_ip_v4"];

/// All non-empty strings at a '/'-separated key path. Arrays on the path are flattened.
pub fn texts<'a>(value: &'a Value, path: &str) -> Vec<&'a str> {
    let (key, rest) = path.split_once('/').unwrap_or((path, ""));
    match value {
        Value::Array(values) => values.iter().flat_map(|value| texts(value, path)).collect(),
        Value::String(text) if path.is_empty() && !text.is_empty() => vec![text],
        Value::Object(object) if !path.is_empty() => {
            object.get(key).map_or_else(Vec::new, |value| texts(value, rest))
        }
        _ => Vec::new(),
    }
}

/// Parses a host address, also written as `[2001:db8::1]` or `2001:db8::1/128`. Rejects network prefixes, loopback and
/// the unspecified address.
pub fn address_of(text: &str) -> Option<IpAddr> {
    let text = text.trim_end_matches("/32").trim_end_matches("/128").trim_matches(['[', ']']);
    text.parse().ok().filter(|address: &IpAddr| !address.is_loopback() && !address.is_unspecified())
}

pub fn addresses<'a>(attributes: &'a Value, paths: &'a [&str]) -> impl Iterator<Item = IpAddr> + 'a {
    paths.iter().flat_map(|path| texts(attributes, path)).filter_map(address_of)
}

/// Whether an address is private, link-local or in the carrier-grade NAT range.
pub fn is_private(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => {
            let [first, second, ..] = address.octets();
            address.is_private() || address.is_link_local() || first == 100 && second & 0xc0 == 64
        }
        IpAddr::V6(address) => address.is_unique_local() || address.is_unicast_link_local(),
    }
}

/// The private address to which NAT maps `address`, or `None` if there is no such mapping.
fn translated_to(attributes: &Value, address: IpAddr) -> Option<IpAddr> {
    let interfaces = attributes.get("network_interface").and_then(Value::as_array);
    let has_it = |interface: &&Value| {
        addresses(interface, &["access_config/nat_ip", "nat_ip_address"]).any(|other| other == address)
    };
    let own: Vec<IpAddr> = match interfaces.and_then(|interfaces| interfaces.iter().find(has_it)) {
        Some(interface) => addresses(interface, &["network_ip", "ip_address"]).collect(),
        None => addresses(attributes, &OWN_ADDRESSES).collect(),
    };
    let is_same_kind = |own: &IpAddr| own.is_ipv4() == address.is_ipv4();
    own.iter().copied().find(is_same_kind).filter(|_| !own.contains(&address))
}

/// Converts a resource's attributes to a host. `name` is the fallback name, and `floating` an attached floating IP.
pub fn machine(kind: &str, name: &str, attributes: &Value, floating: Option<IpAddr>) -> Machine {
    let name =
        text_at(attributes, &["/tags/Name", "/hostname", "/name", "/label", "/display_name"]).unwrap_or(name);
    let known: Vec<IpAddr> = floating.into_iter().chain(addresses(attributes, &ADDRESSES)).collect();
    let outside = known.iter().find(|address| !is_private(address));
    let Some(&address) = outside.or(known.first()) else { return Err(name.to_owned()) };
    let mut host = Host::new(name, &address.to_string());
    host.node_address = Some(address);
    // Linode assigns both addresses directly to the machine, without NAT.
    if kind != "linode_instance" {
        host.node_listen = translated_to(attributes, address);
    }
    let first = |paths: &[&str]| paths.iter().flat_map(|path| texts(attributes, path)).next();
    let zone = first(&["availability_zone", "zone", "zones", "availability_domain"]);
    let region = first(&["region", "location", "metro", "datacenter"]);
    host.site = zone.map(|zone| site_in(region, zone)).or_else(|| region.map(str::to_owned));
    host.region = region.map(str::to_owned).or_else(|| zone.map(region_of_zone));
    host.provider = kind.split('_').next().filter(|provider| !provider.is_empty()).map(str::to_owned);
    host.cores = attributes
        .get("vcpus")
        .or_else(|| attributes.get("cpu_core_count"))
        .and_then(Value::as_u64)
        .and_then(|n| u32::try_from(n).ok());
    Ok(host)
}

/// `eu-central-1a` lies in `eu-central-1`, `europe-west3-c` in `europe-west3`.
fn region_of_zone(zone: &str) -> String {
    let letterless = zone.trim_end_matches(|c: char| c.is_ascii_lowercase());
    let is_zone = letterless.len() + 1 == zone.len();
    if is_zone { letterless.trim_end_matches('-').to_owned() } else { zone.to_owned() }
}
