//! Copies a packet that has passed the checks of a network with [multicast](crate::multicast) to the members of its group.

use core::ffi::c_void;

use aya_ebpf::helpers::bpf_loop;
use aya_ebpf::programs::TcContext;
use overlay_abi::multicast::{EVERYBODY, Group, NEIGHBOURS};
use overlay_abi::{Address, DropReason};
use overlay_packet::{ethernet, icmp, ip};

use crate::clock::{MILLISECOND, SECOND};
use crate::packet::context::{self, PacketContext};
use crate::packet::skb::{self, Outcome, Verdict};
use crate::state::{attempts, groups, pace};
use crate::tunnel::encap;
use crate::{maps, policy};

/// For how long a sender can save its copies up.
const BURST: u64 = 100 * MILLISECOND;

#[inline(always)]
pub fn run(ctx: &TcContext) -> Outcome {
    let device = skb::metadata(ctx).ifindex;
    // SAFETY: this is the start of a stage.
    let sender = if unsafe { super::packet() }?.peer.is_none() { device } else { 0 };
    let mut walk = Walk { ctx: TcContext::new(ctx.skb.skb), group: None, sender, waiting: 0 };
    let outcome = walk.prepare().map(|()| {
        // SAFETY: `visit` gets a pointer to `walk`, which outlives the loop.
        unsafe { bpf_loop(walk.receivers(), visit as *mut c_void, (&raw mut walk).cast(), 0) };
        if walk.waiting == 0 { Verdict::Consumed } else { skb::redirect_to(walk.waiting) }
    });
    if sender == 0 { outcome } else { super::count_for_endpoint(ctx, outcome) }
}

/// Prepares ARP or Neighbour Discovery for one endpoint. Returns the device that it must leave by.
#[inline(always)]
fn to_neighbour(ctx: &TcContext, packet: &PacketContext, sender: u32) -> Result<u32, DropReason> {
    if !is_about_neighbour(ctx, packet) {
        return Err(DropReason::Multicast);
    }
    let destination = maps::destination(packet.vni, packet.headers.ethernet.destination)
        .ok_or(DropReason::UnknownDestination)?;
    match destination.ifindex {
        0 if sender == 0 => Err(DropReason::NotHere),
        0 => encap::address_copy(ctx, packet.vni, &destination.vtep),
        device => Ok(device),
    }
}

/// Policies pass these packets, so they must have no room for anything else.
#[inline(never)]
fn is_about_neighbour(ctx: &TcContext, packet: &PacketContext) -> bool {
    match packet.headers.ethernet.ethertype() {
        ethernet::ARP => true,
        ethernet::IPV6
            if packet.ip().protocol() == ip::protocol::ICMPV6
                && ctx.len() as usize <= ethernet::LEN + policy::MAX_NEIGHBOUR_LENGTH =>
        {
            matches!(
                skb::load(ctx, ethernet::LEN + ip::V6_LEN),
                Ok([icmp::v6::NEIGHBOUR_SOLICITATION | icmp::v6::NEIGHBOUR_ADVERTISEMENT])
            )
        }
        _ => false,
    }
}

/// The group is that of the IP address, because several groups have one MAC address.
#[inline(never)]
fn find_group(ctx: &TcContext, packet: &PacketContext) -> Option<&'static Group> {
    let (ethernet, destination) = (&packet.headers.ethernet, packet.ip().destination());
    // Policies know a subnet's broadcast by its MAC address.
    let is_well_formed = || {
        destination.is_multicast_or_broadcast()
            || ethernet.destination == [0xff; 6] && destination != NEIGHBOURS
    };
    let address: Address = match () {
        () if is_about_neighbour(ctx, packet) => NEIGHBOURS,
        () if destination.is_group_of_link() => EVERYBODY,
        () if is_well_formed() => destination,
        () => return None,
    };
    groups::find(packet.vni, address)
}

/// Returns whether the sender's rate allows the copies. What a peer's sender loses counts at the first receiver, so that `doctor`
/// can name the network.
#[inline(never)]
fn is_within_limits(
    ctx: &TcContext,
    packet: &PacketContext,
    group: &Group,
    sender: u32,
    receivers: u32,
) -> bool {
    let [a, b, c, d, e, f] = packet.headers.ethernet.source;
    let id = u64::from_be_bytes([0, 0, a, b, c, d, e, f]) ^ u64::from(packet.vni) << 40;
    let copies = u64::from(receivers.saturating_sub((sender != 0).into()).max(1)) * skb::packets(ctx);
    if group.rate != 0 && !pace::admit(id, copies * SECOND / u64::from(group.rate), BURST) {
        if sender == 0 {
            attempts::count_drop(group.devices[0], DropReason::MulticastRate);
        }
        return false;
    }
    if group.lacks_devices != 0 || group.lacks_peers != 0 && sender != 0 {
        maps::count_drop(DropReason::TooManyReceivers);
        attempts::count_drop(
            if sender == 0 { group.devices[0] } else { sender },
            DropReason::TooManyReceivers,
        );
    }
    true
}

/// The state of the way through a group: first its endpoints, then its peers. It is on the stack, because the programs of the devices
/// on the way use the context.
struct Walk {
    ctx: TcContext,
    group: Option<&'static Group>,
    sender: u32,
    /// The device that gets the packet as it is now, or 0. It gets a copy only if another receiver follows.
    waiting: u32,
}

unsafe extern "C" fn visit(index: u32, walk: *mut Walk) -> i64 {
    // SAFETY: `copy_packet` passes a valid pointer that nobody else uses.
    let walk = unsafe { &mut *walk };
    let Some(group) = walk.group else { return 1 };
    let visited = match index.checked_sub(group.device_count.into()) {
        None => walk.visit_device(group.devices[usize::from(index as u8)]),
        Some(index) => walk.visit_peer(&group.peers[usize::from(index as u8)]),
    };
    if let Err(reason) = visited {
        maps::count_drop(reason);
    }
    0
}

impl Walk {
    /// Finds the group. Not inlined, so that policies have the stack afterwards.
    #[inline(never)]
    fn prepare(&mut self) -> Result<(), DropReason> {
        // SAFETY: this is the start of a step of the program.
        let (ctx, packet) = (&self.ctx, unsafe { context::get() }.ok_or(DropReason::NoNode)?);
        if !ethernet::is_multicast_or_broadcast(&packet.headers.ethernet.destination) {
            self.waiting = to_neighbour(ctx, packet, self.sender)?;
            return Ok(());
        }
        let Some(group) = find_group(ctx, packet) else {
            let is_group = packet.ip().destination().is_multicast_or_broadcast();
            return if is_group { Ok(()) } else { Err(DropReason::Broadcast) };
        };
        self.group = Some(group);
        // The verifier of Linux 6.1 follows only a loop's first round, and removes the code that it has not reached. So it must not
        // know that no device waits yet, and it knows nothing of a map's content.
        packet.receiver = 0;
        // SAFETY: the reference is valid.
        self.waiting = unsafe { (&raw const packet.receiver).read_volatile() };
        let is_allowed = is_within_limits(ctx, packet, group, self.sender, self.receivers());
        if is_allowed { Ok(()) } else { Err(DropReason::MulticastRate) }
    }

    /// What comes from a peer goes to no other peer.
    #[inline(always)]
    fn receivers(&self) -> u32 {
        self.group.map_or(0, |it| {
            u32::from(it.device_count) + if self.sender == 0 { 0 } else { it.peer_count.into() }
        })
    }

    #[inline(always)]
    fn visit_device(&mut self, device: u32) -> Result<(), DropReason> {
        if device != self.sender {
            policy::enters(&self.ctx, device, false)?;
            self.send_waiting();
            self.waiting = device;
        }
        Ok(())
    }

    #[inline(never)]
    fn visit_peer(&mut self, peer: &Address) -> Result<(), DropReason> {
        self.send_waiting();
        let vni = maps::endpoint(self.sender).ok_or(DropReason::UnknownSource)?.vni;
        self.waiting = encap::address_copy(&self.ctx, vni, peer)?;
        Ok(())
    }

    #[inline(always)]
    fn send_waiting(&mut self) {
        if let device @ 1.. = core::mem::take(&mut self.waiting) {
            skb::copy_to(&self.ctx, device);
        }
    }
}
