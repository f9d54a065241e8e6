//! SNAT of clients at the ingress node, for services that ask for it: where the underlay drops packets from foreign source
//! addresses, replies must return through the ingress node. Packets from processes of the ingress node itself always get SNAT.
//!
//! The client's address is replaced by the address that the client had asked. A packet whose source and destination address are
//! equal has thus been through SNAT, and the backend's node sends the reply back to the ingress node.

use aya_ebpf::programs::TcContext;
use overlay_abi::services::{Backend, FlowKey, scope};
use overlay_abi::{Address, DropReason};

use super::{loopback, select};
use crate::maps;
use crate::packet::context::{Change, End, PacketContext};
use crate::packet::rewrite;
use crate::state::flow_table::{self, Found};
use crate::state::nat::{self, Ports, Translated, Translation};
use crate::state::{flow, port_shortage};
use crate::tunnel::route_out;

/// All ports that need no privileges. Packets between an address and itself never leave the overlay, so none of these can clash
/// with a socket of the host.
const PORTS: Ports = Ports { first: port_shortage::FIRST_PORT, last: u16::MAX };

/// Whether the ingress node has put its address in the client's place.
#[inline(always)]
pub fn is_translated(packet: &PacketContext) -> bool {
    packet.source().0 == packet.destination().0
}

/// At the ingress node: puts the node's address in the client's place.
#[inline(always)]
pub fn translate(
    ctx: &TcContext,
    packet: &mut PacketContext,
    slot: u32,
    backend: &Backend,
) -> Result<(), DropReason> {
    let (address, own) = (packet.ip().destination(), packet.source().1);
    if packet.snat_port != 0 && packet.snat_port == own {
        // The lookup of the backend has just updated the flow's entry.
        packet.change = Change { end: End::Source, address, port: own };
        return rewrite::apply(ctx, packet);
    }
    let translation = Translation {
        scope: scope::INGRESS,
        reply_scope: scope::SNAT_REPLY,
        backend: (slot, backend.generation),
        address,
        ports: PORTS,
        preferred_port: own,
    };
    match nat::translate(packet, &translation, packet.snat_port) {
        Translated::No => return Err(packet.drop_reason_without_nat()),
        Translated::NewFlow => maps::count_flow(slot),
        Translated::KnownFlow => {}
    }
    rewrite::apply(ctx, packet)
}

/// Why a reply from this peer is dropped.
#[inline(always)]
pub fn explain(peer: &Address) -> DropReason {
    maps::vtep(*peer).map_or(DropReason::UnknownVtep, |_| DropReason::NotAnswer)
}

/// At the ingress node: fills in the change back to the client, if a client waits for the reply and `peer` has the flow's backend.
#[inline(never)]
pub fn reverse_for_peer(packet: &mut PacketContext, vni: u32, peer: &Address) -> bool {
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { find_flow(packet) }) else { return false };
    let is_from_backend = select::is_from_backend(flow, vni, peer, packet.headers.ethernet.source);
    if is_from_backend {
        reverse(packet, flow);
    }
    is_from_backend
}

/// Makes the change that [`reverse_for_peer`] has filled in.
#[inline(never)]
pub fn apply_reverse(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    rewrite::apply(ctx, packet)?;
    loopback::enter(ctx, packet)
}

/// At the ingress node: sends the reply of a backend on the same node to the client. The reply already seems to come from the
/// address that the client had asked.
#[inline(never)]
pub fn forward_local_reply(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    if !reverse_for_local_backend(packet) {
        return Err(DropReason::NotAnswer);
    }
    apply_reverse(ctx, packet)?;
    route_out::send(ctx, packet)
}

/// Fills in the change back to the client, if a client waits for the packet.
#[inline(never)]
fn reverse_for_local_backend(packet: &mut PacketContext) -> bool {
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { find_flow(packet) }) else { return false };
    reverse(packet, flow);
    true
}

/// The flow that the packet is a reply of.
///
/// # Safety
/// As for [`flow_table::find`].
#[inline(always)]
unsafe fn find_flow<'a>(packet: &mut PacketContext) -> Option<&'a mut Found> {
    let protocol = packet.transport.protocol;
    packet.key = FlowKey::new(scope::SNAT_REPLY, 0, protocol, packet.source(), packet.destination());
    // SAFETY: the caller has promised the same.
    unsafe { flow_table::find(&packet.key, packet.transport.now) }
}

/// Fills in the change back to the client, and updates the flow.
#[inline(always)]
fn reverse(packet: &mut PacketContext, flow: &mut Found) {
    packet.change = Change { end: End::Destination, address: flow.address.copy_by_words(), port: flow.port };
    flow::track_reply(flow, &packet.transport);
}
