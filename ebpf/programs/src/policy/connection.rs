//! The connections of guarded devices. Each is judged by who opens it, and its flow keeps the verdict until the policies have another
//! generation, or a packet tells more about its [`peer`]. A new connection that is denied stores no flow. A TCP connection that has lost
//! its flow is judged again, and the container's [`socket`] tells who has opened it. For UDP, [`stream`] does.

use aya_ebpf::programs::TcContext;
use overlay_abi::multicast::EVERYBODY;
use overlay_abi::policies::{Guard, direction, judged, mode, origin};
use overlay_abi::services::{Flow, FlowKey, scope, state};
use overlay_abi::{DropReason, gateway_mac};
use overlay_packet::ip;
use overlay_packet::transport::tcp;

use super::socket::{self, Socket};
use super::{ANSWERS, FORWARDED, OWN, ends, openings, peer, rules, stream, with_guard};
use crate::maps;
use crate::packet::context::{self, PacketContext};
use crate::packet::transport::{Part, Transport};
use crate::state::{events, flow, flow_table};

/// Checks a packet of a watched device. `way` has its direction, and bits such as [`OWN`].
#[inline(always)]
pub(super) fn check(
    ctx: &TcContext,
    guard: &Guard,
    device: u32,
    way: u32,
    backend: u32,
) -> Result<(), DropReason> {
    // SAFETY: nothing that holds an earlier result calls this function.
    let packet = unsafe { context::spare() }.ok_or(DropReason::NoNode)?;
    let read = ends::read(ctx, packet, device);
    if ends::is_of_link(ctx, packet) {
        return Ok(());
    }
    // What belongs to no connection passes only where all would.
    let unless_enforced = |reason| {
        let is_closed =
            guard.modes[way as usize & 1] == mode::ENFORCE || is_beside_egress_ip(guard, way as u8);
        if is_closed && way & OWN == 0 { Err(reason) } else { Ok(()) }
    };
    if let Err(reason) = read {
        return unless_enforced(reason);
    }
    set_key(packet, device, way as u8 & judged::DIRECTION);
    let judged = match follow_connection(packet, device, way, backend) {
        0 if packet.is_icmp_error() => return unless_enforced(DropReason::UnknownError),
        0 => match find_stream(packet, way) {
            stream::NEW => {
                let socket = find_socket(ctx, packet, guard, way);
                let judged = open_connection(packet, device, way, backend, socket);
                stream::note_discovery(packet, judged);
                judged
            }
            opener => resume_stream(packet, device, way, backend, opener as u8),
        },
        judged => judged,
    };
    if judged as u8 & judged::VERDICT == judged::DENIED {
        Err(DropReason::Policy)
    } else if is_beside_egress_ip(guard, judged as u8) && !rules::is_near(guard, &packet.key.destination) {
        Err(DropReason::BesideExit)
    } else {
        Ok(())
    }
}

/// Who has opened the UDP stream of a packet without a flow, or [`stream::NEW`].
#[inline(always)]
fn find_stream(packet: &mut PacketContext, way: u32) -> u32 {
    let transport = &packet.transport;
    let is_datagram = transport.protocol == ip::protocol::UDP && transport.part != Part::LaterFragment;
    if is_datagram && way & OWN == 0 && !events::is_probe(transport.source_port) {
        stream::find_opener(packet, way)
    } else {
        stream::NEW
    }
}

/// The [`Socket`] of a segment that opens no connection.
#[inline(always)]
fn find_socket(ctx: &TcContext, packet: &PacketContext, guard: &Guard, way: u32) -> u32 {
    let continues = packet.transport.protocol == ip::protocol::TCP && !packet.transport.opens();
    if continues && way & OWN == 0 {
        socket::find_socket(ctx.skb.skb, &raw const packet.key, guard.endpoint)
    } else {
        0
    }
}

/// Whether a container that has an egress IP uses a bridge in this direction to go out.
#[inline(always)]
fn is_beside_egress_ip(guard: &Guard, judged: u8) -> bool {
    guard.egress_ip != 0 && guard.vni == 0 && judged & judged::DIRECTION == direction::OUT
}

#[inline(never)]
fn set_key(packet: &mut PacketContext, device: u32, direction: u8) {
    let (from, to) = (packet.source(), packet.destination());
    let (own, other) = if direction == direction::OUT { (from, to) } else { (to, from) };
    packet.key = FlowKey::new(scope::GUARDED, device, packet.transport.protocol, own, other);
    // Otherwise a subnet's broadcast would pass for the outside.
    if direction == direction::OUT && packet.headers.ethernet.destination[0] == 0xff {
        packet.key.destination = EVERYBODY;
    }
}

/// Returns [`Flow::judged`] if the packet belongs to a known connection, and otherwise 0.
///
/// This and the next functions without a mangled name are [global](crate::packet::global), so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn follow_connection(packet: *mut PacketContext, device: u32, way: u32, backend: u32) -> u32 {
    // SAFETY: the caller lends the spare context.
    let Some(packet) = (unsafe { context::spare_of_caller(packet) }) else { return 0 };
    let transport = &packet.transport;
    // SAFETY: the copy is not used after the next call of the flow table.
    let Some(mut found) =
        (unsafe { flow_table::find_expecting(&packet.key, transport.now, !transport.opens()) })
    else {
        return 0;
    };
    if starts_anew(found, transport, way) {
        return 0;
    } else if way as u8 & judged::DIRECTION == direction::IN && peer::is_former_backend(packet, found) {
        return judged::DENIED.into();
    }
    let moved = peer::new_backend(&packet.key, found, backend);
    let correction = moved.map(|_| peer::ENDPOINT).or_else(|| peer::correction(packet, found, way));
    if found.generation != super::generation() || correction.is_some() {
        // SAFETY: both are valid, and in different maps. An assignment would copy through the stack.
        unsafe { core::ptr::copy_nonoverlapping(&raw const found.flow, &raw mut packet.flow, 1) };
        if let Some(address) = moved {
            packet.flow.address = address.copy_by_words();
            packet.flow.judged = found.judged & !(judged::DIRECTION | judged::OWN) | direction::OUT;
        }
        if let Some(peer) = correction {
            peer::note(&mut packet.flow, peer);
        }
        rules::judge_connection(packet, device);
        flow_table::put(&packet.key, &packet.flow);
        // The entry has another version now, and the former copy could not record this packet's FIN.
        // SAFETY: the copy is not used after the next call of the flow table.
        let Some(stored) = (unsafe { flow_table::find(&packet.key, packet.transport.now) }) else {
            return packet.flow.judged.into();
        };
        found = stored;
        found.flow.judged = packet.flow.judged;
    }
    if found.judged & judged::VERDICT != judged::DENIED {
        if openings::may_be_answer(found, &packet.transport) {
            openings::count_answer(packet, found, way);
        }
        // The container counts as the server, whoever has opened the connection: it is the other end that may vanish.
        flow::track_either(found, &packet.transport, way as u8 & judged::DIRECTION == direction::OUT);
    } else if found.judged & judged::GUESSED != 0 {
        return 0;
    } else if packet.transport.protocol == ip::protocol::UDP
        && way as u8 & judged::DIRECTION == direction::OUT
    {
        // If the flow expired, the container's next datagram would open the stream again, as its own.
        flow::track(found, &packet.transport);
    }
    found.judged.into()
}

/// Whether the packet opens another connection between the same ports. So the server of one cannot turn it round.
#[inline(always)]
fn starts_anew(flow: &Flow, transport: &Transport, way: u32) -> bool {
    let direction = way as u8 & judged::DIRECTION;
    if transport.protocol == ip::protocol::UDP {
        return way & ANSWERS != 0
            && flow.judged & judged::DIRECTION == direction::OUT
            && transport.part != Part::Quoted;
    }
    let is_repeated = transport.protocol != ip::protocol::TCP || flow.state == state::SYN;
    transport.opens() && !(is_repeated && flow.judged & judged::DIRECTION == direction)
}

/// Judges the connection that the packet opens, or that its [`Socket`] has, and returns [`Flow::judged`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn open_connection(
    packet: *mut PacketContext,
    device: u32,
    way: u32,
    backend: u32,
    socket: u32,
) -> u32 {
    // SAFETY: the caller lends the spare context.
    let (Some(packet), Some(_)) = (unsafe { context::spare_of_caller(packet) }, super::guard(device)) else {
        return judged::DENIED.into();
    };
    let (direction, transport) = (way as u8 & judged::DIRECTION, &packet.transport);
    let is_later = transport.part == Part::LaterFragment;
    let is_guessed =
        is_later || !transport.opens() && (transport.flags != 0 || transport.protocol == ip::protocol::TCP);
    let is_kept = !is_later && transport.flags & tcp::RST == 0;
    match Socket(socket).opener() {
        Some(opener) => restore_flow(packet, way, opener, backend, Socket(socket).state()),
        None => _ = draft_connection(packet, way, direction, backend),
    }
    // Nobody learns from the packet of a trace.
    if is_guessed || events::is_probe(packet.transport.source_port) {
        packet.flow.judged |= judged::GUESSED;
    }
    if way & OWN != 0 {
        packet.flow.judged |= judged::OWN | judged::GUESSED;
    }
    rules::judge_connection(packet, device);
    if is_kept && packet.flow.judged & judged::VERDICT != judged::DENIED {
        flow_table::put(&packet.key, &packet.flow);
    }
    packet.flow.judged.into()
}

/// Judges a UDP stream that has no flow, and that `opener` has opened. Returns [`Flow::judged`].
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn resume_stream(
    packet: *mut PacketContext,
    device: u32,
    way: u32,
    backend: u32,
    opener: u8,
) -> u32 {
    // SAFETY: the caller lends the spare context.
    let Some(packet) = (unsafe { context::spare_of_caller(packet) }) else { return judged::DENIED.into() };
    let direction = way as u8 & judged::DIRECTION;
    // A guess must let no datagram pass that could not open a stream. The other end's next datagram then stores the flow.
    let is_refused = opener != direction && way & ANSWERS == 0 && {
        draft_connection(packet, way, direction, backend);
        packet.flow.judged |= judged::GUESSED;
        rules::judge_connection(packet, device);
        packet.flow.judged & judged::VERDICT == judged::DENIED
    };
    let backend = if backend == 0 { peer::backend(packet) } else { backend };
    draft_connection(packet, way, opener & judged::DIRECTION, backend);
    rules::judge_connection(packet, device);
    let is_denied = packet.flow.judged & judged::VERDICT == judged::DENIED;
    if is_denied && direction == direction::OUT {
        // The denial must last for as long as the container sends. Others get no flow stored that way.
        packet.flow.state = state::ESTABLISHED;
    } else if is_denied || is_refused {
        return judged::DENIED.into();
    }
    flow_table::put(&packet.key, &packet.flow);
    packet.flow.judged.into()
}

/// Fills in the flow of a connection that has lost it. It has been allowed once, so the DNS name of its other end may have expired.
#[inline(always)]
fn restore_flow(packet: &mut PacketContext, way: u32, opener: u8, backend: u32, state: u8) {
    let backend = if backend == 0 { peer::backend(packet) } else { backend };
    draft_connection(packet, way, opener, backend);
    packet.flow.judged |= judged::ALLOWED;
    if opener == direction::IN && maps::backend(backend).is_some_and(|it| it.ifindex == packet.key.vni) {
        packet.flow.judged |= judged::OWN;
    }
    if packet.flow.state == state::ESTABLISHED {
        packet.flow.state = state;
    }
}

/// Fills in the flow of a new connection, without a verdict. `way` is the packet's, and `opener` the connection's direction.
#[unsafe(no_mangle)]
#[inline(never)]
extern "C" fn draft_connection(packet: *mut PacketContext, way: u32, opener: u8, backend: u32) -> bool {
    // SAFETY: the caller lends the spare context.
    let Some((packet, guard)) = (unsafe { with_guard(packet) }) else { return false };
    let way = if opener == direction::IN { way } else { way & !FORWARDED };
    let peer = if backend == 0 { peer::identify_peer(packet, way, origin::PLAIN) } else { peer::ENDPOINT };
    set_flow(packet, guard, opener, peer, backend);
    true
}

#[inline(never)]
fn set_flow(packet: &mut PacketContext, guard: &Guard, opener: u8, peer: u32, backend: u32) {
    let address = peer::backend_address(&packet.key, backend).unwrap_or(&packet.key.destination);
    packet.flow = flow::new(&packet.transport, (0, 0), (address.copy_by_words(), 0));
    packet.flow.judged = opener;
    peer::note(&mut packet.flow, peer);
    // Clients outside take nothing from the container's own share of the table.
    packet.flow.endpoint = if packet.flow.judged == direction::IN { 0 } else { guard.endpoint };
}

/// Judges a connection that was open before its device was guarded. The spare context has its key. The flow is stored also if it is
/// denied, so that no later packet gets it judged in the other direction. The next packet tells whether an address that the node
/// does not know now belongs to an endpoint after all.
#[inline(always)]
pub fn adopt(packet: &mut PacketContext, direction: u8) -> bool {
    let device = packet.key.vni;
    let Some(guard) = super::guard(device) else { return false };
    packet.transport = Transport::unread(crate::clock::now());
    packet.transport.protocol = packet.key.protocol;
    let backend = peer::backend(packet);
    let is_client_of_port = peer::is_client_of_port(packet);
    let mac = maps::neighbour(guard.vni, packet.key.destination).filter(|_| !is_client_of_port);
    // The gateway needs no rule, and neither does a container that is its own backend.
    if backend == 0 && mac == Some(&gateway_mac(guard.vni)) {
        return false;
    }
    set_flow(
        packet,
        guard,
        direction,
        if mac.is_some() { peer::ENDPOINT } else { origin::PLAIN.into() },
        backend,
    );
    rules::judge_connection(packet, device);
    flow_table::put(&packet.key, &packet.flow)
}
