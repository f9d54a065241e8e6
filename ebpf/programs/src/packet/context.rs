//! What a tc program knows of the packet that it handles.

use aya_ebpf::bindings::__sk_buff;
use aya_ebpf::programs::TcContext;
use overlay_abi::cache::{CacheKey, Decision};
use overlay_abi::services::{Flow, FlowKey};
use overlay_abi::{Address, DropReason};
use overlay_packet::ip;

use super::global;
use super::headers::Headers;
use super::transport::{Part, Transport};
use crate::{clock, scratch};

/// Everything that a tc program has read of its packet, and the change that it will make.
#[repr(C)]
pub struct PacketContext {
    /// The packets that the cache has served on this CPU. The agent reads it and the next number, so they come first.
    pub cache_hits: u64,
    /// The packets that the cache was asked for in vain.
    pub cache_misses: u64,
    /// The packet's own headers. Changes take effect once they are written.
    pub headers: Headers,
    /// The transport header, of the packet or of the one that an ICMP error quotes.
    pub transport: Transport,
    /// What the cache knows of the packet.
    pub draft: Draft,
    /// The change that NAT makes.
    pub change: Change,
    /// Index of the host device of the endpoint that gets the packet, or 0. The stage of delivery takes it.
    pub receiver: u32,
    /// The IP header that an ICMP error quotes.
    pub quoted: ip::Header,
    /// The key of the latest flow lookup.
    pub key: FlowKey,
    /// A flow to be stored.
    pub flow: Flow,
    /// The VTEP of the ingress node that has sent a client's packet, or [`Address::NONE`] if that is this node.
    pub ingress: Address,
    /// The VTEP of the ingress node through which a backend's replies must return, or [`Address::NONE`].
    pub via: Address,
    /// Whether the client has another connection to the same backend from the same port.
    pub shares_port: bool,
    /// Whether the packet is from an IPv6 client of a published port, or has been translated for one. The end of its way clears it.
    pub has_ipv6_client: bool,
    /// Index of the host device of the endpoint that asks a virtual address, or 0.
    pub endpoint: u32,
    /// Whether the backend sees this node's address in the client's place (SNAT).
    pub snat: bool,
    /// The port that replaces the client's, if an earlier packet of the flow got one; else 0.
    pub snat_port: u16,
    /// How many of the ports that SNAT has tried were taken, but not by a TCP connection.
    pub contested_ports: u32,
    /// The network of a packet from a peer, or of one for a group.
    pub vni: u32,
    /// The VTEP of that peer.
    pub peer: Address,
    /// The slot of the backend that a peer has chosen.
    pub slot: u32,
    /// The kernel's verdict, while the last stage runs.
    pub verdict: i32,
}

/// The packet as it has arrived, and what the cache does with it.
pub struct Draft {
    pub key: CacheKey,
    /// A copy from the entry that was found, or that of the entry that is being made.
    pub decision: Decision,
    pub header: ip::Header,
    /// The generation before any table was read.
    pub generation: u64,
    /// The hash of the key.
    pub hash: u32,
    /// The slot of the backend whose counters have counted the packet, or 0.
    pub backend: u16,
    /// Whether the decision on the packet may become an entry. The end of its way clears it.
    pub is_open: bool,
}

/// One end of a packet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum End {
    Source,
    Destination,
}

/// A new address and port for one end of a packet.
pub struct Change {
    pub end: End,
    pub address: Address,
    /// Host byte order.
    pub port: u16,
}

/// This CPU's context. It still holds what an earlier step or an earlier packet has left there.
///
/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards. The cache, the hook and each stage may call this at
/// their start, and pass the result down.
#[inline(always)]
pub unsafe fn get<'a>() -> Option<&'a mut PacketContext> {
    // SAFETY: zeros are a valid context, and the caller vouches for the earlier results.
    unsafe { scratch::CONTEXT.get() }
}

/// A second context, in which policies read the packet while the program's own stays as it is.
///
/// # Safety
/// Every call returns the same memory, so no earlier result may be used afterwards.
#[inline(always)]
pub unsafe fn spare<'a>() -> Option<&'a mut PacketContext> {
    // SAFETY: as in `get`.
    unsafe { scratch::SPARE_CONTEXT.get() }
}

/// The context that a program has passed to a global function. The verifier of Linux 6.1 accepts no part of an argument as the key of a
/// map, but a part of a map's value.
///
/// # Safety
/// `packet` is the result of [`get`], which the caller does not use until the function returns.
#[inline(always)]
pub unsafe fn of_caller<'a>(packet: *mut PacketContext) -> Option<&'a mut PacketContext> {
    // SAFETY: the caller vouches for the pointer.
    unsafe { scratch::CONTEXT.reborrow(packet) }
}

/// The spare context that a program has passed to a global function.
///
/// # Safety
/// As for [`of_caller`], with the result of [`spare`].
#[inline(always)]
pub unsafe fn spare_of_caller<'a>(packet: *mut PacketContext) -> Option<&'a mut PacketContext> {
    // SAFETY: the caller vouches for the pointer.
    unsafe { scratch::SPARE_CONTEXT.reborrow(packet) }
}

/// A [`global`] function, so the kernel verifies it only once.
#[unsafe(no_mangle)]
extern "C" fn read_headers(skb: *mut __sk_buff, packet: *mut PacketContext, offset: u32) -> u32 {
    // SAFETY: `PacketContext::read` passes a mutable reference. The verifier demands the check for null.
    let Some(packet) = (unsafe { packet.as_mut() }) else { return 0 };
    let (ctx, offset) = (TcContext::new(skb), offset as usize);
    let read = packet.headers.read(&ctx, offset);
    global::to_number(read.and_then(|()| packet.headers.check(&ctx, offset)))
}

impl PacketContext {
    /// Records the time of arrival. Flows and next hops cannot be looked up before.
    #[inline(always)]
    pub fn set_arrival(&mut self) {
        self.transport.now = clock::now();
        self.ingress = Address::NONE;
        self.endpoint = 0;
    }

    /// Reads and checks the Ethernet and IP headers at `offset` from the start of the frame.
    #[inline(always)]
    pub fn read(&mut self, ctx: &TcContext, offset: usize) -> Result<(), DropReason> {
        global::from_number(read_headers(ctx.skb.skb, self, offset as u32))
    }

    /// The packet's own IP header.
    #[inline(always)]
    pub fn ip(&self) -> &ip::Header {
        &self.headers.ip
    }

    /// Decrements the hop limit, as a router does.
    #[inline(always)]
    pub fn decrement_hop_limit(&mut self) -> Result<(), DropReason> {
        if self.ip().hop_limit() <= 1 {
            return Err(DropReason::NoHopsLeft);
        }
        self.headers.ip.decrement_hop_limit();
        Ok(())
    }

    /// Whether it is UDP, and not an ICMP error about UDP.
    #[inline(always)]
    pub fn is_udp(&self) -> bool {
        self.transport.protocol == ip::protocol::UDP && !self.is_icmp_error()
    }

    /// Whether it is an ICMP error about a packet of a flow, which went in the other direction.
    #[inline(always)]
    pub fn is_icmp_error(&self) -> bool {
        self.transport.part == Part::Quoted
    }

    /// The source address and port of the packet's flow.
    #[inline(always)]
    pub fn source(&self) -> (Address, u16) {
        let address = if self.is_icmp_error() { self.quoted.destination() } else { self.ip().source() };
        (address, self.transport.source_port)
    }

    /// The destination address and port of the packet's flow.
    #[inline(always)]
    pub fn destination(&self) -> (Address, u16) {
        (self.ip().destination(), self.transport.destination_port)
    }

    /// The reason to drop a packet whose ports could not be read: `otherwise`, unless it is a fragment.
    #[inline(always)]
    pub fn drop_reason_without_ports(&self, otherwise: DropReason) -> DropReason {
        if self.transport.part == Part::LaterFragment { DropReason::UnknownFragment } else { otherwise }
    }

    /// The reason to drop a packet for which NAT found no port.
    #[inline(always)]
    pub fn drop_reason_without_nat(&self) -> DropReason {
        if self.is_icmp_error() { DropReason::UnknownError } else { DropReason::NoPort }
    }
}
