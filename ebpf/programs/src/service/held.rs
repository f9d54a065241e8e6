//! Leaves the clients of a published port to a process of the host that has the same port, and the host's own requests their answers.
//!
//! The kernel's sockets decide, so this holds from the first packet, and without the agent. Only a packet that has no flow, or that
//! would be dropped, pays for the lookup.

use aya_ebpf::bindings::{__sk_buff, xdp_md};
use aya_ebpf::cty::c_void;
use overlay_abi::Address;
use overlay_abi::services::{FlowKey, Port, port_flag};
use overlay_packet::ip;

use super::floating;
use crate::packet::context::{self, PacketContext};
use crate::state::sockets;

/// Whether the host is to get a packet for a published port.
///
/// This and the next one are [global](crate::packet::global) functions, so the kernel verifies each only once.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn is_held_in_tc(skb: *mut __sk_buff, packet: *mut PacketContext, port: *const Port) -> bool {
    // SAFETY: the caller lends its context, and passes a reference. The verifier demands the check for null.
    let (Some(packet), Some(port)) = (unsafe { (context::of_caller(packet), port.as_ref()) }) else {
        return false;
    };
    let (client, asked) = (packet.source(), packet.destination());
    let from = (!packet.transport.opens()).then_some((&client.0, client.1));
    is_held(skb.cast(), packet.transport.protocol, from, (&asked.0, asked.1), port)
}

/// As [`is_held_in_tc`], for the packet with this key. `opens` says whether it is a SYN.
#[unsafe(no_mangle)]
#[inline(never)]
pub extern "C" fn is_held_in_xdp(
    xdp: *mut xdp_md,
    key: *const FlowKey,
    port: *const Port,
    opens: bool,
) -> bool {
    // SAFETY: the caller passes references. The verifier demands the checks for null.
    let (Some(key), Some(port)) = (unsafe { (key.as_ref(), port.as_ref()) }) else { return false };
    let from = (!opens).then_some((&key.source, key.source_port));
    is_held(xdp.cast(), key.protocol, from, (&key.destination, key.destination_port), port)
}

/// A SYN is for a listener, whoever has sent it, so it has no `from`. A flood then finds the kernel's bucket in the CPU's cache.
#[inline(always)]
fn is_held(
    ctx: *mut c_void,
    protocol: u8,
    from: Option<(&Address, u16)>,
    to: (&Address, u16),
    port: &Port,
) -> bool {
    let from = from.unwrap_or((to.0, 0));
    let is_udp = protocol == ip::protocol::UDP;
    // A DHCP client may read its server's answers from a packet socket, which no lookup finds (RFC 2131, RFC 8415).
    let is_lease = is_udp && matches!((from.1, to.1), (67, 68) | (547, 546));
    // A port of this host alone was free when it was published, but Podman keeps a socket there. A socket that is bound to no address
    // would match a floating one, which the host does not have.
    is_lease
        || port.flags & port_flag::LOCAL_ONLY == 0
            && sockets::exists_on_host(ctx, is_udp, from, to)
            && !floating::has(&to.0.copy_by_words())
}
