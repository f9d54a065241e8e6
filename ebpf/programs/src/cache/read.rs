//! Reads a packet's key into the draft, and its headers into the context.
//!
//! The time of a hit is that of its instructions, so this reads whole words in place. It takes only the plainest packets: UDP, or
//! TCP without SYN and RST, and without options, fragments or padding. The slow path judges the others.

use aya_ebpf::programs::TcContext;
use overlay_abi::Address;
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip, vxlan};

use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb;

/// Offsets from the start of the frame.
const ETHERTYPE_AT: usize = ethernet::LEN - 2;
const IP_AT: usize = ethernet::LEN;
/// The byte with the ECN field: IPv4's type of service, or the second half of IPv6's traffic class.
const ECN_AT: usize = IP_AT + 1;
const V4_TOTAL_LENGTH_AT: usize = IP_AT + 2;
const V4_FRAGMENT_AT: usize = IP_AT + 6;
const V4_PROTOCOL_AT: usize = IP_AT + 9;
const V4_ADDRESSES_AT: usize = IP_AT + 12;
const V6_PAYLOAD_LENGTH_AT: usize = IP_AT + 4;
const V6_NEXT_HEADER_AT: usize = IP_AT + 6;
const V6_ADDRESSES_AT: usize = IP_AT + 8;
/// The offset of the destination port in the UDP header.
const DESTINATION_PORT_AT: usize = 2;

/// IPv4's first byte with a header of five words, and its flag "more fragments" with the fragment offset.
const V4_WITHOUT_OPTIONS: u8 = 0x45;
const V4_FRAGMENT_BITS: u16 = 0x3fff;
/// The order of the addresses in both IP headers.
const SOURCE: usize = 0;
const DESTINATION: usize = 1;

/// The lengths of the headers of a frame with TCP.
const WITH_TCP4: usize = IP_AT + ip::V4_LEN + tcp::LEN;
const WITH_TCP6: usize = IP_AT + ip::V6_LEN + tcp::LEN;

/// Reads a frame without outer headers. `vni` and `peer` are zeros if an endpoint has sent it.
#[inline(always)]
pub(super) fn frame(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) -> Option<()> {
    set_origin(ctx, packet, vni, peer);
    inner(ctx, packet, Frame::at(ctx, 0), 0)
}

/// Reads VXLAN for this node. Returns the context, and the offset of the inner frame.
///
/// # Safety
/// As for [`context::get`].
#[inline(always)]
pub(super) unsafe fn vxlan<'a>(ctx: &TcContext) -> Option<(&'a mut PacketContext, usize)> {
    let is_v4 = skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be());
    // SAFETY: the caller has promised the same.
    let (packet, offset) = unsafe { if is_v4 { outer::<true>(ctx) } else { outer::<false>(ctx) } }?;
    let frame = Frame::at(ctx, offset);
    if !frame.has(WITH_TCP6) && !(frame.has(WITH_TCP4) && frame.is_v4()) {
        skb::pull(ctx, offset + WITH_TCP6);
    }
    inner(ctx, packet, Frame::at(ctx, offset), offset).map(|()| (packet, offset))
}

/// # Safety
/// As for [`context::get`].
#[inline(always)]
unsafe fn outer<'a, const V4: bool>(ctx: &TcContext) -> Option<(&'a mut PacketContext, usize)> {
    let (frame, udp) = (Frame::at(ctx, 0), transport_at::<V4>());
    let (offset, ethertype) =
        if V4 { (vxlan::OUTER4_LEN, ethernet::IPV4) } else { (vxlan::OUTER6_LEN, ethernet::IPV6) };
    if !frame.has(udp + vxlan::UDP_LEN) || frame.protocol::<V4>() != ip::protocol::UDP {
        return None;
    }
    let (node, ecn) = (maps::node()?, frame.get::<u8>(ECN_AT) >> if V4 { 0 } else { 4 } & ip::ecn::CE);
    // The key has none of the outer headers but the source address and the VNI, so everything else in them is checked here.
    if frame.get::<u16>(udp + DESTINATION_PORT_AT) != node.data_port.to_be()
        // This host may only forward VXLAN that is for another one.
        || frame.address::<V4>(DESTINATION) != node.vtep
        // A frame that is neither IPv4 nor IPv6 has come here as IPv6.
        || frame.get::<u16>(ETHERTYPE_AT) != ethertype.to_be()
        || !frame.is_plain::<V4>(ctx, 0)
        // The slow path copies a congestion mark to the inner packet, or drops that.
        || ecn == ip::ecn::CE
        // An endpoint that sends to its own host must not pass for a peer.
        || skb::origin(ctx) == skb::FROM_ENDPOINT
    {
        return None;
    }
    // SAFETY: the caller has promised the same.
    let packet = unsafe { context::get() }?;
    set_origin(ctx, packet, 0, &frame.address::<V4>(SOURCE));
    // Some drivers leave all but the first headers in pages. Pulling them moves the packet, so the frame is found again.
    if !frame.has(offset) {
        skb::pull(ctx, offset);
    }
    let frame = Frame::at(ctx, 0);
    let vni = vxlan::vni(&frame.has(offset).then(|| frame.get::<u64>(offset - vxlan::LEN))?.to_ne_bytes())?;
    packet.draft.key.origin |= u64::from(vni) << 32;
    Some((packet, offset))
}

#[inline(always)]
fn set_origin(ctx: &TcContext, packet: &mut PacketContext, vni: u32, peer: &Address) {
    let (key, [a, b, c, d]) = (&mut packet.draft.key, peer.as_words().map(u64::from));
    key.origin = u64::from(skb::metadata(ctx).ifindex) | u64::from(vni) << 32;
    key.peer = [a | b << 32, c | d << 32];
}

#[inline(always)]
fn inner(ctx: &TcContext, packet: &mut PacketContext, frame: Frame, offset: usize) -> Option<()> {
    // The kernel keeps a VLAN tag outside of the frame, so a tagged packet would have the key of an untagged one.
    if !frame.has(transport_at::<true>() + vxlan::UDP_LEN) || skb::metadata(ctx).vlan_present != 0 {
        None
    } else if frame.is_v4() {
        of_family::<true>(ctx, packet, frame, offset)
    } else {
        of_family::<false>(ctx, packet, frame, offset)
    }
}

#[inline(always)]
fn of_family<const V4: bool>(
    ctx: &TcContext,
    packet: &mut PacketContext,
    frame: Frame,
    offset: usize,
) -> Option<()> {
    let (PacketContext { headers, draft, .. }, at) = (packet, transport_at::<V4>());
    if !V4 && !frame.has(at + vxlan::UDP_LEN) || !frame.is_plain::<V4>(ctx, offset) {
        return None;
    }
    let protocol = frame.protocol::<V4>();
    let flags = match protocol {
        ip::protocol::TCP if frame.has(at + tcp::LEN) => frame.get::<u8>(at + tcp::FLAGS_AT),
        ip::protocol::UDP => 0,
        _ => return None,
    };
    // These are attempts to connect, or their outcomes.
    if flags & (tcp::SYN | tcp::RST) != 0 {
        return None;
    }
    let (key, word) = (&mut draft.key, |n: usize| frame.get::<u64>(IP_AT + 8 * n));
    // Both ports, and both MAC addresses with the ethertype. So a forged or changed address has no entry.
    key.transport = u64::from(frame.get::<u32>(at)) | u64::from(protocol) << 32 | (offset as u64) << 40;
    // A FIN changes its connection's flows, so only a decision without any holds for it.
    if flags & tcp::FIN != 0 {
        key.widen();
    }
    key.link = [(u64::from_le(frame.get(0)) << 16).to_le(), frame.get(IP_AT - 8)];
    headers.set_link(&key.link);
    headers.set_read(ctx.len() as usize - offset - IP_AT);
    // With IPv4, these words end with the ports. No step of a hit reads what follows.
    let words = headers.ip_words();
    (words[0], words[1], words[2]) = (word(0), word(1), word(2));
    if V4 {
        (key.addresses, key.prefixes) = (frame.get(V4_ADDRESSES_AT), [0; 3]);
    } else {
        (words[3], words[4]) = (word(3), word(4));
        // The hash reads only `addresses`, so that mixes the ends of both. With `prefixes`, it still tells all pairs apart.
        key.addresses = words[2].swap_bytes() ^ words[4];
        key.prefixes = [words[1], words[2], words[3]];
    }
    Some(())
}

const fn transport_at<const V4: bool>() -> usize {
    IP_AT + if V4 { ip::V4_LEN } else { ip::V6_LEN }
}

/// The bytes of an Ethernet frame that the program can read in place. The verifier refuses a read without [`Frame::has`].
#[derive(Clone, Copy)]
struct Frame {
    start: usize,
    end: usize,
}

impl Frame {
    #[inline(always)]
    fn at(ctx: &TcContext, offset: usize) -> Self {
        Self { start: ctx.data() + offset, end: ctx.data_end() }
    }

    #[inline(always)]
    const fn has(self, length: usize) -> bool {
        self.start + length <= self.end
    }

    /// Reads a number. Rust asks for alignment, but the CPUs that this runs on read at any address.
    #[inline(always)]
    fn get<T: Copy>(self, at: usize) -> T {
        // SAFETY: the verifier has proved that the number lies between the packet's start and end.
        unsafe { ((self.start + at) as *const T).read_volatile() }
    }

    #[inline(always)]
    fn is_v4(self) -> bool {
        self.get::<u8>(IP_AT) >> 4 == 4
    }

    #[inline(always)]
    fn protocol<const V4: bool>(self) -> u8 {
        self.get(if V4 { V4_PROTOCOL_AT } else { V6_NEXT_HEADER_AT })
    }

    /// The address of the [`SOURCE`] or of the [`DESTINATION`].
    #[inline(always)]
    fn address<const V4: bool>(self, end: usize) -> Address {
        if V4 {
            return Address::from_v4_word(self.get(V4_ADDRESSES_AT + 4 * end));
        }
        let word = |n: usize| self.get(V6_ADDRESSES_AT + 16 * end + 4 * n);
        Address::from_words([word(0), word(1), word(2), word(3)])
    }

    /// Whether the IP header has no options, is no fragment's, and accounts for all bytes behind it. Otherwise the kernel may have
    /// merged whole VXLAN packets, and not segments. The frame is at `offset`.
    #[inline(always)]
    fn is_plain<const V4: bool>(self, ctx: &TcContext, offset: usize) -> bool {
        let (first, present) = (self.get::<u8>(IP_AT), ctx.len() as usize - offset - IP_AT);
        let length =
            usize::from(u16::from_be(self.get(if V4 { V4_TOTAL_LENGTH_AT } else { V6_PAYLOAD_LENGTH_AT })));
        // A frame of more than 64 KB has the length 0 (BIG TCP).
        let is_whole = length + if V4 { 0 } else { ip::V6_LEN } == present || length == 0 && skb::is_gso(ctx);
        is_whole
            && if V4 {
                first == V4_WITHOUT_OPTIONS && self.get::<u16>(V4_FRAGMENT_AT) & V4_FRAGMENT_BITS.to_be() == 0
            } else {
                first >> 4 == 6
            }
    }
}
