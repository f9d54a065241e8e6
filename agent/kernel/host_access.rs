//! What the host's own network stack knows about endpoints. [`super::firewall`] makes its rules.
//!
//! The host sees each endpoint under a node-local address (see [`overlay_abi::node_local`]), which never leaves it.

use std::net::IpAddr;

use nix::net::if_::if_nametoindex;
use overlay_abi::node_local;
use overlay_api::model::Endpoint;

/// Returns the addresses under which the host sees the endpoint behind a device. There are none if the device is gone.
pub fn addresses(endpoint: &Endpoint, host_ifname: &str) -> Vec<IpAddr> {
    let Ok(index) = if_nametoindex(host_ifname) else { return Vec::new() };
    let node_local = |address: IpAddr| node_local::address(index, address.is_ipv4());
    endpoint.addresses().filter_map(node_local).map(IpAddr::from).collect()
}
