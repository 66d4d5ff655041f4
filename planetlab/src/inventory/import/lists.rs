//! Imports hosts from the JSON node lists of Kubernetes, FABRIC and the emulator.

use super::{Machine, site_in, text_at};
use crate::inventory::{Host, NODE_PORT_DEFAULT};
use serde_json::Value;
use std::collections::BTreeSet;

/// Converts the nodes of `kubectl get nodes -o json`. Items of other kinds are reported in `notes`.
pub fn kubectl(value: &Value, notes: &mut Vec<String>) -> Vec<Machine> {
    let single = std::slice::from_ref(value);
    let items = value.get("items").and_then(Value::as_array).map_or(single, Vec::as_slice);
    let kind_of = |item| text_at(item, &["/kind"]).unwrap_or("Node");
    let (nodes, others): (Vec<&Value>, Vec<&Value>) =
        items.iter().partition(|item| kind_of(item) == "Node" || item.pointer("/status/addresses").is_some());
    let kinds: BTreeSet<&str> = others.iter().map(|item| kind_of(item)).collect();
    notes.extend(kinds.iter().map(|kind| {
        format!("skipped items of kind {kind}; only nodes are imported, from 'kubectl get nodes -o json'")
    }));
    nodes.into_iter().filter_map(kubectl_host).collect()
}

fn kubectl_host(item: &Value) -> Option<Machine> {
    let name = text_at(item, &["/metadata/name"])?;
    let addresses =
        item.pointer("/status/addresses").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let address = |kind: &str| {
        let entry = addresses.iter().find(|entry| text_at(entry, &["/type"]) == Some(kind))?;
        text_at(entry, &["/address"])
    };
    let (outside, inside) = (address("ExternalIP"), address("InternalIP"));
    let Some(reached) = outside.or(inside).or_else(|| address("Hostname")) else {
        return Some(Err(name.to_owned()));
    };
    let mut host = Host::new(name, reached);
    host.node_address = reached.parse().ok();
    host.node_listen = outside.and(inside).and_then(|text| text.parse().ok());
    let label = |name: &str| item.pointer("/metadata/labels")?.get(name)?.as_str().map(str::to_owned);
    host.region = label("topology.kubernetes.io/region");
    host.site = label("topology.kubernetes.io/zone").map(|zone| site_in(host.region.as_deref(), &zone));
    host.provider =
        text_at(item, &["/spec/providerID"]).and_then(|id| id.split(':').next()).map(str::to_owned);
    host.cores = text_at(item, &["/status/capacity/cpu"]).and_then(|text| text.parse().ok());
    host.memory_mib = text_at(item, &["/status/capacity/memory"]).and_then(mib_of_quantity);
    Some(Ok(host))
}

/// Kubernetes' quantities of memory: `16384Ki`, `16Gi`, or bytes.
fn mib_of_quantity(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: u64 = digits.parse().ok()?;
    match &text[digits.len()..] {
        "" => Some(number >> 20),
        "Ki" => Some(number >> 10),
        "Mi" => Some(number),
        "Gi" => Some(number << 10),
        _ => None,
    }
}

/// FABRIC: a list of objects whose keys are the columns of its table; people log in through a bastion.
pub fn fablib(value: &Value) -> Vec<Machine> {
    let nodes = value.as_array().cloned().unwrap_or_default();
    let host = |node: &Value| {
        let text = |keys: &[&str]| text_at(node, keys).map(str::to_owned);
        let name = text(&["/Name", "/name"])?;
        let Some(address) = text(&["/Management IP", "/management_ip"]) else { return Some(Err(name)) };
        let mut host = Host::new(&name, &address);
        host.node_address = address.parse().ok();
        host.user = text(&["/Username", "/username"]);
        host.site = text(&["/Site", "/site"]);
        host.provider = Some("fabric".into());
        let number = |keys: &[&str]| keys.iter().find_map(|key| node.pointer(key)).and_then(number_of);
        host.cores = number(&["/Cores", "/cores"]).and_then(|cores| u32::try_from(cores).ok());
        host.memory_mib = number(&["/RAM", "/ram"]).map(|gib| gib << 10);
        Some(Ok(host))
    };
    nodes.iter().filter_map(host).collect()
}

fn number_of(value: &Value) -> Option<u64> {
    value.as_u64().or_else(|| value.as_str()?.trim().parse().ok())
}

/// Converts the nodes of `emulator.json`. Each namespace is expected to run sshd on port 22.
pub fn emulator(value: &Value) -> Vec<Machine> {
    let nodes = value.get("nodes").and_then(Value::as_array).cloned().unwrap_or_default();
    let host = |node: &Value| {
        let address = text_at(node, &["/address", "/ip"])?;
        let mut host = Host::new(text_at(node, &["/name"])?, address);
        host.node_address = address.parse().ok();
        host.node_port = NODE_PORT_DEFAULT;
        host.site = text_at(node, &["/site"]).map(str::to_owned);
        host.region = text_at(node, &["/area"]).map(str::to_owned);
        host.provider = Some("emulator".into());
        // All nodes share one file system.
        host.dir = format!("violet/{}", host.name);
        Some(Ok(host))
    };
    nodes.iter().filter_map(host).collect()
}
