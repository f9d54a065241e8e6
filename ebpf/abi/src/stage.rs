//! The stages of the slow path. Each is a program that the hooks reach by a tail call.

/// Array of programs, indexed by [`Stage`]. Each build of the programs has its own.
pub const STAGES: &str = "STAGES";
/// The same for XDP. Its only slot has [`XDP_END`].
pub const XDP_STAGES: &str = "XDP_STAGES";
/// The program that does for XDP what [`Stage::End`] does for tc.
pub const XDP_END: &str = "xdp_stage_end";

/// A slot of [`STAGES`].
#[derive(Debug, Clone, Copy)]
pub enum Stage {
    /// A backend's replies to clients outside.
    Reply,
    /// Replies in IPv4 for IPv6 clients.
    Nat64,
    /// Virtual addresses.
    Vip,
    /// The gateway, the host and the outside.
    Egress,
    /// Published ports, at the ingress node.
    Ingress,
    /// Floating addresses.
    Floating,
    /// Published ports, at the backend's node.
    Backend,
    /// Replies that return through the ingress node.
    Return,
    /// Broadcasts and multicasts.
    Multicast,
    /// Packets that enter an endpoint.
    Delivery,
    /// The tasks of flows, and events.
    End,
}

impl Stage {
    /// All stages, each with the name of its program.
    pub const ALL: [(Self, &str); 11] = [
        (Self::Reply, "stage_reply"),
        (Self::Nat64, "stage_nat64"),
        (Self::Vip, "stage_vip"),
        (Self::Egress, "stage_egress"),
        (Self::Ingress, "stage_ingress"),
        (Self::Floating, "stage_floating"),
        (Self::Backend, "stage_backend"),
        (Self::Return, "stage_return"),
        (Self::Multicast, "stage_multicast"),
        (Self::Delivery, "stage_delivery"),
        (Self::End, "stage_end"),
    ];
}
