//! Reads an endpoint's interface inside its network namespace.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage};
use overlay_api::EndpointInterface;
use overlay_api::model::MacAddr;
use overlay_core::cluster::model::{Attachment, NetnsRef};
use overlay_core::diagnosis::doctor::Interface;

use super::Netlink;

impl Netlink {
    /// The index that the far end of a veth pair of the host has in its namespace, if the pair exists.
    pub(crate) async fn far_end_index(&self, host_ifname: &str) -> Result<Option<u32>> {
        Ok(self.find(host_ifname).await?.and_then(|device| device.peer))
    }

    /// Reads the interface of an endpoint, if its namespace has one of that name.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses.
    pub async fn interface_of(attachment: &Attachment) -> Result<Option<EndpointInterface>> {
        let inside = Self::open_in(&attachment.netns).await?;
        let Some(device) = inside.find(&attachment.ifname).await? else { return Ok(None) };
        let addresses = inside.addresses().await?.into_iter().filter(|address| address.index == device.index);
        let routes = inside.dump_routes(AddressFamily::Unspec, None).context("listing the routes")?;
        Ok(Some(EndpointInterface {
            up: device.up,
            mac: device.mac.try_into().ok().and_then(|bytes| MacAddr::new(bytes).ok()),
            addresses: addresses.map(|address| address.net).collect(),
            default_gateways: routes.iter().filter_map(default_gateway).collect(),
        }))
    }

    /// Reads the other end of a veth pair, whatever name it has. Returns nothing while the pair is incomplete.
    ///
    /// # Errors
    /// The namespace is gone, or the kernel refuses.
    pub async fn observe_far_end(&self, host_ifname: &str, netns: &NetnsRef) -> Result<Option<Interface>> {
        let inside = Self::open_in(netns).await?;
        let Some(host) = self.find(host_ifname).await?.filter(|host| host.up) else { return Ok(None) };
        let Some(far) = inside.far_end(&host).await? else { return Ok(None) };
        let addresses = inside.addresses().await?.into_iter().filter(|address| address.index == far.index);
        let routes = inside.dump_routes(AddressFamily::Unspec, None).context("listing the routes")?;
        let routes = || routes.iter().filter(|route| route.header.table == RouteHeader::RT_TABLE_MAIN);
        let (through_it, other): (Vec<_>, Vec<_>) =
            routes().partition(|route| route.attributes.contains(&RouteAttribute::Oif(far.index)));
        let others = inside.devices().await?.into_iter();
        let unguardable = others
            .filter(|it| matches!(it.kind().as_deref(), Some("macvlan" | "ipvlan")))
            .map(|it| it.name)
            .collect();
        Ok(Some(Interface {
            is_up: far.up,
            mac: far.mac.as_slice().try_into().ok().and_then(|bytes| MacAddr::new(bytes).ok()),
            addresses: addresses.map(|address| address.net.addr()).collect(),
            routes_by_default: through_it.iter().any(|route| route.header.destination_prefix_length == 0),
            routes: through_it.into_iter().filter_map(destination).collect(),
            other_routes: other.into_iter().filter_map(destination).collect(),
            mtu: far.mtu,
            network_mtu: host.mtu,
            has_default_route: routes().any(|route| route.header.destination_prefix_length == 0),
            unguardable,
        }))
    }
}

/// The destination of a route, unless it is a default route.
pub(super) fn destination(RouteMessage { header, attributes, .. }: &RouteMessage) -> Option<IpNet> {
    let address = attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::from(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::from(*address)),
        _ => None,
    })?;
    IpNet::new(address, header.destination_prefix_length).ok()
}

/// The source address that a route gives the host's own packets.
pub(super) fn preferred_source(route: &RouteMessage) -> Option<IpAddr> {
    route.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::PrefSource(RouteAddress::Inet(source)) => Some(IpAddr::from(*source)),
        RouteAttribute::PrefSource(RouteAddress::Inet6(source)) => Some(IpAddr::from(*source)),
        _ => None,
    })
}

/// The gateway of a route, if it is a default route in the main table.
pub(super) fn default_gateway(RouteMessage { header, attributes, .. }: &RouteMessage) -> Option<IpAddr> {
    if header.table != RouteHeader::RT_TABLE_MAIN || header.destination_prefix_length != 0 {
        return None;
    }
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(gateway)) => Some((*gateway).into()),
        RouteAttribute::Gateway(RouteAddress::Inet6(gateway)) => Some((*gateway).into()),
        _ => None,
    })
}
