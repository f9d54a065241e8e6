//! Does to a packet what the decision in its draft says. The frame starts with its own Ethernet header.

use aya_ebpf::programs::TcContext;
use overlay_abi::DropReason;
use overlay_abi::cache::{Decision, change, exit};

use crate::maps;
use crate::packet::context::{self, Change, End, PacketContext};
use crate::packet::rewrite;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::tunnel::encap::{self, Passage};
use crate::tunnel::route_out;

/// Applies the cached decision to a packet that an endpoint sends. It is a function of its own, because the exits need the stack that
/// the search has used.
#[inline(never)]
pub(super) fn send(ctx: &TcContext) -> Outcome {
    // SAFETY: this is the start of a step of the program.
    let packet = unsafe { context::get() }.ok_or(DropReason::NoNode)?;
    let decision = &packet.draft.decision;
    if decision.backend != 0 {
        maps::count_packets(decision.backend.into(), skb::packets(ctx), skb::bytes(ctx));
    }
    leave(ctx, packet).inspect_err(|reason| count_drop(&packet.draft.decision, *reason))
}

/// Delivers a peer's packet by the cached decision. Behind removed headers, the frame still has the outer Ethernet header.
#[inline(always)]
pub(super) fn deliver(ctx: &TcContext, packet: &mut PacketContext, had_outer_headers: bool) -> Outcome {
    change_headers(ctx, packet)?;
    enter(ctx, packet, had_outer_headers)
}

#[inline(always)]
fn leave(ctx: &TcContext, packet: &mut PacketContext) -> Outcome {
    change_headers(ctx, packet)?;
    let Decision { exit, target, ref vtep, .. } = packet.draft.decision;
    match exit {
        exit::PEER => {
            let peer = vtep.copy_by_words();
            encap::send(ctx, packet, target, &peer, Passage::Whole)?;
        }
        exit::OUTSIDE => route_out::send(ctx, packet)?,
        _ => return enter(ctx, packet, false),
    }
    Ok(Verdict::Redirect)
}

#[inline(always)]
fn enter(ctx: &TcContext, packet: &PacketContext, must_write: bool) -> Outcome {
    let decision = &packet.draft.decision;
    if must_write || decision.changes != 0 {
        packet.headers.write(ctx)?;
    }
    Ok(skb::redirect_to_endpoint(ctx, decision.target))
}

#[inline(always)]
fn change_headers(ctx: &TcContext, packet: &mut PacketContext) -> Result<(), DropReason> {
    let decision = &packet.draft.decision;
    packet.headers.set_link(&decision.link);
    if decision.changes & change::DESTINATION != 0 {
        let address = decision.destination.copy_by_words();
        packet.change = Change { end: End::Destination, address, port: decision.destination_port };
        rewrite::apply(ctx, packet)?;
    }
    let decision = &packet.draft.decision;
    if decision.changes & change::SOURCE != 0 {
        let address = decision.source.copy_by_words();
        packet.change = Change { end: End::Source, address, port: decision.source_port };
        rewrite::apply(ctx, packet)?;
    }
    Ok(())
}

/// A packet for a virtual address also counts among the drops of its service.
#[inline(always)]
fn count_drop(decision: &Decision, reason: DropReason) {
    if let Some(backend) = maps::backend(decision.backend.into()).filter(|_| decision.backend != 0) {
        maps::count_service_drop(backend.service, reason);
    }
}
