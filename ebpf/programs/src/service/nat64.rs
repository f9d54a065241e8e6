//! Serves IPv6 clients of a published port with a backend that has no IPv6 address, or does not listen there.
//!
//! The translation is the last step of a client's packet, and the first of a reply. So all else, policies and bans too, sees IPv6
//! and the client's own address. A second flow in [`scope::REPLY`] leads from the client's [alias](nat64::alias) back to it.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::services::{FlowKey, scope};
use overlay_abi::{Address, DropReason, LocalEndpoint};
use overlay_packet::nat64;

use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::packet::transport::Part;
use crate::packet::{family, global, mss};
use crate::reply::reject;
use crate::state::{flow, flow_table, sockets};
use crate::tunnel::encap;

/// Translates the packet of an IPv6 client if the backend that gets it needs that. The frame is final otherwise.
#[inline(always)]
pub fn enter(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    global::from_number(translate_for_backend(ctx.skb.skb, packet))
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn translate_for_backend(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return 0 };
    let Some(backend) = maps::endpoint(packet.receiver).filter(|it| !it.ip4.is_none()) else { return 0 };
    global::to_number(to_ipv4(&TcContext::new(skb), packet, backend))
}

#[inline(always)]
fn to_ipv4(ctx: &TcContext, packet: &mut PacketContext, backend: &LocalEndpoint) -> Result<(), DropReason> {
    draft_flow(packet, backend);
    // SAFETY: the copy is not used after the next call of the flow table.
    let found =
        unsafe { flow_table::find_expecting(&packet.key, packet.transport.now, backend.ip6.is_none()) };
    let is_taken = match found {
        Some(found) if found.address != packet.flow.address => !flow::has_ended(found),
        Some(found) if flow::is_reopened(found, &packet.transport) => {
            found.delete();
            false
        }
        Some(found) => {
            flow::track(found, &packet.transport);
            if found.via != packet.via {
                found.flow.via = packet.via.copy_by_words();
                flow_table::put_found(&packet.key);
            }
            return translate(ctx, packet, backend);
        }
        None => false,
    };
    if !backend.ip6.is_none() && !listens_on_ipv4_only(ctx.skb.skb, packet) {
        return Ok(());
    }
    if is_taken || packet.is_icmp_error() || !flow_table::put(&packet.key, &packet.flow) {
        return Err(packet.drop_reason_without_nat());
    }
    translate(ctx, packet, backend)
}

/// Fills in the key and the flow of the backend's replies.
#[inline(never)]
fn draft_flow(packet: &mut PacketContext, backend: &LocalEndpoint) {
    let (client, own) = (packet.source(), (backend.ip4.copy_by_words(), packet.transport.destination_port));
    let alias = (nat64::alias(&client.0), client.1);
    packet.key = FlowKey::new(scope::REPLY, backend.vni, packet.transport.protocol, own, alias);
    packet.flow = flow::new(&packet.transport, (0, 0), client);
    packet.flow.via = packet.via.copy_by_words();
}

/// Whether only the translated packet would find a socket. A [`global`] function.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn listens_on_ipv4_only(skb: *mut __sk_buff, packet: *mut PacketContext) -> bool {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return false };
    let PacketContext { headers, key, flow, receiver, .. } = &*packet;
    let has_socket = |client: &Address, own: &Address| {
        sockets::exists(skb, *receiver, key.protocol, (client, key.destination_port), (own, key.source_port))
    };
    if has_socket(&flow.address, &headers.ip.ends6()[1]) {
        return false;
    }
    // A program may begin to listen at any time.
    flow_table::shorten_trail();
    has_socket(&key.destination, &key.source)
}

#[inline(always)]
fn translate(ctx: &TcContext, packet: &mut PacketContext, backend: &LocalEndpoint) -> Result<(), DropReason> {
    packet.draft.is_open = false;
    if packet.transport.opens() {
        // The backend's segments must fit as IPv6, also if they return through the ingress node.
        let network = maps::network(backend.vni).ok_or(DropReason::UnknownNetwork)?;
        mss::clamp(ctx, packet.ip(), network.mtu.min(mtu_to(&packet.ingress)))?;
    }
    let alias = packet.key.destination.copy_by_words();
    family::change(ctx, packet, &alias, &backend.ip4)
}

/// The MTU of the path to a peer. There is no limit for [`Address::NONE`].
#[inline(never)]
fn mtu_to(peer: &Address) -> u16 {
    maps::vtep(peer.copy_by_words()).map_or(u16::MAX, |vtep| vtep.mtu)
}

/// Translates a backend's reply to an alias. `packet.change` has the client, and `packet.flow.via` the way to it.
#[inline(always)]
pub fn leave(ctx: &TcContext, packet: &mut PacketContext, backend: &LocalEndpoint) -> Outcome {
    (packet.draft.is_open, packet.has_ipv6_client) = (false, true);
    // A reply that has outgrown its way through the ingress node travels in fragments, if the underlay has those.
    if encap::in_fragments().is_none() && packet.transport.part != Part::LaterFragment {
        let mtu = mtu_to(&packet.flow.via) - nat64::GROWTH;
        if packet.is_udp() && !skb::is_gso(ctx) && packet.ip().total_length() > mtu.into() {
            return reject::too_big_for_service(ctx, packet, mtu).map(|()| Verdict::Redirect);
        }
    }
    let client = packet.change.address.copy_by_words();
    family::change(ctx, packet, &nat64::backend(&backend.ip4, &backend.ip6), &client)?;
    Ok(Verdict::ToReply)
}
