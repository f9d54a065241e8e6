//! Floating addresses. No device has one, so the programs do what the kernel would: they answer ARP, Neighbour Discovery and pings.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;
use overlay_abi::floating::Floating;
use overlay_abi::floating::map::FLOATING_SIZE;
use overlay_abi::services::node_flag;
use overlay_abi::{Address, DropReason, Mac, VtepKey};
use overlay_packet::transport::tcp;
use overlay_packet::{arp, ethernet, icmp, ip, ndp};

use super::relay;
use crate::maps;
use crate::packet::context::PacketContext;
use crate::packet::skb::{self, Outcome, Verdict};
use crate::reply::gateway;
use crate::shared::{self, Shared, field};
use crate::state::cache_state;

#[map]
static FLOATING: HashMap<VtepKey, Floating> = HashMap::pinned(FLOATING_SIZE, BPF_F_NO_PREALLOC);

/// Lets a reply that is to return through the ingress node go to the node that has the address by now. The former one may be dead, and
/// in a download its client sends nothing that would tell the new way.
#[inline(never)]
pub fn follow_holder(packet: &mut PacketContext) {
    // With SNAT, only the ingress node knows the client.
    let Some(node) = maps::node().filter(|_| exist() && packet.change.address != packet.ip().destination())
    else {
        return;
    };
    match find(&packet.change.address).map(|entry| field!(entry.holder).get()) {
        Some(holder) if holder == node.vtep => packet.flow.via = Address::NONE,
        Some(holder) if !holder.is_none() => packet.flow.via = holder,
        _ => {}
    }
}

/// Whether this is a floating address.
#[inline(always)]
pub fn has(address: &Address) -> bool {
    find(address).is_some()
}

/// The floating address that a packet is for. Not inlined, so that its copy of the address does not stay on the stack.
#[inline(never)]
pub fn of_destination(packet: &PacketContext) -> Option<&'static Shared<Floating>> {
    find(&packet.ip().destination())
}

/// Notes that another node has taken the address, so this one no longer answers for it.
#[inline(always)]
pub fn set_holder(address: &Address, holder: &Address) {
    if let Some(entry) = find(address) {
        field!(entry.holder).copy_from(holder);
        field!(entry.device).set(0);
        cache_state::void_all();
    }
}

/// Whether the cluster has any floating address.
#[inline(always)]
pub fn exist() -> bool {
    maps::node().is_some_and(|node| node.flags & node_flag::FLOATING != 0)
}

#[inline(always)]
fn find(address: &Address) -> Option<&'static Shared<Floating>> {
    // SAFETY: the key consists of the address.
    shared::entry(&FLOATING, unsafe { &*core::ptr::from_ref(address).cast::<VtepKey>() })
}

/// Handles any frame that is about to reach the host. It passes unless it is for a floating address.
#[inline(always)]
pub fn serve(ctx: &TcContext, packet: &mut PacketContext) -> Outcome {
    if skb::is_in_vlan(ctx) {
        return Ok(Verdict::Pass);
    }
    if packet.read(ctx, 0).is_err() {
        let is_arp = skb::load(ctx, ethernet::LEN - 2).map(u16::from_be_bytes) == Ok(ethernet::ARP);
        return if is_arp { serve_arp(ctx) } else { Ok(Verdict::Pass) };
    }
    if packet.ip().protocol() == ip::protocol::ICMPV6
        && packet.ip().hop_limit() == u8::MAX
        && let Ok([kind @ (icmp::v6::NEIGHBOUR_SOLICITATION | icmp::v6::NEIGHBOUR_ADVERTISEMENT)]) =
            skb::load(ctx, ethernet::LEN + ip::V6_LEN)
    {
        return serve_discovery(ctx, packet, kind == icmp::v6::NEIGHBOUR_SOLICITATION);
    }
    if !is_for_floating(ctx, packet) {
        return Ok(Verdict::Pass);
    }
    if may_be_reply(ctx, packet.ip())
        && let Some(entry) = of_destination(packet)
    {
        return relay::send(ctx, packet, &field!(entry.holder).get());
    }
    let verdict =
        gateway::reply_to_ping(ctx, &packet.headers.ethernet, packet.ip(), DropReason::NotPublished)?;
    if skb::metadata(ctx).ifindex == skb::LOOPBACK {
        // This drops the route of the request.
        skb::redirect_to_ingress(skb::LOOPBACK);
    }
    Ok(verdict)
}

/// On the holder, the host's own network stack gets what may be a reply to an egress client. Its rules drop the rest.
#[inline(never)]
fn is_for_floating(ctx: &TcContext, packet: &PacketContext) -> bool {
    find(&packet.ip().destination()).is_some_and(|entry| {
        let is_here = maps::node().is_some_and(|node| field!(entry.holder).equals(&node.vtep));
        !is_here || skb::metadata(ctx).ifindex == skb::LOOPBACK || opens(ctx, packet.ip())
    })
}

/// Whether it may be a partner's reply to an egress client. A switch floods frames for other hosts to all, so those do not count.
#[inline(never)]
fn may_be_reply(ctx: &TcContext, header: &ip::Header) -> bool {
    skb::metadata(ctx).ifindex != skb::LOOPBACK && skb::is_for_host(ctx) && !opens(ctx, header)
}

/// Whether it is a SYN or an echo request.
#[inline(always)]
fn opens(ctx: &TcContext, header: &ip::Header) -> bool {
    let byte = |at: usize| skb::load(ctx, ethernet::LEN + header.length() + at).map_or(0, |[byte]| byte);
    !header.is_later_fragment()
        && match header.protocol() {
            ip::protocol::TCP => byte(tcp::FLAGS_AT) & (tcp::SYN | tcp::ACK) == tcp::SYN,
            ip::protocol::ICMP => byte(0) == icmp::v4::ECHO_REQUEST,
            ip::protocol::ICMPV6 => byte(0) == icmp::v6::ECHO_REQUEST,
            _ => false,
        }
}

#[inline(never)]
fn serve_arp(ctx: &TcContext) -> Outcome {
    let Some(packet) = skb::load(ctx, 0).ok().and_then(|frame| arp::parse(&frame)) else {
        return Ok(Verdict::Pass);
    };
    if let Some(entry) = find(&packet.sender) {
        hear(ctx, entry, packet.sender_mac);
        return Ok(Verdict::Pass);
    }
    let Some(entry) = find(&packet.target).filter(|_| packet.request) else { return Ok(Verdict::Pass) };
    // A host whose firewall judges clients has a local route for the address, and would answer.
    if !answers(ctx, entry) {
        return Ok(Verdict::Consumed);
    }
    skb::store(ctx, 0, &arp::reply(&packet, field!(entry.mac).get()))?;
    Ok(skb::redirect_back(ctx))
}

#[inline(never)]
fn serve_discovery(ctx: &TcContext, packet: &PacketContext, is_solicitation: bool) -> Outcome {
    let Ok(target) = skb::load(ctx, ndp::TARGET_AT).map(Address) else { return Ok(Verdict::Pass) };
    let Some(entry) = find(&target) else { return Ok(Verdict::Pass) };
    let mut sender = packet.ip().source();
    let mut sender_mac = packet.headers.ethernet.source;
    if !is_solicitation {
        hear(ctx, entry, sender_mac);
        return Ok(Verdict::Pass);
    }
    if !answers(ctx, entry) {
        return Ok(Verdict::Consumed);
    }
    // A machine that checks whether the address is free has none to be answered at (RFC 4861, section 7.2.4).
    if sender.is_none() {
        sender = ndp::ALL_NODES;
        sender_mac = ndp::ALL_NODES_MAC;
    }
    skb::resize(ctx, ndp::ADVERTISEMENT_LEN)?;
    let mut reply = [0; ndp::ADVERTISEMENT_LEN];
    ndp::write_advertisement(&mut reply, sender_mac, &sender, &target, field!(entry.mac).get(), false);
    skb::store(ctx, 0, &reply)?;
    Ok(skb::redirect_back(ctx))
}

#[inline(always)]
fn answers(ctx: &TcContext, entry: &Shared<Floating>) -> bool {
    field!(entry.device).get() == skb::metadata(ctx).ifindex && field!(entry.rival).equals(&[0; 6])
}

/// Another node may have taken the address while this node's agent is away, or cannot hear it.
#[inline(always)]
fn hear(ctx: &TcContext, entry: &Shared<Floating>, announcer: Mac) {
    if answers(ctx, entry) && !field!(entry.mac).equals(&announcer) {
        field!(entry.rival).set(announcer);
    }
}
