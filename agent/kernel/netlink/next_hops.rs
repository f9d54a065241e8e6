//! Finds the host's default routers, and asks them and other neighbours whether they are there.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use overlay_api::model::MacAddr;

use super::Netlink;
use super::neighbours::{Hop, ask, neighbour_state};
use super::routes::OUTSIDE;
use crate::solicitation::{PAUSE, Solicitation};

/// A machine on one of the host's links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NextHop {
    /// The index of the device.
    pub device: u32,
    /// The machine's address.
    pub address: IpAddr,
    /// The host's own address there.
    pub source: Option<IpAddr>,
}

/// Where the host sends packets for the outside.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutsideRoute {
    /// Nowhere.
    Missing,
    /// To no router that could be asked, as with a VPN.
    Direct,
    /// To this router.
    Via(NextHop),
}

impl Netlink {
    /// The route to the outside for IPv4 or IPv6. `None` if the kernel cannot be asked.
    pub async fn outside_route(&self, ipv6: bool) -> Option<OutsideRoute> {
        let route = match self.route_to(OUTSIDE[usize::from(ipv6)]).await {
            Ok(route) => route?,
            // The error depends on the kind of route or rule that blocks the way.
            Err(error) => {
                let errno = error.downcast_ref::<io::Error>()?.raw_os_error()?;
                return (![libc::ENOBUFS, libc::ENOMEM].contains(&errno)).then_some(OutsideRoute::Missing);
            }
        };
        let Some(Hop { device, router, source }) = Hop::of(&route) else {
            return Some(OutsideRoute::Missing);
        };
        let is_fixed = |state| state & (libc::NUD_PERMANENT | libc::NUD_NOARP) != 0;
        let router = router.filter(|router| !neighbour_state(device, *router).is_some_and(is_fixed));
        Some(
            router.map_or(OutsideRoute::Direct, |address| {
                OutsideRoute::Via(NextHop { device, address, source })
            }),
        )
    }
}

impl NextHop {
    /// The MAC address in the first answer for it, if any comes within 0.6 s. `None` if it cannot be asked.
    pub async fn first_answer(self) -> Option<BTreeSet<MacAddr>> {
        self.answers(1).await
    }

    /// The MAC addresses in all answers that come within 0.6 s. `None` if the address cannot be asked for.
    pub async fn all_answers(self) -> Option<BTreeSet<MacAddr>> {
        self.answers(usize::MAX).await
    }

    async fn answers(self, enough: usize) -> Option<BTreeSet<MacAddr>> {
        let Self { device, address, source } = self;
        ask(Solicitation { device, source, target: address, enough, pause: PAUSE }).await.ok()
    }
}
