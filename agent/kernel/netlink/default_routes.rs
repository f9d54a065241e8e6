//! Adds default routes to an endpoint's namespace, through the gateways of its network.
//!
//! A namespace may have several default routes: for other endpoints, or for a container runtime's own network. New
//! connections take the best one in the main table. Replies leave by the network that the request came from: see
//! [`super::rules`].

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use netlink_packet_route::address::AddressAttribute;
use netlink_packet_route::route::RouteMessage;
use overlay_api::model::{DefaultRoute, PortRange};
use overlay_core::datapath::reconcile::links::VethSpec;
use rtnetlink::RouteMessageBuilder;

use super::far_end::default_gateway;
use super::rules::{Publisher, family_of, table_of};
use super::{Netlink, is_errno, path_mtu, to_io_error};

/// The metric of the default routes. It is high, so that other default routes are preferred. IPv6 routes have 1024 unless they
/// say otherwise, and the kernel refuses a second one with the same metric.
const METRIC: u32 = 1026;
/// The metric of a [`DefaultRoute::Preferred`].
const PREFERRED_METRIC: u32 = METRIC - 1;
/// The metric that the runtime's own route gets then. It applies again if the container leaves our networks.
const DEMOTED_METRIC: u32 = METRIC + 1;

impl Netlink {
    /// Adds the main table's default routes of an endpoint whose interface has this index. Routes that exist already stay.
    pub(super) async fn add_default_routes(&self, spec: &VethSpec, index: u32) -> Result<()> {
        for gateway in &spec.gateways {
            let step = || format!("adding a default route through {gateway} to {}", spec.ifname);
            if let DefaultRoute::Preferred { runtime_udp_ports } = &spec.default_route {
                self.add_default_route(index, *gateway, PREFERRED_METRIC, None).await.with_context(step)?;
                self.demote_runtime_routes(*gateway, runtime_udp_ports).await.with_context(step)?;
            } else {
                self.add_default_route(index, *gateway, METRIC, None).await.with_context(step)?;
            }
        }
        Ok(())
    }

    /// Routes an endpoint's replies through its own interface, which has this index.
    pub(super) async fn route_replies(&self, spec: &VethSpec, index: u32) -> Result<()> {
        for gateway in &spec.gateways {
            let sources = spec.addresses.iter().map(IpNet::addr);
            let routed = self.route_sources(sources, index, *gateway).await;
            if !routed.with_context(|| format!("routing replies through {}", spec.ifname))? {
                continue;
            }
            let routed =
                self.route_udp_ports(&spec.far_end.udp_ports, Publisher::Overlay, *gateway, index).await;
            routed.with_context(|| format!("routing UDP replies through {}", spec.ifname))?;
        }
        Ok(())
    }

    /// Moves the default routes that come before ours behind them, in the address family of `ours`. The replies to what arrives
    /// by their interfaces keep their way.
    async fn demote_runtime_routes(&self, ours: IpAddr, udp_ports: &[u16]) -> Result<()> {
        let udp_ports: BTreeSet<_> =
            udp_ports.iter().filter_map(|port| PortRange::new(*port, *port).ok()).collect();
        for route in self.dump_routes(family_of(ours), None)? {
            let Some((index, gateway)) = next_hop_before_ours(&route) else { continue };
            if self.route_sources(self.addresses_of(index)?, index, gateway).await? {
                self.route_udp_ports(&udp_ports, Publisher::Runtime, gateway, index).await?;
                self.add_default_route(index, gateway, DEMOTED_METRIC, None).await?;
                self.handle.route().del(route).execute().await?;
            }
        }
        Ok(())
    }

    /// Routes packets from those of the `sources` through the gateway that are of its address family. Returns false as
    /// [`Netlink::route_source`] does.
    async fn route_sources(
        &self,
        sources: impl IntoIterator<Item = IpAddr>,
        index: u32,
        gateway: IpAddr,
    ) -> Result<bool> {
        for source in sources.into_iter().filter(|source| source.is_ipv4() == gateway.is_ipv4()) {
            if !self.route_source(source, index).await? {
                return Ok(false);
            }
        }
        match self.add_default_route(index, gateway, METRIC, Some(table_of(index))).await {
            // Its repair adds the route.
            Err(error) if error.downcast_ref().is_some_and(is_about_broken_interface) => Ok(true),
            added => added.map(|()| true),
        }
    }

    pub(super) fn addresses_of(&self, index: u32) -> Result<Vec<IpAddr>> {
        let mut messages = self.dump_addresses()?;
        messages.retain(|message| message.header.index == index);
        let address =
            |attribute| if let AddressAttribute::Address(address) = attribute { Some(address) } else { None };
        Ok(messages.into_iter().flat_map(|message| message.attributes).filter_map(address).collect())
    }

    /// Adds a default route, unless the table already has one with the same metric.
    async fn add_default_route(
        &self,
        index: u32,
        gateway: IpAddr,
        metric: u32,
        table: Option<u32>,
    ) -> Result<()> {
        let anywhere =
            RouteMessageBuilder::<IpAddr>::new().destination_prefix(IpNet::new(gateway, 0)?.network(), 0)?;
        let mut route = anywhere.gateway(gateway)?.output_interface(index).priority(metric);
        if let Some(table) = table {
            route = route.table_id(table);
        }
        match self.handle.route().add(route.build()).execute().await.map_err(to_io_error) {
            Err(error) if !is_errno(&error, libc::EEXIST) => Err(error.into()),
            _ => Ok(()),
        }
    }
}

/// Whether the kernel refuses a route because its interface is down or gone, or has lost its addresses or IPv6.
fn is_about_broken_interface(error: &io::Error) -> bool {
    let errnos = [libc::ENETDOWN, libc::ENODEV, libc::ENETUNREACH, libc::EHOSTUNREACH, libc::EACCES];
    errnos.into_iter().any(|errno| is_errno(error, errno))
}

/// The interface and gateway of a route, if it is a default route that the kernel prefers to all of ours.
fn next_hop_before_ours(route: &RouteMessage) -> Option<(u32, IpAddr)> {
    let gateway = default_gateway(route)?;
    let path_mtu::DefaultRoute { interface, metric, .. } = path_mtu::DefaultRoute::read(route)?;
    (metric < PREFERRED_METRIC).then_some((interface, gateway))
}
