//! Reads the host's NAT rules, to find the published ports that they translate.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use nix::ifaddrs::getifaddrs;
use overlay_api::model::{Protocol, Publish};
use overlay_core::datapath::firewall::{Dnat, Family, Table, nftables, node_ports};

use super::iptables::{self, Backend, Listing};
use super::nftables::FAMILIES;
use super::{legacy, nft};

/// Returns a translated port of each published range that has one, with the chain that names it. Blocks.
///
/// # Errors
/// The rules or the host's addresses cannot be read.
pub fn translated_ports(publish: &[Publish]) -> Result<Vec<(Protocol, u16, String)>> {
    if publish.is_empty() {
        return Ok(Vec::new());
    }
    let own = host_addresses()?;
    let addresses = own.iter().copied().chain(publish.iter().filter_map(|port| port.address())).collect();
    let dnats = read(&addresses)?;
    let conflict = |publish: &Publish| {
        let is_published_on =
            |address| publish.address().map_or(own.contains(address), |only| only == *address);
        let mut relevant = dnats.iter().filter(|(address, _)| is_published_on(address));
        relevant.find_map(|(_, dnat)| Some((publish.protocol(), dnat.conflict(publish)?, dnat.chain.clone())))
    };
    Ok(publish.iter().filter_map(conflict).collect())
}

fn read(addresses: &BTreeSet<IpAddr>) -> Result<Vec<(IpAddr, Dnat)>> {
    let mut outline = nftables::parse(&nft::chains_json()?)?;
    outline.retain(|_, listed| listed.table.has_dnat_hook());
    let mut found = Vec::new();
    for (family_name, family) in FAMILIES {
        let (mut tables, mut of_kube_proxy, mut native) = (Vec::new(), Vec::new(), Vec::new());
        if family.is_some_and(|family| !legacy::existing(family, &["nat"]).is_empty()) {
            tables.extend(nat_table(Backend::Legacy, family)?);
        }
        for (name, listed) in outline.iter().filter(|(name, _)| name.family == family_name) {
            if name.name == "kube-proxy" {
                of_kube_proxy = node_ports(&nft::map_json(family_name, &name.name, "service-nodeports")?);
            } else if name.name == "nat"
                && listed.table.has_chain("PREROUTING")
                && let Some(table) = nat_table(Backend::Nftables, family)?
            {
                tables.push(table);
            } else {
                native.push(name);
            }
        }
        if !native.is_empty() {
            let mut ruleset = nftables::parse(&nft::ruleset_json(family_name)?)?;
            tables.extend(native.into_iter().filter_map(|name| Some(ruleset.remove(name)?.table)));
        }
        let is_of_family =
            |address: &&IpAddr| family.is_none_or(|family| (family == Family::V4) == address.is_ipv4());
        for address in addresses.iter().filter(is_of_family) {
            let dnats = tables.iter().flat_map(|table| table.dnats(*address)).chain(of_kube_proxy.clone());
            found.extend(dnats.map(|dnat| (*address, dnat)));
        }
    }
    Ok(found)
}

/// Reads the table `nat`, if iptables can show it.
fn nat_table(backend: Backend, family: Option<Family>) -> Result<Option<Table>> {
    match family.map(|family| iptables::read(backend, family, "nat", "")).transpose()? {
        Some(Listing::Read(_, table)) if table.has_dnat_hook() => Ok(Some(table)),
        _ => Ok(None),
    }
}

/// Returns the addresses at which clients can reach the host.
fn host_addresses() -> Result<BTreeSet<IpAddr>> {
    let addresses = getifaddrs()?.filter_map(|interface| {
        let address = interface.address?;
        let ipv6 =
            address.as_sockaddr_in6().map(|socket| socket.ip()).filter(|ip| !ip.is_unicast_link_local());
        ipv6.map(IpAddr::V6).or_else(|| Some(address.as_sockaddr_in()?.ip().into()))
    });
    Ok(addresses.filter(|address| !address.is_loopback()).collect())
}
