//! Which addresses the Internet routes, and which of a host's addresses last long enough to be a node's.

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::text::Hinted;

/// Whether the address is of a range that each site may use for itself, or that leads to no other host.
pub fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            // Tailscale's addresses are those for carriers' NAT (RFC 6598).
            let is_reserved =
                matches!(address.octets(), [100, 64..128, ..] | [192, 0, 0, _] | [0 | 224.., ..]);
            address.is_private() || address.is_loopback() || address.is_link_local() || is_reserved
        }
        IpAddr::V6(address) => address.segments()[0] >> 13 != 1,
    }
}

/// Whether the address is valid only on its own link (RFC 3927 and 4291).
pub const fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

/// Whether packets for the address may cross the Internet. Those for documentation (RFC 5737, 3849 and 9637) do not.
pub fn is_public(address: IpAddr) -> bool {
    let is_example = match address.to_canonical() {
        IpAddr::V4(address) => address.is_documentation(),
        IpAddr::V6(address) => matches!(address.segments(), [0x2001, 0xdb8, ..] | [0x3fff, ..0x1000, ..]),
    };
    !is_private(address) && !is_example
}

/// An address of a host.
#[derive(Debug, Clone, Copy)]
pub struct HeldAddress<Device> {
    /// The device that has it.
    pub device: Device,
    /// The address, with the length of its prefix.
    pub net: IpNet,
    /// Whether it is a temporary (RFC 8981) or deprecated IPv6 address, which the kernel is going to remove.
    pub is_transient: bool,
}

/// Returns `source`, or in place of a transient address a lasting one of its device, from the same subnet if possible.
///
/// # Errors
/// The device has no such address.
pub fn lasting_address<D: PartialEq>(source: IpAddr, held: &[HeldAddress<D>]) -> Result<IpAddr, Hinted> {
    let Some(transient) = held.iter().find(|it| it.is_transient && it.net.addr() == source) else {
        return Ok(source);
    };
    let has_same_reach = |address: IpAddr| {
        matches!(address, IpAddr::V6(it) if !it.is_unicast_link_local())
            && is_private(address) == is_private(source)
    };
    let lasting = held.iter().filter(|it| it.device == transient.device && !it.is_transient);
    let addresses = lasting.map(|it| it.net.addr()).filter(|address| has_same_reach(*address));
    addresses.min_by_key(|address| !transient.net.contains(address)).ok_or_else(|| {
        Hinted::new(
            format!("{source} is a temporary or deprecated address, and its interface has no lasting one"),
            "give the interface a stable address, or name an address with --advertise-addr",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_that_the_internet_routes_are_public() {
        let public =
            "198.18.0.1 198.19.255.1 100.63.0.1 100.128.0.1 172.32.0.1 2001:db9::1 2a00::1 ::ffff:198.18.0.1";
        let others = "10.0.0.1 172.16.0.1 192.168.1.1 100.64.0.1 100.127.0.1 169.254.0.1 127.0.0.1 241.0.0.1 192.0.0.8 \
                      192.0.2.1 198.51.100.1 203.0.113.1 fd00::1 fe80::1 ::1 100::1 2001:db8::1 3fff::1 ::ffff:10.0.0.1";
        for (addresses, expected) in [(public, true), (others, false)] {
            for address in addresses.split(' ') {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn a_transient_address_gives_way_to_a_lasting_one_of_its_device() {
        let held = [
            (1, "192.0.2.1/24", false),
            (1, "fe80::1/64", false),
            (1, "fd00::1/64", false),
            (1, "2001:db8:1::1/64", false),
            (1, "2001:db8:2::1/64", false),
            (1, "2001:db8:2::77/64", true),
            (1, "2001:db8:3::77/64", true),
            (2, "2001:db8:4::77/64", true),
        ]
        .map(|(device, net, is_transient)| HeldAddress {
            device,
            net: net.parse().unwrap(),
            is_transient,
        });
        let chosen = |source: &str| Some(lasting_address(source.parse().unwrap(), &held).ok()?.to_string());
        assert_eq!(chosen("2001:db8:2::77").unwrap(), "2001:db8:2::1");
        assert_eq!(chosen("2001:db8:3::77").unwrap(), "2001:db8:1::1");
        assert_eq!(chosen("fd00::1").unwrap(), "fd00::1");
        assert_eq!(chosen("2001:db8:4::77"), None);
    }
}
