//! One file for each program, named after the hook that it is attached to.
//!
//! | program | hook | handles |
//! |---|---|---|
//! | `tc_endpoint` | ingress of an endpoint's host device | everything that the endpoint sends |
//! | `tc_underlay` | ingress of the underlay device | packets from peers, clients of published ports |
//! | `tc_overlay` | ingress of the VXLAN device | VXLAN that `tc_underlay` leaves to the device, and what endpoints send to the host |
//! | `tc_guard` | egress of the underlay device | drops VXLAN that others send, learns next hops, begins probes |
//! | `tc_vpn_guard` | egress of a VPN that leads to peers | drops VXLAN that others send |
//! | `tc_host` | egress of the VXLAN device | what the host sends to its endpoints |
//! | `tc_client` | ingress of the host's other devices with an address, loopback included | clients of published ports |
//! | `tc_ethernet` | the same hook, if the device has no Ethernet headers | adds one to each packet, for `tc_client` and `tc_underlay` |
//! | `tc_gateway` | ingress of the gateway device | what the agent sends to endpoints from their gateways |
//! | `tc_bridge_out`, `tc_bridge_in` | both hooks of a guarded container's device on a bridge | its policies and limits |
//! | `xdp_entry` | XDP on the underlay device | jumps to `xdp_underlay` |
//! | `xdp_underlay` | the slot of `xdp_entry` | the common cases of published ports, before the kernel allocates a packet |
//! | `xdp_packet_lost`, `xdp_batch_sent` | tracepoints | count the packets that a driver fails to send for XDP |
//! | `carry_flow` | none; the agent runs it | flows from the maps of another version or size |
//! | `adopt_flow` | none; the agent runs it | connections that were open before a policy came |
//! | `send_probe` | none; the agent runs it | the packet with which `overlayctl trace` stands in for a client |
//!
//! `peer` is no program. It has what the three hooks share that receive from peers.

pub mod adopt_flow;
pub mod carry_flow;
mod peer;
pub mod send_probe;
pub mod tc_bridge;
pub mod tc_client;
pub mod tc_endpoint;
pub mod tc_ethernet;
pub mod tc_gateway;
pub mod tc_guard;
pub mod tc_host;
pub mod tc_overlay;
pub mod tc_underlay;
pub mod tc_vpn_guard;
pub mod xdp_entry;
mod xdp_snat_reply;
pub mod xdp_underlay;
mod xdp_vlan;
