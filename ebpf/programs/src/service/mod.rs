//! Services: published ports and virtual addresses.
//!
//! A client outside the overlay sends its packet to a published port of any node: the *ingress node*. That node selects a
//! backend and sends the packet to the *backend's node* unchanged, inside VXLAN, in the backend's network and in the name of
//! that network's gateway. The backend's node changes the destination to the backend's address and port. The reply goes from
//! there to the client directly, so the ingress node sees one direction only. Where the underlay drops such replies, they
//! return through the ingress node, which the source MAC address of the client's packet asks for.
//!
//! If the service asks for SNAT, the ingress node also puts its own address in the client's place, and replies return through it.
//!
//! | module | does | runs on |
//! |---|---|---|
//! | `port` | finds a published port, and who may use it | ingress node, backend's node |
//! | `select` | finds or selects the backend of a flow, for tc and XDP | ingress node |
//! | `ingress` | sends a client's packet to its backend | ingress node |
//! | `firewall` | lets the host's firewall judge a new client | ingress node |
//! | `held` | leaves a port to the process of the host that has it | ingress node |
//! | `bans` | finds the ban of a client | ingress node, backend's node |
//! | `snat` | puts the node's address in the client's place, and back | ingress node |
//! | `loopback` | does the same with the loopback address that a process of the node asks | ingress node |
//! | `backend` | delivers a client's packet to a backend, and sends the reply | backend's node |
//! | `nat64` | serves IPv6 clients with a backend that listens only on IPv4 | backend's node |
//! | `way_back` | learns whether direct replies reach clients behind a router | backend's node |
//! | `outbound` | lets a backend send from its published UDP port, and get the answer | backend's node, holder |
//! | `floating` | answers for the addresses that belong to the cluster | ingress node |
//! | `egress_ip` | lets containers leave from such an address | endpoint's node, holder |
//! | `relay` | sends the replies to those containers on to the holder | former holder, holder |
//! | `takeover` | follows such an address to its new holder | a node whose agent is away |
//! | `vip` | sends an endpoint's packet for a virtual address to a backend | endpoint's node |
//! | `collision` | keeps an endpoint's connections to one backend apart | endpoint's node |

pub mod backend;
pub mod bans;
pub mod collision;
pub mod egress_ip;
pub mod firewall;
pub mod floating;
pub mod held;
pub mod ingress;
mod loopback;
pub mod nat64;
pub mod outbound;
pub mod port;
mod relay;
pub mod select;
pub mod snat;
mod takeover;
pub mod vip;
mod way_back;

use aya_ebpf::programs::TcContext;
use overlay_abi::floating::RELAY_MAC;
use overlay_abi::{Address, DropReason, Node};

use crate::packet::context::PacketContext;
use crate::packet::skb::Outcome;

/// Handles what a peer sends with the VNI of egress IPs, behind the VXLAN device.
#[inline(always)]
pub fn receive_for_egress_ip(
    ctx: &TcContext,
    node: &Node,
    packet: &mut PacketContext,
    peer: &Address,
) -> Outcome {
    match packet.read(ctx, 0) {
        Err(DropReason::NotIp) => return takeover::receive(ctx, peer),
        read => read?,
    }
    if packet.headers.ethernet.source == RELAY_MAC {
        let entry = floating::of_destination(packet).ok_or(DropReason::NoExit)?;
        return relay::receive(ctx, node, entry, peer, packet.headers.ethernet.destination == RELAY_MAC);
    }
    egress_ip::receive(ctx, node, packet, peer)
}
