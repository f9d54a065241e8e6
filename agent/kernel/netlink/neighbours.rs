//! Finds out who answers for an address on the host's links: whether a router does, and whether more than one machine does.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use anyhow::Result;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use netlink_sys::protocols::NETLINK_ROUTE;
use overlay_api::model::MacAddr;
use overlay_core::diagnosis::doctor::DeadEnd;
use tokio::task::spawn_blocking;

use super::Netlink;
use super::exchange::Exchange;
use super::routes::OUTSIDE;
use crate::solicitation::{PAUSE, Solicitation, own_macs};

/// The pause between the questions while a floating address fails over.
const QUICK_PAUSE: Duration = Duration::from_millis(70);

/// The first hop of a route.
struct Hop {
    device: u32,
    /// `None` if the destination is on the link.
    router: Option<IpAddr>,
    source: Option<IpAddr>,
}

impl Netlink {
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
    pub async fn rivals_for_neighbour(&self, address: IpAddr) -> Option<Vec<MacAddr>> {
        let hop = Hop::of(&self.route_to(address).await.ok()??).filter(|hop| hop.router.is_none())?;
        let answers = holders(hop.device, hop.source, address, 2).await.ok()?;
        (answers.len() > 1).then(|| answers.into_iter().collect())
    }

    /// Whether the default router answers on a device. `None` if the device has none in the family of `address`.
    pub async fn router_answers(&self, device: u32, address: IpAddr) -> Option<bool> {
        let route = self.route_to(OUTSIDE[usize::from(address.is_ipv6())]).await.ok()??;
        let Hop { router, source, .. } = Hop::of(&route).filter(|hop| hop.device == device)?;
        Some(
            ask(Solicitation { device, source, target: router?, enough: 1, pause: PAUSE })
                .await
                .is_ok_and(|it| !it.is_empty()),
        )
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
    pub async fn rivals_for_own(address: IpAddr, device: u32) -> Option<Vec<MacAddr>> {
        let mut answers = holders(device, None, address, 1).await.ok()?;
        if !answers.is_empty() {
            // A second card of this host may be on the same link.
            answers = &answers - &own_macs().ok()?;
        }
        (!answers.is_empty()).then(|| answers.into_iter().collect())
    }
}

/// Who answers for an address. If these are `suspicious` many, it leaves out those that also answer for two addresses beside it,
/// as the routers of many clouds do.
async fn holders(
    device: u32,
    source: Option<IpAddr>,
    address: IpAddr,
    suspicious: usize,
) -> Result<BTreeSet<MacAddr>> {
    let ask_for = |flipped_bits: u8| {
        let target = match address {
            IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() ^ u32::from(flipped_bits)).into(),
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() ^ u128::from(flipped_bits)).into(),
        };
        ask(Solicitation { device, source, target, enough: usize::MAX, pause: PAUSE })
    };
    let answers = ask_for(0).await?;
    if answers.len() < suspicious {
        return Ok(answers);
    }
    let (one, other) = tokio::try_join!(ask_for(3), ask_for(5))?;
    Ok(&answers - &(&one & &other))
}

impl Hop {
    fn of(route: &RouteMessage) -> Option<Self> {
        let ip = |address: &RouteAddress| match address {
            RouteAddress::Inet(address) => Some(IpAddr::from(*address)),
            RouteAddress::Inet6(address) => Some((*address).into()),
            _ => None,
        };
        let (mut device, mut router, mut source) = (None, None, None);
        for attribute in &route.attributes {
            match attribute {
                RouteAttribute::Oif(index) => device = Some(*index),
                RouteAttribute::Gateway(address) => router = ip(address),
                RouteAttribute::PrefSource(address) => source = ip(address),
                _ => {}
            }
        }
        Some(Self { device: device.filter(|_| route.header.kind == RouteType::Unicast)?, router, source })
    }
}

async fn ask(question: Solicitation) -> Result<BTreeSet<MacAddr>> {
    spawn_blocking(move || question.send()).await?
}

/// The state of an entry in the kernel's table of neighbours: `struct ndmsg` with the attribute `NDA_DST`, see rtnetlink(7).
fn neighbour_state(device: u32, address: IpAddr) -> Option<u16> {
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
