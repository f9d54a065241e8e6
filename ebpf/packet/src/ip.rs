//! The headers of IPv4 (RFC 791) and IPv6 (RFC 8200), read and changed in the same way.

use crate::{Address, be16, checksum};

/// The length of an IPv4 header without options.
pub const V4_LEN: usize = 20;
/// The length of an IPv6 header without extension headers.
pub const V6_LEN: usize = 40;
/// The length of IPv6's fragment header (RFC 8200, section 4.5).
pub const FRAGMENT_LEN: usize = 8;
/// The smallest MTU that a link with IPv6 may have.
pub const V6_MIN_MTU: u32 = 1280;
/// The hop limit (time to live) of packets that the data path creates.
pub const DEFAULT_HOP_LIMIT: u8 = 64;

/// The first byte of an IPv4 header without options: version 4, and a length of five 32-bit words.
pub(crate) const V4_WITHOUT_OPTIONS: u8 = 0x45;
/// The first byte of an IPv6 header: version 6, and the upper half of the traffic class, which is zero here.
pub(crate) const V6_VERSION: u8 = 0x60;
/// IPv4's flag "don't fragment", in the byte at [`v4::FRAGMENT_AT`].
pub(crate) const DONT_FRAGMENT: u8 = 0x40;
/// IPv4's flag "more fragments", in the 16-bit number at [`v4::FRAGMENT_AT`].
const MORE_FRAGMENTS: u16 = 0x2000;
/// The bits of the fragment offset in the same number.
const FRAGMENT_OFFSET: u16 = 0x1fff;

/// Offsets of IPv4's fields.
mod v4 {
    pub(super) const TOS_AT: usize = 1;
    pub(super) const TOTAL_LENGTH_AT: usize = 2;
    pub(super) const IDENTIFICATION_AT: usize = 4;
    /// The flags, and the fragment offset behind them.
    pub(super) const FRAGMENT_AT: usize = 6;
    pub(super) const TTL_AT: usize = 8;
    pub(super) const PROTOCOL_AT: usize = 9;
    pub(super) const CHECKSUM_AT: usize = 10;
    pub(super) const SOURCE_AT: usize = 12;
}

/// Offsets of IPv6's fields.
mod v6 {
    pub(super) const PAYLOAD_LENGTH_AT: usize = 4;
    pub(super) const NEXT_HEADER_AT: usize = 6;
    pub(super) const HOP_LIMIT_AT: usize = 7;
    pub(super) const SOURCE_AT: usize = 8;
    pub(super) const DESTINATION_AT: usize = 24;
}

/// IP protocol numbers.
pub mod protocol {
    /// ICMP.
    pub const ICMP: u8 = 1;
    /// IGMP.
    pub const IGMP: u8 = 2;
    /// TCP.
    pub const TCP: u8 = 6;
    /// UDP.
    pub const UDP: u8 = 17;
    /// DCCP.
    pub const DCCP: u8 = 33;
    /// SCTP.
    pub const SCTP: u8 = 132;
    /// UDP-Lite.
    pub const UDP_LITE: u8 = 136;
    /// ICMPv6.
    pub const ICMPV6: u8 = 58;
    /// IPv6's extension header for hop-by-hop options.
    pub const HOP_BY_HOP: u8 = 0;
    /// IPv6's extension header for routing.
    pub const ROUTING: u8 = 43;
    /// IPv6's extension header for fragments.
    pub const FRAGMENT: u8 = 44;
    /// IPv6's extension header for destination options.
    pub const DESTINATION_OPTIONS: u8 = 60;
}

/// The ECN field (RFC 3168): the two low bits of IPv4's TOS and IPv6's traffic class.
pub mod ecn {
    /// The sender does not support ECN.
    pub const NOT_ECT: u8 = 0;
    /// A router has marked congestion.
    pub const CE: u8 = 3;
}

/// An IP header: that of IPv4 without its options, or that of IPv6 without its extension headers. Behind an IPv4
/// header, there is room for the first 20 bytes of the payload. The alignment allows access by words.
#[repr(C, align(8))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header([u8; V6_LEN]);

impl Header {
    /// A header of zeros, to be filled through [`Header::bytes_mut`].
    pub const EMPTY: Self = Self([0; V6_LEN]);

    /// The memory into which the caller reads a header; that of IPv4 takes the first [`V4_LEN`] bytes. Afterwards, the
    /// caller checks it with [`Header::is_valid`]. The stack of a BPF program has no room for a copy.
    #[inline(always)]
    pub const fn bytes_mut(&mut self) -> &mut [u8; V6_LEN] {
        &mut self.0
    }

    /// Whether the bytes are a valid header: of IPv4 if `v4` is true, else of IPv6.
    #[inline(always)]
    pub fn is_valid(&self, v4: bool) -> bool {
        if !v4 {
            return self.0[0] >> 4 == 6;
        }
        let (length, total) = (self.length(), self.total_length());
        self.is_v4() && length >= V4_LEN && (total == 0 || total >= length)
    }

    /// Whether it is an IPv4 header. Otherwise it is an IPv6 header.
    #[inline(always)]
    pub const fn is_v4(&self) -> bool {
        self.0[0] >> 4 == 4
    }

    /// The source address.
    #[inline(always)]
    pub fn source(&self) -> Address {
        // IPv6's address is in the words 2 to 5, and IPv4's is in word 3.
        let [_, _, a, b, c, d, ..] = *self.as_words();
        if self.is_v4() { Address::from_v4_word(b) } else { Address::from_words([a, b, c, d]) }
    }

    /// The destination address.
    #[inline(always)]
    pub fn destination(&self) -> Address {
        // IPv6's address is in the words 6 to 9, and IPv4's is in word 4.
        let [.., v4, _, a, b, c, d] = *self.as_words();
        if self.is_v4() { Address::from_v4_word(v4) } else { Address::from_words([a, b, c, d]) }
    }

    /// The source and the destination address of an IPv6 header, without a copy.
    #[inline(always)]
    pub const fn ends6(&self) -> &[Address; 2] {
        // SAFETY: the header ends with them, they are aligned for words, and any bytes are a valid value.
        unsafe { &*self.0.as_ptr().add(v6::SOURCE_AT).cast() }
    }

    #[inline(always)]
    pub(crate) const fn ends6_mut(&mut self) -> &mut [Address; 2] {
        // SAFETY: as in `ends6`.
        unsafe { &mut *self.0.as_mut_ptr().add(v6::SOURCE_AT).cast() }
    }

    /// The protocol of the payload. For IPv6, this may be an extension header.
    #[inline(always)]
    pub const fn protocol(&self) -> u8 {
        if self.is_v4() { self.0[v4::PROTOCOL_AT] } else { self.0[v6::NEXT_HEADER_AT] }
    }

    /// The hop limit, which IPv4 calls time to live.
    #[inline(always)]
    pub const fn hop_limit(&self) -> u8 {
        if self.is_v4() { self.0[v4::TTL_AT] } else { self.0[v6::HOP_LIMIT_AT] }
    }

    /// IPv6's traffic class, which IPv4 calls TOS.
    #[inline(always)]
    pub const fn traffic_class(&self) -> u8 {
        if self.is_v4() { self.0[v4::TOS_AT] } else { self.0[0] << 4 | self.0[1] >> 4 }
    }

    /// The ECN field, see [`ecn`].
    #[inline(always)]
    pub const fn ecn(&self) -> u8 {
        // The lower half of IPv6's traffic class is the upper half of this byte.
        if self.is_v4() { self.0[v4::TOS_AT] & 3 } else { (self.0[1] >> 4) & 3 }
    }

    /// The header's length in bytes, with IPv4's options but without IPv6's extension headers.
    #[inline(always)]
    pub const fn length(&self) -> usize {
        if self.is_v4() { (self.0[0] & 0x0f) as usize * 4 } else { V6_LEN }
    }

    /// The length in bytes of the whole packet, as the header gives it. It is 0 for jumbograms, and for packets of more
    /// than 64 KB that the kernel has yet to cut into segments.
    #[inline(always)]
    pub fn total_length(&self) -> usize {
        if self.is_v4() {
            return usize::from(be16(&self.0, v4::TOTAL_LENGTH_AT));
        }
        match usize::from(be16(&self.0, v6::PAYLOAD_LENGTH_AT)) {
            0 => 0,
            payload => payload + V6_LEN,
        }
    }

    /// Whether the packet is a fragment. Always false for IPv6, which has an extension header for fragments.
    #[inline(always)]
    pub fn is_fragment(&self) -> bool {
        self.is_v4() && be16(&self.0, v4::FRAGMENT_AT) & (MORE_FRAGMENTS | FRAGMENT_OFFSET) != 0
    }

    /// Whether the packet is a fragment, but not the first one. Always false for IPv6.
    #[inline(always)]
    pub fn is_later_fragment(&self) -> bool {
        self.is_v4() && be16(&self.0, v4::FRAGMENT_AT) & FRAGMENT_OFFSET != 0
    }

    /// The bytes of payload that the earlier fragments of the packet have. Always 0 for IPv6.
    #[inline(always)]
    pub fn fragment_offset(&self) -> usize {
        if self.is_v4() { usize::from(be16(&self.0, v4::FRAGMENT_AT) & FRAGMENT_OFFSET) * 8 } else { 0 }
    }

    /// IPv4's fragment offset and its flag "more fragments", as IPv6's fragment header has them.
    #[inline(always)]
    pub fn fragment_field(&self) -> u16 {
        self.fragment_offset() as u16 | u16::from(be16(&self.0, v4::FRAGMENT_AT) & MORE_FRAGMENTS != 0)
    }

    /// The identification, which all fragments of a packet share. Always 0 for IPv6, which has it in the extension
    /// header.
    #[inline(always)]
    pub fn identification(&self) -> u32 {
        if self.is_v4() { u32::from(be16(&self.0, v4::IDENTIFICATION_AT)) } else { 0 }
    }

    /// Whether routers must not fragment the packet. Always true for IPv6.
    #[inline(always)]
    pub const fn dont_fragment(&self) -> bool {
        !self.is_v4() || self.0[v4::FRAGMENT_AT] & DONT_FRAGMENT != 0
    }

    /// The first 20 bytes of an IPv4 packet's payload, if the caller has read them with the header. `None` for IPv6,
    /// and if the header has options.
    #[inline(always)]
    pub fn v4_payload_start(&self) -> Option<&[u8; V6_LEN - V4_LEN]> {
        if self.0[0] == V4_WITHOUT_OPTIONS { self.0.last_chunk() } else { None }
    }

    /// Borrows the bytes of [`Self::v4_payload_start`] for a change.
    #[inline(always)]
    pub fn v4_payload_start_mut(&mut self) -> Option<&mut [u8; V6_LEN - V4_LEN]> {
        if self.0[0] == V4_WITHOUT_OPTIONS { self.0.last_chunk_mut() } else { None }
    }

    /// Replaces the source or the destination address, and updates IPv4's checksum. The new address must be of the same
    /// family.
    #[inline(always)]
    pub fn set_address(&mut self, is_destination: bool, address: &Address) {
        let new = address.words();
        if self.is_v4() {
            let word = v4::SOURCE_AT / 4 + usize::from(is_destination);
            let old = self.as_words()[word];
            self.update_checksum(u64::from(!old) + u64::from(new[3]));
            self.as_words_mut()[word] = new[3];
        } else {
            let word = v6::SOURCE_AT / 4 + 4 * usize::from(is_destination);
            self.as_words_mut()[word..word + 4].copy_from_slice(&new);
        }
    }

    /// Decrements the hop limit, as a router does, and updates IPv4's checksum. The hop limit must be greater than 1.
    #[inline(always)]
    pub fn decrement_hop_limit(&mut self) {
        self.set_hop_limit(self.hop_limit().saturating_sub(1));
    }

    /// Sets the hop limit, and updates IPv4's checksum.
    #[inline(always)]
    pub fn set_hop_limit(&mut self, new: u8) {
        if self.is_v4() {
            let word = |ttl| u16::from_ne_bytes([ttl, 0]);
            self.update_checksum(u64::from(!word(self.0[v4::TTL_AT])) + u64::from(word(new)));
            self.0[v4::TTL_AT] = new;
        } else {
            self.0[v6::HOP_LIMIT_AT] = new;
        }
    }

    /// Updates IPv4's checksum, see [`checksum::apply_difference`].
    #[inline(always)]
    fn update_checksum(&mut self, difference: u64) {
        let old = u16::from_ne_bytes([self.0[v4::CHECKSUM_AT], self.0[v4::CHECKSUM_AT + 1]]);
        let new = checksum::apply_difference(old, difference);
        [self.0[v4::CHECKSUM_AT], self.0[v4::CHECKSUM_AT + 1]] = new.to_ne_bytes();
    }

    #[inline(always)]
    pub(crate) const fn as_words_mut(&mut self) -> &mut [u32; V6_LEN / 4] {
        // SAFETY: as in `as_words`.
        unsafe { &mut *core::ptr::from_mut(self).cast() }
    }

    /// A view of the header as 32-bit words, as the CPU reads them. Without it, BPF code would copy addresses byte by
    /// byte.
    #[inline(always)]
    pub(crate) const fn as_words(&self) -> &[u32; V6_LEN / 4] {
        // SAFETY: both types have 40 bytes, the header is aligned for words, and any bytes are a valid value.
        unsafe { &*core::ptr::from_ref(self).cast() }
    }
}

/// Writes an IPv4 header without options, with "don't fragment" set and a valid checksum. `total_length` is the
/// packet's length in bytes, with this header. A slice that is too short stays as it is.
#[inline(always)]
pub fn write4(
    out: &mut [u8],
    tos: u8,
    total_length: u16,
    protocol: u8,
    source: &Address,
    destination: &Address,
) {
    let Some(out) = out.first_chunk_mut::<V4_LEN>() else { return };
    out[0] = V4_WITHOUT_OPTIONS;
    out[1] = tos;
    [out[2], out[3]] = total_length.to_be_bytes();
    // The identification is 0, since no router fragments the packet.
    [out[4], out[5], out[6], out[7]] = [0, 0, DONT_FRAGMENT, 0];
    // The checksum counts as 0 until it is known.
    [out[8], out[9], out[10], out[11]] = [DEFAULT_HOP_LIMIT, protocol, 0, 0];
    [out[12], out[13], out[14], out[15]] = source.v4_octets();
    [out[16], out[17], out[18], out[19]] = destination.v4_octets();
    [out[v4::CHECKSUM_AT], out[v4::CHECKSUM_AT + 1]] = checksum::finish(checksum::add(0, out)).to_be_bytes();
}

/// Writes an IPv6 header. `payload_length` is the number of bytes behind it. A slice that is too short stays as it is.
#[inline(always)]
pub fn write6(
    out: &mut [u8],
    traffic_class: u8,
    payload_length: u16,
    hop_limit: u8,
    protocol: u8,
    (source, destination): (&Address, &Address),
) {
    let Some(out) = out.first_chunk_mut::<V6_LEN>() else { return };
    [out[0], out[1], out[2], out[3]] = [V6_VERSION | traffic_class >> 4, traffic_class << 4, 0, 0];
    [out[4], out[5]] = payload_length.to_be_bytes();
    [out[6], out[7]] = [protocol, hop_limit];
    out[v6::SOURCE_AT..v6::DESTINATION_AT].copy_from_slice(&source.0);
    out[v6::DESTINATION_AT..V6_LEN].copy_from_slice(&destination.0);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header4(total_length: u16) -> [u8; V4_LEN] {
        let mut bytes = [0xff; V4_LEN];
        write4(
            &mut bytes,
            3,
            total_length,
            protocol::UDP,
            &Address::v4([10, 0, 0, 1]),
            &Address::v4([10, 0, 0, 2]),
        );
        bytes
    }

    /// Reads an IPv4 header, if it is valid.
    fn parse4(bytes: [u8; V4_LEN]) -> Option<Header> {
        let mut header = Header::EMPTY;
        header.bytes_mut()[..V4_LEN].copy_from_slice(&bytes);
        header.is_valid(true).then_some(header)
    }

    #[test]
    fn a_changed_ipv4_header_has_a_valid_checksum() {
        let mut header = parse4(header4(84)).unwrap();
        header.set_address(false, &Address::v4([192, 0, 2, 255]));
        header.set_address(true, &Address::v4([255, 255, 255, 254]));
        header.decrement_hop_limit();
        assert_eq!(header.source(), Address::v4([192, 0, 2, 255]));
        assert_eq!(header.destination(), Address::v4([255, 255, 255, 254]));
        assert_eq!(header.hop_limit(), DEFAULT_HOP_LIMIT - 1);
        assert_eq!(checksum::fold(checksum::add(0, &header.bytes_mut()[..V4_LEN])), 0xffff);
    }

    #[test]
    fn a_change_of_an_ipv6_header_leaves_its_other_fields_as_they_are() {
        let ends = (&Address([1; 16]), &Address([2; 16]));
        let mut header = Header::EMPTY;
        write6(header.bytes_mut(), 0, 8, DEFAULT_HOP_LIMIT, protocol::UDP, ends);
        header.set_address(false, &Address([3; 16]));
        assert_eq!((header.source(), header.destination()), (Address([3; 16]), *ends.1));
        header.set_address(true, &Address([4; 16]));
        assert_eq!((header.source(), header.destination()), (Address([3; 16]), Address([4; 16])));
        header.decrement_hop_limit();
        assert_eq!(
            (header.hop_limit(), header.protocol(), header.total_length()),
            (DEFAULT_HOP_LIMIT - 1, protocol::UDP, 48)
        );
    }

    #[test]
    fn a_written_ipv4_header_is_read_with_the_same_fields() {
        let bytes = header4(84);
        assert_eq!(checksum::fold(checksum::add(0, &bytes)), 0xffff);
        let header = parse4(bytes).unwrap();
        assert_eq!(header.source(), Address::v4([10, 0, 0, 1]));
        assert_eq!(header.destination(), Address::v4([10, 0, 0, 2]));
        assert_eq!(
            (header.ecn(), header.total_length(), header.length(), header.hop_limit()),
            (ecn::CE, 84, 20, 64)
        );
        assert!(header.is_v4() && header.dont_fragment() && !header.is_fragment());
        assert_eq!(header.protocol(), protocol::UDP);
    }

    #[test]
    fn a_written_ipv6_header_is_read_with_the_same_fields() {
        let mut header = Header([0xff; V6_LEN]);
        let ends = (&Address([1; 16]), &Address([2; 16]));
        write6(header.bytes_mut(), 3, 44, 255, protocol::ICMPV6, ends);
        assert!(header.is_valid(false));
        assert_eq!((header.source(), header.destination()), (Address([1; 16]), Address([2; 16])));
        assert_eq!((header.ecn(), header.total_length(), header.protocol()), (ecn::CE, 84, 58));
        assert_eq!((header.length(), header.hop_limit()), (40, 255));
        assert!(!header.is_v4() && header.dont_fragment() && !header.is_fragment());
    }

    #[test]
    fn invalid_headers_are_rejected() {
        let valid = header4(20);
        for (at, value) in [(0, 0x44), (0, 0x65), (0, 0x46), (3, 19)] {
            let mut invalid = valid;
            invalid[at] = value;
            assert_eq!(parse4(invalid), None, "byte {at} = {value:#x}");
        }
        assert!(!Header([0x45; V6_LEN]).is_valid(false));
    }

    #[test]
    fn fragments_are_recognized() {
        let mut bytes = header4(20);
        bytes[6..8].copy_from_slice(&[0x20, 0]);
        let first = parse4(bytes).unwrap();
        assert_eq!(
            (first.is_fragment(), first.is_later_fragment(), first.dont_fragment()),
            (true, false, false)
        );
        bytes[6..8].copy_from_slice(&[0, 1]);
        let last = parse4(bytes).unwrap();
        assert_eq!((last.is_fragment(), last.is_later_fragment()), (true, true));
    }
}
