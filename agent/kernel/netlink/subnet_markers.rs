//! Keeps Docker from giving a bridge the subnet of a network of the cluster. A container could not be in both.
//!
//! Docker leaves out each subnet for which the main table has a route with the scope `link` (`InferReservedNetworks` in
//! libnetwork). So each subnet gets such a route as a marker, with a type of service that no packet matches.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result};
use ipnet::Ipv4Net;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteScope};
use rtnetlink::RouteMessageBuilder;

use super::far_end::destination;
use super::{Netlink, to_io_error};

/// The kernel compares a route's type of service with only some of a packet's bits (`RT_TOS`), and this one has others.
const TYPE_OF_SERVICE: u8 = 0xfc;

impl Netlink {
    /// Gives the device the markers of these subnets, and no others. They go with the device.
    ///
    /// # Errors
    /// The device is gone, or the kernel refuses a route.
    pub async fn mark_subnets(&self, device: &str, subnets: &BTreeSet<Ipv4Net>) -> Result<()> {
        let index = self.find(device).await?.with_context(|| format!("{device} is gone"))?.index;
        let is_marker = |route: &RouteMessage| {
            route.header.tos == TYPE_OF_SERVICE && route.attributes.contains(&RouteAttribute::Oif(index))
        };
        let mut missing = subnets.clone();
        let routes = self.dump_routes(AddressFamily::Inet, Some(RouteHeader::RT_TABLE_MAIN))?;
        for route in routes.into_iter().filter(is_marker) {
            if !matches!(destination(&route), Some(ipnet::IpNet::V4(subnet)) if missing.remove(&subnet)) {
                self.handle.route().del(route).execute().await.map_err(to_io_error)?;
            }
        }
        for subnet in missing {
            let route = RouteMessageBuilder::<Ipv4Addr>::new()
                .destination_prefix(subnet.network(), subnet.prefix_len());
            let mut route = route.output_interface(index).scope(RouteScope::Link).build();
            route.header.tos = TYPE_OF_SERVICE;
            let added = self.handle.route().add(route).replace().execute().await.map_err(to_io_error);
            added.with_context(|| format!("adding the route {subnet}"))?;
        }
        Ok(())
    }
}
