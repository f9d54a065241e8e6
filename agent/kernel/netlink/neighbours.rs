//! Finds out who answers for an address on the host's links: whether a router does, whether more than one machine does, and
//! whether it is the one in a permanent entry.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::Result;
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::net::if_::if_indextoname;
use overlay_api::model::{MacAddr, NodeId};
use overlay_core::diagnosis::doctor::{DeadEnd, PermanentNeighbour};
use tokio::task::spawn_blocking;

use super::Netlink;
use super::exchange::Exchange;
use super::far_end::preferred_source;
use crate::solicitation::{PAUSE, Solicitation, own_macs};

/// The pause between the questions while a floating address fails over.
const QUICK_PAUSE: Duration = Duration::from_millis(70);

/// An entry of the kernel's table of neighbours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct NeighbourEntry {
    /// The index of its device.
    pub device: u32,
    /// The neighbour's address.
    pub address: IpAddr,
    mac: [u8; 6],
}

/// The first hop of a route.
pub(super) struct Hop {
    pub(super) device: u32,
    /// `None` if the destination is on the link.
    pub(super) router: Option<IpAddr>,
    pub(super) source: Option<IpAddr>,
}

impl Netlink {
    /// The index of the device by which the host's packets to `target` leave.
    pub async fn device_to(&self, target: IpAddr) -> Option<u32> {
        Some(Hop::of(&self.route_to(target).await.ok()??)?.device)
    }

    /// Why the host's packets to `target` go nowhere, if that is certain. The kernel takes most of a minute to notice that a
    /// router is dead. Unless the caller has a suspicion, the router is asked only then.
    pub async fn dead_end(&self, target: IpAddr, is_suspect: bool) -> Option<DeadEnd> {
        let Ok(route) = self.route_to(target).await else { return Some(DeadEnd::NoRoute) };
        let Hop { device, router, source } = Hop::of(&route?)?;
        let router = router?;
        let state = neighbour_state(device, router).unwrap_or(libc::NUD_NONE);
        let is_in_doubt = is_suspect || state & (libc::NUD_FAILED | libc::NUD_INCOMPLETE) != 0;
        if !is_in_doubt || state & (libc::NUD_PERMANENT | libc::NUD_NOARP) != 0 {
            return None;
        }
        let answers =
            ask(Solicitation { device, source, target: router, enough: 1, pause: PAUSE }).await.ok()?;
        answers.is_empty().then_some(DeadEnd::Router(router))
    }

    /// The MAC addresses of the machines that answer for a neighbour's address, if there are several.
    pub async fn conflicts_for_neighbour(&self, address: IpAddr) -> Option<Vec<MacAddr>> {
        let hop = Hop::of(&self.route_to(address).await.ok()??).filter(|hop| hop.router.is_none())?;
        let answers = holders(hop.device, hop.source, address, 2).await.ok()?;
        (answers.len() > 1).then(|| answers.into_iter().collect())
    }

    /// The entries that the kernel never checks.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn permanent_neighbours(&self) -> Result<BTreeSet<NeighbourEntry>> {
        let all = self.dump_neighbours()?;
        Ok(all
            .iter()
            .filter(|it| it.header.state == NeighbourState::Permanent)
            .filter_map(NeighbourEntry::of)
            .collect())
    }

    /// The device and the address of the neighbour that gets the host's packets for `target`.
    pub async fn neighbour_towards(&self, target: IpAddr) -> Option<(u32, IpAddr)> {
        let hop = Hop::of(&self.route_to(target).await.ok()??)?;
        Some((hop.device, hop.router.unwrap_or(target)))
    }

    /// Asks the link who has the address of an entry, behind which the host has these nodes.
    pub async fn check_neighbour(
        &self,
        entry: NeighbourEntry,
        nodes: Vec<NodeId>,
    ) -> Option<PermanentNeighbour> {
        let NeighbourEntry { device, address, mac } = entry;
        let source = self.route_to(address).await.ok().flatten().and_then(|route| Hop::of(&route)?.source);
        let mut answers =
            ask(Solicitation { device, source, target: address, enough: 1, pause: PAUSE }).await.ok()?;
        // The first answer may be that of a second card, or of a router that answers for everybody.
        if answers.iter().any(|it| it.bytes() != mac) {
            let all = ask(Solicitation { device, source, target: address, enough: usize::MAX, pause: PAUSE })
                .await
                .ok()?;
            let is_right = all.iter().any(|it| it.bytes() == mac);
            answers =
                if is_right { all } else { without_proxies(device, source, address, &all).await.ok()? };
        }
        let device = if_indextoname(device).ok()?.into_string().ok()?;
        Some(PermanentNeighbour { address, device, mac, answers: answers.into_iter().collect(), nodes })
    }

    /// Whether nobody answers for an address on a device, and soon.
    pub async fn is_unanswered(device: u32, target: IpAddr) -> bool {
        ask(Solicitation { device, source: None, target, enough: 1, pause: QUICK_PAUSE })
            .await
            .is_ok_and(|it| it.is_empty())
    }

    /// Tells the machines on a link that a device has an address.
    ///
    /// # Errors
    /// The device is down, or has no such protocol.
    pub async fn announce(device: u32, address: IpAddr) -> Result<()> {
        spawn_blocking(move || Solicitation::announce(device, address)).await?
    }

    /// The MAC addresses of the other machines that answer for the host's own address on a device, if there are any.
    pub async fn conflicts_for_own(address: IpAddr, device: u32) -> Option<Vec<MacAddr>> {
        let mut answers = holders(device, None, address, 1).await.ok()?;
        if !answers.is_empty() {
            // A second card of this host may be on the same link.
            answers = &answers - &own_macs().ok()?;
        }
        (!answers.is_empty()).then(|| answers.into_iter().collect())
    }
}

/// Who answers for an address. If these are `suspicious` many, it leaves out the proxies.
async fn holders(
    device: u32,
    source: Option<IpAddr>,
    address: IpAddr,
    suspicious: usize,
) -> Result<BTreeSet<MacAddr>> {
    let answers =
        ask(Solicitation { device, source, target: address, enough: usize::MAX, pause: PAUSE }).await?;
    if answers.len() < suspicious {
        Ok(answers)
    } else {
        without_proxies(device, source, address, &answers).await
    }
}

/// The `answers` for an address, without the machines that also answer for two addresses beside it, as the routers of many clouds do.
async fn without_proxies(
    device: u32,
    source: Option<IpAddr>,
    address: IpAddr,
    answers: &BTreeSet<MacAddr>,
) -> Result<BTreeSet<MacAddr>> {
    let ask_for = |flipped_bits: u8| {
        let target = match address {
            IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() ^ u32::from(flipped_bits)).into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() ^ u128::from(flipped_bits)).into(),
        };
        ask(Solicitation { device, source, target, enough: usize::MAX, pause: PAUSE })
    };
    let (one, other) = tokio::try_join!(ask_for(3), ask_for(5))?;
    Ok(answers - &(&one & &other))
}

impl NeighbourEntry {
    fn of(message: &NeighbourMessage) -> Option<Self> {
        let address = message.attributes.iter().find_map(|attribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::from(*address)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::from(*address)),
            _ => None,
        })?;
        let mac = message.attributes.iter().find_map(|attribute| match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => <[u8; 6]>::try_from(bytes.as_slice()).ok(),
            _ => None,
        })?;
        Some(Self { device: message.header.ifindex, address, mac })
    }
}

impl Hop {
    pub(super) fn of(route: &RouteMessage) -> Option<Self> {
        let ip = |address: &RouteAddress| match address {
            RouteAddress::Inet(address) => Some(IpAddr::from(*address)),
            RouteAddress::Inet6(address) => Some((*address).into()),
            _ => None,
        };
        let mut device = None;
        let mut router = None;
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Gateway(address) => router = ip(address),
                _ => {}
            }
        }
        Some(Self {
            device: device.filter(|_| route.header.kind == RouteType::Unicast)?,
            router,
            source: preferred_source(route),
        })
    }
}

pub(super) async fn ask(question: Solicitation) -> Result<BTreeSet<MacAddr>> {
    spawn_blocking(move || question.send()).await?
}

/// The state of an entry in the kernel's table of neighbours: `struct ndmsg` with the attribute `NDA_DST`, see rtnetlink(7).
pub(super) fn neighbour_state(device: u32, address: IpAddr) -> Option<u16> {
    let (family, address) = match address {
        IpAddr::V4(address) => (libc::AF_INET, address.octets().to_vec()),
        IpAddr::V6(address) => (libc::AF_INET6, address.octets().to_vec()),
    };
    let attribute = [4 + address.len() as u16, libc::NDA_DST].map(u16::to_ne_bytes).concat();
    let request =
        [&[family as u8, 0, 0, 0], &device.to_ne_bytes(), &[0; 4], &attribute[..], &address].concat();
    let entry = Exchange::open(NETLINK_ROUTE).ok()?.get(libc::RTM_GETNEIGH, &request).ok()?;
    Some(u16::from_ne_bytes(entry.body().get(8..10)?.try_into().ok()?))
}
