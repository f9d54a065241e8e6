//! Records the packets of all devices in a namespace. Unlike `tcpdump`, it loses nothing of a large stream on a busy machine,
//! because the kernel queues all packets until the test reads them.

use std::net::IpAddr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use anyhow::{Context as _, Result};
use etherparse::{IpNumber, LaxNetSlice, LaxSlicedPacket};
use nix::errno::Errno;
use nix::libc::{ARPHRD_NONE, PACKET_OUTGOING};
use nix::sys::socket::{
    AddressFamily, LinkAddr, SockFlag, SockProtocol, SockType, recvfrom, setsockopt, socket, sockopt,
};
use overlay_harness::{Netns, capture};

use super::DATA_PORT;

/// How many bytes may wait.
const QUEUE: usize = 512 << 20;
const ETHERNET_LEN: usize = 14;

pub(super) struct Tap(OwnedFd);

#[derive(Clone)]
pub(super) struct Packet {
    link: LinkAddr,
    /// It has an Ethernet header on all kinds of devices. The MAC addresses in that are zero.
    pub(super) frame: Vec<u8>,
}

impl Tap {
    pub(super) fn open(netns: &Netns) -> Result<Self> {
        let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
        let open = || Ok(socket(AddressFamily::Packet, SockType::Datagram, flags, SockProtocol::EthAll)?);
        let socket = netns.run(open)?;
        setsockopt(&socket, sockopt::RcvBufForce, &QUEUE)?;
        Ok(Self(socket))
    }

    /// The packets that pass while `traffic` runs.
    pub(super) fn record(netns: &Netns, traffic: impl FnOnce() -> Result<()>) -> Result<Vec<Packet>> {
        let tap = Self::open(netns)?;
        traffic()?;
        tap.packets()
    }

    /// The packets since the last call.
    pub(super) fn packets(&self) -> Result<Vec<Packet>> {
        let mut packets = Vec::new();
        let mut buffer = vec![0; 1 << 18];
        loop {
            let (length, link) = match recvfrom::<LinkAddr>(self.0.as_raw_fd(), &mut buffer) {
                Err(Errno::EAGAIN) => return Ok(packets),
                received => received.context("reading the tap")?,
            };
            let link = link.context("a packet without a device")?;
            let frame = [&[0; 12][..], &link.protocol().to_ne_bytes(), &buffer[..length]].concat();
            packets.push(Packet { link, frame });
        }
    }

    /// Sends a packet by the device on which it was recorded.
    #[cfg(any(feature = "long", feature = "kernels"))]
    pub(super) fn send(&self, packet: &Packet) -> Result<()> {
        use nix::sys::socket::{MsgFlags, sendto};
        match sendto(self.0.as_raw_fd(), packet.ip(), &packet.link, MsgFlags::empty()) {
            // The sender learns that a program has dropped the packet.
            Ok(_) | Err(Errno::ENOBUFS) => Ok(()),
            Err(error) => Err(error).context("sending a packet"),
        }
    }
}

impl Packet {
    pub(super) fn ip(&self) -> &[u8] {
        &self.frame[ETHERNET_LEN..]
    }

    pub(super) fn is_sent(&self) -> bool {
        self.link.pkttype() == PACKET_OUTGOING
    }

    /// No other device of these labs lacks Ethernet headers.
    pub(super) fn is_in_tunnel(&self) -> bool {
        self.link.hatype() == ARPHRD_NONE
    }

    /// Only translated packets have a multicast address as their source.
    pub(super) fn is_translated(&self) -> bool {
        matches!(self.frame[12..], [0x86, 0xdd, _, _, _, _, _, _, _, _, 0xff, ..])
    }

    /// The protocol and the addresses of the packet inside, if this is VXLAN.
    pub(super) fn in_vxlan(&self) -> Option<(IpNumber, [IpAddr; 2])> {
        ip_header(&capture::vxlan(&self.frame, DATA_PORT)?.frame)
    }
}

/// The protocol, the source and the destination of a frame.
pub(super) fn ip_header(frame: &[u8]) -> Option<(IpNumber, [IpAddr; 2])> {
    let packet = LaxSlicedPacket::from_ethernet(frame).ok()?.net?;
    let ends = match &packet {
        LaxNetSlice::Ipv4(ip) => [ip.header().source_addr().into(), ip.header().destination_addr().into()],
        LaxNetSlice::Ipv6(ip) => [ip.header().source_addr().into(), ip.header().destination_addr().into()],
        LaxNetSlice::Arp(_) => return None,
    };
    Some((packet.ip_payload_ref()?.ip_number, ends))
}

/// Whether an address is in the network of the clients outside.
pub(super) fn is_of_client(address: &IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => matches!(address.octets(), [192, 0, 2, _]),
        IpAddr::V6(address) => matches!(address.segments(), [0x2001, 0xdb8, 1, ..]),
    }
}
