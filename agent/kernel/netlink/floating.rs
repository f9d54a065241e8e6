//! The routes and multicast groups of floating addresses. No device gets such an address, so none can be left behind as a duplicate.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage};
use netlink_packet_route::route::{RouteMessage, RouteProtocol, RouteScope, RouteType};
use overlay_core::datapath::reconcile::floating::{DesiredFloating, solicited_node_group};
use rtnetlink::RouteMessageBuilder;

use super::far_end::{destination, preferred_source};
use super::{Netlink, to_io_error};

/// The routing table that a BGP daemon reads.
const BGP_TABLE: u32 = 2853;
/// Marks these routes. No routing daemon has this number.
const PROTOCOL: RouteProtocol = RouteProtocol::Other(0x6f);
const LOOPBACK: u32 = 1;

impl Netlink {
    /// Gives the host these routes and groups, and no others of the kind. With a `source`, which is an address of the host, packets for
    /// floating IPv4 addresses can reach its input chains.
    ///
    /// # Errors
    /// The kernel refuses one.
    pub async fn set_floating(&self, desired: &DesiredFloating, source: Option<Ipv4Addr>) -> Result<()> {
        // The host's own processes reach the published ports over loopback. A route of the type `local` makes the kernel answer
        // ARP if the programs are gone, but not Neighbour Discovery; and IPv6 rejects what other routes lead to loopback.
        let to_loopback = |ip: IpAddr| match (ip, source) {
            (IpAddr::V4(_), None) => (RouteType::Unicast, None),
            (IpAddr::V4(_), Some(source)) => (RouteType::Local, Some(source)),
            (IpAddr::V6(_), _) => (RouteType::Local, None),
        };
        self.set_routes(libc::RT_TABLE_LOCAL.into(), desired.entries.keys().copied().collect(), to_loopback)
            .await?;
        self.set_routes(BGP_TABLE, desired.for_bgp.clone(), |_| (RouteType::BlackHole, None)).await?;
        self.set_groups(desired.groups.clone()).await
    }

    /// The addresses that the BGP daemon has a route for.
    pub fn routes_for_bgp(&self) -> BTreeSet<IpAddr> {
        self.floating_routes(BGP_TABLE).filter_map(|route| Some(destination(&route)?.addr())).collect()
    }

    fn floating_routes(&self, table: u32) -> impl Iterator<Item = RouteMessage> {
        // A table without routes may not exist.
        let routes = [AddressFamily::Inet, AddressFamily::Inet6]
            .map(|family| self.dump_table(family, table).unwrap_or_default());
        routes.into_iter().flatten().filter(|route| route.header.protocol == PROTOCOL)
    }

    async fn set_routes(
        &self,
        table: u32,
        mut missing: BTreeSet<IpAddr>,
        way: impl Fn(IpAddr) -> (RouteType, Option<Ipv4Addr>),
    ) -> Result<()> {
        for route in self.floating_routes(table) {
            // The kernel keeps a route of these tables when its source is no address of the host any more.
            let is_current = |ip| {
                let (kind, source) = way(ip);
                route.header.kind == kind && preferred_source(&route) == source.map(IpAddr::V4)
            };
            match destination(&route).map(|it| it.addr()).filter(|ip| missing.contains(ip)) {
                Some(ip) if is_current(ip) => drop(missing.remove(&ip)),
                // It is replaced.
                Some(_) => {}
                None => self.handle.route().del(route).execute().await.map_err(to_io_error)?,
            }
        }
        for ip in missing {
            let (kind, source) = way(ip);
            let mut route = RouteMessageBuilder::<IpAddr>::new()
                .destination_prefix(ip, if ip.is_ipv4() { 32 } else { 128 })?;
            if kind != RouteType::BlackHole {
                // With a narrower scope, a unicast route would choose 127.0.0.1 as the source.
                let scope = if kind == RouteType::Local { RouteScope::Host } else { RouteScope::Universe };
                route = route.output_interface(LOOPBACK).scope(scope);
            }
            if let Some(source) = source {
                route = route.pref_source(source.into())?;
            }
            let route = route.table_id(table).protocol(PROTOCOL).kind(kind).build();
            let added = self.handle.route().add(route).replace().execute().await.map_err(to_io_error);
            added.with_context(|| format!("adding a route for {ip} to the table {table}"))?;
        }
        Ok(())
    }

    /// An address with the flag `autojoin` keeps a card in a group without any process.
    async fn set_groups(&self, mut missing: BTreeSet<(u32, Ipv6Addr)>) -> Result<()> {
        for message in self.dump_addresses()? {
            if group(&message).is_some_and(|group| !missing.remove(&(message.header.index, group))) {
                self.handle.address().del(message).execute().await.map_err(to_io_error)?;
            }
        }
        for (device, group) in missing {
            let mut request = self.handle.address().add(device, group.into(), 128);
            request.message_mut().attributes = vec![
                AddressAttribute::Address(group.into()),
                AddressAttribute::Flags(
                    AddressFlags::Mcautojoin | AddressFlags::Noprefixroute | AddressFlags::Nodad,
                ),
            ];
            request
                .execute()
                .await
                .map_err(to_io_error)
                .with_context(|| format!("joining the group {group}"))?;
        }
        Ok(())
    }
}

fn group(message: &AddressMessage) -> Option<Ipv6Addr> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Address(IpAddr::V6(address)) if solicited_node_group(*address) == *address => {
            Some(*address)
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use overlay_core::datapath::reconcile::floating::FloatingEntry;

    use super::*;
    use crate::testing::{in_own_netns, ip};

    #[test]
    #[ignore = "needs root"]
    fn a_route_gets_another_source_when_its_own_has_gone() {
        in_own_netns(async || {
            let entries = [("203.0.113.52".parse().unwrap(), FloatingEntry::default())].into();
            let desired = DesiredFloating { entries, ..DesiredFloating::default() };
            for source in ["10.1.0.1", "10.2.0.1"] {
                ip(&format!("address add {source}/32 dev lo"));
                Netlink::open().unwrap().set_floating(&desired, source.parse().ok()).await.unwrap();
                let routes = ip("route show table local 203.0.113.52");
                assert!(routes.lines().count() == 1 && routes.contains(source), "{routes}");
                ip(&format!("address delete {source}/32 dev lo"));
            }
        });
    }
}
