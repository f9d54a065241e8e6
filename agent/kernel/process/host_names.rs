//! Looks up names as the host's own programs do. A static build cannot load the host's modules for that.

use std::io;
use std::net::IpAddr;

use super::host_program;

/// The addresses of a name, the preferred one first. Blocks.
///
/// # Errors
/// The host has no `getent`.
pub fn look_up(name: &str) -> io::Result<Vec<IpAddr>> {
    let output = host_program::run("getent", &["ahosts", name], "")?;
    let lines = String::from_utf8_lossy(&output.stdout);
    let mut addresses: Vec<_> =
        lines.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
    addresses.dedup();
    Ok(addresses)
}
