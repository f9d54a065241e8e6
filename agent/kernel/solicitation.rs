//! Asks the machines on a link for an address, by ARP (RFC 826) or Neighbour Discovery (RFC 4861), and collects all answers. The
//! kernel's table would keep only one. The functions block.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use etherparse::PacketBuilder;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use overlay_api::model::MacAddr;
use overlay_core::datapath::reconcile::floating::solicited_node_group;
use socket2::{Domain, Protocol, SockAddr, Socket, Type};

use crate::link_address::link_address;

/// The question is sent so often.
const ATTEMPTS: usize = 3;
/// The usual pause after each time.
pub(crate) const PAUSE: Duration = Duration::from_millis(200);

/// The start of an ARP packet for IPv4 over Ethernet, up to the second byte of its operation.
const ARP: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];
const ARP_REQUEST: u8 = 1;
const ARP_REPLY: u8 = 2;
/// The types of ICMPv6, and of their options with a MAC address.
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const SOURCE_MAC: u8 = 1;
const TARGET_MAC: u8 = 2;
/// The flag that makes an advertisement replace what its receivers know.
const OVERRIDE: u8 = 0x20;
/// Receivers accept Neighbour Discovery only with this one.
const HOP_LIMIT: u8 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The question who has an address.
pub(crate) struct Solicitation {
    /// The index of the device.
    pub(crate) device: u32,
    /// The sender's address for ARP. Without one, the question changes nobody's table (RFC 5227).
    pub(crate) source: Option<IpAddr>,
    pub(crate) target: IpAddr,
    /// The number of answers after which no more are awaited.
    pub(crate) enough: usize,
    pub(crate) pause: Duration,
}

impl Solicitation {
    /// Returns the MAC addresses in the answers.
    ///
    /// # Errors
    /// The device is down, or has no such protocol.
    pub(crate) fn send(&self) -> Result<BTreeSet<MacAddr>> {
        let (_, own) = macs()?.find(|(index, _)| *index == self.device).context("the device has no ARP")?;
        let (sender, to, question) = match self.target {
            IpAddr::V4(target) => self.by_arp(own, target)?,
            IpAddr::V6(target) => self.by_icmp(own, target)?,
        };
        let socket = if self.target.is_ipv4() { sender.try_clone()? } else { icmp_socket()? };
        let mut answers = BTreeSet::new();
        let mut packet = [0; 256];
        for _ in 0..ATTEMPTS {
            sender.send_to(&question, &to)?;
            let start = Instant::now();
            while let Some(left) = self.pause.checked_sub(start.elapsed()).filter(|left| left.as_millis() > 0)
            {
                socket.set_read_timeout(Some(left))?;
                let Ok(length) = (&socket).read(&mut packet) else { continue };
                answers.extend(answer(&packet[..length], self.target).and_then(|mac| MacAddr::new(mac).ok()));
                if answers.len() >= self.enough {
                    return Ok(answers);
                }
            }
        }
        Ok(answers)
    }

    /// Tells all machines on the link that the device has the target (RFC 5227, section 3; RFC 4861, section 7.2.6).
    pub(crate) fn announce(device: u32, target: IpAddr) -> Result<()> {
        let question = Self { device, source: Some(target), target, enough: 0, pause: PAUSE };
        let (_, own) = macs()?.find(|(index, _)| *index == device).context("the device has no ARP")?;
        let (socket, to, message) = match target {
            IpAddr::V4(target) => question.by_arp(own, target)?,
            IpAddr::V6(target) => {
                let message = [
                    &[ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
                    &target.octets(),
                    &[TARGET_MAC, 1],
                    &own,
                ]
                .concat();
                (icmp_socket()?, SocketAddrV6::new(ALL_NODES, 0, 0, device).into(), message)
            }
        };
        Ok(socket.send_to(&message, &to).map(drop)?)
    }

    fn by_arp(&self, own: [u8; 6], target: Ipv4Addr) -> Result<(Socket, SockAddr, Vec<u8>)> {
        let everybody = link_address(self.device, libc::ETH_P_ARP as u16, [0xff; 6]);
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)?;
        socket.bind(&everybody)?;
        let source = if let Some(IpAddr::V4(source)) = self.source { source } else { Ipv4Addr::UNSPECIFIED };
        let request = [&ARP[..], &[ARP_REQUEST], &own, &source.octets(), &[0; 6], &target.octets()].concat();
        Ok((socket, everybody, request))
    }

    /// The question bypasses the host's routes. For a floating address, the host has the target's group as an address with `autojoin`,
    /// and the local route of that address would lead the question to loopback.
    fn by_icmp(&self, own: [u8; 6], target: Ipv6Addr) -> Result<(Socket, SockAddr, Vec<u8>)> {
        let group = solicited_node_group(target).octets();
        let body = [&target.octets()[..], &[SOURCE_MAC, 1], &own].concat();
        let mut request = Vec::new();
        let packet = PacketBuilder::ipv6(self.ipv6_source()?.octets(), group, HOP_LIMIT);
        packet.icmpv6_raw(SOLICITATION, 0, [0; 4]).write(&mut request, &body)?;
        // See RFC 2464, section 7.
        let [.., a, b, c, d] = group;
        let members = link_address(self.device, libc::ETH_P_IPV6 as u16, [0x33, 0x33, a, b, c, d]);
        Ok((Socket::new(Domain::PACKET, Type::DGRAM, None)?, members, request))
    }

    /// The address from which the kernel would send to a group on the link.
    fn ipv6_source(&self) -> Result<Ipv6Addr> {
        let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?;
        socket.connect(SocketAddrV6::new(ALL_NODES, 1, 0, self.device))?;
        let IpAddr::V6(source) = socket.local_addr()?.ip() else { bail!("the device has no IPv6 address") };
        Ok(source)
    }
}

/// The kernel adds the checksum to what this socket sends (RFC 3542, section 3.1).
fn icmp_socket() -> Result<Socket> {
    let socket = Socket::new(Domain::IPV6, Type::RAW, Some(Protocol::ICMPV6))?;
    socket.set_multicast_hops_v6(HOP_LIMIT.into())?;
    socket.set_multicast_loop_v6(false)?;
    Ok(socket)
}

/// The MAC address in a packet, if that is an answer for `target`.
fn answer(packet: &[u8], target: IpAddr) -> Option<[u8; 6]> {
    let mac = match target {
        IpAddr::V4(target) => {
            let (mac, rest) = packet.strip_prefix(&ARP)?.strip_prefix(&[ARP_REPLY])?.split_at_checked(6)?;
            rest.starts_with(&target.octets()).then_some(mac)?
        }
        IpAddr::V6(target) => {
            let body = packet.strip_prefix(&[ADVERTISEMENT])?.get(7..)?;
            body.strip_prefix(&target.octets())?.strip_prefix(&[TARGET_MAC, 1])?
        }
    };
    mac.first_chunk().copied()
}

/// The MAC addresses of the host's devices.
pub(crate) fn own_macs() -> Result<BTreeSet<MacAddr>> {
    Ok(macs()?.filter_map(|(_, mac)| MacAddr::new(mac).ok()).collect())
}

/// The indices and addresses of the devices that have ARP.
fn macs() -> Result<impl Iterator<Item = (u32, [u8; 6])>> {
    let devices = getifaddrs()?.filter(|it| !it.flags.contains(InterfaceFlags::IFF_NOARP));
    Ok(devices.filter_map(|device| {
        let link = *device.address?.as_link_addr().filter(|link| link.hatype() == libc::ARPHRD_ETHER)?;
        Some((link.ifindex().try_into().ok()?, link.addr()?))
    }))
}
