//! The packet of an XDP program, read and written in place. What is out of bounds is `None` or false; the program then leaves
//! the packet to tc.

use aya_ebpf::helpers::{bpf_xdp_adjust_head, bpf_xdp_get_buff_len};
use aya_ebpf::programs::XdpContext;
use overlay_abi::Address;
use overlay_abi::services::FlowKey;
use overlay_packet::{checksum, ip, transport};

use super::transport::Transport;

/// An IP header without options, of a packet that is no fragment.
pub struct PlainIp {
    pub v4: bool,
    pub source: Address,
    pub destination: Address,
    pub protocol: u8,
    pub ecn: u8,
    pub hop_limit: u8,
    /// The packet's length, this header included, as the header gives it.
    pub total: usize,
}

/// Reads a number at an offset. Rust asks for alignment, but the CPUs that this runs on read at any address.
#[inline(always)]
pub fn load<T: Copy>(ctx: &XdpContext, offset: usize) -> Option<T> {
    let start = ctx.data() + offset;
    if start + size_of::<T>() > ctx.data_end() {
        return None;
    }
    // SAFETY: the number lies between the packet's start and end. The comparison proves it to the verifier.
    Some(unsafe { *(start as *const T) })
}

/// Writes a number at an offset.
#[inline(always)]
pub fn store<T: Copy>(ctx: &XdpContext, offset: usize, number: T) -> bool {
    let start = ctx.data() + offset;
    if start + size_of::<T>() > ctx.data_end() {
        return false;
    }
    // SAFETY: as in `load`.
    unsafe { *(start as *mut T) = number };
    true
}

/// Removes so many bytes from the frame's start, or adds room there if the number is negative. False if nothing has changed.
#[inline(always)]
pub fn move_start(ctx: &XdpContext, bytes: i32) -> bool {
    // SAFETY: the context is valid.
    unsafe { bpf_xdp_adjust_head(ctx.ctx, bytes) == 0 }
}

/// Whether the frame has at least this length. It may be longer, since Ethernet pads short frames.
#[inline(always)]
pub fn has_length(ctx: &XdpContext, length: usize) -> bool {
    // SAFETY: the context is valid.
    ctx.data_end() - ctx.data() >= length || unsafe { bpf_xdp_get_buff_len(ctx.ctx) } as usize >= length
}

/// Reads the IPv4 header at an offset. `None` for options and fragments.
#[inline(always)]
pub fn ip4(ctx: &XdpContext, offset: usize) -> Option<PlainIp> {
    let [first, class]: [u8; 2] = load(ctx, offset)?;
    let fragment: u16 = load(ctx, offset + 6)?;
    if first != 0x45 || u16::from_be(fragment) & 0x3fff != 0 {
        return None;
    }
    let [hop_limit, protocol]: [u8; 2] = load(ctx, offset + 8)?;
    let source = Address::from_v4_word(load(ctx, offset + 12)?);
    let destination = Address::from_v4_word(load(ctx, offset + 16)?);
    let total = usize::from(u16::from_be(load(ctx, offset + 2)?));
    Some(PlainIp { v4: true, source, destination, protocol, ecn: class & 3, hop_limit, total })
}

/// Reads the IPv6 header at an offset.
#[inline(always)]
pub fn ip6(ctx: &XdpContext, offset: usize) -> Option<PlainIp> {
    let [first, second]: [u8; 2] = load(ctx, offset)?;
    if first >> 4 != 6 {
        return None;
    }
    let [protocol, hop_limit]: [u8; 2] = load(ctx, offset + 6)?;
    let source = Address::from_words(load(ctx, offset + 8)?);
    let destination = Address::from_words(load(ctx, offset + 24)?);
    let total = ip::V6_LEN + usize::from(u16::from_be(load(ctx, offset + 4)?));
    Some(PlainIp { v4: false, source, destination, protocol, ecn: second >> 4 & 3, hop_limit, total })
}

/// Reads the source and destination port of TCP or UDP, in host byte order.
#[inline(always)]
pub fn ports(ctx: &XdpContext, offset: usize) -> Option<[u16; 2]> {
    let [from, to]: [u16; 2] = load(ctx, offset)?;
    Some([u16::from_be(from), u16::from_be(to)])
}

/// Reads the transport header of a packet with that key, as far as flows need it.
#[inline(always)]
pub fn transport(ctx: &XdpContext, offset: usize, key: &FlowKey, now: u64) -> Option<Transport> {
    let FlowKey { protocol, source_port, destination_port, .. } = *key;
    let mut read = Transport { protocol, source_port, destination_port, ..Transport::unread(now) };
    if protocol == ip::protocol::TCP {
        let [sequence, acknowledged, rest]: [u32; 3] = load(ctx, offset + transport::tcp::SEQUENCE_AT)?;
        (read.numbers, read.flags) = ([sequence, acknowledged], rest.to_ne_bytes()[1]);
    }
    Some(read)
}

/// The address and port of one end of a packet, before NAT.
#[derive(Clone, Copy)]
pub struct OldEnd<'a> {
    pub is_destination: bool,
    pub address: &'a Address,
    /// Host byte order.
    pub port: u16,
}

/// Changes the address and port of one end of the packet whose IP header is at `offset`, with all checksums that cover them.
/// Returns false if the packet is too short.
#[inline(always)]
pub fn rewrite(
    ctx: &XdpContext,
    offset: usize,
    (v4, udp): (bool, bool),
    old: OldEnd<'_>,
    address: &Address,
    port: u16,
) -> bool {
    let second = usize::from(old.is_destination);
    let header = offset + if v4 { ip::V4_LEN } else { ip::V6_LEN };
    let sum_at = header + if udp { transport::udp::CHECKSUM_AT } else { transport::tcp::CHECKSUM_AT };
    let Some(sum) = load(ctx, sum_at) else { return false };
    let difference = checksum::difference(old.address.words(), address.words());
    let addressed = if v4 {
        update(ctx, offset + 10, |sum| checksum::apply_difference(sum, difference))
            && store(ctx, offset + 12 + 4 * second, address.words()[3])
    } else {
        store(ctx, offset + 8 + 16 * second, address.words())
    };
    let (old, new) = (old.port.to_be(), port.to_be());
    let sum = match checksum::apply_difference(sum, difference + u64::from(!old) + u64::from(new)) {
        // In UDP, 0 means that there is no checksum (RFC 768). It stays 0, and no other checksum becomes 0.
        _ if udp && sum == 0 => 0,
        0 if udp => 0xffff,
        sum => sum,
    };
    addressed && store(ctx, header + 2 * second, new) && store(ctx, sum_at, sum)
}

/// Decrements the hop limit, which must be greater than 1.
#[inline(always)]
pub fn decrement_hop_limit(ctx: &XdpContext, offset: usize, header: &PlainIp) -> bool {
    let (old, new) = (header.hop_limit, header.hop_limit - 1);
    if !header.v4 {
        return store(ctx, offset + 7, new);
    }
    let word = |hop_limit: u8| u16::from_ne_bytes([hop_limit, header.protocol]);
    update(ctx, offset + 10, |sum| checksum::update(sum, word(old), word(new))) && store(ctx, offset + 8, new)
}

#[inline(always)]
fn update(ctx: &XdpContext, offset: usize, by: impl FnOnce(u16) -> u16) -> bool {
    match load(ctx, offset) {
        Some(number) => store(ctx, offset, by(number)),
        None => false,
    }
}
