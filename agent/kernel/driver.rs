//! Asks for the drivers of network cards.

use std::ffi::{CStr, c_char};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd as _;

nix::ioctl_readwrite_bad!(
    /// Runs a command of ethtool (linux/ethtool.h).
    ethtool,
    libc::SIOCETHTOOL,
    libc::ifreq
);

/// The number of the command that describes a device's driver.
const GET_DRIVER: u32 = 3;

/// The answer to that command: the first part of `struct ethtool_drvinfo`, and the length of the rest.
#[repr(C)]
struct DriverInfo {
    command: u32,
    driver: [u8; 32],
    rest: [u8; 160],
}

/// Returns the name of a device's driver, as `ethtool -i` shows it. `None` if the kernel does not tell.
pub(super) fn driver(device: &str) -> Option<String> {
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).ok()?;
    let mut info = DriverInfo { command: GET_DRIVER, driver: [0; 32], rest: [0; 160] };
    // SAFETY: all zero is a valid request.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    if device.len() >= request.ifr_name.len() {
        return None;
    }
    for (to, from) in request.ifr_name.iter_mut().zip(device.bytes()) {
        // It is signed on x86-64, and unsigned on arm64.
        *to = c_char::from_ne_bytes([from]);
    }
    request.ifr_ifru.ifru_data = (&raw mut info).cast();
    // SAFETY: the request names a device and points to memory of the size that the kernel writes.
    unsafe { ethtool(socket.as_raw_fd(), &raw mut request) }.ok()?;
    CStr::from_bytes_until_nul(&info.driver).ok()?.to_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{in_own_netns, ip};

    #[test]
    fn the_driver_is_known_if_the_device_exists() {
        in_own_netns(async || {
            ip("link add v1 type veth peer name v2");
            assert_eq!(driver("v1").as_deref(), Some("veth"));
            assert_eq!(driver("v3"), None);
        });
    }
}
