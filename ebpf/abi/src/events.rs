//! What the programs report about single packets, while `overlayctl monitor` or `overlayctl trace` asks for it. None of these maps
//! is pinned: each build of the programs has its own, so their layouts are no part of [`crate::ABI_VERSION`].

use crate::{Address, Mac};

/// Names and sizes of the maps.
pub mod map {
    /// Array of one [`super::Watch`]. It is the programs' only global variable, which they read without a lookup.
    pub const WATCH: &str = ".bss";
    /// Ring buffer of [`super::PacketEvent`].
    pub const EVENTS: &str = "EVENTS";

    /// The size of the ring buffer in bytes.
    pub const EVENTS_SIZE: u32 = 256 << 10;
}

/// The kinds of events, as bits.
pub mod kind {
    /// A dropped packet.
    pub const DROP: u32 = 1;
    /// The first packet of a flow.
    pub const FLOW: u32 = 2;
    /// A packet from or to a port of probes.
    pub const PROBE: u32 = 4;
}

/// Probes come from the ports that start here. Linux gives none of them to a socket by default (`ip_local_port_range`).
pub const FIRST_PROBE_PORT: u16 = 64_512;

/// Where a program got a packet from.
pub mod origin {
    /// From an endpoint.
    pub const ENDPOINT: u8 = 1;
    /// From a device of the host.
    pub const DEVICE: u8 = 2;
    /// From the VXLAN device.
    pub const TUNNEL: u8 = 3;
    /// From the host's network stack, or from the agent.
    pub const HOST: u8 = 4;
    /// The same without an Ethernet header. The packet is not read.
    pub const VPN: u8 = 5;
}

shared! {
    /// What the agent wants to know.
    Watch: 12 {
        /// See [`kind`].
        kinds: u32 = 0,
        /// The time since the boot, in seconds, at which the programs stop reporting. So they do if the agent is killed.
        until: u32 = 4,
        /// The port of a probe that must not go where the Maglev table says, or 0.
        steered_port: u16 = 8,
        /// The slot of the backend that gets that probe.
        steered_to: u16 = 10,
    }

    /// The headers of a packet. Of VXLAN between nodes, they are the inner ones. What the packet lacks is 0.
    PacketSummary: 80 {
        /// The source IP address, or the sender's in ARP.
        source: Address = 0,
        /// The destination IP address, or the one that ARP or Neighbour Discovery asks for.
        destination: Address = 16,
        /// The VTEP at the other end of the tunnel.
        peer: Address = 32,
        /// The VNI of the tunnel, or of the endpoint that sends.
        vni: u32 = 48,
        /// TCP's sequence number.
        sequence: u32 = 52,
        /// The source port, or the identifier of a ping.
        source_port: u16 = 56,
        /// The destination port, or the identifier of a ping.
        destination_port: u16 = 58,
        /// The source MAC address. For an endpoint's packet, it is the endpoint's own, whatever the packet claims.
        source_mac: Mac = 60,
        /// The destination MAC address.
        destination_mac: Mac = 66,
        /// The IP protocol number.
        protocol: u8 = 72,
        /// TCP's flags, or the type of an ICMP message.
        flags: u8 = 73,
        /// Zero.
        padding: [u8; 6] = 74,
    }

    /// One packet in one program.
    PacketEvent: 184 {
        /// When the packet arrived, in nanoseconds since the boot.
        time: u64 = 0,
        /// The packet before the program ran.
        arrived: PacketSummary = 8,
        /// The packet afterwards, if the program has sent it on.
        left: PacketSummary = 88,
        /// See [`kind`].
        kinds: u32 = 168,
        /// The [`crate::DropReason`], or 0.
        reason: u32 = 172,
        /// See [`origin`].
        origin: u8 = 176,
        /// 1 if the program has sent the packet on; 0 if it has dropped it or left it to the kernel.
        is_sent: u8 = 177,
        /// Zero.
        padding: [u8; 6] = 178,
    }
}
