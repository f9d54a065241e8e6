//! Source NAT: replaces a flow's source address by one of this node's, and finds a free port for it.
//!
//! There is no list of ports in use. A port is taken if the flow table has an entry for the replies to it, so the two can never
//! disagree. The port is free again when that entry has expired or was evicted.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use overlay_abi::Address;
use overlay_abi::notes::Count;
use overlay_abi::services::{Flow, FlowKey, state};
use overlay_packet::ip;
use overlay_packet::transport::flow_hash;

use super::flow_table::{self, Found};
use super::{flow, notes, port_shortage};
use crate::clock::{SECOND, since};
use crate::packet::context::{self, Change, End, PacketContext};

/// How many ports are tried. That is enough for the few that [`port_shortage`] keeps free.
const TRIES: u32 = 512;
/// The search ends after so many ports that no TCP connection has. So the packets of a flood cost few lookups.
const MAX_CONTESTED: u32 = 24;
/// The first try that also takes the port of an idle connection, if all ports so far had a connection. No client could make room then.
const FIRST_DESPERATE: u32 = TRIES - 16;
/// The first try that also takes the port of a connection that has ended or was never completed.
const FIRST_EVICTING: u32 = 16;
/// How long a half-open connection keeps its port against that.
const HALF_OPEN_GRACE: u64 = SECOND;

/// A flow from a port that needs privileges first tries so many others of that kind, as NFS demands. netfilter has the same range.
const LOW_TRIES: u32 = 12;
const LOW_PORTS: Ports = Ports { first: 600, last: port_shortage::FIRST_PORT - 1 };

/// The results of [`claim_port`].
const CLAIMED: u32 = 0;
const CONNECTED: u32 = 1;
const CONTESTED: u32 = 2;

/// A range of ports for NAT.
#[derive(Clone, Copy)]
pub struct Ports {
    pub first: u16,
    pub last: u16,
}

impl Ports {
    /// The port of a flow's try with this number. The distance between tries depends on the flow, so that flows that start at the same
    /// port separate.
    #[inline(always)]
    pub fn nth(self, hash: u32, n: u32) -> u16 {
        let count = u32::from(self.last.saturating_sub(self.first)) + 1;
        let step = hash >> 16 | 1;
        self.first.wrapping_add((hash.wrapping_add(n.wrapping_mul(step)) % count) as u16)
    }
}

/// How to translate a flow.
pub struct Translation {
    /// The scope of the packets that are translated, see [`overlay_abi::services::scope`].
    pub scope: u8,
    /// The scope of their replies.
    pub reply_scope: u8,
    /// The slot and generation of the backend that they go to.
    pub backend: (u32, u32),
    /// The new source address.
    pub address: Address,
    pub ports: Ports,
    /// A port that a new flow should get if it is free, or 0. For such a flow, only the entry for the replies is stored.
    pub preferred_port: u16,
}

/// The result of [`translate`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Translated {
    /// No port was free, or the packet is an ICMP error about an unknown flow.
    No,
    /// The flow is new.
    NewFlow,
    /// The flow already had its port.
    KnownFlow,
}

/// Finds the new source of a packet and fills in `packet.change`. `known` is the port that its flow already has, or 0.
///
/// The steps are functions of their own, because the stack has no room for all of their data at once.
#[inline(always)]
pub fn translate(packet: &mut PacketContext, by: &Translation, known: u16) -> Translated {
    if known == 0 && packet.is_icmp_error() {
        return Translated::No;
    }
    prepare_reply_flow(packet, by);
    let port = take_port(packet, if known == 0 { by.preferred_port } else { known }, by.ports);
    if port == 0 {
        return Translated::No;
    }
    if port == by.preferred_port {
        if known != 0 {
            delete_flow(packet, by);
        }
    } else if port != known {
        store_flow(packet, by, port);
    }
    packet.change = Change { end: End::Source, address: by.address, port };
    if port == known { Translated::KnownFlow } else { Translated::NewFlow }
}

#[inline(always)]
fn key(packet: &PacketContext, by: &Translation) -> FlowKey {
    FlowKey::new(by.scope, 0, packet.transport.protocol, packet.source(), packet.destination())
}

/// Fills in the flow of the replies, all but the port that they go to.
#[inline(never)]
fn prepare_reply_flow(packet: &mut PacketContext, by: &Translation) {
    let to = packet.destination();
    packet.key = FlowKey::new(by.reply_scope, 0, packet.transport.protocol, to, (by.address, 0));
    packet.flow = flow::new(&packet.transport, by.backend, packet.source());
}

/// Stores the port of a flow.
#[inline(never)]
fn store_flow(packet: &mut PacketContext, by: &Translation, port: u16) {
    packet.key = key(packet, by);
    packet.flow = flow::new(&packet.transport, by.backend, (by.address, port));
    flow_table::put(&packet.key, &packet.flow);
}

/// Deletes the port that the flow had.
#[inline(never)]
fn delete_flow(packet: &mut PacketContext, by: &Translation) {
    packet.key = key(packet, by);
    flow_table::delete(&packet.key);
}

/// Takes a port for the flow of replies that [`prepare_reply_flow`] has filled in, and completes its key. `preferred` is tried
/// first if it is not 0. Returns 0 if no port is free.
#[inline(always)]
fn take_port(packet: &mut PacketContext, preferred: u16, ports: Ports) -> u16 {
    if preferred != 0 && claim_port(packet, preferred, 0) == CLAIMED {
        return preferred;
    }
    let hash = hash(packet);
    search(packet, hash, ports)
}

/// The hash that decides which ports are tried for a flow.
#[inline(never)]
fn hash(packet: &PacketContext) -> u32 {
    let (flow, key) = (&packet.flow, &packet.key);
    let ports = u32::from(flow.port) << 16 | u32::from(key.source_port);
    flow_hash(&flow.address, &key.source, ports, key.protocol)
}

/// The state of the search for a port.
struct Search<'a> {
    packet: &'a mut PacketContext,
    hash: u32,
    ports: Ports,
    /// The port that was taken, or 0.
    found: u16,
}

/// `bpf_loop` counts the tries. In an ordinary loop, the verifier would follow each of them.
#[inline(always)]
fn search(packet: &mut PacketContext, hash: u32, ports: Ports) -> u16 {
    packet.contested_ports = 0;
    let mut search = Search { packet, hash, ports, found: 0 };
    // SAFETY: `try_port` gets a pointer to `search`, which outlives the loop.
    unsafe { bpf_loop(TRIES, try_port as *mut c_void, (&raw mut search).cast(), 0) };
    search.found
}

/// Tries one port. Returns 1 to end the search.
unsafe extern "C" fn try_port(n: u32, search: *mut Search<'_>) -> i64 {
    // SAFETY: `search` passes a valid pointer that nobody else uses.
    let Search { packet, hash, ports, found } = unsafe { &mut *search };
    let ports = if n < LOW_TRIES && packet.flow.port <= LOW_PORTS.last { LOW_PORTS } else { *ports };
    // Small steps would not leave the range that clients' own ports have filled. So a long search starts anew now and then.
    let port = ports.nth(*hash ^ (n / MAX_CONTESTED).wrapping_mul(0x9e37_79b9), n);
    match claim_port(*packet, port, n) {
        CLAIMED => *found = port,
        CONNECTED => return 0,
        _ => {
            packet.contested_ports += 1;
            return (packet.contested_ports >= MAX_CONTESTED).into();
        }
    }
    1
}

/// Takes a port if it is free or belongs to the flow already. Later tries also take the ports of others.
///
/// A global function, so that the kernel verifies it once and not for each call.
#[unsafe(no_mangle)]
extern "C" fn claim_port(packet: *mut PacketContext, port: u16, n: u32) -> u32 {
    // SAFETY: the caller lends its context.
    let Some(packet) = (unsafe { context::of_caller(packet) }) else { return CONTESTED };
    packet.key.destination_port = port;
    let now = packet.transport.now;
    // SAFETY: the copy is not used after the next call of the flow table.
    match unsafe { flow_table::find(&packet.key, now) } {
        Some(taken) if has_same_end(taken, &packet.flow) => {
            if renew(packet, taken) {
                flow_table::put_found(&packet.key);
            }
            return CLAIMED;
        }
        Some(taken) if n >= FIRST_EVICTING && may_be_evicted(taken, now) => taken.delete(),
        Some(taken) if packet.key.protocol == ip::protocol::TCP && state::is_living(taken.state) => {
            // An open connection goes only at the last try.
            let may_go = n == TRIES - 1 || n >= FIRST_DESPERATE && taken.state != state::ESTABLISHED;
            if !may_go || packet.contested_ports != 0 || !port_shortage::is_expendable(taken, now) {
                return CONNECTED;
            }
            taken.delete();
            notes::raise(Count::PortsReclaimed);
        }
        // A later try may take such a port.
        Some(taken) if flow::has_ended(taken) => return CONNECTED,
        Some(_) => return CONTESTED,
        None => {}
    }
    if flow_table::claim(&packet.key, &packet.flow) { CLAIMED } else { CONTESTED }
}

/// Whether a connection loses its port when ports are short.
#[inline(always)]
fn may_be_evicted(taken: &Flow, now: u64) -> bool {
    match taken.state {
        state::FIN | state::RST => true,
        state::SYN => since(taken.seen, now) >= HALF_OPEN_GRACE,
        _ => false,
    }
}

/// Whether the replies of both flows go to the same address and port.
#[inline(always)]
fn has_same_end(taken: &Flow, wanted: &Flow) -> bool {
    taken.port == wanted.port && taken.address == wanted.address
}

/// Updates the flow for another packet. By now, it may have another backend or device.
///
/// Returns whether the flow has another backend now, and so must be stored again.
#[inline(always)]
fn renew(packet: &PacketContext, taken: &mut Found) -> bool {
    flow::track(taken, &packet.transport);
    let backend = (packet.flow.backend, packet.flow.generation);
    let has_changed = (taken.backend, taken.generation) != backend;
    (taken.flow.backend, taken.flow.generation) = backend;
    has_changed
}
