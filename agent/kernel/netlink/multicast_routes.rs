//! Routes IPv4's multicasts and broadcasts in an endpoint's namespace that may have no default route. IPv6 has such a route by itself.
//!
//! The routes are in the table `default`, which the kernel asks after the main table. So a container that has a default route by
//! another network keeps sending there.

use std::io;
use std::net::Ipv4Addr;

use netlink_packet_route::route::{RouteMessage, RouteScope};
use rtnetlink::RouteMessageBuilder;

use super::{Netlink, is_errno, to_io_error};

/// The prefixes, with their lengths.
const DESTINATIONS: [(Ipv4Addr, u8); 2] = [(Ipv4Addr::new(224, 0, 0, 0), 4), (Ipv4Addr::BROADCAST, 32)];

impl Netlink {
    /// Adds the routes of the interface with this index, unless they exist. One that is down gets them when it is repaired.
    pub(super) async fn add_multicast_routes(&self, index: u32) -> io::Result<()> {
        for route in routes(index) {
            match self.handle.route().add(route).execute().await.map_err(to_io_error) {
                Err(error) if is_errno(&error, libc::EEXIST) || is_errno(&error, libc::ENETDOWN) => {}
                result => result?,
            }
        }
        Ok(())
    }

    /// Removes them, if they exist.
    pub(super) async fn remove_multicast_routes(&self, index: u32) -> io::Result<()> {
        for route in routes(index) {
            match self.handle.route().del(route).execute().await.map_err(to_io_error) {
                Err(error) if is_errno(&error, libc::ESRCH) => {}
                result => result?,
            }
        }
        Ok(())
    }
}

/// The index is also the metric, so that several interfaces can have the routes.
fn routes(index: u32) -> [RouteMessage; 2] {
    DESTINATIONS.map(|(prefix, length)| {
        RouteMessageBuilder::<Ipv4Addr>::new()
            .destination_prefix(prefix, length)
            .output_interface(index)
            .scope(RouteScope::Link)
            .priority(index)
            .table_id(libc::RT_TABLE_DEFAULT.into())
            .build()
    })
}
