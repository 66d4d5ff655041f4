//! Hosts from Terraform or OpenTofu: `terraform show -json`, a state file, or `terraform output -json`.

mod attributes;
mod outputs;

use super::{Machine, text_at};
use attributes::{addresses, is_private, machine, texts};
use serde_json::Value;
use std::collections::{HashMap, HashSet};
use std::net::IpAddr;

/// The resource types that are machines. A list is needed, because databases and other resources have addresses too.
const MACHINES: [&str; 42] = [
    "alicloud_instance",
    "aws_instance",
    "aws_lightsail_instance",
    "aws_spot_instance_request",
    "azurerm_linux_virtual_machine",
    "azurerm_virtual_machine",
    "azurerm_windows_virtual_machine",
    "civo_instance",
    "cloudscale_server",
    "digitalocean_droplet",
    "equinix_metal_device",
    "exoscale_compute_instance",
    "google_compute_instance",
    "google_compute_instance_from_machine_image",
    "google_compute_instance_from_template",
    "hcloud_server",
    "huaweicloud_compute_instance",
    "ibm_compute_vm_instance",
    "ibm_is_instance",
    "incus_instance",
    "ionoscloud_server",
    "libvirt_domain",
    "linode_instance",
    "lxd_instance",
    "nutanix_virtual_machine",
    "oci_core_instance",
    "openstack_compute_instance_v2",
    "opentelekomcloud_compute_instance_v2",
    "outscale_vm",
    "ovh_cloud_project_instance",
    "packet_device",
    "proxmox_virtual_environment_vm",
    "proxmox_vm_qemu",
    "scaleway_baremetal_server",
    "scaleway_instance_server",
    "stackit_server",
    "tencentcloud_instance",
    "upcloud_server",
    "vsphere_virtual_machine",
    "vultr_bare_metal_server",
    "vultr_instance",
    "yandex_compute_instance",
];
/// The attributes by which a floating IP refers to its machine.
const OWNERS: [&str; 5] = ["instance", "instance_id", "network_interface", "port_id", "fixed_ip"];
/// The attributes of a machine that the values of [`OWNERS`] are matched against.
const IDENTITIES: [&str; 6] = [
    "id",
    "spot_instance_id",
    "primary_network_interface_id",
    "network/port",
    "network/fixed_ip_v4",
    "access_ip_v4",
];

/// A resource, or one of several that `count` or `for_each` made.
struct Resource<'a> {
    kind: &'a str,
    /// The resource's type and name in the configuration, such as `aws_instance.node`.
    label: String,
    /// Name and index, for a machine that has no name of its own.
    name: String,
    /// True for a managed resource, false for a data source.
    is_made: bool,
    attributes: &'a Value,
}

/// The machines that Terraform manages. Skipped resources that might be hosts are reported in `notes`.
pub fn machines(value: &Value, notes: &mut Vec<String>) -> Vec<Machine> {
    // In a plan, use only the prior state, because planned resources have no address yet.
    let value = value.get("prior_state").unwrap_or(value);
    let mut resources = Vec::new();
    collect(value, &mut resources);
    if resources.is_empty() {
        return distinct(outputs::machines(value, notes), notes);
    }
    let (machines, others): (Vec<_>, Vec<_>) =
        resources.iter().partition(|resource| MACHINES.contains(&resource.kind));
    let floating: HashMap<&str, IpAddr> = others.iter().flat_map(|other| floating(other)).collect();
    let (made, looked_up): (Vec<_>, Vec<_>) = machines.into_iter().partition(|machine| machine.is_made);
    let machines = made.iter().map(|resource| {
        let identities = IDENTITIES.iter().flat_map(|path| texts(resource.attributes, path));
        let floating = identities.filter_map(|identity| floating.get(identity)).next();
        machine(resource.kind, &resource.name, resource.attributes, floating.copied())
    });
    let machines = distinct(machines.collect(), notes);
    // A machine's address is often a resource of its own, which needs no warning.
    let mut known: HashSet<IpAddr> =
        made.iter().flat_map(|machine| all_addresses(machine.attributes)).collect();
    known.extend(machines.iter().flatten().filter_map(|host| host.node_address));
    let may_be_missed = |resource: &&Resource| {
        ["instance", "machine", "server"].iter().any(|word| resource.kind.contains(word))
            || all_addresses(resource.attributes).iter().any(|address| !known.contains(address))
    };
    let others = others.into_iter().filter(|other| other.is_made);
    let looked_up = looked_up.into_iter();
    for (labels, why) in [
        (labels(looked_up.filter(may_be_missed)), "they are Terraform data sources"),
        (labels(others.filter(may_be_missed)), "they are not of a known machine type"),
    ] {
        if !labels.is_empty() {
            notes.push(format!("skipped because {why}: {labels}"));
        }
    }
    machines
}

fn labels<'a>(resources: impl Iterator<Item = &'a Resource<'a>>) -> String {
    let mut labels: Vec<&str> = resources.map(|resource| resource.label.as_str()).collect();
    labels.dedup();
    labels.join(", ")
}

/// `terraform show -json` (values.root_module) and a state file (resources[].instances[]) are trees in which a resource has
/// a type and attributes; so the whole tree is walked.
fn collect<'a>(value: &'a Value, found: &mut Vec<Resource<'a>>) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| collect(value, found)),
        Value::Object(object) => {
            let is_resource = object.contains_key("values") || object.contains_key("instances");
            let Some(kind) = text_at(value, &["/type"]).filter(|_| is_resource) else {
                return object.values().for_each(|value| collect(value, found));
            };
            let name = text_at(value, &["/name"]).unwrap_or(kind);
            let is_made = text_at(value, &["/mode"]) != Some("data");
            let single = std::slice::from_ref(value);
            let instances = object.get("instances").and_then(Value::as_array).map_or(single, Vec::as_slice);
            for instance in instances {
                // Skip deposed instances, which have been replaced and await destruction.
                let is_old = ["deposed", "deposed_key"].iter().any(|key| instance.get(key).is_some());
                let attributes = instance.get("attributes").or_else(|| instance.get("values"));
                let Some(attributes) = attributes.filter(|_| !is_old) else { continue };
                let name = match instance.get("index_key").or_else(|| instance.get("index")) {
                    Some(Value::String(text)) => format!("{name}-{text}"),
                    Some(Value::Number(number)) => format!("{name}-{number}"),
                    _ => name.to_owned(),
                };
                let label = format!("{kind}.{}", text_at(value, &["/name"]).unwrap_or("?"));
                found.push(Resource { kind, label, name, is_made, attributes });
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

fn all_addresses(value: &Value) -> Vec<IpAddr> {
    match value {
        Value::String(text) => text.parse().into_iter().collect(),
        Value::Array(values) => values.iter().flat_map(all_addresses).collect(),
        Value::Object(object) => object.values().flat_map(all_addresses).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

/// If `resource` is a floating IP, pairs each of its references to a machine with its address.
fn floating<'a>(resource: &Resource<'a>) -> Vec<(&'a str, IpAddr)> {
    let is_floating = ["eip", "floatingip"].iter().any(|word| resource.kind.contains(word));
    let address = addresses(resource.attributes, &["public_ip", "floating_ip", "address"]).next();
    let Some(address) = address.filter(|_| is_floating) else { return Vec::new() };
    let owners = OWNERS.iter().flat_map(|path| texts(resource.attributes, path));
    owners.map(|owner| (owner, address)).collect()
}

/// Drops hosts with a duplicate address, such as a spot request and its instance. Also notes hosts that have only a
/// private address.
fn distinct(machines: Vec<Machine>, notes: &mut Vec<String>) -> Vec<Machine> {
    let mut names: HashMap<String, String> = HashMap::new();
    let is_new = |machine: &Machine| {
        let Ok(host) = machine else { return true };
        let other = names.insert(host.host.clone(), host.name.clone());
        if let Some(other) = &other {
            notes.push(format!("{}: skipped: {} is also the address of {other}", host.name, host.host));
        }
        other.is_none()
    };
    let machines: Vec<Machine> = machines.into_iter().filter(is_new).collect();
    let private = machines.iter().flatten().filter(|host| host.node_address.as_ref().is_some_and(is_private));
    let private: Vec<&str> = private.map(|host| host.name.as_str()).collect();
    if !private.is_empty() {
        notes.push(format!(
            "only private addresses found, reachable only from their own network: {}",
            private.join(", ")
        ));
    }
    machines
}
