//! Reads a packet's key into the draft, and its headers into the context.
//!
//! The time of a hit is that of its instructions, so this reads whole words in place. It takes only the plainest packets: TCP or UDP
//! from the middle of a connection, without options, fragments or padding. The slow path judges the others.

use aya_ebpf::programs::TcContext;
use overlay_abi::Address;
use overlay_packet::transport::tcp;
use overlay_packet::{ethernet, ip, vxlan};

use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb;

const IP_AT: usize = ethernet::LEN;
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
#[inline(always)]
pub(super) fn vxlan(ctx: &TcContext) -> Option<(&'static mut PacketContext, usize)> {
    let is_v4 = skb::metadata(ctx).protocol == u32::from(ethernet::IPV4.to_be());
    let (packet, offset) = if is_v4 { outer::<true>(ctx)? } else { outer::<false>(ctx)? };
    let frame = Frame::at(ctx, offset);
    if !frame.has(WITH_TCP6) && !(frame.has(WITH_TCP4) && frame.is_v4()) {
        skb::pull(ctx, offset + WITH_TCP6);
    }
    inner(ctx, packet, Frame::at(ctx, offset), offset).map(|()| (packet, offset))
}

#[inline(always)]
fn outer<const V4: bool>(ctx: &TcContext) -> Option<(&'static mut PacketContext, usize)> {
    let (frame, udp) = (Frame::at(ctx, 0), transport_at::<V4>());
    let (offset, ethertype) =
        if V4 { (vxlan::OUTER4_LEN, ethernet::IPV4) } else { (vxlan::OUTER6_LEN, ethernet::IPV6) };
    if !frame.has(udp + vxlan::UDP_LEN) || frame.protocol::<V4>() != ip::protocol::UDP {
        return None;
    }
    let (node, ecn) = (maps::node()?, frame.get::<u8>(IP_AT + 1) >> if V4 { 0 } else { 4 } & ip::ecn::CE);
    if frame.get::<u16>(udp + 2) != node.data_port.to_be()
        || frame.address::<V4>(1) != node.vtep
        || frame.get::<u16>(IP_AT - 2) != ethertype.to_be()
        || !frame.is_plain::<V4>(ctx, 0)
        || ecn == ip::ecn::CE
        || skb::origin(ctx) == skb::FROM_ENDPOINT
    {
        return None;
    }
    let packet = context::get()?;
    set_origin(ctx, packet, 0, &frame.address::<V4>(0));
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
    let is_tcp = protocol == ip::protocol::TCP
        && frame.has(at + tcp::LEN)
        && frame.get::<u8>(at + tcp::FLAGS_AT) & (tcp::SYN | tcp::FIN | tcp::RST) == 0;
    if !is_tcp && protocol != ip::protocol::UDP {
        return None;
    }
    let (key, word) = (&mut draft.key, |n: usize| frame.get::<u64>(IP_AT + 8 * n));
    key.transport = u64::from(frame.get::<u32>(at)) | u64::from(protocol) << 32 | (offset as u64) << 40;
    key.link = [(u64::from_le(frame.get(0)) << 16).to_le(), frame.get(IP_AT - 8)];
    headers.set_link(&key.link);
    headers.set_read(ctx.len() as usize - offset - IP_AT);
    // With IPv4, these words end with the ports. No step of a hit reads what follows.
    let words = headers.ip_words();
    (words[0], words[1], words[2]) = (word(0), word(1), word(2));
    if V4 {
        (key.addresses, key.prefixes) = (frame.get(IP_AT + 12), [0; 3]);
    } else {
        (words[3], words[4]) = (word(3), word(4));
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
        self.get(IP_AT + if V4 { 9 } else { 6 })
    }

    /// The source (0) or the destination (1).
    #[inline(always)]
    fn address<const V4: bool>(self, end: usize) -> Address {
        if V4 {
            return Address::from_v4_word(self.get(IP_AT + 12 + 4 * end));
        }
        let word = |n: usize| self.get(IP_AT + 8 + 16 * end + 4 * n);
        Address::from_words([word(0), word(1), word(2), word(3)])
    }

    /// Whether the IP header has no options, is no fragment's, and accounts for all bytes behind it. Otherwise the kernel may have
    /// merged whole VXLAN packets, and not segments. The frame is at `offset`.
    #[inline(always)]
    fn is_plain<const V4: bool>(self, ctx: &TcContext, offset: usize) -> bool {
        let (first, present) = (self.get::<u8>(IP_AT), ctx.len() as usize - offset - IP_AT);
        let length = usize::from(u16::from_be(self.get(IP_AT + if V4 { 2 } else { 4 })));
        let is_whole = length + if V4 { 0 } else { ip::V6_LEN } == present || length == 0 && skb::is_gso(ctx);
        is_whole
            && if V4 {
                first == 0x45 && self.get::<u16>(IP_AT + 6) & 0x3fff_u16.to_be() == 0
            } else {
                first >> 4 == 6
            }
    }
}
