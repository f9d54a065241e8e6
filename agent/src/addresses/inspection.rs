//! Asks nodes whether a new floating address is on their LAN, and whether a machine there has it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use futures_util::future::join_all;
use ipnet::IpNet;
use overlay_api::model::{Announcement, FloatingAddress};
use overlay_api::text::list;
use overlay_api::{ApiError, ErrorCode};
use overlay_core::addresses::{is_candidate, unmet_constraints};
use overlay_core::cluster::intent::Intent;
use overlay_core::cluster::model::Node;
use overlay_core::config::Config;
use overlayd_cluster::peers::table::INSPECT_LAN;
use overlayd_cluster::peers::wire::{LanFinding, LanRequest};
use overlayd_kernel::netlink::Netlink;

use crate::node::state::MemberHandle;

/// How many nodes are asked at once. The others are asked only if none of these is on the LAN.
const AT_ONCE: usize = 16;

/// Returns whether the addresses are on this node's LAN, and whether a machine there uses one.
pub(crate) async fn inspect_lan(ips: &BTreeSet<IpAddr>) -> Result<LanFinding> {
    let netlink = Netlink::open()?;
    let interfaces = netlink.interfaces().await?;
    // The settings could only rename devices that have no address in a LAN.
    let subnets = netlink.subnets(&Config::default()).await?;
    let look = async |ip: &IpAddr| match interfaces.lan_of(*ip, &Config::default()) {
        _ if subnets.iter().any(|net| is_reserved(net, *ip)) => {
            LanFinding::InUse(*ip, "the subnet itself".to_owned())
        }
        _ if interfaces.addresses().contains(ip) => LanFinding::InUse(*ip, "that host itself".to_owned()),
        Some(lan) => Netlink::conflicts_for_own(*ip, lan.device)
            .await
            .map_or(LanFinding::Free, |macs| LanFinding::InUse(*ip, list(&macs, 2))),
        None => LanFinding::NoLan,
    };
    let found = join_all(ips.iter().take(2).map(look)).await;
    Ok(found.into_iter().find(|it| !matches!(it, LanFinding::Free)).unwrap_or(LanFinding::Free))
}

/// Whether `ip` is the subnet's first address or its broadcast address. Those with two addresses have neither (RFC 3021).
fn is_reserved(net: &IpNet, ip: IpAddr) -> bool {
    net.prefix_len() < net.max_prefix_len() - 1
        && (ip == net.network() || ip.is_ipv4() && ip == net.broadcast())
}

/// Checks that a node meets the constraints of an address.
pub(crate) fn check_constraints(intent: &Intent, address: &FloatingAddress) -> Result<(), ApiError> {
    let Some(cause) = unmet_constraints(address, intent) else { return Ok(()) };
    let hint = "correct the constraint, or give a node the label with `overlayctl node update NODE --label-add KEY=VALUE`";
    Err(ApiError::new(ErrorCode::Invalid, cause).hint(hint))
}

/// Checks that a node could announce an address by ARP, and that no machine has it.
pub(crate) async fn check(member: &MemberHandle, address: &FloatingAddress) -> Result<(), ApiError> {
    let intent = member.intent();
    let is_ours = |ip: &&IpAddr| {
        intent.floating.values().any(|it| it.announce == Announcement::Arp && it.ips.contains(ip))
    };
    let ips = BTreeSet::from_iter(address.ips.iter().filter(|ip| !is_ours(ip)).copied());
    if address.announce != Announcement::Arp || ips.is_empty() {
        return Ok(());
    }
    check_constraints(&intent, address)?;
    let candidates =
        Vec::from_iter(intent.nodes.values().filter(|node| is_candidate(address, node)).cloned());
    if is_on_a_lan(member, &candidates, ips.clone()).await? {
        return Ok(());
    }
    let mut strange = Vec::new();
    for &ip in &ips {
        if ips.len() == 1 || !is_on_a_lan(member, &candidates, [ip].into()).await? {
            strange.push(ip);
        }
    }
    let which = if address.constraints.is_empty() { "answers" } else { "meets the constraints and answers" };
    let lacks = if strange.is_empty() {
        format!("NICs in the subnets of both {}", list(&Vec::from_iter(ips), 2))
    } else {
        format!("a NIC in the subnet of {}", list(&strange, 2))
    };
    let error = ApiError::new(ErrorCode::Invalid, format!("no node that {which} has {lacks}"));
    Err(error.hint("choose an address of the nodes' LAN; in a cloud use --announce hook, and behind routers --announce bgp"))
}

/// Whether one of these nodes has NICs in the subnets of all these IP addresses.
///
/// # Errors
/// A machine has one of them.
async fn is_on_a_lan(member: &MemberHandle, nodes: &[Node], ips: BTreeSet<IpAddr>) -> Result<bool, ApiError> {
    let request = LanRequest { ips };
    // A node behind NAT may be at somebody's home, where other machines have the same addresses.
    let (direct, behind_nat): (Vec<_>, Vec<_>) = nodes.iter().cloned().partition(|node| node.nat().is_none());
    for nodes in direct.chunks(AT_ONCE).chain(behind_nat.chunks(AT_ONCE)) {
        let answers = member.peers.ask_each(nodes.to_vec(), INSPECT_LAN, &request).await;
        for (node, answer) in &answers {
            if let Ok(LanFinding::InUse(ip, holder)) = answer {
                let error = ApiError::new(
                    ErrorCode::Conflict,
                    format!("{ip} is in use: on the LAN of {}, {holder} has it", node.hostname),
                );
                return Err(
                    error.hint("choose a free address, or take this one away from that machine first")
                );
            }
        }
        if answers.iter().any(|(_, answer)| matches!(answer, Ok(LanFinding::Free))) {
            return Ok(true);
        }
    }
    Ok(false)
}
