//! Tells the kernel the MTUs that the agent has measured. The kernel fragments VXLAN packets by the MTU that it knows for a path,
//! and learns that only from ICMP errors, which no switch sends. So the agent sends them to its own host. No route changes, and
//! the kernel forgets each MTU after ten minutes (`net.ipv4.route.mtu_expires`).

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use etherparse::icmpv4::DestUnreachableHeader::FragmentationNeeded;
use etherparse::{Icmpv4Header, Icmpv4Type, PacketBuilder};
use overlay_api::model::TunnelStage;
use overlay_core::datapath::reconcile::links::Underlay;
use socket2::{Domain, Protocol, Socket, Type};

const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Writing to it makes the kernel forget the MTUs of all paths.
const FLUSH: &str = "/proc/sys/net/ipv4/route/flush";

/// What the kernel has been told.
#[derive(Default)]
pub struct PathMtus {
    told: BTreeMap<Ipv4Addr, u16>,
    repeat_at: Duration,
}

impl PathMtus {
    /// Tells the kernel those of the `measured` MTUs that are smaller than its devices'. It fragments no VXLAN packet over IPv6,
    /// and the measurements do not hold for IPsec. Those inside of the tunnel are in its routes.
    ///
    /// # Errors
    /// The kernel refuses. The next attempt comes a minute later.
    pub fn update(
        &mut self,
        underlay: &Underlay,
        measured: &BTreeMap<IpAddr, u16>,
        now: Duration,
    ) -> io::Result<()> {
        let (IpAddr::V4(own), false) = (underlay.vtep, underlay.ipsec) else { return Ok(()) };
        let small = measured.iter().filter_map(|(peer, mtu)| match peer {
            IpAddr::V4(peer) if *mtu < underlay.mtu && underlay.tunnel < TunnelStage::Sending => {
                Some((*peer, *mtu))
            }
            _ => None,
        });
        let mut before = std::mem::replace(&mut self.told, small.collect());
        // An error can only lower an MTU.
        let has_grown = before.iter().any(|(peer, told)| self.told.get(peer).is_none_or(|mtu| mtu > told));
        if has_grown || now >= self.repeat_at {
            before.clear();
            self.repeat_at = now + REPEAT_INTERVAL;
        }
        if has_grown {
            std::fs::write(FLUSH, "1")?;
        }
        let mut news = self.told.iter().filter(|(peer, mtu)| before.get(peer) != Some(mtu));
        news.try_for_each(|(peer, mtu)| report(own, *peer, *mtu))
    }
}

/// Sends the error that a router would send. It quotes an echo reply, for which the kernel demands no socket (`icmp_err`,
/// net/ipv4/icmp.c).
fn report(own: Ipv4Addr, peer: Ipv4Addr, mtu: u16) -> io::Result<()> {
    let mut quote = Vec::new();
    let reply = PacketBuilder::ipv4(own.octets(), peer.octets(), u8::MAX).icmpv4_echo_reply(0, 0);
    reply.write(&mut quote, &[]).map_err(io::Error::other)?;
    let too_big = Icmpv4Type::DestinationUnreachable(FragmentationNeeded { next_hop_mtu: mtu });
    let error = [&Icmpv4Header::with_checksum(too_big, &quote).to_bytes()[..], &quote].concat();
    let socket = Socket::new(Domain::IPV4, Type::RAW.nonblocking(), Some(Protocol::ICMPV4))?;
    socket.send_to(&error, &SocketAddr::from((own, 0)).into()).map(drop)
}
