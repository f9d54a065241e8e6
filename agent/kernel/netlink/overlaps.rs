//! Finds the routes that lie within subnets, and the route that the kernel takes for an address.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;
use futures_util::TryStreamExt as _;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteType,
};
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::net::if_::if_indextoname;
use overlay_core::diagnosis::doctor::HostRoute;
use rtnetlink::RouteMessageBuilder;
use tokio::task::spawn_blocking;

use super::exchange::{Exchange, attributes};
use super::far_end::destination;
use super::{Netlink, is_errno, to_io_error};

/// The types of routes that lead nowhere. The kernel answers a question for such a route only with its error.
const REJECTING: [(i32, RouteType, &str); 3] = [
    (libc::EINVAL, RouteType::BlackHole, "blackhole"),
    (libc::EHOSTUNREACH, RouteType::Unreachable, "unreachable"),
    (libc::EACCES, RouteType::Prohibit, "prohibit"),
];
/// The length of `struct rtmsg`, see rtnetlink(7).
const ROUTE_HEADER: usize = 12;

impl Netlink {
    /// The destinations of the routes in all tables that lie within these subnets. A router may have a million others, so those
    /// are neither decoded nor kept.
    ///
    /// # Errors
    /// The kernel refuses.
    pub async fn routes_within(subnets: Vec<IpNet>) -> Result<BTreeSet<IpNet>> {
        let read = move || {
            let is_within = |route: &[u8]| {
                raw_destination(route).is_some_and(|net| subnets.iter().any(|subnet| subnet.contains(&net)))
            };
            let routes = Exchange::open(NETLINK_ROUTE)?.dump_where(
                libc::RTM_GETROUTE,
                &[0; ROUTE_HEADER],
                &is_within,
            )?;
            Ok(routes.iter().filter_map(|route| raw_destination(route.body())).collect())
        };
        spawn_blocking(read).await?
    }

    /// The route that the host's packets to an address take, unless there is none or the address is the host's.
    pub async fn route_taken(&self, target: IpAddr) -> Option<HostRoute> {
        let query = RouteMessageBuilder::<IpAddr>::new();
        let mut query = query.destination_prefix(target, IpNet::from(target).prefix_len()).ok()?.build();
        query.header.flags |= RouteFlags::FibMatch;
        // Without this flag, IPv4 names the main table for each route.
        query.header.flags.set(RouteFlags::LookupTable, target.is_ipv4());
        match self.handle.route().get(query).execute().try_next().await.map_err(to_io_error) {
            Ok(route) => describe(&route.filter(|it| it.header.kind == RouteType::Unicast)?, target),
            Err(error) => {
                let (_, kind, name) = REJECTING.into_iter().find(|(errno, ..)| is_errno(&error, *errno))?;
                let family = if target.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
                let routes = self.dump_routes_of_type(family, kind).ok()?;
                let routes = routes.iter().filter_map(|route| describe(route, target));
                let route = routes.max_by_key(|route| route.destination.prefix_len())?;
                Some(HostRoute { rejects: Some(name), device: None, ..route })
            }
        }
    }
}

/// Returns nothing unless the route is for `target`.
fn describe(message: &RouteMessage, target: IpAddr) -> Option<HostRoute> {
    let mut route = HostRoute {
        destination: destination(message).or_else(|| Some(IpNet::new(target, 0).ok()?.trunc()))?,
        is_of_address: message.header.protocol == RouteProtocol::Kernel,
        ..HostRoute::default()
    };
    for attribute in &message.attributes {
        match attribute {
            RouteAttribute::Gateway(RouteAddress::Inet(router)) => route.router = Some((*router).into()),
            RouteAttribute::Gateway(RouteAddress::Inet6(router)) => route.router = Some((*router).into()),
            RouteAttribute::Oif(index) => {
                route.device = if_indextoname(*index).ok().and_then(|name| name.into_string().ok());
            }
            RouteAttribute::Table(table) if *table != u32::from(libc::RT_TABLE_MAIN) => {
                route.table = Some(*table);
            }
            RouteAttribute::Priority(metric) => route.metric = Some(*metric),
            _ => {}
        }
    }
    route.destination.contains(&target).then_some(route)
}

/// The destination in the body of a route's message. Routes with a type of service, such as the markers of subnets, have none.
fn raw_destination(body: &[u8]) -> Option<IpNet> {
    let ([family, length, _, 0, ..], rest) = body.split_first_chunk::<ROUTE_HEADER>()? else { return None };
    let (_, bytes) = attributes(rest).find(|(kind, _)| *kind == libc::RTA_DST)?;
    let address = match i32::from(*family) {
        libc::AF_INET => IpAddr::from(<[u8; 4]>::try_from(bytes).ok()?),
        libc::AF_INET6 => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
        _ => return None,
    };
    IpNet::new(address, *length).ok()
}
