//! Reads the headers that an event tells of. It changes nothing, and accepts any bytes.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::helpers::bpf_xdp_load_bytes;
use aya_ebpf::programs::{TcContext, XdpContext};
use overlay_abi::events::PacketSummary;
use overlay_abi::{Address, Node};
use overlay_packet::{ethernet, icmp, ip, ndp, vxlan};

use super::skb;

/// The offsets of the sender's and the target's IP address in ARP (RFC 826).
const ARP_SENDER_AT: usize = 14;
const ARP_TARGET_AT: usize = 24;

/// A packet in tc or in XDP.
pub trait Frame {
    /// Reads bytes at an offset from the start of the frame. False if the frame ends before.
    fn read(&self, at: usize, bytes: &mut [u8]) -> bool;

    /// Reads the frame that starts at `start`, and returns the offset of its transport header.
    fn read_headers(&self, start: usize, buffer: &mut Buffer, summary: &mut PacketSummary) -> usize;
}

impl Frame for TcContext {
    #[inline(always)]
    fn read(&self, at: usize, bytes: &mut [u8]) -> bool {
        skb::load_into(self, at, bytes).is_ok()
    }

    #[inline(always)]
    fn read_headers(&self, start: usize, buffer: &mut Buffer, summary: &mut PacketSummary) -> usize {
        summarize_skb(self.skb.skb, start, buffer, summary)
    }
}

/// A [global](super::global) function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn summarize_skb(
    skb: *mut __sk_buff,
    start: usize,
    buffer: *mut Buffer,
    summary: *mut PacketSummary,
) -> usize {
    // SAFETY: the caller passes mutable references. The verifier demands the checks for null.
    let (Some(buffer), Some(summary)) = (unsafe { (buffer.as_mut(), summary.as_mut()) }) else { return 0 };
    read_headers(&TcContext::new(skb), start, buffer, summary)
}

impl Frame for XdpContext {
    #[inline(always)]
    fn read(&self, at: usize, bytes: &mut [u8]) -> bool {
        // SAFETY: the context is valid, and the slice has room for its length.
        unsafe { bpf_xdp_load_bytes(self.ctx, at as u32, bytes.as_mut_ptr().cast(), bytes.len() as u32) == 0 }
    }

    #[inline(never)]
    fn read_headers(&self, start: usize, buffer: &mut Buffer, summary: &mut PacketSummary) -> usize {
        read_headers(self, start, buffer, summary)
    }
}

/// Memory for the headers, since the stack has no room for them.
pub struct Buffer {
    ip: ip::Header,
    /// The start of the transport header. That of UDP is followed by VXLAN's.
    transport: [u8; vxlan::UDP_LEN + vxlan::LEN],
    ethernet: [u8; ethernet::LEN],
}

/// Fills in the summary. With a node, it looks into VXLAN from and to that node's VTEP.
#[inline(always)]
pub fn read(frame: &impl Frame, node: Option<&Node>, buffer: &mut Buffer, summary: &mut PacketSummary) {
    let transport_at = frame.read_headers(0, buffer, summary);
    let Some(node) = node else { return };
    if summary.protocol != ip::protocol::UDP || summary.destination_port != node.data_port {
        return;
    }
    let peer = if summary.destination == node.vtep {
        summary.source.copy_by_words()
    } else if summary.source == node.vtep {
        summary.destination.copy_by_words()
    } else {
        return;
    };
    let [_, _, _, _, _, _, _, _, header @ ..] = &buffer.transport;
    let Some(vni) = vxlan::vni(header) else { return };
    frame.read_headers(transport_at + vxlan::UDP_LEN + vxlan::LEN, buffer, summary);
    (summary.peer, summary.vni) = (peer, vni);
}

#[inline(always)]
fn read_headers(frame: &impl Frame, start: usize, buffer: &mut Buffer, summary: &mut PacketSummary) -> usize {
    *summary = PacketSummary::default();
    if !frame.read(start, &mut buffer.ethernet) {
        return 0;
    }
    let [a, b, c, d, e, f, source @ .., high, low] = &buffer.ethernet;
    (summary.destination_mac, summary.source_mac) = ([*a, *b, *c, *d, *e, *f], *source);
    let at = start + ethernet::LEN;
    let is_ip = match u16::from_be_bytes([*high, *low]) {
        ethernet::IPV4 => {
            frame.read(at, &mut buffer.ip.bytes_mut()[..ip::V4_LEN]) && buffer.ip.is_valid(true)
        }
        ethernet::IPV6 => frame.read(at, buffer.ip.bytes_mut()) && buffer.ip.is_valid(false),
        ethernet::ARP => {
            read_v4(frame, at + ARP_SENDER_AT, &mut summary.source);
            read_v4(frame, at + ARP_TARGET_AT, &mut summary.destination);
            false
        }
        _ => false,
    };
    if !is_ip {
        return 0;
    }
    (summary.source, summary.destination) = (buffer.ip.source(), buffer.ip.destination());
    summary.protocol = buffer.ip.protocol();
    if buffer.ip.is_later_fragment() {
        return 0;
    }
    let at = at + buffer.ip.length();
    buffer.transport = [0; _];
    if frame.read(at, &mut buffer.transport) || frame.read(at, &mut buffer.transport[..vxlan::UDP_LEN]) {
        read_transport(&buffer.transport, summary);
    }
    if summary.protocol == ip::protocol::ICMPV6 && summary.flags == icmp::v6::NEIGHBOUR_SOLICITATION {
        frame.read(start + ndp::TARGET_AT, &mut summary.destination.0);
    }
    at
}

#[inline(always)]
fn read_v4(frame: &impl Frame, at: usize, address: &mut Address) {
    *address = Address::v4([0; 4]);
    frame.read(at, &mut address.0[12..]);
}

#[inline(always)]
fn read_transport(header: &[u8; 16], summary: &mut PacketSummary) {
    let [a, b, c, d, e, f, g, h, .., flags, _, _] = *header;
    let ports = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
    let id = u16::from_be_bytes([e, f]);
    (summary.source_port, summary.destination_port) = match (summary.protocol, a) {
        (ip::protocol::TCP, _) => {
            (summary.sequence, summary.flags) = (u32::from_be_bytes([e, f, g, h]), flags);
            ports
        }
        (ip::protocol::UDP, _) => ports,
        (ip::protocol::ICMP, icmp::v4::ECHO_REQUEST | icmp::v4::ECHO_REPLY)
        | (ip::protocol::ICMPV6, icmp::v6::ECHO_REQUEST | icmp::v6::ECHO_REPLY) => {
            summary.flags = a;
            (id, id)
        }
        (ip::protocol::ICMP | ip::protocol::ICMPV6, _) => {
            summary.flags = a;
            (0, 0)
        }
        _ => (0, 0),
    };
}
