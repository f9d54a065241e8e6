//! Reads an endpoint's interface inside its network namespace.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteHeader, RouteMessage};
use overlay::api::EndpointInterface;
use overlay::model::{Attachment, MacAddr};

use super::Netlink;

impl Netlink {
    /// The index that the far end of a veth pair of the host has in its namespace, if the pair exists.
    pub(in crate::kernel) async fn far_end_index(&self, host_ifname: &str) -> Result<Option<u32>> {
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
}

fn default_gateway(RouteMessage { header, attributes, .. }: &RouteMessage) -> Option<IpAddr> {
    if header.table != RouteHeader::RT_TABLE_MAIN || header.destination_prefix_length != 0 {
        return None;
    }
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(RouteAddress::Inet(gateway)) => Some((*gateway).into()),
        RouteAttribute::Gateway(RouteAddress::Inet6(gateway)) => Some((*gateway).into()),
        _ => None,
    })
}
