//! The agent's side of the data port's echo protocol ([`overlay_packet::echo`]). It sends requests along the same path
//! as endpoints' packets, and reads which peers replied. The BPF programs answer requests and record replies.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Context as _, Result};
use aya::Ebpf;
use aya::maps::{HashMap, Map, MapData, MapError};
use nix::sys::socket::{setsockopt, sockopt};
use overlay_abi::floating::{self, Takeover};
use overlay_abi::map::{ECHOES, VTEPS};
use overlay_abi::{Address, Echoes, Vtep, VtepKey, mark_to_route};
use overlay_api::model::TunnelStage;
use overlay_api::text::Hinted;
use overlay_core::cluster::reachability::{Reply, Requests};
use overlay_core::datapath::moves::Introduction;
use overlay_core::datapath::reconcile::floating::Notice;
use overlay_core::datapath::reconcile::links::Underlay;
use overlay_packet::echo::{Echo, EchoKind, IN_CLEAR, LEN, TIME_MASK, VNI, offer};
use overlay_packet::{ethernet, vxlan};
use socket2::{Domain, Socket, Type};

use super::encode::Encode as _;
use super::tables;
use crate::link_address::link_address;
use crate::{clock, keepalive};

/// Inserts an entry only if the key does not exist (`linux/bpf.h`).
const BPF_NOEXIST: u64 = 1;

/// The length of the time in a request's id.
const TIME_BITS: u32 = TIME_MASK.count_ones();

/// What the programs have recorded of the echoes of one peer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Probes {
    /// The number of replies to probes.
    pub replies: u64,
    /// The round trip of the latest one.
    pub round_trip: Duration,
    /// When the peer's latest request arrived, since the host's boot.
    pub last_request: Duration,
    /// The number of replies to [`EchoClient::probe_in_clear`]. They are not among `replies`.
    pub replies_in_clear: u64,
}

/// Sends echo requests to peers' data ports.
pub struct EchoClient {
    /// A packet socket, which only sends. Its packets bypass the host's firewall rules, as endpoints' packets do.
    socket: Socket,
    echoes: HashMap<MapData, VtepKey, Echoes>,
}

impl EchoClient {
    pub(super) fn of(ebpf: &Ebpf) -> Result<Self> {
        let socket = Socket::new(Domain::PACKET, Type::DGRAM, None)
            .context(Hinted::new("opening a packet socket", "the agent needs CAP_NET_RAW"))?;
        Ok(Self { socket, echoes: open_echoes(ebpf)? })
    }

    /// Sends requests to the data port of a peer, and a direct request of the smallest size if one is due. `mark` is the mark of the data
    /// path's own packets. Nothing is sent to a peer whose address is of another family than the underlay's, because no
    /// packet can reach it.
    ///
    /// # Errors
    /// The kernel refuses the packet, for example because it is larger than the device's MTU.
    pub fn request(
        &mut self,
        underlay: &Underlay,
        data_port: u16,
        mark: u32,
        &Requests { vtep: peer, ref sizes, direct }: &Requests,
        sent_at: Duration,
    ) -> Result<()> {
        if peer.is_ipv4() != underlay.vtep.is_ipv4() {
            return Ok(());
        }
        let key = VtepKey { address: peer.encode() };
        match self.echoes.insert(key, Echoes::default(), BPF_NOEXIST) {
            Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::AlreadyExists => {}
            result => result.context("writing to the BPF map for a peer's replies")?,
        }
        let device = self.prepare(underlay, mark, peer)?;
        let direct = sizes.first().filter(|_| direct).map(|smallest| (EchoKind::DirectRequest, *smallest));
        for (kind, size) in sizes.iter().map(|size| (EchoKind::Request, *size)).chain(direct) {
            let id = request_id(Reply { sent_at, size });
            let packet = packet(kind, underlay.vtep.encode(), key.address, data_port, id, size);
            self.send(device, peer.is_ipv4(), &packet)
                .with_context(|| format!("sending to {peer} through {}", underlay.device))?;
        }
        Ok(())
    }

    /// Sends one probe of `size` bytes to a peer that gets requests. [`EchoClient::probes`] counts the reply.
    ///
    /// # Errors
    /// The kernel refuses the packet.
    pub fn probe(
        &self,
        underlay: &Underlay,
        data_port: u16,
        mark: u32,
        peer: IpAddr,
        size: u16,
    ) -> Result<()> {
        if peer.is_ipv4() != underlay.vtep.is_ipv4() {
            return Ok(());
        }
        let device = self.prepare(underlay, mark, peer)?;
        let id = clock::since_boot().as_micros() as u64 & TIME_MASK;
        let packet = packet(EchoKind::Request, underlay.vtep.encode(), peer.encode(), data_port, id, size);
        Ok(self.send(device, peer.is_ipv4(), &packet)?)
    }

    /// Makes this node and all peers that get requests use only VXLAN with each other, until the next request.
    ///
    /// # Errors
    /// The peers cannot be read, or the kernel refuses a packet. The other peers get theirs.
    pub fn withdraw_offers(&self, underlay: &Underlay, data_port: u16, mark: u32) -> Result<()> {
        let withdraw = |VtepKey { address }| {
            let id = clock::since_boot().as_micros() as u64 & TIME_MASK;
            let mut packet = packet(EchoKind::Request, underlay.vtep.encode(), address, data_port, id, 0);
            let frame_at = packet.len() - LEN;
            packet[frame_at + offer::AT] = offer::NONE;
            let device = self.prepare(underlay, mark, address.into())?;
            Ok(self.send(device, address.is_v4(), &packet)?)
        };
        let results = Vec::from_iter(self.echoes.keys().map(|peer| withdraw(peer?)));
        results.into_iter().collect()
    }

    /// Tells a peer's data path that this node holds an egress IP.
    ///
    /// # Errors
    /// The kernel refuses the packet.
    pub fn notify(
        &self,
        underlay: &Underlay,
        data_port: u16,
        mark: u32,
        peer: IpAddr,
        notice: Notice,
    ) -> Result<()> {
        let frame = Takeover { egress_ip: notice.egress_ip.0.get(), term: notice.term }.frame();
        self.send_about_floating(underlay, data_port, mark, peer, &frame)
    }

    /// Lets a peer's data path take over a client's connection.
    ///
    /// # Errors
    /// The kernel refuses the packet.
    pub fn introduce(
        &self,
        underlay: &Underlay,
        data_port: u16,
        mark: u32,
        client: &Introduction,
    ) -> Result<()> {
        self.send_about_floating(underlay, data_port, mark, client.to, &keepalive::introduction(client))
    }

    fn send_about_floating(
        &self,
        underlay: &Underlay,
        data_port: u16,
        mark: u32,
        peer: IpAddr,
        frame: &[u8],
    ) -> Result<()> {
        let outer = vxlan::OuterHeaders {
            source: underlay.vtep.encode(),
            destination: peer.encode(),
            source_port: vxlan::source_port(rand::random()),
            destination_port: data_port,
            vni: floating::VNI,
            ecn: 0,
            inner_length: frame.len(),
        };
        let device = self.prepare(underlay, mark, peer)?;
        Ok(self.send(device, peer.is_ipv4(), &encap(&outer, frame))?)
    }

    /// Sends a small probe past the tunnel, by the host's routes.
    ///
    /// # Errors
    /// The kernel refuses the packet.
    pub fn probe_in_clear(underlay: &Underlay, data_port: u16, mark: u32, peer: IpAddr) -> Result<()> {
        let socket = UdpSocket::bind((underlay.vtep, 0))?;
        setsockopt(&socket, sockopt::Mark, &mark).context("marking a socket")?;
        let packet = packet(EchoKind::Request, underlay.vtep.encode(), peer.encode(), data_port, IN_CLEAR, 0);
        socket.send_to(&packet[packet.len() - LEN - vxlan::LEN..], (peer, data_port))?;
        Ok(())
    }

    /// Returns what the programs have recorded of a peer's echoes.
    ///
    /// # Errors
    /// The peer gets no requests.
    pub fn probes(&self, peer: IpAddr) -> Result<Probes> {
        let raw = self.echoes.get(&VtepKey { address: peer.encode() }, 0)?;
        let [round_trip, last_request] = [raw.round_trip, raw.last_request].map(Duration::from_nanos);
        Ok(Probes { replies: raw.replies, round_trip, last_request, replies_in_clear: raw.replies_in_clear })
    }

    /// Marks the socket for a packet to `peer`, and returns the index of the device to send it to. On a network card,
    /// `tc_guard` makes the kernel route the packet and find its next hop. A VPN needs neither. Both kinds of guards lead it into
    /// the tunnel.
    fn prepare(&self, underlay: &Underlay, mark: u32, peer: IpAddr) -> Result<u32> {
        let (mark, device) = if underlay.is_vpn() && underlay.tunnel < TunnelStage::Sending {
            (mark, underlay.vpn_to(peer).map_or(underlay.ifindex, |vpn| vpn.ifindex))
        } else {
            (mark_to_route(mark), underlay.ifindex)
        };
        setsockopt(&self.socket, sockopt::Mark, &mark).context("marking a packet socket")?;
        Ok(device)
    }

    /// Sends an IP packet through the device, without a next hop.
    fn send(&self, ifindex: u32, v4: bool, packet: &[u8]) -> io::Result<()> {
        let protocol = if v4 { ethernet::IPV4 } else { ethernet::IPV6 };
        let to = link_address(ifindex, protocol, [0; 6]);
        self.socket.send_to_with_flags(packet, &to, libc::MSG_DONTWAIT).map(drop)
    }

    /// Returns this peer's reply to the latest request that it has answered, and the one to the latest direct request, if
    /// there are such.
    ///
    /// # Errors
    /// A map cannot be read.
    pub fn latest_replies(&self, peer: IpAddr) -> Result<[Option<Reply>; 2]> {
        match self.echoes.get(&VtepKey { address: peer.encode() }, 0) {
            Ok(echoes) => {
                Ok([echoes.answered, echoes.answered_directly].map(|id| (id != 0).then(|| reply(id))))
            }
            Err(MapError::KeyNotFound) => Ok([None; 2]),
            Err(error) => Err(error).context("reading the BPF map for a peer's replies"),
        }
    }

    /// Deletes the state of a peer that gets no more requests.
    ///
    /// # Errors
    /// The map cannot be written.
    pub fn forget(&mut self, peer: IpAddr) -> Result<()> {
        match self.echoes.remove(&VtepKey { address: peer.encode() }) {
            Err(MapError::SyscallError(error)) if error.io_error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.context("removing from the BPF map for a peer's replies"),
        }
    }
}

fn open_echoes(ebpf: &Ebpf) -> Result<HashMap<MapData, VtepKey, Echoes>> {
    Ok(HashMap::try_from(Map::HashMap(tables::duplicate(ebpf, ECHOES)?))?)
}

/// Removes the replies of nodes that are no peers any more. An agent forgets only the peers that it has known itself.
pub(super) fn forget_former_peers(ebpf: &Ebpf) -> Result<()> {
    let peers = HashMap::<_, VtepKey, Vtep>::try_from(tables::map(ebpf, VTEPS)?)?;
    let mut echoes = open_echoes(ebpf)?;
    for key in echoes.keys().collect::<Result<Vec<_>, _>>()? {
        if matches!(peers.get(&key, 0), Err(MapError::KeyNotFound)) {
            echoes.remove(&key).with_context(|| format!("removing from the BPF map {ECHOES}"))?;
        }
    }
    Ok(())
}

/// A request's id: the size of the packet and the time in milliseconds. The reply contains it, too. Requests of one round
/// get the same source port, so they take the same path and arrive in order.
fn request_id(Reply { sent_at, size }: Reply) -> u64 {
    u64::from(size) << TIME_BITS | sent_at.as_millis() as u64
}

fn reply(id: u64) -> Reply {
    Reply { sent_at: Duration::from_millis(id & TIME_MASK), size: (id >> TIME_BITS) as u16 }
}

/// Builds the IP packet of a request, with the VXLAN header and the inner frame.
fn packet(kind: EchoKind, from: Address, to: Address, data_port: u16, id: u64, size: u16) -> Vec<u8> {
    let mut frame = Echo { kind, id, from }.frame();
    frame[offer::AT] = offer::WANTED;
    let overhead = if from.is_v4() { vxlan::OUTER4_LEN } else { vxlan::OUTER6_LEN } - ethernet::LEN;
    let outer = vxlan::OuterHeaders {
        source: from,
        destination: to,
        source_port: vxlan::source_port(id as u32),
        destination_port: data_port,
        vni: VNI,
        ecn: 0,
        inner_length: usize::from(size).saturating_sub(overhead).max(LEN),
    };
    encap(&outer, &frame)
}

/// Builds the IP packet that carries a frame, which it pads to the length in the headers.
fn encap(outer: &vxlan::OuterHeaders, frame: &[u8]) -> Vec<u8> {
    let headers: Vec<u16> = if outer.source.is_v4() {
        outer.v4(&ethernet::Header::EMPTY).to_vec()
    } else {
        outer.v6(&ethernet::Header::EMPTY).to_vec()
    };
    // The outer Ethernet header is left out because the kernel writes it, and the inner one because the frame contains
    // it.
    let headers = headers[ethernet::LEN / 2..headers.len() - ethernet::LEN / 2].iter();
    let mut packet: Vec<u8> = headers.flat_map(|word| word.to_ne_bytes()).collect();
    packet.extend(frame);
    packet.resize(packet.len() - frame.len() + outer.inner_length, 0);
    packet
}
