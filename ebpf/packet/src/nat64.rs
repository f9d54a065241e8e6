//! Translates the packets of IPv6 clients for a backend that has only IPv4, and its replies (RFC 7915).
//!
//! The backend knows a client by an [`alias`]. The rest of the data path knows the backend by an IPv6 address: its own, or a
//! [stand-in](backend).

use crate::ip::FRAGMENT_LEN;
use crate::reply::IcmpError;
use crate::{Address, checksum, icmp, ip};

/// By how many bytes a packet grows at most when it becomes one of IPv6.
pub const GROWTH: u16 = (ip::V6_LEN + FRAGMENT_LEN - ip::V4_LEN) as u16;

/// The aliases are 248.0.0.0/6. No host of the Internet has such an address, and it is in no private range, which a program may trust.
const ALIASES: u32 = 248 << 24;
const ALIAS_PREFIX_LEN: u32 = 6;
/// The stand-ins are 64:ff9b:1:6f76::/96, in the prefix for local translation (RFC 8215).
const STAND_INS: Address = Address([0, 0x64, 0xff, 0x9b, 0, 1, 0x6f, 0x76, 0, 0, 0, 0, 0, 0, 0, 0]);

/// The IPv4 address by which a backend knows an IPv6 client. It is the same on all nodes and at all times.
#[inline(always)]
pub fn alias(client: &Address) -> Address {
    const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
    let hash = client.as_words().iter().fold(0, |hash: u64, word| {
        (hash ^ hash >> u32::BITS ^ u64::from(u32::from_be(*word))).wrapping_mul(SPREAD)
    });
    Address::from_v4_word((ALIASES | (hash >> (u32::BITS + ALIAS_PREFIX_LEN)) as u32).to_be())
}

/// The address at which the data path knows a backend for its IPv6 clients. A stand-in never leaves the node.
#[inline(always)]
pub fn backend(ip4: &Address, ip6: &Address) -> Address {
    if ip6.is_none() { stand_in(ip4) } else { ip6.copy_by_words() }
}

#[inline(always)]
const fn stand_in(v4: &Address) -> Address {
    let [a, b, c, _] = STAND_INS.words();
    Address::from_words([a, b, c, v4.as_words()[3]])
}

/// The IPv4 address of a stand-in. Any other address stays as it is.
pub fn without_stand_in(address: Address) -> Address {
    if stand_in(&address) == address { Address::from_v4_word(address.words()[3]) } else { address }
}

/// What follows the IP header and its extensions.
#[derive(Clone, Copy, Debug, Default)]
pub struct Payload {
    /// The IP protocol number.
    pub protocol: u8,
    /// Its length in bytes, or 0 if a header has no room for that.
    pub length: u16,
    /// As in IPv6's fragment header: its offset in bytes, plus 1 if more fragments follow. 0 for a whole packet.
    pub fragment: u16,
    /// The identification of a fragment.
    pub identification: u32,
}

/// Writes the header that replaces `old` in the other family, and returns its length.
#[inline(always)]
pub fn write_header(
    out: &mut [u8; ip::V6_LEN + FRAGMENT_LEN],
    old: &ip::Header,
    payload: &Payload,
    [source, destination]: &[Address; 2],
) -> usize {
    let Payload { protocol, length, fragment, identification } = *payload;
    let with = |header: usize| if length == 0 { 0 } else { length.checked_add(header as u16).unwrap_or(0) };
    if !old.is_v4() {
        ip::write4(out, old.traffic_class(), with(ip::V4_LEN), protocol, source, destination);
        if fragment != 0 {
            [out[4], out[5]] = (identification as u16).to_be_bytes();
            [out[6], out[7]] = (fragment >> 3 | (fragment & 1) << 13).to_be_bytes();
        }
        [out[8], out[10], out[11]] = [old.hop_limit(), 0, 0];
        [out[10], out[11]] = checksum::finish(checksum::add(0, &out[..ip::V4_LEN])).to_be_bytes();
        return ip::V4_LEN;
    }
    let (next, extension) =
        if fragment == 0 { (protocol, 0) } else { (ip::protocol::FRAGMENT, FRAGMENT_LEN) };
    ip::write6(out, old.traffic_class(), with(extension), old.hop_limit(), next, (source, destination));
    [out[40], out[41]] = [protocol, 0];
    [out[42], out[43]] = fragment.to_be_bytes();
    [out[44], out[45], out[46], out[47]] = identification.to_be_bytes();
    ip::V6_LEN + extension
}

/// What the new addresses add to the sum of TCP's or UDP's pseudo-header, as the CPU reads it.
#[inline(always)]
pub fn difference(old: &ip::Header, [source, destination]: &[Address; 2]) -> u32 {
    // The bytes in front of an IPv4 address, ::ffff, add nothing to a checksum.
    let sum = checksum::difference(old.source().words(), source.words())
        + checksum::difference(old.destination().words(), destination.words());
    let sum = (sum & 0xffff_ffff) + (sum >> u32::BITS);
    (sum + (sum >> u32::BITS)) as u32
}

/// What an ICMP error with this header becomes in the other family. `None` for those that a sender only takes as a hint.
#[inline(always)]
pub const fn error(is_v4: bool, [kind, code, .., high, low]: [u8; icmp::LEN]) -> Option<IcmpError> {
    match (is_v4, kind, code) {
        (true, icmp::v4::UNREACHABLE, icmp::v4::PORT_UNREACHABLE)
        | (false, icmp::v6::UNREACHABLE, icmp::v6::PORT_UNREACHABLE) => Some(IcmpError::PortUnreachable),
        (false, icmp::v6::TOO_BIG, _) => match u16::from_be_bytes([high, low]) {
            mtu if mtu as u32 >= ip::V6_MIN_MTU => Some(IcmpError::TooBig(mtu - GROWTH)),
            _ => None,
        },
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    extern crate std;

    use core::net::{IpAddr, Ipv4Addr};
    use std::collections::BTreeSet;

    use super::*;

    fn address(text: &str) -> Address {
        text.parse::<IpAddr>().unwrap().into()
    }

    fn header(bytes: &[u8; 48]) -> ip::Header {
        let mut header = ip::Header::EMPTY;
        header.bytes_mut().copy_from_slice(&bytes[..ip::V6_LEN]);
        header
    }

    #[test]
    fn neighbours_get_different_aliases_that_are_neither_private_nor_local() {
        let clients =
            (0..1000).flat_map(|n| [std::format!("2001:db8::{n:x}"), std::format!("2001:db8:{n:x}::1:1")]);
        let aliases: BTreeSet<_> =
            clients.map(|it| Ipv4Addr::from(alias(&address(&it)).v4_octets())).collect();
        assert_eq!(aliases.len(), 2000);
        assert!(aliases.iter().all(|it| (248..252).contains(&it.octets()[0])));
    }

    #[test]
    fn only_a_stand_in_leads_back_to_ipv4() {
        let v4 = address("10.1.2.3");
        assert_eq!(stand_in(&v4), address("64:ff9b:1:6f76::a01:203"));
        assert_eq!(without_stand_in(stand_in(&v4)), v4);
        for other in [v4, address("2001:db8::a01:203")] {
            assert_eq!(without_stand_in(other), other);
        }
    }

    #[test]
    fn a_fragment_keeps_its_fields_there_and_back() {
        let (v6, v4) = (["2001:db8::1", "fd00::2"].map(address), ["248.1.2.3", "10.0.0.2"].map(address));
        let payload =
            Payload { protocol: ip::protocol::UDP, length: 800, fragment: 1233, identification: 0x1234 };
        let (mut first, mut second, mut third) = ([0; 48], [0; 48], [0; 48]);
        ip::write6(&mut first, 0xb9, 808, 17, ip::protocol::FRAGMENT, (&v6[0], &v6[1]));
        first[40..].copy_from_slice(&[ip::protocol::UDP, 0, 4, 209, 0, 0, 0x12, 0x34]);

        assert_eq!(write_header(&mut second, &header(&first), &payload, &v4), ip::V4_LEN);
        let translated = header(&second);
        assert_eq!(checksum::finish(checksum::add(0, &second[..ip::V4_LEN])), 0);
        assert_eq!((translated.total_length(), translated.fragment_field()), (820, 1233));
        assert_eq!((translated.identification(), translated.dont_fragment()), (0x1234, false));

        assert_eq!(write_header(&mut third, &translated, &payload, &v6), 48);
        assert_eq!(third, first);
    }

    #[test]
    fn a_path_is_narrower_for_the_backend_than_for_its_translated_packets() {
        let too_big =
            |mtu: u16| error(false, [icmp::v6::TOO_BIG, 0, 0, 0, 0, 0, (mtu >> 8) as u8, mtu as u8]);
        assert_eq!(too_big(1280), Some(IcmpError::TooBig(1252)));
        assert_eq!(too_big(20), None);
    }
}
