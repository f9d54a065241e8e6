//! Ports of fragmented packets. Only the first fragment of a packet has them. They are stored, so that later fragments belong
//! to the same flow; those that arrive before the first one are dropped.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::{FragmentKey, FragmentPorts};
use overlay_packet::ip;

use crate::clock::{SECOND, since};
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::icmp_error;
use crate::packet::transport::{self, Part, Transport};

/// How long the ports are kept: as long as Linux waits for the fragments of a packet (`ipfrag_time`).
const LIFETIME: u64 = 30 * SECOND;

/// Reads the protocol and ports of a packet in a network, or with VNI 0 outside of the overlay. False if it is neither TCP nor
/// UDP nor an ICMP error about them, and for a later fragment whose first one was not seen.
#[inline(always)]
pub fn read_transport(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> bool {
    read_ports(ctx.skb.skb, packet, vni)
}

/// See [`crate::packet::global`].
#[unsafe(no_mangle)]
extern "C" fn read_ports(skb: *mut __sk_buff, packet: *mut PacketContext, vni: u32) -> bool {
    // SAFETY: `read_transport` passes a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return false };
    let ctx = &TcContext::new(skb);
    let PacketContext { headers, transport, .. } = packet;
    let is_read = transport::read(ctx, headers, transport)
        && (transport.part != Part::LaterFragment || find_ports(&headers.ip, transport, vni));
    is_read || icmp_error::read(ctx, packet)
}

/// Stores the ports of a first fragment for the later ones.
#[inline(always)]
pub fn store_ports(packet: &PacketContext, vni: u32) {
    if packet.transport.part == Part::FirstFragment {
        put(packet.ip(), &packet.transport, vni);
    }
}

#[inline(never)]
fn put(header: &ip::Header, transport: &Transport, vni: u32) {
    let ports = FragmentPorts {
        seen: transport.now,
        source_port: transport.source_port,
        destination_port: transport.destination_port,
        padding: 0,
    };
    maps::put_fragment_ports(&key(header, transport, vni), &ports);
}

/// Fills in the ports of a later fragment. False if its first one was not seen.
#[inline(never)]
pub fn find_ports(header: &ip::Header, transport: &mut Transport, vni: u32) -> bool {
    let ports = maps::fragment_ports(&key(header, transport, vni));
    let Some(ports) = ports.filter(|ports| since(ports.seen, transport.now) < LIFETIME) else { return false };
    (transport.source_port, transport.destination_port) = (ports.source_port, ports.destination_port);
    true
}

#[inline(always)]
fn key(header: &ip::Header, transport: &Transport, vni: u32) -> FragmentKey {
    let (source, destination) = (header.source(), header.destination());
    let Transport { identification, protocol, .. } = *transport;
    FragmentKey { source, destination, vni, identification, protocol, padding: [0; 3] }
}
