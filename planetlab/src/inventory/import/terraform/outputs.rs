//! Imports hosts from `terraform output -json`. Outputs have no resource types, so each address is taken for a host.

use super::super::Machine;
use super::attributes::{ADDRESSES, OWN_ADDRESSES, address_of, addresses, is_private, machine};
use crate::inventory::Host;
use serde_json::Value;

/// Accepts a map of outputs, or the bare value that Terraform prints when one output is named.
pub fn machines(value: &Value, notes: &mut Vec<String>) -> Vec<Machine> {
    let outputs = value.pointer("/values/outputs").or_else(|| value.get("outputs")).unwrap_or(value);
    let mut found = Vec::new();
    match outputs.as_object() {
        Some(outputs) if outputs.values().all(|output| output.get("value").is_some()) => {
            outputs.iter().for_each(|(name, output)| in_output(name, &output["value"], &mut found));
        }
        _ => in_output("node", outputs, &mut found),
    }
    // If there are public addresses, the private ones probably belong to the same machines, or to no host.
    let is_outside = |machine: &Machine| {
        machine.as_ref().is_ok_and(|host| host.node_address.is_some_and(|address| !is_private(&address)))
    };
    if found.iter().any(is_outside) {
        let inside = found.extract_if(.., |machine| machine.is_ok() && !is_outside(machine));
        let inside: Vec<String> = inside.flatten().map(|host| host.host).collect();
        if !inside.is_empty() {
            notes.push(format!(
                "skipped private addresses because others are available: {}",
                inside.join(", ")
            ));
        }
    }
    if !found.is_empty() {
        notes.push(
            "treating each address as a host; use 'terraform show -json' for exact resource types".into(),
        );
    }
    found
}

fn in_output(name: &str, value: &Value, found: &mut Vec<Machine>) {
    match value {
        Value::String(text) => found.extend(address_of(text).map(|address| {
            let mut host = Host::new(name, &address.to_string());
            host.node_address = Some(address);
            Ok(host)
        })),
        Value::Array(values) => {
            values
                .iter()
                .enumerate()
                .for_each(|(at, value)| in_output(&format!("{name}-{at}"), value, found));
        }
        Value::Object(object) => {
            if addresses(value, &ADDRESSES).chain(addresses(value, &OWN_ADDRESSES)).next().is_some() {
                found.push(machine("", name, value, None));
            } else {
                object.iter().for_each(|(name, value)| in_output(name, value, found));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}
