//! VXLAN (RFC 7348): its header, and all outer headers of a packet to a peer.

use crate::{Address, be16, checksum, ethernet, ip};

/// The length of the VXLAN header.
pub const LEN: usize = 8;
/// The length of the UDP header.
pub const UDP_LEN: usize = 8;
/// The length of the outer headers over IPv4: Ethernet, IP, UDP and VXLAN.
pub const OUTER4_LEN: usize = ethernet::LEN + ip::V4_LEN + UDP_LEN + LEN;
/// The length of the outer headers over IPv6.
pub const OUTER6_LEN: usize = ethernet::LEN + ip::V6_LEN + UDP_LEN + LEN;

/// The number of 16-bit words in front of the inner IP packet over IPv4: the outer headers, and the inner Ethernet
/// header.
pub const HEADERS4_WORDS: usize = (OUTER4_LEN + ethernet::LEN) / 2;
/// The same over IPv6.
pub const HEADERS6_WORDS: usize = (OUTER6_LEN + ethernet::LEN) / 2;

/// The flag "I" in the first byte of the VXLAN header: the header has a valid VNI.
const VALID_VNI: u8 = 0x08;

/// Offsets from the start of the frame, in 16-bit words.
const ETHERTYPE: usize = 6;
const IP: usize = ethernet::LEN / 2;
const UDP4: usize = IP + ip::V4_LEN / 2;
const UDP6: usize = IP + ip::V6_LEN / 2;
const INNER4: usize = OUTER4_LEN / 2;
const INNER6: usize = OUTER6_LEN / 2;

/// Reads the VNI of a VXLAN header. Returns `None` if the header has no valid VNI. All other flags and the reserved
/// bits are ignored, as section 5 demands.
#[inline(always)]
pub const fn vni(header: &[u8; LEN]) -> Option<u32> {
    if header[0] & VALID_VNI == 0 {
        return None;
    }
    Some(u32::from_be_bytes([0, header[4], header[5], header[6]]))
}

/// Azure keeps this UDP source port for its hosts, and drops what virtual machines send from it.
pub const RESERVED_SOURCE_PORT: u16 = 65330;

/// The UDP source port for a flow, from 49152 to 65535 (section 5). Routers use it to spread flows over several paths.
#[inline(always)]
pub const fn source_port(flow_hash: u32) -> u16 {
    let port = 49152 | ((flow_hash ^ flow_hash >> 16) & 0x3fff) as u16;
    port + (port == RESERVED_SOURCE_PORT) as u16
}

/// The fields of the outer headers.
#[derive(Clone, Copy, Debug)]
pub struct OuterHeaders {
    /// The address of this node's VTEP.
    pub source: Address,
    /// The address of the peer's VTEP, of the same address family.
    pub destination: Address,
    /// The UDP source port, see [`source_port()`].
    pub source_port: u16,
    /// The UDP port for VXLAN.
    pub destination_port: u16,
    /// The VNI.
    pub vni: u32,
    /// The inner packet's ECN field, which the outer header copies (RFC 6040, section 4.1: normal mode).
    pub ecn: u8,
    /// The inner frame's length in bytes, with its Ethernet header. If it does not fit the length fields of the outer
    /// headers, these are 0: the kernel still has to cut such a packet into segments, and then writes the length of
    /// each segment.
    pub inner_length: usize,
}

impl OuterHeaders {
    /// The value of a length field that covers the inner frame and `headers` bytes in front of it.
    #[inline(always)]
    fn length(&self, headers: usize) -> u16 {
        u16::try_from(self.inner_length + headers).unwrap_or(0)
    }

    /// The UDP header and the VXLAN header.
    #[inline(always)]
    fn udp_vxlan(&self) -> [u16; 8] {
        let [_, v0, v1, v2] = self.vni.to_be_bytes();
        let (source, destination) = (self.source_port.to_be(), self.destination_port.to_be());
        // There is no UDP checksum (RFC 7348, section 4.1; RFC 6935 for IPv6).
        let udp = [source, destination, self.length(UDP_LEN + LEN).to_be(), 0];
        let vxlan = [word(VALID_VNI, 0), 0, word(v0, v1), word(v2, 0)];
        [udp[0], udp[1], udp[2], udp[3], vxlan[0], vxlan[1], vxlan[2], vxlan[3]]
    }

    /// The outer headers over IPv4, and the inner Ethernet header behind them. The outer MAC addresses are zero,
    /// because the kernel finds the next hop.
    ///
    /// The result consists of 16-bit words, as the CPU reads them. With bytes, BPF code would store and add each one
    /// separately.
    #[inline(always)]
    pub fn v4(&self, inner: &ethernet::Header) -> [u16; HEADERS4_WORDS] {
        let total = self.length(ip::V4_LEN + UDP_LEN + LEN).to_be();
        let ([.., from0, from1], [.., to0, to1]) =
            (*self.source.as_half_words(), *self.destination.as_half_words());
        let dont_fragment = word(ip::DONT_FRAGMENT, 0);
        let first = word(ip::V4_WITHOUT_OPTIONS, self.ecn);
        let ttl_and_protocol = word(ip::DEFAULT_HOP_LIMIT, ip::protocol::UDP);
        let sum = [first, total, dont_fragment, ttl_and_protocol, from0, from1, to0, to1];
        // If the words are as the CPU reads them, their sum is, too (RFC 1071, section 2).
        let checksum = checksum::finish(sum.iter().map(|word| u32::from(*word)).sum());
        let mut words = [0; HEADERS4_WORDS];
        words[ETHERTYPE] = ethernet::IPV4.to_be();
        words[IP..UDP4].copy_from_slice(&[
            first,
            total,
            0,
            dont_fragment,
            ttl_and_protocol,
            checksum,
            from0,
            from1,
            to0,
            to1,
        ]);
        words[UDP4..INNER4].copy_from_slice(&self.udp_vxlan());
        words[INNER4..].copy_from_slice(&inner.words());
        words
    }

    /// The same over IPv6.
    #[inline(always)]
    pub fn v6(&self, inner: &ethernet::Header) -> [u16; HEADERS6_WORDS] {
        let payload = self.length(UDP_LEN + LEN).to_be();
        let mut words = [0; HEADERS6_WORDS];
        words[ETHERTYPE] = ethernet::IPV6.to_be();
        words[IP] = word(ip::V6_VERSION, self.ecn << 4);
        words[IP + 2] = payload;
        words[IP + 3] = word(ip::protocol::UDP, ip::DEFAULT_HOP_LIMIT);
        words[IP + 4..IP + 12].copy_from_slice(self.source.as_half_words());
        words[IP + 12..UDP6].copy_from_slice(self.destination.as_half_words());
        words[UDP6..INNER6].copy_from_slice(&self.udp_vxlan());
        words[INNER6..].copy_from_slice(&inner.words());
        words
    }
}

/// The word that consists of two bytes on the wire, as the CPU reads it.
#[inline(always)]
const fn word(first: u8, second: u8) -> u16 {
    u16::from_ne_bytes([first, second])
}

/// Reads the destination port of a UDP header.
#[inline(always)]
pub fn udp_destination(header: &[u8; UDP_LEN]) -> u16 {
    be16(header, 2)
}

#[cfg(test)]
mod tests {
    extern crate std;

    use std::vec::Vec;

    use super::*;

    const INNER: ethernet::Header =
        ethernet::Header::new([2, 0, 0, 0, 0, 9], [2, 0, 0, 0, 0, 8], ethernet::ARP);

    fn bytes(words: &[u16]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_ne_bytes()).collect()
    }

    fn outer(source: Address, destination: Address) -> OuterHeaders {
        OuterHeaders {
            source,
            destination,
            source_port: 50000,
            destination_port: 4789,
            vni: 0x010203,
            ecn: 2,
            inner_length: 98,
        }
    }

    #[test]
    fn outer_headers_over_ipv4_are_as_on_the_wire() {
        let bytes = bytes(&outer(Address::v4([10, 0, 0, 1]), Address::v4([10, 0, 0, 2])).v4(&INNER));
        assert_eq!(bytes[12..14], [8, 0]);
        let mut header = ip::Header::EMPTY;
        header.bytes_mut()[..ip::V4_LEN].copy_from_slice(&bytes[14..34]);
        assert!(header.is_valid(true));
        assert_eq!((header.total_length(), header.ecn(), header.protocol()), (98 + 36, 2, 17));
        assert!(header.dont_fragment());
        assert_eq!(checksum::fold(checksum::add(0, &bytes[14..34])), 0xffff);
        assert_eq!(bytes[50..], INNER.bytes());
        assert_eq!(bytes[34..50], [0xc3, 0x50, 0x12, 0xb5, 0, 114, 0, 0, 8, 0, 0, 0, 1, 2, 3, 0]);
        assert_eq!(vni(bytes[42..50].try_into().unwrap()), Some(0x010203));
    }

    #[test]
    fn outer_headers_over_ipv6_are_as_on_the_wire() {
        let bytes = bytes(&outer(Address([1; 16]), Address([2; 16])).v6(&INNER));
        assert_eq!(bytes[12..14], [0x86, 0xdd]);
        let mut header = ip::Header::EMPTY;
        header.bytes_mut().copy_from_slice(&bytes[14..54]);
        assert!(header.is_valid(false));
        assert_eq!((header.total_length(), header.ecn(), header.protocol()), (98 + 56, 2, 17));
        assert_eq!((header.source(), header.destination()), (Address([1; 16]), Address([2; 16])));
        assert_eq!(header.hop_limit(), ip::DEFAULT_HOP_LIMIT);
        assert_eq!(vni(bytes[62..70].try_into().unwrap()), Some(0x010203));
        assert_eq!(bytes[70..], INNER.bytes());
        assert_eq!(udp_destination(bytes[54..62].try_into().unwrap()), 4789);
    }

    #[test]
    fn lengths_that_do_not_fit_16_bits_are_0() {
        let long = OuterHeaders {
            inner_length: 65_500,
            ..outer(Address::v4([10, 0, 0, 1]), Address::v4([10, 0, 0, 2]))
        };
        let bytes = bytes(&long.v4(&INNER));
        assert_eq!((&bytes[16..18], &bytes[38..40]), (&[0, 0][..], &65_516u16.to_be_bytes()[..]));
    }

    #[test]
    fn a_header_without_the_vni_flag_has_no_vni() {
        assert_eq!(vni(&[0xf7, 0, 0, 0, 1, 2, 3, 0]), None);
        assert_eq!(vni(&[0xff, 9, 9, 9, 1, 2, 3, 9]), Some(0x010203));
    }

    #[test]
    fn source_ports_stay_in_the_dynamic_range() {
        for hash in [0, 1, 0xffff, 0x3fff_0000, u32::MAX] {
            assert!(source_port(hash) >= 49152, "{hash:x}");
        }
        assert_ne!(source_port(0x1234), source_port(0x1235));
    }

    #[test]
    fn no_flow_gets_the_source_port_that_azure_drops() {
        assert!((0..=0xffff).all(|hash| source_port(hash) != 65330));
    }
}
