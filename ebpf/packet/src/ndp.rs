//! IPv6 Neighbour Discovery (RFC 4861): neighbour solicitations, and the advertisements that reply to them.

use crate::{Address, Mac, checksum, ethernet, icmp, ip};

/// The length of a frame with a solicitation that has no options.
pub const SOLICITATION_LEN: usize = ethernet::LEN + ip::V6_LEN + 24;
/// The length of a frame with an advertisement that has one option, the target's MAC address.
pub const ADVERTISEMENT_LEN: usize = SOLICITATION_LEN + 8;
/// The offset of the target address from the start of the frame, in solicitations and advertisements.
pub const TARGET_AT: usize = ICMP_AT + 8;

/// The group of all nodes on a link.
pub const ALL_NODES: Address = Address([0xff, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);
/// Its MAC address.
pub const ALL_NODES_MAC: Mac = [0x33, 0x33, 0, 0, 0, 1];

/// Offsets from the start of the frame.
const ICMP_AT: usize = ethernet::LEN + ip::V6_LEN;
const CHECKSUM_AT: usize = ICMP_AT + icmp::CHECKSUM_AT;
const FLAGS_AT: usize = ICMP_AT + 4;
const OPTION_AT: usize = SOLICITATION_LEN;

/// The types of the options with a MAC address.
pub mod option {
    /// The MAC address of the packet's source.
    pub const SOURCE_MAC: u8 = 1;
    /// The MAC address of the target.
    pub const TARGET_MAC: u8 = 2;
}

/// Writes the reply to a solicitation from `to`: the address `target` has the MAC address `mac`. `is_router` tells
/// whether the target is a router. The frame must be all zero. An advertisement to a group does not count as solicited (section 7.2.4).
#[inline(always)]
pub fn write_advertisement(
    frame: &mut [u8; ADVERTISEMENT_LEN],
    to_mac: Mac,
    to: &Address,
    target: &Address,
    mac: Mac,
    is_router: bool,
) {
    /// The length of the ICMPv6 message.
    const LENGTH: u16 = 32;
    /// The flags.
    const ROUTER: u8 = 0x80;
    const SOLICITED: u8 = 0x40;
    const OVERRIDE: u8 = 0x20;
    let header = ethernet::Header::new(to_mac, mac, ethernet::IPV6);
    frame[..ethernet::LEN].copy_from_slice(&header.bytes());
    ip::write6(&mut frame[ethernet::LEN..], 0, LENGTH, 255, ip::protocol::ICMPV6, (target, to));
    frame[ICMP_AT] = icmp::v6::NEIGHBOUR_ADVERTISEMENT;
    let is_solicited = !ethernet::is_multicast_or_broadcast(&to_mac);
    frame[FLAGS_AT] = (u8::from(is_router) * ROUTER) | (u8::from(is_solicited) * SOLICITED) | OVERRIDE;
    frame[TARGET_AT..OPTION_AT].copy_from_slice(&target.0);
    frame[OPTION_AT] = option::TARGET_MAC;
    // The option's length, in units of 8 bytes.
    frame[OPTION_AT + 1] = 1;
    frame[OPTION_AT + 2..ADVERTISEMENT_LEN].copy_from_slice(&mac);
    let pseudo = checksum::pseudo_header6(&target.0, &to.0, LENGTH, ip::protocol::ICMPV6);
    let checksum = checksum::finish(checksum::add(pseudo, &frame[ICMP_AT..]));
    [frame[CHECKSUM_AT], frame[CHECKSUM_AT + 1]] = checksum.to_be_bytes();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertisement_has_a_valid_checksum_and_the_targets_mac_address() {
        let (to, target) = (Address([1; 16]), Address([2; 16]));
        let mut frame = [0; ADVERTISEMENT_LEN];
        write_advertisement(&mut frame, [2, 0, 0, 0, 0, 1], &to, &target, [2, 0, 0, 0, 0, 9], true);
        let pseudo = checksum::pseudo_header6(&target.0, &to.0, 32, 58);
        assert_eq!(checksum::fold(checksum::add(pseudo, &frame[54..])), 0xffff);
        assert_eq!(frame[54], 136);
        assert_eq!(frame[58], 0xe0);
        assert_eq!(frame[80..86], [2, 0, 0, 0, 0, 9]);
    }

    #[test]
    fn an_advertisement_to_all_nodes_is_not_solicited() {
        let mut frame = [0; ADVERTISEMENT_LEN];
        write_advertisement(&mut frame, ALL_NODES_MAC, &ALL_NODES, &Address([2; 16]), [2; 6], false);
        assert_eq!(frame[FLAGS_AT], 0x20);
    }
}
