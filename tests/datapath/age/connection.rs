//! Connections with real sequence numbers, on each way through a node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use etherparse::{NetSlice, SlicedPacket, TransportSlice};
use overlay_abi::{gateway_mac, ingress_mac};
use overlay_api::model::SourceIp;
use overlay_core::datapath::flows::sweep::Sockets;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};
use overlay_core::services::lb::Generation;

use crate::frames::{IpPacket, frame};
use crate::golden_mesh::{FIRST_PORT, TARGET_PORT, VNI, from_router, node_ip, services};
use crate::golden_snat::from_peer;
use crate::lab::{DATA_PORT, address};
use crate::node::{Case, DEVICES, Expect, PASS, REDIRECT, mac};
use crate::services::{TestServices, backend_slot, vip};

pub(super) const FIN: u8 = 0x01 | ACK;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
/// A segment with one byte.
pub(super) const DATA: u8 = 0x08 | ACK;
pub(super) const ACK: u8 = 0x10;

pub(super) const HOUR: u64 = 3600;

type Socket = (IpAddr, u16);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    Client,
    Server,
}

/// The node's part in a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// It has the client, which asks a virtual address.
    Vip,
    /// It is the ingress node, and has the backend.
    Local {
        snat: bool,
    },
    /// It has only the backend.
    Backend {
        returns: bool,
    },
    /// It is only the ingress node.
    Ingress {
        returns: bool,
    },
    IngressWithSnat,
}

pub(super) const WAYS: [Way; 8] = [
    Way::Vip,
    Way::Local { snat: false },
    Way::Local { snat: true },
    Way::Backend { returns: false },
    Way::Backend { returns: true },
    Way::Ingress { returns: false },
    Way::Ingress { returns: true },
    Way::IngressWithSnat,
];

impl Way {
    /// The endpoint that serves it.
    const fn backend(self) -> usize {
        match self {
            Self::Local { snat: false } | Self::Backend { .. } => 0,
            Self::Local { snat: true } | Self::Vip => 1,
            Self::Ingress { .. } => 2,
            Self::IngressWithSnat => 3,
        }
    }
}

/// A node with a service for each way.
pub(super) struct Node {
    pub(super) services: TestServices,
    /// Whether XDP sees the packets from the underlay first.
    pub(super) xdp: bool,
    clients: u32,
}

impl Node {
    pub(super) fn new() -> Self {
        Self::with(services(false))
    }

    pub(super) fn with(mut services: TestServices) -> Self {
        services.source_ip = SourceIp::Snat;
        for endpoint in [1, 3] {
            services.publish(endpoint + 1, &[endpoint.into()], FIRST_PORT + u16::from(endpoint), TARGET_PORT);
        }
        services.source_ip = SourceIp::Preserve;
        Self { services, xdp: false, clients: 0 }
    }

    /// Moves the clock, as far as flows can tell.
    pub(super) fn wait(&self, seconds: u64) {
        self.services.node.set_times_of_flows(|seen| seen.wrapping_sub(seconds * 1_000_000_000));
    }

    /// Does what the agent does, if the containers have the sockets of these connections.
    pub(super) fn sweep<'a>(&self, living: impl Iterator<Item = &'a Connection>) {
        let ends = Vec::from_iter(living.map(Connection::socket));
        let read = |_| {
            let mut sockets = Sockets::default();
            for (own, other) in &ends {
                sockets.insert(*own, *other);
            }
            Some(sockets)
        };
        self.services.node.data_path.observer().sweep(read).unwrap();
    }

    /// Replaces the backend of a way by another one with the same addresses.
    pub(super) fn replace_backend(&mut self, way: Way) {
        let slot = backend_slot(way.backend());
        let mut backend = self.services.node.data_path.observe_services().unwrap().backends[&slot];
        backend.generation = Generation::from_number(backend.generation.number() + 1).unwrap();
        self.services.apply(&ServiceAction::PutBackend(slot, backend));
    }

    /// A new client of UDP that has got an answer.
    pub(super) fn open_udp(&mut self, way: Way) -> Connection {
        let mut session = Connection { is_udp: true, ..self.client(way, false) };
        assert!(session.play(self, REQUEST), "no answer: {session:?}");
        session
    }

    /// A new client, which has sent nothing yet. Every eighth one has a port that SNAT must change.
    pub(super) fn client(&mut self, way: Way, v6: bool) -> Connection {
        self.clients += 1;
        let n = self.clients;
        let port = if n.is_multiple_of(8) && way != Way::Vip { 700 } else { 5000 + (n % 60_000) as u16 };
        let outside: IpAddr = if v6 {
            Ipv6Addr::from_bits(0x2001_0db8_000f << 80 | u128::from(n)).into()
        } else {
            Ipv4Addr::from_bits(0xc612_0000 + n).into()
        };
        let ingress = node_ip(if matches!(way, Way::Backend { .. }) { 2 } else { 1 }, v6);
        let (client, asked) = match way {
            Way::Vip => ((address(0, v6), port), (vip(2, v6), TARGET_PORT)),
            _ => ((outside, port), (ingress, FIRST_PORT + way.backend() as u16)),
        };
        let next = [0x9e37_79b9, 0x85eb_ca6b].map(|factor| n.wrapping_mul(factor));
        Connection { way, is_udp: false, client, asked, seen: None, next }
    }

    /// A new client that has completed its handshake.
    pub(super) fn open(&mut self, way: Way) -> Connection {
        let mut connection = self.client(way, false);
        assert!(connection.play(self, HANDSHAKE), "no handshake: {connection:?}");
        connection
    }

    /// The destination MAC address and the ends of what the node sends on, inside of VXLAN if it has that.
    fn pass(&mut self, device: &'static str, frame: &[u8]) -> Option<([u8; 6], Socket, Socket)> {
        let (case, node) = (Case::new("packet", device, Vec::new(), Expect::Pass), &mut self.services.node);
        let program = if device == "under0" { Program::TcUnderlay } else { Program::TcEndpoint };
        let early = (self.xdp && device == "under0")
            .then(|| node.run_without_counters(Program::XdpUnderlay, &case, frame));
        let output = early
            .filter(|it| it.verdict != PASS)
            .unwrap_or_else(|| node.run_without_counters(program, &case, frame));
        if output.verdict == REDIRECT { ends(&output.packet) } else { None }
    }
}

fn ends(frame: &[u8]) -> Option<([u8; 6], Socket, Socket)> {
    let packet = SlicedPacket::from_ethernet(frame).ok()?;
    let (from, to): (IpAddr, IpAddr) = match packet.net? {
        NetSlice::Ipv4(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
        NetSlice::Ipv6(ip) => (ip.header().source_addr().into(), ip.header().destination_addr().into()),
        NetSlice::Arp(_) => return None,
    };
    let ports = match packet.transport? {
        TransportSlice::Udp(udp) if udp.destination_port() == DATA_PORT && udp.payload().len() > 8 => {
            return ends(&udp.payload()[8..]);
        }
        TransportSlice::Udp(udp) => (udp.source_port(), udp.destination_port()),
        TransportSlice::Tcp(tcp) => (tcp.source_port(), tcp.destination_port()),
        _ => return None,
    };
    Some((*frame.first_chunk()?, (from, ports.0), (to, ports.1)))
}

/// Who sends which flags.
pub(super) type Script = &'static [(End, u8)];

pub(super) const HANDSHAKE: Script = &[(End::Client, SYN), (End::Server, SYN | ACK), (End::Client, ACK)];
/// The server speaks first, so no packet of the client has restored a flow.
pub(super) const PUSH: Script = &[(End::Server, DATA), (End::Client, ACK)];
pub(super) const REQUEST: Script = &[(End::Client, DATA), (End::Server, DATA), (End::Client, ACK)];
/// The server closes, and the client falls asleep.
pub(super) const SLEEP: Script = &[(End::Server, FIN), (End::Client, ACK)];

#[derive(Debug, Clone)]
pub(super) struct Connection {
    pub(super) way: Way,
    pub(super) is_udp: bool,
    client: Socket,
    asked: Socket,
    /// The client, as the backend sees it.
    pub(super) seen: Option<Socket>,
    /// The next sequence number of each end.
    pub(super) next: [u32; 2],
}

impl Connection {
    /// Returns whether all packets have arrived.
    pub(super) fn play(&mut self, node: &mut Node, script: &[(End, u8)]) -> bool {
        script.iter().all(|(from, flags)| {
            let arrives = self.send(node, *from, *flags);
            let next = &mut self.next[*from as usize];
            *next = next.wrapping_add((flags & !(ACK | RST) != 0).into());
            arrives
        })
    }

    /// Sends a segment in the name of one end, whose sequence number is wrong by `error`.
    pub(super) fn forge(&self, node: &mut Node, from: End, flags: u8, error: u32) {
        let mut forged = self.clone();
        forged.next[from as usize] = self.next[from as usize].wrapping_add(error);
        assert!(forged.send(node, from, flags));
    }

    /// The ends of the socket that the node would look for.
    fn socket(&self) -> (SocketAddr, SocketAddr) {
        let (own, other) = if self.way == Way::Vip {
            (self.client, self.asked)
        } else {
            (self.server(), self.seen.unwrap())
        };
        (own.into(), other.into())
    }

    fn server(&self) -> Socket {
        (address(self.way.backend(), self.client.0.is_ipv6()), TARGET_PORT)
    }

    fn packet(&self, from: End, flags: u8, source: Socket, destination: Socket) -> IpPacket {
        if self.is_udp {
            return IpPacket::datagram(source, destination, b"x");
        }
        IpPacket::segment(source, destination, if flags == DATA { b"x" } else { b"" }, |header| {
            [header.fin, header.syn, header.rst, header.ack] =
                [FIN, SYN, RST, ACK].map(|flag| flags & flag == flag);
            header.sequence_number = self.next[from as usize];
            header.acknowledgment_number = if header.ack { self.next[1 - from as usize] } else { 0 };
        })
    }

    fn send(&mut self, node: &mut Node, from: End, flags: u8) -> bool {
        let (backend, gateway) = (self.way.backend(), gateway_mac(VNI));
        if from == End::Client {
            let packet = self.packet(from, flags, self.client, self.asked);
            let sent = match self.way {
                Way::Vip => node.pass("ep0", &frame(mac(0), gateway, &packet)),
                Way::Backend { returns } => {
                    let inner =
                        frame(if returns { ingress_mac(VNI) } else { gateway }, mac(backend), &packet);
                    node.pass("under0", &from_peer(2, VNI, &inner, false))
                }
                _ => node.pass("under0", &from_router(&packet)),
            };
            return sent
                .is_some_and(|(to, seen, _)| to == mac(backend) && *self.seen.get_or_insert(seen) == seen);
        }
        let reply =
            |source, to| frame(mac(backend), to, &self.packet(from, flags, source, self.seen.unwrap()));
        let sent = match self.way {
            Way::Ingress { returns: false } => return true,
            Way::Ingress { .. } | Way::IngressWithSnat => {
                node.pass("under0", &from_peer(backend as u8, VNI, &reply(self.asked, gateway), false))
            }
            Way::Vip => node.pass("ep1", &reply(self.server(), mac(0))),
            _ => node.pass(DEVICES[backend], &reply(self.server(), gateway)),
        };
        sent.is_some_and(|(_, from, to)| (from, to) == (self.asked, self.client))
    }
}
