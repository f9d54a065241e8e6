//! Searches the members' kernels for what was removed: devices, addresses, routes, rules, the firewall, and the BPF maps.
//!
//! It knows the maps only by their names, as `ebpf/README.md` has them, and searches their bytes for addresses.

use std::net::{IpAddr, Ipv4Addr};
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_harness::{Node, command, pinned_maps};
use serde_json::Value;

use super::{Broken, report};
use crate::model::{Addresses, Family, Floating, Host, Model, NetworkName, ServiceName};
use crate::site::{BRIDGE_PORT, Site};

/// The hash maps that the agent fills with the addresses of endpoints, services and floating IPs.
const MAPS_WITH_ADDRESSES: [&str; 4] = ["ENDPOINTS", "NEIGHBOURS", "VIPS", "FLOATING"];

/// Checks all members of this release. An upgrade does not promise that the last release cleans up.
pub(super) fn check(site: &Site<'_>, model: &Model) -> Result<()> {
    let mut faults = Vec::new();
    for host in model.members().filter(|host| model.older_node != Some(*host)) {
        let node = site.node(host);
        let found = in_host(node, model, host)?.into_iter().chain(in_maps(node, model, host)?);
        faults.extend(found.map(|fault| format!("{host} {fault}")));
    }
    report(Broken::Leftover, faults)
}

fn in_host(node: &Node, model: &Model, host: Host) -> Result<Vec<String>> {
    let config = model.config();
    let script = "ip -oneline address; ip route show table all; ip -4 rule; ip -6 rule; ip neighbour show proxy; nft list ruleset";
    let state = node.netns().output(Command::new("sh").args(["-ec", script]))?;
    let mut traces = Vec::new();
    for network in NetworkName::ALL.into_iter().filter(|network| !config.networks.contains_key(network)) {
        traces.extend(network.addresses(0).texts().map(|subnet| subnet.trim_end_matches('0').to_owned()));
    }
    for address in Floating::ALL.into_iter().filter(|address| !config.addresses.contains_key(address)) {
        traces.extend(address.addresses().texts());
    }
    let lines = state.lines().filter(|line| traces.iter().any(|trace| line.contains(trace)));
    let mut faults: Vec<_> = lines.map(|line| format!("has `{}`", line.trim())).collect();
    let veths = node.netns().ip("-oneline link show type veth")?;
    let is_own =
        |line: &str| ["eth0", BRIDGE_PORT].iter().any(|device| line.contains(&format!(" {device}@")));
    let to_containers = veths.lines().filter(|line| line.contains("link-netns") && !is_own(line)).count();
    let containers = model.present().filter(|container| container.host == host).count();
    if to_containers != containers {
        faults.push(format!("has {to_containers} devices for {containers} containers"));
    }
    Ok(faults)
}

fn in_maps(node: &Node, model: &Model, host: Host) -> Result<Vec<String>> {
    let config = model.config();
    let mut faults = Vec::new();
    let gone = removed_addresses(model);
    for map in MAPS_WITH_ADDRESSES {
        let entries = dump(node, map)?;
        let is_in_map = |address: &&Ipv4Addr| {
            entries.iter().any(|entry| entry.windows(4).any(|bytes| bytes == address.octets()))
        };
        faults.extend(gone.iter().filter(is_in_map).map(|address| format!("has {address} in {map}")));
    }
    let services = || config.services.values();
    let has_endpoints =
        model.present().any(|it| it.host == host) || config.exposed.keys().any(|(at, _)| *at == host);
    let needs = [
        ("CLASSES", !config.policies.is_empty() || has_endpoints),
        ("CLIENTS", services().any(|service| service.is_private)),
        (
            "LOCAL_BACKENDS",
            model.present().any(|it| it.service.is_some_and(|name| config.services.contains_key(&name))),
        ),
        ("BANS", !config.bans.is_empty()),
        ("EXITS", !config.addresses.is_empty()),
        ("RULES", !config.policies.is_empty()),
        ("NETWORKS", has_endpoints || !config.services.is_empty() || !config.addresses.is_empty()),
    ];
    for (map, is_needed) in needs {
        if !is_needed && !dump(node, map)?.is_empty() {
            faults.push(format!("has entries in {map}"));
        }
    }
    Ok(faults)
}

/// The IPv4 addresses of the storm that nothing has now. The model does not know those of exposures.
fn removed_addresses(model: &Model) -> Vec<Ipv4Addr> {
    let config = model.config();
    let mut removed: Vec<Addresses> = Vec::new();
    removed.extend(
        Floating::ALL.into_iter().filter(|it| !config.addresses.contains_key(it)).map(Floating::addresses),
    );
    for network in NetworkName::ALL {
        let is_in_network =
            |name: &ServiceName| config.services.get(name).is_some_and(|it| it.network == network);
        removed.extend(
            ServiceName::ALL.iter().filter(|name| !is_in_network(name)).map(|name| name.vip(network)),
        );
        if config.exposed.keys().all(|(_, exposed)| *exposed != network) {
            let is_used = |addresses: &Addresses| {
                let mut users = model.present().filter(|container| model.is_member(container.host));
                users.any(|container| container.addresses.get(Family::V4) == addresses.get(Family::V4))
            };
            removed.extend((20..=u8::MAX).map(|number| network.addresses(number)).filter(|it| !is_used(it)));
        }
    }
    let ipv4 = |addresses: Addresses| {
        if let IpAddr::V4(address) = addresses.get(Family::V4) { Some(address) } else { None }
    };
    removed.into_iter().filter_map(ipv4).collect()
}

/// The entries of a pinned map, each as the bytes of its key and its value.
fn dump(node: &Node, map: &str) -> Result<Vec<Vec<u8>>> {
    let pin = pinned_maps(&node.bpf_dir()).join(map);
    let entries: Vec<Value> = serde_json::from_str(&command::output(
        Command::new("bpftool").args(["--json", "map", "dump", "pinned"]).arg(pin),
    )?)?;
    let byte = |byte: &Value| u8::from_str_radix(byte.as_str()?.trim_start_matches("0x"), 16).ok();
    let bytes = |entry: &Value| {
        entry["key"]
            .as_array()?
            .iter()
            .chain(entry["value"].as_array()?)
            .map(byte)
            .collect::<Option<Vec<_>>>()
    };
    entries.iter().map(|entry| bytes(entry).with_context(|| format!("bpftool has printed {entry}"))).collect()
}
