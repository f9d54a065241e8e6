//! The content of the BPF maps, either desired or observed, and the steps that change it.
//!
//! `endpoints`, `services` and `policies` each declare their tables, and `table` has what these have in common.

mod endpoints;
mod policies;
mod services;
mod table;

pub use endpoints::*;
pub use policies::*;
pub use services::*;
pub use table::{Entries, Set, Store, Table};
pub(super) use table::{Keys, Steps};

/// The BPF programs of the data path, with their hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    /// tc ingress of the host end of an endpoint's veth pair.
    TcEndpoint,
    /// tc ingress of the underlay device.
    TcUnderlay,
    /// tc ingress of the VXLAN device.
    TcOverlay,
    /// tc egress of the underlay device. The program drops packets to the data port that the BPF programs have not
    /// sent.
    TcGuard,
    /// tc egress of the VXLAN device. The program delivers what the host sends to endpoints.
    TcHost,
    /// tc ingress of the loopback device, and of the host's other devices with an address. The program runs the routing mesh
    /// for clients that don't come through the underlay.
    TcClient,
    /// tc ingress of devices without Ethernet headers, such as those of VPNs. The program adds one to each packet, for
    /// [`Program::TcClient`] and [`Program::TcUnderlay`].
    TcEthernet,
    /// tc ingress of the gateway device. The program delivers what the agent sends to endpoints.
    TcGateway,
    /// XDP of the underlay device. The program only jumps to [`Program::XdpUnderlay`], or passes the packet on without that one.
    /// The card may restart when it comes or goes.
    XdpEntry,
    /// The slot of [`Program::XdpEntry`]. The program runs the routing mesh, and the card does not notice when it changes.
    XdpUnderlay,
    /// tc egress of a VPN that leads to peers. The program drops the same packets as [`Program::TcGuard`].
    TcVpnGuard,
    /// tc ingress of the host's end of a guarded container's veth pair on a bridge.
    TcBridgeOut,
    /// tc egress of the same device.
    TcBridgeIn,
}
