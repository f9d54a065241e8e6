//! NAT's change of a packet: the address and port of one end, with all checksums that cover them.

use aya_ebpf::bindings::{__sk_buff, BPF_F_MARK_MANGLED_0, BPF_F_PSEUDO_HDR};
use aya_ebpf::helpers::{bpf_csum_diff, bpf_csum_update};
use aya_ebpf::programs::TcContext;
use overlay_abi::{Address, DropReason};
use overlay_packet::{ip, transport};

use super::context::{Change, End, PacketContext};
use super::transport::Part;
use super::{checksum, global, icmp_error, skb};

/// Makes the change in `packet.change`. The IP header is changed in memory alone, and still has to be written; everything
/// behind it is changed in the frame, which must start with its Ethernet header.
///
/// Of a later fragment only the address changes, and of an ICMP error the packet that it quotes. Offloaded checksums stay
/// offloaded.
#[inline(always)]
pub fn apply(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    global::from_number(apply_change(ctx.skb.skb, packet))
}

/// Changes the port of one end, and nothing else of the packet.
#[inline(always)]
pub fn change_port(
    ctx: &TcContext,
    packet: &mut PacketContext,
    end: End,
    port: u16,
) -> Result<(), DropReason> {
    let (address, _) = if end == End::Source { packet.source() } else { packet.destination() };
    packet.change = Change { end, address, port };
    apply(ctx, packet)
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
extern "C" fn apply_change(skb: *mut __sk_buff, packet: *mut PacketContext) -> u32 {
    // SAFETY: `apply` passes a mutable reference. The verifier demands the check for null.
    match unsafe { packet.as_mut() } {
        Some(packet) => global::to_number(change(&TcContext::new(skb), packet)),
        None => 0,
    }
}

#[inline(always)]
fn change(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    if packet.is_icmp_error() {
        return icmp_error::rewrite(ctx, packet);
    }
    if packet.transport.part != Part::LaterFragment {
        change_transport(ctx, packet)?;
    }
    let PacketContext { headers, transport, change, .. } = packet;
    headers.ip.set_address(change.end == End::Destination, &change.address);
    match change.end {
        End::Source => transport.source_port = change.port,
        End::Destination => transport.destination_port = change.port,
    }
    Ok(())
}

/// Changes the port, and the checksum that covers the port and the address.
#[inline(always)]
fn change_transport(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    let PacketContext { headers, transport, change, .. } = packet;
    let (offset, flags) = match transport.protocol {
        ip::protocol::TCP => (transport::tcp::CHECKSUM_AT, 0),
        // A datagram without a checksum stays without one.
        _ => (transport::udp::CHECKSUM_AT, u64::from(BPF_F_MARK_MANGLED_0)),
    };
    let sum_at = transport.at + offset;
    let (old, at, address) = match change.end {
        End::Source => (transport.source_port, transport.at, headers.ip.source()),
        End::Destination => (transport.destination_port, transport.at + 2, headers.ip.destination()),
    };
    if old != change.port {
        let (old, new) = (u64::from(old.to_be()), u64::from(change.port.to_be()));
        checksum::replace(ctx, sum_at, old, new, flags | 2)?;
        if !headers.set_port(change.end == End::Destination, change.port) {
            skb::store(ctx, at, &[change.port.to_be()])?;
        }
    }
    replace_address(ctx, sum_at, headers.ip.is_v4(), &address, &change.address, flags)
}

/// Updates the checksum at `sum_at` for a changed address. `flags` are those of [`checksum::replace`] for the protocol.
#[inline(always)]
pub fn replace_address(
    ctx: &TcContext,
    sum_at: usize,
    v4: bool,
    old: &Address,
    new: &Address,
    flags: u64,
) -> Result<(), DropReason> {
    if v4 {
        let (old, new) = (u64::from(old.words()[3]), u64::from(new.words()[3]));
        checksum::replace(ctx, sum_at, old, new, flags | u64::from(BPF_F_PSEUDO_HDR) | 4)
    } else {
        replace_address6(ctx, sum_at, old, new, flags)
    }
}

#[inline(never)]
fn replace_address6(
    ctx: &TcContext,
    sum_at: usize,
    old: &Address,
    new: &Address,
    flags: u64,
) -> Result<(), DropReason> {
    let (mut old, mut new) = (old.words(), new.words());
    // SAFETY: both are 16 bytes, a multiple of 4 as the helper asks.
    let difference = unsafe { bpf_csum_diff(old.as_mut_ptr(), 16, new.as_mut_ptr(), 16, 0) };
    checksum::replace(ctx, sum_at, 0, difference as u64, flags | u64::from(BPF_F_PSEUDO_HDR))?;
    // The new address and the new checksum cancel each other in the sum over the whole packet, which some network cards deliver
    // with it. But the helper subtracts the difference from that sum, as it must for IPv4. So this adds it again. Without such a
    // sum, it does nothing.
    // SAFETY: the context is valid.
    unsafe { bpf_csum_update(ctx.skb.skb, difference as u32) };
    Ok(())
}
