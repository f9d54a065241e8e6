//! The settings of devices that the data path needs (Documentation/networking/ip-sysctl.rst). udev, `sysctl --system` and network
//! managers overwrite them at any time, so each pass calls these functions, which write only what differs.
//!
//! [`super::firewall`] keeps the settings for forwarding, because these need its rules first.

use std::fs;

use anyhow::{Context as _, Result};
use nix::net::if_::if_nametoindex;

use crate::repairs;

/// Lets the data path look up the host's routes to clients. The kernel answers only for a device that forwards packets, and
/// without an endpoint, the VXLAN device may be none.
///
/// # Errors
/// The setting cannot be changed.
pub fn allow_route_lookups(device: &str) -> Result<()> {
    ["ipv4", "ipv6"].into_iter().try_for_each(|family| keep(family, device, "forwarding", "1"))
}

/// Makes the tunnel accept packets although the host's routes to their senders lead elsewhere. Of this value and that for all
/// devices, the larger one holds, and 2 is the loose check.
///
/// # Errors
/// The setting cannot be changed.
pub fn loosen_source_check(tunnel: &str) -> Result<()> {
    keep("ipv4", tunnel, "rp_filter", "2")
}

/// Makes the loopback device accept packets that come from the host's own addresses, 127.0.0.1 included. The data path sends
/// such packets there when it answers the host's own processes. IPv6 has no such checks.
///
/// # Errors
/// A setting cannot be changed.
pub fn accept_own_addresses() -> Result<()> {
    ["accept_local", "route_localnet"].into_iter().try_for_each(|name| keep("ipv4", "lo", name, "1"))
}

/// The lowest port that the kernel gives to a socket that asks for none.
pub fn first_ephemeral_port() -> Option<u16> {
    fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").ok()?.split_whitespace().next()?.parse().ok()
}

/// A device that is gone, or a kernel without IPv6, needs no setting.
fn keep(family: &str, device: &str, name: &str, value: &str) -> Result<()> {
    let path = format!("/proc/sys/net/{family}/conf/{device}/{name}");
    let (Ok(now), Ok(index)) = (fs::read_to_string(&path), if_nametoindex(device)) else { return Ok(()) };
    repairs::check(format!("the setting net.{family}.conf.{device}.{name}"), index, now.trim() == value);
    if now.trim() != value {
        fs::write(&path, value).with_context(|| format!("writing {path}"))?;
    }
    Ok(())
}
