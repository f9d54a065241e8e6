//! Generic netlink: finds the number of a family, and asks the family `netdev` about a device's XDP (`linux/netdev.h`).

use std::io::{self, ErrorKind};
use std::sync::LazyLock;

use netlink_packet_core::Emitable;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_generic::{GenlFamily, GenlHeader};
use netlink_sys::protocols::NETLINK_GENERIC;

use super::exchange::{Exchange, attribute};

/// The length of generic netlink's header.
pub(crate) const HEADER: usize = 4;

/// The header of `NETDEV_CMD_DEV_GET`, two of its attributes, and the bit `NETDEV_XDP_ACT_RX_SG`.
const GET_DEVICE: [u8; HEADER] = [1, 1, 0, 0];
const IFINDEX: u16 = 1;
const XDP_FEATURES: u16 = 3;
const MULTI_BUFFER: u64 = 1 << 5;

/// The family is built in since Linux 6.3. An older kernel would run `modprobe` for each question.
static NETDEV: LazyLock<Option<u16>> = LazyLock::new(|| Some(open("netdev").ok()?.1));

/// Returns a socket, and the number that the kernel has given to a family's messages.
pub(crate) fn open(family: &str) -> io::Result<(Exchange, u16)> {
    let exchange = Exchange::open(NETLINK_GENERIC)?;
    let name = GenlCtrlAttrs::FamilyName(family.to_owned());
    let request = encode(&GenlCtrl { cmd: GenlCtrlCmd::GetFamily, nlas: vec![name] });
    let answer = exchange.get(libc::GENL_ID_CTRL as u16, &request)?;
    let number = value(answer.body(), libc::CTRL_ATTR_FAMILY_ID as u16).ok_or(ErrorKind::InvalidData)?;
    Ok((exchange, u16::from_ne_bytes(number)))
}

pub(crate) fn encode(message: &(impl GenlFamily + Emitable)) -> Vec<u8> {
    let mut bytes = vec![0; HEADER + message.buffer_len()];
    GenlHeader { cmd: message.command(), version: message.version() }.emit(&mut bytes);
    message.emit(&mut bytes[HEADER..]);
    bytes
}

/// Returns whether a device's XDP takes frames of several pages. `None` if the kernel does not tell.
pub(super) fn has_multi_buffer_xdp(ifindex: u32) -> Option<bool> {
    let request =
        [&GET_DEVICE[..], &8_u16.to_ne_bytes(), &IFINDEX.to_ne_bytes(), &ifindex.to_ne_bytes()].concat();
    let answer = Exchange::open(NETLINK_GENERIC).ok()?.get((*NETDEV)?, &request).ok()?;
    Some(u64::from_ne_bytes(value(answer.body(), XDP_FEATURES)?) & MULTI_BUFFER != 0)
}

fn value<const N: usize>(body: &[u8], kind: u16) -> Option<[u8; N]> {
    attribute(body.get(HEADER..)?, kind)?.first_chunk().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{in_own_netns, ip};

    #[test]
    #[ignore = "needs root"]
    fn a_veth_has_multi_buffer_xdp_and_loopback_has_none() {
        in_own_netns(async || {
            ip("link add v1 index 7 type veth peer name v2");
            let expected = if NETDEV.is_some() { [Some(true), Some(false), None] } else { [None; 3] };
            assert_eq!([7, 1, 99].map(has_multi_buffer_xdp), expected);
        });
    }
}
