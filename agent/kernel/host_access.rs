//! What the host's own network stack knows about endpoints. [`super::firewall`] makes its rules.
//!
//! The host sees each endpoint under a node-local address (see [`overlay_abi::node_local`]), which never leaves it.

use std::fs;
use std::net::IpAddr;

use anyhow::{Context as _, Result};
use nix::net::if_::if_nametoindex;
use overlay_abi::node_local;
use overlay_api::model::Endpoint;

/// Lets the data path look up the host's routes to clients. The kernel answers only for a device that forwards packets, and
/// without an endpoint, the VXLAN device may be none.
///
/// # Errors
/// The setting cannot be changed.
pub fn allow_route_lookups(device: &str) -> Result<()> {
    for family in ["ipv4", "ipv6"] {
        let setting = format!("/proc/sys/net/{family}/conf/{device}/forwarding");
        if fs::read_to_string(&setting).is_ok_and(|value| value.trim() == "0") {
            fs::write(&setting, "1").with_context(|| format!("writing {setting}"))?;
        }
    }
    Ok(())
}

/// Returns the addresses under which the host sees the endpoint behind a device. There are none if the device is gone.
pub fn addresses(endpoint: &Endpoint, host_ifname: &str) -> Vec<IpAddr> {
    let Ok(index) = if_nametoindex(host_ifname) else { return Vec::new() };
    let node_local = |address: IpAddr| node_local::address(index, address.is_ipv4());
    endpoint.addresses().filter_map(node_local).map(IpAddr::from).collect()
}
