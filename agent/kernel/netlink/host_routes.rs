//! Leads the host's packets for its endpoints to the VXLAN device, where `tc_host` delivers them, and those for an exposed
//! network to its interface there.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteScope, RouteType,
};
use overlay_abi::{HOST_MAC, node_local};
use rtnetlink::{LinkUnspec, RouteMessageBuilder};

use super::far_end::destination;
use super::{Netlink, is_errno, to_io_error};
use crate::repairs;

/// The prefixes of the node-local addresses, with their lengths.
const PREFIXES: [(IpAddr, u8); 2] = [
    (IpAddr::V4(Ipv4Addr::new(node_local::V4_PREFIX, 0, 0, 0)), 8),
    (IpAddr::V6(Ipv6Addr::from_octets(node_local::V6_PREFIX.0)), 96),
];

/// The metric of the unreachable routes of exposed networks. It marks them as ours, and lets any other route to the subnet win.
const HELD: u32 = u32::MAX - 0x6f76;

impl Netlink {
    /// Adds or changes the routes to the node-local addresses. Packets of more than `mtu` bytes must not be sent there.
    ///
    /// The kernel looks into the table `local` first, whatever policy rules the host has. So the rules of VPNs and of clouds with
    /// several cards do not lead these packets elsewhere.
    ///
    /// # Errors
    /// The device is gone, or the kernel refuses a route.
    pub async fn add_host_routes(&self, device: &str, mtu: u16) -> Result<()> {
        let index = self.find(device).await?.with_context(|| format!("{device} is gone"))?.index;
        // `tc_host` knows the endpoints' MAC addresses, so the host need not ask for them.
        let message = LinkUnspec::new_with_index(index).address(HOST_MAC.to_vec()).arp(false).build();
        self.set(message).await.with_context(|| format!("setting the MAC address of {device}"))?;
        let route = self.route_to(Ipv4Addr::new(node_local::V4_PREFIX, 0, 0, 1).into()).await.ok().flatten();
        let is_intact = route.is_some_and(|route| route.attributes.contains(&RouteAttribute::Oif(index)));
        repairs::check("the host's routes to its containers".to_owned(), index, is_intact);
        for (prefix, length) in PREFIXES {
            match self.add_host_route(index, prefix, length, mtu).await {
                // The host has no IPv6.
                Err(error) if prefix.is_ipv6() && is_without_ipv6(&error) => {}
                result => result.with_context(|| format!("adding the route {prefix}/{length}"))?,
            }
        }
        Ok(())
    }

    /// Leads the subnets of an exposed network to the host's interface there, which has this index and these addresses. The table `local`
    /// comes before the rules of a VPN that takes everything.
    pub(super) async fn add_exposed_routes(&self, addresses: &[IpNet], index: u32) -> Result<()> {
        for subnet in addresses.iter().map(IpNet::trunc) {
            let route = local_route(index, subnet.addr(), subnet.prefix_len())?;
            let added = self.handle.route().add(route).replace().execute().await.map_err(to_io_error);
            added.with_context(|| format!("adding the route {subnet}"))?;
        }
        Ok(())
    }

    /// Gives the `exposed` subnets an unreachable route, which applies whenever the host's interface in the network is gone. It stays for as
    /// long as its subnet is among the `known` ones, because programs and other machines may go on sending.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn hold_subnets(&self, exposed: &BTreeSet<IpNet>, known: &BTreeSet<IpNet>) -> Result<()> {
        let mut missing = exposed.clone();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            for route in self.dump_routes_of_type(family, RouteType::Unreachable)?.into_iter().filter(is_held)
            {
                match destination(&route).filter(|subnet| known.contains(subnet)) {
                    Some(subnet) => _ = missing.remove(&subnet),
                    None => self.handle.route().del(route).execute().await.map_err(to_io_error)?,
                }
            }
        }
        for subnet in missing {
            let route = RouteMessageBuilder::<IpAddr>::new()
                .destination_prefix(subnet.addr(), subnet.prefix_len())?;
            let route = route.kind(RouteType::Unreachable).priority(HELD).build();
            match self.handle.route().add(route).replace().execute().await.map_err(to_io_error) {
                Err(error) if subnet.addr().is_ipv6() && is_without_ipv6(&error) => {}
                result => result.with_context(|| format!("adding the route unreachable {subnet}"))?,
            }
        }
        Ok(())
    }

    /// The destinations of the main table's routes, each with the name of its device. Default routes and markers are left out.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn routed_subnets(&self) -> Result<Vec<(IpNet, String)>> {
        let routes = self.dump_routes(AddressFamily::Unspec, None)?;
        let devices = self.devices().await?;
        let is_plain = |route: &&RouteMessage| route.header.tos == 0 && !is_held(route);
        let routes =
            routes.iter().filter(|it| it.header.table == RouteHeader::RT_TABLE_MAIN).filter(is_plain);
        let with_device = |route: &RouteMessage| {
            let device =
                devices.iter().find(|it| route.attributes.contains(&RouteAttribute::Oif(it.index)))?;
            Some((destination(route)?, device.name.clone()))
        };
        Ok(routes.filter_map(with_device).collect())
    }

    async fn add_host_route(&self, index: u32, prefix: IpAddr, length: u8, mtu: u16) -> io::Result<()> {
        let mut message = local_route(index, prefix, length)?;
        message.attributes.push(RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu.into())]));
        self.handle.route().add(message).replace().execute().await.map_err(to_io_error)
    }
}

/// A route in the table `local` to the device with this index.
fn local_route(index: u32, prefix: IpAddr, length: u8) -> io::Result<RouteMessage> {
    let route = RouteMessageBuilder::<IpAddr>::new()
        .destination_prefix(prefix, length)
        .map_err(io::Error::other)?
        .output_interface(index)
        .table_id(libc::RT_TABLE_LOCAL.into())
        .scope(if prefix.is_ipv4() { RouteScope::Link } else { RouteScope::Universe });
    Ok(route.build())
}

fn is_held(route: &RouteMessage) -> bool {
    route.header.kind == RouteType::Unreachable && route.attributes.contains(&RouteAttribute::Priority(HELD))
}

fn is_without_ipv6(error: &io::Error) -> bool {
    [libc::EOPNOTSUPP, libc::EAFNOSUPPORT, libc::EACCES].into_iter().any(|errno| is_errno(error, errno))
}
