//! A node with services and policies, and the packets of its connections.

use std::net::IpAddr;

use overlay_abi::{gateway_mac, ingress_mac};
use overlay_api::model::{Affinity, Direction, PolicyMode};
use overlay_core::datapath::reconcile::tables::{GuardEntry, PolicyAction, Program};
use overlay_core::policies::{Id, PortPrefix, RuleEntry};

use crate::frames::{IpPacket, Mac, frame};
use crate::golden_mesh::{self, VNI, node_ip};
use crate::golden_vip::from_peer;
use crate::lab::{self, address};
use crate::netns::eventually;
use crate::node::{Case, Expect, RunOutput, TestNode, mac};
use crate::services::{TestServices, vip};

/// Endpoints beside the client, which is endpoint 0. Each is the backend of the service with its number.
pub(crate) const LOCAL: usize = 1;
pub(super) const REMOTE: usize = 2;
pub(super) const SERVICE_PORT: u16 = 80;
/// That of the local backend.
pub(super) const PUBLISHED_PORT: u16 = 8000;

pub(super) const FIN: u8 = 0x01;
pub(super) const SYN: u8 = 0x02;
pub(super) const RST: u8 = 0x04;
pub(super) const ACK: u8 = 0x10;

const POLICY_SET: Id = Id([7, 7]);

pub(super) fn services(underlay6: bool) -> TestServices {
    let mut services = TestServices::new(underlay6);
    for backend in [LOCAL, REMOTE] {
        services.add_service(backend as u8, &[backend], Affinity::None);
    }
    services.publish(LOCAL as u8, &[LOCAL], PUBLISHED_PORT, SERVICE_PORT);
    services
}

pub(super) fn guard(device: u32) -> GuardEntry {
    GuardEntry {
        policy_set: POLICY_SET,
        epoch: 1,
        container: device,
        vni: Some(lab::vni()),
        endpoint: device,
        modes: [Some(PolicyMode::Enforce); 2],
        is_watched: true,
        is_recorded: true,
        egress_ip: None,
        is_limited: false,
    }
}

pub(super) fn allow_all(direction: Direction) -> RuleEntry {
    let ports = PortPrefix { protocol: 0, port: 0, bits: 0 };
    RuleEntry { policy_set: POLICY_SET, peer: Id::ANYBODY, direction, ports }
}

/// Gives both local endpoints a policy that allows everything.
pub(crate) fn add_policies(node: &mut TestNode) {
    let rules = [Direction::In, Direction::Out].map(|direction| PolicyAction::PutRule(allow_all(direction)));
    let devices = ["ep0", "ep1"].map(|name| node.netns.ifindex(name));
    let guards = devices.map(|device| PolicyAction::PutGuard(device, guard(device)));
    for action in rules.iter().chain(&guards).chain(&[PolicyAction::Judge(true)]) {
        node.data_path.apply_policy(action).unwrap();
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Way {
    /// From the client to an endpoint's own address.
    Direct(usize),
    /// From the client to the virtual address of a service.
    Vip(usize),
    /// From an endpoint to the client.
    Reply(usize),
    /// From a client outside through a peer. With `true`, the peer wants the replies back.
    Published(bool),
    /// From the local backend to that client.
    PublishedReply,
}

/// Each reply comes behind its requests.
pub(super) const WAYS: [Way; 9] = [
    Way::Direct(LOCAL),
    Way::Direct(REMOTE),
    Way::Vip(LOCAL),
    Way::Vip(REMOTE),
    Way::Reply(LOCAL),
    Way::Reply(REMOTE),
    Way::Published(false),
    Way::Published(true),
    Way::PublishedReply,
];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Packet {
    pub(super) way: Way,
    pub(super) underlay6: bool,
    pub(super) v6: bool,
    pub(super) client_port: u16,
    /// TCP's flags, or `None` for UDP.
    pub(super) flags: Option<u8>,
    pub(super) sequence: u32,
    pub(super) payload: usize,
    pub(super) ecn: u8,
    pub(super) ttl: u8,
    pub(super) gso_size: u32,
}

impl Packet {
    /// A small TCP segment over IPv4.
    pub(crate) const fn new(way: Way) -> Self {
        Self {
            way,
            underlay6: false,
            v6: false,
            client_port: 40_000,
            flags: Some(ACK),
            sequence: 1,
            payload: 21,
            ecn: 0,
            ttl: 64,
            gso_size: 0,
        }
    }

    pub(crate) fn case(&self) -> (Program, Case) {
        self.changed_case(|_| {})
    }

    pub(super) fn changed_case(&self, change: impl Fn(&mut IpPacket)) -> (Program, Case) {
        let client = (address(0, self.v6), self.client_port);
        let outside = (golden_mesh::client(self.v6).0, self.client_port);
        let server = |endpoint| (address(endpoint, self.v6), SERVICE_PORT);
        let gateway = gateway_mac(VNI);
        let between = |macs: (Mac, Mac), from, to| frame(macs.0, macs.1, &self.ip(from, to).with(&change));
        let (device, bytes) = match self.way {
            Way::Direct(to) => ("ep0", between((mac(0), mac(to)), client, server(to))),
            Way::Vip(service) => {
                ("ep0", between((mac(0), gateway), client, (vip(service as u8, self.v6), SERVICE_PORT)))
            }
            Way::Reply(LOCAL) => ("ep1", between((mac(LOCAL), mac(0)), server(LOCAL), client)),
            Way::Reply(from) => ("under0", between((mac(from), mac(0)), server(from), client)),
            Way::Published(returns) => {
                let source = if returns { ingress_mac(VNI) } else { gateway };
                ("under0", between((source, mac(LOCAL)), outside, (node_ip(2, self.v6), PUBLISHED_PORT)))
            }
            Way::PublishedReply => ("ep1", between((mac(LOCAL), gateway), server(LOCAL), outside)),
        };
        let (program, bytes) = match device {
            "under0" => (Program::TcUnderlay, from_peer(self.underlay6, &bytes)),
            _ => (Program::TcEndpoint, bytes),
        };
        (program, Case::new("a connection's packet", device, bytes, Expect::Pass).gso_size(self.gso_size))
    }

    fn ip(&self, from: (IpAddr, u16), to: (IpAddr, u16)) -> IpPacket {
        let payload = vec![0x5a; self.payload];
        let packet = match self.flags {
            None => IpPacket::datagram(from, to, &payload),
            Some(flags) => IpPacket::segment(from, to, &payload, |header| {
                header.sequence_number = self.sequence;
                [header.fin, header.syn, header.rst, header.ack] =
                    [FIN, SYN, RST, ACK].map(|flag| flags & flag != 0);
            }),
        };
        packet.with(|ip| (ip.ecn, ip.ttl) = (self.ecn, self.ttl))
    }

    /// Returns the result, and whether it was a hit.
    pub(super) fn send(&self, node: &mut TestNode) -> (RunOutput, bool) {
        let (program, case) = self.case();
        node.run_compared(program, &case)
    }

    /// Repeats the packet until it is a hit.
    pub(super) fn warm_up(&self, node: &mut TestNode) {
        eventually(&format!("a hit of {self:?}"), || {
            node.make_streams();
            self.send(node).1
        });
    }
}
