//! The packets that ask whether a port is open without troubling its program, and the answers to them.

use std::net::{IpAddr, SocketAddr};

use etherparse::{PacketBuilder, SlicedPacket, TcpOptionElement, TransportSlice, icmpv4, icmpv6};
use overlay_api::model::Protocol;
use overlay_core::services::health::Knock;

use super::frame::{HOP_LIMIT, addresses};

/// Firewalls take a SYN without these for a scanner's.
const WINDOW: u16 = 8192;
const MSS: u16 = 1220;

/// What a knock asks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Asked {
    pub(super) protocol: Protocol,
    /// The gateway's port.
    pub(super) from: u16,
    pub(super) to: SocketAddr,
}

/// Makes the IP packet of a knock. Returns `None` if the gateway's address is of the other family.
pub(super) fn packet(gateway: IpAddr, Asked { protocol, from, to }: Asked) -> Option<Vec<u8>> {
    let ip = match (gateway, to.ip()) {
        (IpAddr::V4(from), IpAddr::V4(to)) => PacketBuilder::ipv4(from.octets(), to.octets(), HOP_LIMIT),
        (IpAddr::V6(from), IpAddr::V6(to)) => PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT),
        _ => return None,
    };
    let mut packet = Vec::new();
    match protocol {
        Protocol::Tcp => {
            let syn = ip.tcp(from, to.port(), rand::random(), WINDOW).syn();
            syn.options(&[TcpOptionElement::MaximumSegmentSize(MSS)]).ok()?.write(&mut packet, &[]).ok()?;
        }
        Protocol::Udp => ip.udp(from, to.port()).write(&mut packet, &[]).ok()?,
    }
    Some(packet)
}

/// Reads an endpoint's IP packet as the answer to a knock.
pub(super) fn read_answer(packet: &[u8]) -> Option<(Asked, Knock)> {
    let sliced = SlicedPacket::from_ip(packet).ok()?;
    let (source, _) = addresses(&sliced)?;
    let asked = |protocol, from, to| Asked { protocol, from, to: SocketAddr::new(source, to) };
    let quoted = match sliced.transport? {
        TransportSlice::Tcp(tcp) if tcp.rst() || tcp.syn() && tcp.ack() => {
            let knock = if tcp.rst() { Knock::Refused } else { Knock::Answered };
            return Some((asked(Protocol::Tcp, tcp.destination_port(), tcp.source_port()), knock));
        }
        TransportSlice::Udp(udp) => {
            return Some((asked(Protocol::Udp, udp.destination_port(), udp.source_port()), Knock::Answered));
        }
        TransportSlice::Icmpv4(icmp)
            if (icmp.type_u8(), icmp.code_u8())
                == (icmpv4::TYPE_DEST_UNREACH, icmpv4::CODE_DST_UNREACH_PORT) =>
        {
            icmp.payload()
        }
        TransportSlice::Icmpv6(icmp)
            if (icmp.type_u8(), icmp.code_u8())
                == (icmpv6::TYPE_DST_UNREACH, icmpv6::CODE_DST_UNREACH_PORT) =>
        {
            icmp.payload()
        }
        _ => return None,
    };
    let quoted = SlicedPacket::from_ip(quoted).ok()?;
    // An endpoint speaks only for its own ports.
    let (_, destination) = addresses(&quoted)?;
    match quoted.transport? {
        TransportSlice::Udp(udp) if destination == source => {
            Some((asked(Protocol::Udp, udp.source_port(), udp.destination_port()), Knock::Refused))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use etherparse::Icmpv6Type;

    use super::*;

    #[test]
    fn only_the_endpoint_itself_can_refuse_a_knock() {
        let [gateway, backend, other] =
            [1, 2, 3].map(|n| std::net::Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, n));
        let asked = Asked { protocol: Protocol::Udp, from: 50_000, to: (backend, 53).into() };
        let knock = packet(gateway.into(), asked).unwrap();
        let refusal_by = |from: std::net::Ipv6Addr| {
            let kind = Icmpv6Type::DestinationUnreachable(icmpv6::DestUnreachableCode::Port);
            let mut refusal = Vec::new();
            let builder = PacketBuilder::ipv6(from.octets(), gateway.octets(), HOP_LIMIT).icmpv6(kind);
            builder.write(&mut refusal, &knock).unwrap();
            read_answer(&refusal)
        };
        assert_eq!([refusal_by(backend), refusal_by(other)], [Some((asked, Knock::Refused)), None]);
    }
}
