//! Which peers get [translated](super::translate) packets. A node *offers* to take them in each echo that it sends through the
//! tunnel, and the peer follows the latest echo. So the programs that will get the packets speak for themselves, and a node returns to
//! VXLAN without its agent when a peer goes back to an earlier release.
//!
//! The programs offer only while their agent's latest request has asked for it. An agent of an earlier release does not, and it takes
//! the numbers from WireGuard some time before it replaces the programs.

use aya_ebpf::bindings::BPF_F_NO_PREALLOC;
use aya_ebpf::macros::map;
use aya_ebpf::maps::HashMap;
use aya_ebpf::programs::TcContext;
use overlay_abi::map::TRANSLATIONS_SIZE;
use overlay_abi::{Address, DropReason, Node, Translation};
use overlay_packet::echo::{self, EchoKind, offer};
use overlay_packet::{ip, translation, vxlan};

use crate::packet::skb;
use crate::shared::{self, Shared, field};

/// The agent makes an entry once WireGuard has the peer's number among its allowed addresses.
#[map]
static TRANSLATIONS: HashMap<u32, Translation> =
    HashMap::with_max_entries(TRANSLATIONS_SIZE, BPF_F_NO_PREALLOC);

/// The VTEP of the peer with this number.
#[inline(always)]
pub fn peer(number: u32) -> Option<&'static Address> {
    // SAFETY: no program writes this field, and the agent replaces an entry as a whole. The former one stays until the program ends.
    TRANSLATIONS.get_ptr(number).map(|entry| unsafe { &(*entry).vtep })
}

/// Whether this node and the peer translate.
#[inline(always)]
pub fn exists(peer: &Address) -> bool {
    entry(peer).is_some_and(|entry| field!(entry.is_wanted).get() != 0 && field!(entry.is_offered).get() != 0)
}

/// Writes this node's offer into an echo that enters the tunnel, and leaves other packets as they are.
#[inline(never)]
pub fn offer(ctx: &TcContext, node: &Node, header: &ip::Header) -> Result<(), DropReason> {
    let Some(at) = find_echo(ctx, node, header) else { return Ok(()) };
    let Some(entry) = entry(&header.destination()) else { return Ok(()) };
    if skb::load(ctx, at + echo::KIND_AT)? == EchoKind::Request.bytes() {
        field!(entry.is_wanted).set((skb::load(ctx, at + offer::AT)? == [offer::WANTED]).into());
    }
    if field!(entry.is_wanted).get() == 0 { Ok(()) } else { skb::store(ctx, at + offer::AT, &[offer::MADE]) }
}

/// Notes whether an echo from the tunnel has an offer. WireGuard has proved its source address.
#[inline(never)]
pub fn note_offer(ctx: &TcContext, node: &Node, header: &ip::Header) {
    if let Some(at) = find_echo(ctx, node, header)
        && let Ok([said]) = skb::load(ctx, at + offer::AT)
        && let Some(entry) = entry(&header.source())
    {
        field!(entry.is_offered).set((said == offer::MADE).into());
    }
}

#[inline(always)]
fn entry(peer: &Address) -> Option<&'static Shared<Translation>> {
    shared::entry(&TRANSLATIONS, &translation::number(peer)).filter(|entry| field!(entry.vtep).equals(peer))
}

/// The offset of the echo message in a packet that begins with its IP header, if it has one.
#[inline(always)]
fn find_echo(ctx: &TcContext, node: &Node, header: &ip::Header) -> Option<usize> {
    if header.protocol() != ip::protocol::UDP || header.is_fragment() {
        return None;
    }
    let at = header.length() + vxlan::UDP_LEN;
    let is_echo = vxlan::vni(&skb::load(ctx, at).ok()?) == Some(echo::VNI)
        && vxlan::udp_destination(&skb::load(ctx, header.length()).ok()?) == node.data_port;
    is_echo.then_some(at + vxlan::LEN)
}
