//! The backend's node: delivers clients' packets to a backend, and sends its replies to the clients.

use aya_ebpf::programs::TcContext;
use overlay_abi::services::{Backend, Flow, FlowKey, Port, scope, state};
use overlay_abi::{Address, DropReason, LocalEndpoint, gateway_mac};
use overlay_packet::nat64;
use overlay_packet::transport::tcp;

use super::{bans, floating, port, select, snat, way_back};
use crate::clock::{MILLISECOND, since};
use crate::packet::context::{self, Change, End, PacketContext};
use crate::packet::skb::{Outcome, Verdict};
use crate::packet::transport::{Part, Transport};
use crate::packet::{global, mss, rewrite};
use crate::reply::gateway;
use crate::state::flow_table::{self, Found};
use crate::state::{flow, fragment};
use crate::tunnel::encap::{self, Passage};
use crate::tunnel::route_out;
use crate::{cache, maps, policy};

/// How many ports are tried for a client that needs another one.
const PORT_TRIES: u32 = 8;
/// The distance between these ports. Many clients take one port after the other, so the neighbours of a taken port are taken, too.
const PORT_STEP: u32 = 4099;

/// How long a reply to a SYN may take. Clients repeat a SYN after one second (RFC 6298).
const REPLY_TIME: u64 = 500 * MILLISECOND;

/// How many resets of a backend are [held](flow::hold_reset) for a client of a published port, and for one of a virtual
/// address. The latter may ask any port, and should soon learn that it is closed.
const RESETS_HELD: u8 = 2;
const RESETS_HELD_FOR_VIP: u8 = 1;

/// Handles a client's packet that a peer has sent to the backend in a slot. The inner IP header has been read.
#[inline(always)]
pub fn receive_from_peer(
    ctx: &TcContext,
    packet: &mut PacketContext,
    vni: u32,
    slot: u32,
    peer: &Address,
) -> Result<(), DropReason> {
    if !fragment::read_transport(ctx, packet, vni) {
        return Err(packet.drop_reason_without_ports(DropReason::NotPublished));
    }
    let backend = maps::backend(slot).ok_or(DropReason::NotPublished)?;
    let port = find_port(packet, backend.service).ok_or(DropReason::NotPublished)?;
    packet.ingress = peer.copy_by_words();
    if port::is_restricted(port) || bans::exist() {
        check_client(packet, port).inspect_err(|reason| maps::count_service_drop(port.service, *reason))?;
    }
    fragment::store_ports(packet, vni);
    let returns = packet.headers.ethernet.source != gateway_mac(vni);
    packet.headers.ethernet.source = gateway_mac(vni);
    let returns = returns || snat::is_translated(packet) || way_back::is_doubted(packet, port.service);
    let via = if returns { peer } else { &Address::NONE };
    translate(ctx, packet, backend, port, via)
        .inspect_err(|reason| maps::count_service_drop(port.service, *reason))
}

/// Judges the client as the ingress node has, whose lists are out of date if its agent is away.
#[inline(never)]
fn check_client(packet: &PacketContext, port: &Port) -> Result<(), DropReason> {
    let client = if !snat::is_translated(packet) {
        packet.source().0
    } else if select::never_had_snat(port) {
        // Then only the ingress node's own processes and endpoints get SNAT, and they count as that node.
        packet.ingress.copy_by_words()
    } else {
        return Ok(());
    };
    if !port::is_allowed(port, &client) {
        return Err(DropReason::NotAllowed);
    }
    let ban =
        if bans::exist() { bans::find_ban(&raw const client, port.service, packet.transport.now) } else { 0 };
    if ban != 0 {
        bans::count_drop(port.service, ban);
    }
    if ban == 0 { Ok(()) } else { Err(DropReason::Banned) }
}

/// The published port of the service that the client has asked.
#[inline(never)]
fn find_port(packet: &PacketContext, service: u32) -> Option<&'static Port> {
    let (protocol, asked) = (packet.transport.protocol, packet.destination());
    let port = port::published(protocol, &asked).filter(|port| port.service == service);
    if port.is_some() || !snat::is_translated(packet) {
        return port;
    }
    // A process of the ingress node may have asked a port that is open on the loopback address only.
    let loopback = (Address::loopback(asked.0.is_v4()), asked.1);
    port::published(protocol, &loopback).filter(|port| port.service == service)
}

/// Changes the destination from the published address and port to the backend's. The original ones are stored for the reply,
/// together with `via`, the VTEP of the ingress node if the reply must return through it. The frame starts with its Ethernet
/// header.
#[inline(always)]
pub fn translate(
    ctx: &TcContext,
    packet: &mut PacketContext,
    backend: &Backend,
    port: &Port,
    via: &Address,
) -> Result<(), DropReason> {
    packet.via = via.copy_by_words();
    global::from_number(prepare_change(packet, backend, port.target))?;
    if packet.shares_port {
        return translate_both_ends(ctx, packet);
    }
    rewrite::apply(ctx, packet)
}

/// Changes the client's port as well, because the client has another connection to the same backend from it.
#[inline(never)]
fn translate_both_ends(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    global::from_number(find_port_for_client(packet))?;
    rewrite::apply(ctx, packet)?;
    rewrite::change_port(ctx, packet, End::Source, packet.snat_port)
}

/// Fills in the change of the destination to a port of the backend, and stores the flow of the replies.
///
/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn prepare_change(packet: *mut PacketContext, backend: *const Backend, port: u16) -> u32 {
    // SAFETY: the caller lends its context, and passes a reference. The verifier demands the check for null.
    match unsafe { (context::of_caller(packet), backend.as_ref()) } {
        (Some(packet), Some(backend)) => global::to_number(find_flow(packet, backend, port)),
        _ => 0,
    }
}

#[inline(always)]
fn find_flow(packet: &mut PacketContext, backend: &Backend, port: u16) -> Result<(), DropReason> {
    packet.has_ipv6_client = !packet.ip().is_v4();
    let own = if packet.has_ipv6_client { nat64::backend(&backend.ip4, &backend.ip6) } else { backend.ip4 };
    if own.is_none() {
        return Err(DropReason::NoBackend);
    }
    packet.change = Change { end: End::Destination, address: own, port };
    packet.shares_port = false;
    packet.key =
        FlowKey::new(scope::REPLY, backend.vni, packet.transport.protocol, (own, port), packet.source());
    let asked = packet.destination();
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { flow_table::find(&packet.key, packet.transport.now) } {
        Some(flow) if is_of_connection(flow, &asked, 0) && !flow::is_reopened(flow, &packet.transport) => {
            if continue_flow(packet, flow, &packet.via) {
                flow_table::put_found(&packet.key);
            }
        }
        other if other.as_ref().is_some_and(|flow| is_of_another(flow, &asked)) || has_other_port(packet) => {
            packet.shares_port = true;
        }
        _ if packet.is_icmp_error() => return Err(DropReason::UnknownError),
        _ => {
            packet.flow = flow::new(&packet.transport, (0, 0), asked);
            packet.flow.via = packet.via.copy_by_words();
            packet.flow.resets_to_hold = resets_to_hold(backend, scope::REPLY);
            packet.shares_port = !store_unless_taken(packet);
        }
    }
    Ok(())
}

/// Stores the flow of the replies. False if another CPU has just stored that of a connection to another node from the same port.
#[inline(never)]
fn store_unless_taken(packet: &PacketContext) -> bool {
    if flow_table::claim(&packet.key, &packet.flow) {
        return true;
    }
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(taken) = (unsafe { flow_table::find(&packet.key, packet.transport.now) }) else { return true };
    if is_of_another(taken, &(packet.flow.address, packet.flow.port)) {
        return false;
    }
    flow_table::put(&packet.key, &packet.flow);
    true
}

/// How a packet can travel to a backend; `None` if it is too big.
#[inline(always)]
pub fn passage(ctx: &TcContext, packet: &PacketContext, backend: &Backend) -> Option<Passage> {
    if backend.ifindex != 0 { Some(Passage::Whole) } else { encap::passage(ctx, packet.ip(), backend.mtu) }
}

/// None are held unless another backend can take the client.
#[inline(never)]
pub fn resets_to_hold(backend: &Backend, scope: u8) -> u8 {
    match maps::service(backend.service) {
        Some(service) if service.accepting() <= u32::from(backend.accepts != 0) => 0,
        Some(_) if scope == scope::REPLY => RESETS_HELD,
        Some(_) => RESETS_HELD_FOR_VIP,
        None => 0,
    }
}

/// Whether the flow has the replies for a client that has asked this address and port. `client_port` is [`Flow::client_port`].
#[inline(always)]
pub fn is_of_connection(flow: &Flow, asked: &(Address, u16), client_port: u16) -> bool {
    flow.address == asked.0 && flow.port == asked.1 && flow.client_port == client_port
}

/// Whether the flow has the replies of another connection from the client's port, which has not ended.
#[inline(always)]
fn is_of_another(flow: &Flow, asked: &(Address, u16)) -> bool {
    !flow::has_ended(flow) && !is_of_connection(flow, asked, 0)
}

/// Whether the packet continues a connection that got another port, because the client had used its own for two.
#[inline(always)]
fn has_other_port(packet: &PacketContext) -> bool {
    // SAFETY: the copy is not used after the next call of the flow table.
    packet.transport.flags & tcp::SYN == 0 && unsafe { find_same_port(packet) }.is_some()
}

/// # Safety
/// As for [`flow_table::find`].
#[inline(always)]
unsafe fn find_same_port<'a>(packet: &PacketContext) -> Option<&'a mut Found> {
    /// Not inlined, so that its copies of the addresses do not stay on the stack.
    #[inline(never)]
    fn key(packet: &PacketContext) -> Option<&'static FlowKey> {
        flow_table::keep(same_port_key(packet))
    }
    // SAFETY: the caller has promised the same.
    unsafe { flow_table::find(key(packet)?, packet.transport.now) }
}

/// The key of the port that a client got because it had used its own for two connections.
#[inline(always)]
pub fn same_port_key(packet: &PacketContext) -> FlowKey {
    let (vni, protocol) = (packet.key.vni, packet.key.protocol);
    FlowKey::new(scope::SAME_PORT, vni, protocol, packet.source(), packet.destination())
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn find_port_for_client(packet: *mut PacketContext) -> u32 {
    // SAFETY: the caller lends its context.
    unsafe { context::of_caller(packet) }.map_or(0, |packet| global::to_number(find_other_port(packet)))
}

/// Finds another port for a client, with which the backend can tell its connections apart. It is in `packet.snat_port` then. The replies
/// take the way in `packet.via`.
#[inline(always)]
fn find_other_port(packet: &mut PacketContext) -> Result<(), DropReason> {
    let known_port = known_port(packet);
    if known_port == 0 && packet.is_icmp_error() {
        return Err(DropReason::UnknownError);
    }
    packet.flow = flow::new(&packet.transport, (0, 0), packet.destination());
    (packet.flow.via, packet.flow.client_port) = (packet.via.copy_by_words(), packet.source().1);
    if known_port == 0 || !store_with_port(packet, known_port) {
        claim_port(packet)?;
        (packet.snat_port, packet.flow.port) = (packet.key.destination_port, packet.key.destination_port);
        packet.key = same_port_key(packet);
        flow_table::put(&packet.key, &packet.flow);
    }
    Ok(())
}

/// The port that the client has got for this connection, or 0.
#[inline(always)]
pub fn known_port(packet: &PacketContext) -> u16 {
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { find_same_port(packet) } {
        Some(flow) if flow::is_reopened(flow, &packet.transport) => {
            flow.delete();
            0
        }
        Some(flow) => {
            flow::track(flow, &packet.transport);
            flow.port
        }
        None => 0,
    }
}

/// Updates the flow of the replies with the port that the client already has, or stores it again. False if another client has the
/// port by now.
#[inline(always)]
fn store_with_port(packet: &mut PacketContext, port: u16) -> bool {
    (packet.snat_port, packet.key.destination_port) = (port, port);
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { flow_table::find(&packet.key, packet.transport.now) } {
        Some(flow) if is_of_connection(flow, &packet.destination(), packet.flow.client_port) => {
            if continue_flow(packet, flow, &packet.flow.via) {
                flow_table::put_found(&packet.key);
            }
            true
        }
        Some(_) => false,
        None => flow_table::claim(&packet.key, &packet.flow),
    }
}

/// Stores the flow of the replies with the first free port.
#[inline(always)]
fn claim_port(packet: &mut PacketContext) -> Result<(), DropReason> {
    let first = flow::quick_hash(&packet.key);
    for n in 0..PORT_TRIES {
        packet.key.destination_port = (first + n * PORT_STEP) as u16 | 1 << 15;
        if flow_table::claim(&packet.key, &packet.flow) {
            return Ok(());
        }
    }
    Err(DropReason::NoPort)
}

/// Updates the flow of the replies for another packet of the client. `via` is the VTEP through which the ingress node wants them, if
/// any. Returns whether the flow has another way now, and so must be stored again.
#[inline(always)]
fn continue_flow(packet: &PacketContext, found: &mut Found, via: &Address) -> bool {
    // Such a client has got no reply on the direct way. From now on, its replies take the other one.
    let is_repeated = is_repeated_syn(found, &packet.transport);
    let (was_opening, was_direct) = (found.state == state::SYN, found.via.is_none());
    flow::track(found, &packet.transport);
    if is_repeated && was_direct {
        way_back::note_repeated_syn(packet);
    } else if was_opening && found.state == state::ESTABLISHED {
        way_back::note_handshake(packet, was_direct);
    }
    // That way leads through the node that has the client now, also if that is this one. The former one may be dead.
    let via = if is_repeated || !found.via.is_none() { &packet.ingress } else { via };
    let has_changed = found.via != *via;
    if has_changed {
        found.flow.via = via.copy_by_words();
    }
    has_changed
}

/// Whether the client opens its connection again, although the backend has had time to reply.
#[inline(always)]
fn is_repeated_syn(flow: &Flow, transport: &Transport) -> bool {
    let is_syn = transport.flags & tcp::SYN != 0 && transport.part != Part::Quoted;
    is_syn && flow.state == state::SYN && since(flow.seen, transport.now) > REPLY_TIME
}

/// Handles a packet that an endpoint sends to its gateway. If it is a reply to a client outside, it is sent there, with the
/// address and port that the client had asked as its source. Otherwise it passes.
#[inline(always)]
pub fn send_reply(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint) -> Outcome {
    if !reverse(ctx, packet, endpoint)? {
        return Ok(Verdict::Pass);
    }
    if packet.ip().is_v4() && !packet.change.address.is_v4() {
        return Ok(Verdict::ToNat64);
    }
    if bans::exist() && is_for_banned_client(packet) {
        return Err(DropReason::Banned);
    }
    policy::leaves_for_client(ctx)?;
    if !packet.flow.via.is_none() {
        floating::follow_holder(packet);
    }
    if !packet.flow.via.is_none() {
        return send_through_ingress(ctx, packet, endpoint);
    }
    send_directly(ctx, packet, endpoint.vni)?;
    Ok(Verdict::Redirect)
}

/// Whether the reply that [`reverse`] has found is for a banned client. After SNAT, this node cannot tell.
#[inline(never)]
fn is_for_banned_client(packet: &PacketContext) -> bool {
    let (client, asked) = (&packet.key.destination, &packet.change);
    let port = maps::port(packet.is_udp(), asked.port, &asked.address).filter(|_| *client != asked.address);
    port.is_some_and(|port| bans::find_ban(client, port.service, packet.transport.now) != 0)
}

/// Fills in the change of the source, if a client waits for the packet.
#[inline(always)]
fn reverse(
    ctx: &TcContext,
    packet: &mut PacketContext,
    endpoint: &LocalEndpoint,
) -> Result<bool, DropReason> {
    if !fragment::read_transport(ctx, packet, endpoint.vni) {
        return Ok(false);
    }
    packet.key = FlowKey::new(
        scope::REPLY,
        endpoint.vni,
        packet.transport.protocol,
        packet.source(),
        packet.destination(),
    );
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(flow) = (unsafe { flow_table::find(&packet.key, packet.transport.now) }) else {
        return Ok(false);
    };
    if flow::hold_reset(flow, &packet.transport) {
        return Err(DropReason::ResetHeld);
    }
    flow::track_reply(flow, &packet.transport);
    fragment::store_ports(packet, endpoint.vni);
    packet.change = Change { end: End::Source, address: flow.address.copy_by_words(), port: flow.port };
    packet.flow.via = flow.via.copy_by_words();
    packet.flow.client_port = flow.client_port;
    Ok(true)
}

#[inline(always)]
fn send_directly(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Result<(), DropReason> {
    change_source(ctx, packet, vni)?;
    if snat::is_translated(packet) {
        return snat::forward_local_reply(ctx, packet);
    }
    cache::keep_for_outside(ctx, packet);
    route_out::send(ctx, packet)
}

/// Makes the change of the source that [`reverse`] has filled in, and gives the client its own port.
#[inline(never)]
fn change_source(ctx: &TcContext, packet: &mut PacketContext, vni: u32) -> Result<(), DropReason> {
    if packet.transport.flags & tcp::SYN != 0 {
        // The client's segments will come through VXLAN, whichever node it sends them to.
        let network = maps::network(vni).ok_or(DropReason::UnknownNetwork)?;
        mss::clamp(ctx, packet.ip(), network.mtu)?;
    }
    rewrite::apply(ctx, packet)?;
    if packet.flow.client_port == 0 {
        return Ok(());
    }
    rewrite::change_port(ctx, packet, End::Destination, packet.flow.client_port)
}

/// Returns the reply to the ingress node. Its size is checked first: an ICMP error must quote it as the backend has sent it.
#[inline(always)]
fn send_through_ingress(ctx: &TcContext, packet: &mut PacketContext, endpoint: &LocalEndpoint) -> Outcome {
    let mtu = mtu_to_ingress(packet).ok_or(DropReason::UnknownVtep)?;
    let despite_size = || if packet.has_ipv6_client { encap::in_fragments() } else { None };
    let Some(passage) = encap::passage(ctx, packet.ip(), mtu).or_else(despite_size) else {
        return gateway::reply_too_big(ctx, endpoint, packet.ip(), mtu);
    };
    change_source(ctx, packet, endpoint.vni)?;
    send_to_ingress(ctx, packet, endpoint.vni, mtu, passage)?;
    Ok(Verdict::Redirect)
}

/// Returns the MTU of the path to the ingress node. Not inlined, like the next one, so that their copies of the address do not stay on
/// the stack.
#[inline(never)]
fn mtu_to_ingress(packet: &PacketContext) -> Option<u16> {
    maps::vtep(packet.flow.via).map(|vtep| vtep.mtu)
}

#[inline(never)]
fn send_to_ingress(
    ctx: &TcContext,
    packet: &mut PacketContext,
    vni: u32,
    mtu: u16,
    passage: Passage,
) -> Result<(), DropReason> {
    let via = packet.flow.via;
    cache::keep_for_peer(ctx, packet, vni, &via, mtu);
    encap::send(ctx, packet, vni, &via, passage)
}
