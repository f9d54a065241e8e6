//! What the data path reports about one packet in one program. Nodes send this to each other for traces.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::Protocol;
use serde::{Deserialize, Serialize};

/// Numbers of IP protocols.
pub mod protocol {
    /// ICMP.
    pub const ICMP: u8 = 1;
    /// TCP.
    pub const TCP: u8 = 6;
    /// UDP.
    pub const UDP: u8 = 17;
    /// ICMP for IPv6.
    pub const ICMPV6: u8 = 58;
}

/// Flags of TCP.
pub mod tcp {
    /// The packet opens a connection, or accepts one.
    pub const SYN: u8 = 0x02;
    /// The packet refuses or aborts a connection.
    pub const RST: u8 = 0x04;
}

/// One packet in one program.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketEvent {
    /// When it arrived, as the time since the node's boot.
    pub at: Duration,
    /// Where it came from.
    pub origin: Origin,
    /// The packet as it arrived.
    pub arrived: Headers,
    /// What the program did with it.
    pub fate: Fate,
}

/// Where a program got a packet from.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Origin {
    /// From an endpoint.
    Endpoint,
    /// From a device of the host: a peer or a client has sent it.
    Device,
    /// From the VXLAN device: a peer has sent it, or an endpoint to its host.
    Tunnel,
    /// From the host's network stack, or from the agent.
    Host,
}

/// What a program did with a packet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fate {
    /// It has sent the packet on, with these headers.
    Sent(Headers),
    /// It has handed an endpoint's packet to the host, with these headers.
    ToHost(Headers),
    /// It has left the packet to the kernel.
    Passed,
    /// It has dropped the packet.
    Dropped {
        /// The name of the reason.
        reason: String,
        /// The explanation for users.
        meaning: String,
    },
}

/// The headers of a packet. Of VXLAN between nodes, they are the inner ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Headers {
    /// The source. A ping has its identifier as both ports. What the packet lacks is 0.
    pub source: SocketAddr,
    /// The destination.
    pub destination: SocketAddr,
    /// The IP protocol, or 0 if it is not IP.
    pub protocol: u8,
    /// TCP's flags, or the type of an ICMP message.
    pub flags: u8,
    /// The source MAC address.
    pub source_mac: [u8; 6],
    /// The destination MAC address.
    pub destination_mac: [u8; 6],
    /// The VNI of its network, if it is in one.
    pub vni: Option<u32>,
    /// The VTEP at the other end of its tunnel, if it is in one.
    pub peer: Option<IpAddr>,
}

impl PacketEvent {
    /// The packet after the program, if that has sent it on.
    pub const fn left(&self) -> Option<&Headers> {
        match &self.fate {
            Fate::Sent(left) | Fate::ToHost(left) => Some(left),
            Fate::Passed | Fate::Dropped { .. } => None,
        }
    }
}

impl Headers {
    /// The protocol, if it has ports.
    pub const fn transport(&self) -> Option<Protocol> {
        match self.protocol {
            protocol::TCP => Some(Protocol::Tcp),
            protocol::UDP => Some(Protocol::Udp),
            _ => None,
        }
    }

    /// Whether it is ICMP of either address family.
    pub const fn is_icmp(&self) -> bool {
        matches!(self.protocol, protocol::ICMP | protocol::ICMPV6)
    }

    /// Whether it is the reply to a ping (RFC 792, RFC 4443).
    pub const fn is_echo_reply(&self) -> bool {
        matches!((self.protocol, self.flags), (protocol::ICMP, 0) | (protocol::ICMPV6, 129))
    }
}
