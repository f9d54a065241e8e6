//! The translation of a TCP segment into IPv6, for the tunnel of an encrypted cluster. WireGuard takes 64 KB of TCP at once, but
//! the kernel must cut VXLAN into packets first.
//!
//! The two IPv6 addresses hold all that VXLAN's headers and the inner headers would. Each has these fields, in bits:
//!
//! | 8 | 28 | 12 | 48 | 32 |
//! |---|---|---|---|---|
//! | `ff` | the [`number`] of its node | half of the VNI; the source has the upper one | MAC address | end of the IP address |
//!
//! The group bit of the source's MAC address is set if the segment was IPv6 before. Both of its addresses then begin with the same
//! 96 bits as the network's gateway.
//!
//! A source in ff00::/8 is invalid (RFC 4291, section 2.7). So no host accepts or forwards such a packet, and none quotes it in an
//! ICMP error (RFC 4443, section 2.4).

use crate::{Address, Mac, checksum, ethernet, ip};

/// The first byte of both addresses.
const PREFIX: u8 = 0xff;
/// The bits of the VNI in one address.
const VNI_BITS: u32 = 12;
const VNI_MASK: u32 = (1 << VNI_BITS) - 1;
/// The group bit in the first 16-bit word of a MAC address, as the CPU reads it.
const GROUP_BIT: u16 = u16::from_ne_bytes([1, 0]);
/// The length of a TCP header without options.
const TCP_LEN: usize = 20;

/// The number of the node with this VTEP. `overlay_core` computes the same for WireGuard's allowed addresses.
#[inline(always)]
pub const fn number(vtep: &Address) -> u32 {
    #[inline(always)]
    const fn mix(hash: u32, word: u32) -> u32 {
        (hash.rotate_left(15) ^ u32::from_be(word)).wrapping_mul(0x9e37_79b1)
    }
    let [a, b, c, d] = *vtep.as_words();
    mix(mix(mix(mix(0, a), b), c), d) >> 4
}

/// Whether an IPv6 address, or the source address of a packet, belongs to a translated packet.
#[inline(always)]
pub const fn has_prefix(address: &Address) -> bool {
    address.0[0] == PREFIX
}

/// Whether the first bytes of an IP packet are those of a translated one.
#[inline(always)]
pub const fn is_translated(&[version, .., source]: &[u8; 9]) -> bool {
    version >> 4 == 6 && source == PREFIX
}

/// The number of the node in a translated address.
#[inline(always)]
pub const fn number_in(address: &Address) -> u32 {
    let [first, second, ..] = *address.as_words();
    (u32::from_be(first) & 0x00ff_ffff) << 4 | u32::from_be(second) >> 28
}

/// The VNI in two translated addresses.
#[inline(always)]
pub const fn vni_in(source: &Address, destination: &Address) -> u32 {
    let upper = u16::from_be(source.as_half_words()[2]) as u32 & VNI_MASK;
    let lower = u16::from_be(destination.as_half_words()[2]) as u32 & VNI_MASK;
    upper << VNI_BITS | lower
}

/// The MAC address in a translated address.
#[inline(always)]
pub const fn mac_in(address: &Address) -> Mac {
    let [_, _, _, _, _, _, a, b, c, d, e, f, ..] = address.0;
    [a & !1, b, c, d, e, f]
}

/// Whether the segment with this translated source was IPv6 before.
#[inline(always)]
pub const fn was_v6(source: &Address) -> bool {
    source.as_half_words()[3] & GROUP_BIT != 0
}

/// The IP address for which a translated one stands. It begins like `subnet`, which for IPv4 is any IPv4 address.
#[inline(always)]
pub const fn address_in(address: &Address, subnet: &Address) -> Address {
    let [a, b, c, _] = *subnet.as_words();
    Address::from_words([a, b, c, address.as_words()[3]])
}

/// Whether the translation loses nothing of this frame. It has no room for an identification, which means nothing in a packet that
/// must not be fragmented (RFC 6864). IPv6 also needs [`is_within`]. The length is 0 in a frame of more than 64 KB.
#[inline(always)]
pub fn is_possible(ethernet: &ethernet::Header, header: &ip::Header, is_gso: bool) -> bool {
    let is_plain = !header.is_v4() || header.length() == ip::V4_LEN && !header.is_fragment();
    let has_tcp_header = match header.total_length() {
        0 => is_gso,
        total => total >= header.length() + TCP_LEN,
    };
    header.protocol() == ip::protocol::TCP
        && is_plain
        && header.dont_fragment()
        && has_tcp_header
        && (ethernet.source[0] | ethernet.destination[0]) & 1 == 0
}

/// Whether both addresses of an IPv6 header begin with the same 96 bits as the network's gateway.
#[inline(always)]
pub const fn is_within(header: &ip::Header, gateway: &Address) -> bool {
    let [_, _, a, b, c, _, d, e, f, _] = *header.as_words();
    let [x, y, z, _] = *gateway.as_words();
    x != 0 && (a ^ x) | (b ^ y) | (c ^ z) | (d ^ x) | (e ^ y) | (f ^ z) == 0
}

/// Whether [`restore`] can handle this header of a translated packet, and the node with this number is its destination.
#[inline(always)]
pub fn is_for(header: &ip::Header, number: u32) -> bool {
    const MAX_LEN: usize = u16::MAX as usize + ip::V6_LEN - ip::V4_LEN;
    let [_, destination] = header.ends6();
    header.protocol() == ip::protocol::TCP
        && (ip::V6_LEN + TCP_LEN..=MAX_LEN).contains(&header.total_length())
        && has_prefix(destination)
        && number_in(destination) == number
        && destination.as_half_words()[3] & GROUP_BIT == 0
}

/// Translates the headers of a frame from the node with the number `from` to that with `to`. Returns what must be added to the sum
/// of TCP's pseudo-header, as the CPU reads it.
#[inline(always)]
pub fn translate(
    ethernet: &mut ethernet::Header,
    header: &mut ip::Header,
    (from, to): (u32, u32),
    vni: u32,
) -> u32 {
    let before = sum_of_addresses(header);
    let family = if header.is_v4() { 0 } else { GROUP_BIT };
    if header.is_v4() {
        let words = header.as_words_mut();
        let [first, _, third, source, destination, ..] = *words;
        let (first, hop_limit) = (u32::from_be(first), u32::from_be(third) >> 24);
        let payload = (first & 0xffff).saturating_sub(ip::V4_LEN as u32);
        words[0] = (6 << 28 | (first >> 16 & 0xff) << 20).to_be();
        words[1] = (payload << 16 | u32::from(ip::protocol::TCP) << 8 | hop_limit).to_be();
        (words[5], words[9]) = (source, destination);
    }
    let [d0, d1, d2, s0, s1, s2, _] = ethernet.words();
    let [source, destination] = header.ends6_mut();
    write_start(source, from, vni >> VNI_BITS, [s0 | family, s1, s2]);
    write_start(destination, to, vni, [d0, d1, d2]);
    *ethernet = ethernet::Header::from_words([d0, d1, d2, s0, s1, s2, ethernet::IPV6.to_be()]);
    u32::from(!before) + u32::from(sum_of_addresses(header))
}

/// Undoes [`translate`], and returns the same kind of number. `gateway` is the network's if the segment [`was_v6`].
#[inline(always)]
pub fn restore(ethernet: &mut ethernet::Header, header: &mut ip::Header, gateway: Option<&Address>) -> u32 {
    let before = sum_of_addresses(header);
    let [source, destination] = header.ends6_mut();
    let [_, _, _, s0, s1, s2, ..] = *source.as_half_words();
    let [_, _, _, d0, d1, d2, ..] = *destination.as_half_words();
    let ethertype = if gateway.is_some() { ethernet::IPV6 } else { ethernet::IPV4 };
    *ethernet = ethernet::Header::from_words([d0, d1, d2, s0 & !GROUP_BIT, s1, s2, ethertype.to_be()]);
    if let Some(gateway) = gateway {
        *source = address_in(source, gateway);
        *destination = address_in(destination, gateway);
    } else {
        restore_v4(header.as_words_mut());
    }
    u32::from(!before) + u32::from(sum_of_addresses(header))
}

#[inline(always)]
fn restore_v4(words: &mut [u32; ip::V6_LEN / 4]) {
    let [first, second, _, _, _, source, _, _, _, destination] = *words;
    let (class, second) = (u32::from_be(first) >> 20 & 0xff, u32::from_be(second));
    let total = (second >> 16) + ip::V4_LEN as u32;
    let first = (u32::from(ip::V4_WITHOUT_OPTIONS) << 24 | class << 16 | total).to_be();
    let flags = u32::from_ne_bytes([0, 0, ip::DONT_FRAGMENT, 0]);
    let third = (second << 24 | u32::from(ip::protocol::TCP) << 16).to_be();
    let sum = !fold(wide(first) + wide(flags) + wide(third) + wide(source) + wide(destination));
    (words[0], words[1], words[2]) = (first, flags, third | join(0, sum));
    (words[3], words[4]) = (source, destination);
}

/// Writes the first 96 bits of a translated address.
#[inline(always)]
const fn write_start(address: &mut Address, number: u32, vni_half: u32, [a, b, c]: [u16; 3]) {
    let first = ((PREFIX as u32) << 24 | number >> 4).to_be();
    let second = ((number << VNI_BITS | vni_half & VNI_MASK) as u16).to_be();
    *address = Address::from_words([first, join(second, a), join(b, c), address.as_words()[3]]);
}

#[inline(always)]
const fn sum_of_addresses(header: &ip::Header) -> u16 {
    let [_, _, a, b, c, d, e, f, g, h] = *header.as_words();
    if header.is_v4() {
        return fold(wide(b) + wide(c));
    }
    fold(wide(a) + wide(b) + wide(c) + wide(d) + wide(e) + wide(f) + wide(g) + wide(h))
}

/// Two 16-bit words as one, all as the CPU reads them.
#[inline(always)]
const fn join(first: u16, second: u16) -> u32 {
    let (low, high) = if cfg!(target_endian = "little") { (first, second) } else { (second, first) };
    (high as u32) << 16 | low as u32
}

#[inline(always)]
const fn wide(word: u32) -> u64 {
    word as u64
}

#[inline(always)]
const fn fold(sum: u64) -> u16 {
    checksum::fold(((sum & 0xffff) + (sum >> 16)) as u32)
}
