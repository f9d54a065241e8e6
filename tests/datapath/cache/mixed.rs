//! Mixes the packets of a few connections with changes of all tables. No hit may follow a decision from before a change.

use overlay_api::model::{Direction, PolicyMode, Protocol, TunnelStage};
use overlay_core::datapath::reconcile::tables::{
    Destination, GuardEntry, Lookups, NodeEntry, PolicyAction, PortKey, ServiceAction, Source, TableAction,
    Tables, TunnelEntry, VtepEntry,
};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::traffic::{
    ACK, FIN, LOCAL, PUBLISHED_PORT, Packet, REMOTE, RST, SERVICE_PORT, SYN, WAYS, allow_all, guard, services,
};
use crate::lab::{self, address};
use crate::node::vtep;
use crate::services::{TestServices, backend_slot, vip};

const SEEDS: u64 = 2;
/// The changes of each seed.
const STEPS: usize = 150;
/// The packets that are repeated after each change.
const RECENT: usize = 4;

#[test]
fn no_packet_follows_a_decision_from_before_a_change() {
    for seed in 0..SEEDS {
        let underlay6 = seed % 2 == 1;
        let services = services(underlay6);
        let first = services.node.data_path.observe().unwrap();
        let mut mix = Mix { services, first, underlay6, random: StdRng::seed_from_u64(seed) };
        let (mut recent, mut hits) = (Vec::from_iter((0..RECENT).map(|_| mix.packet())), 0);
        for step in 0..STEPS {
            recent[step % RECENT] = mix.related_packet(recent[(step + 1) % RECENT]);
            // So many packets give the connection an element.
            let (program, case) = recent[step % RECENT].case();
            (0..4).for_each(|_| _ = mix.services.node.run_without_counters(program, &case, &case.packet));
            // And so many FINs of another connection give its pair one, if that may have any.
            if step % 4 == 0 {
                let (program, case) =
                    Packet { client_port: 40_002, flags: Some(FIN | ACK), ..recent[0] }.case();
                (0..64)
                    .for_each(|_| _ = mix.services.node.run_without_counters(program, &case, &case.packet));
            }
            // What a change has broken is mended afterwards, so most packets get through.
            let change = mix.random.random();
            for is_undone in [false, true] {
                for packet in recent.iter().cycle().take(2 * RECENT) {
                    hits += usize::from(packet.send(&mut mix.services.node).1);
                }
                mix.random = StdRng::seed_from_u64(change);
                mix.change(is_undone);
            }
        }
        assert!(hits > STEPS / 2, "seed {seed}: only {hits} hits");
    }
}

struct Mix {
    services: TestServices,
    /// The tables at the start.
    first: Tables,
    underlay6: bool,
    random: StdRng,
}

impl Mix {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.random).unwrap()
    }

    fn packet(&mut self) -> Packet {
        let (payload, gso_size) = self.pick(&[(0, 0), (21, 0), (21, 0), (1300, 0), (2600, 1300)]);
        Packet {
            underlay6: self.underlay6,
            v6: self.random.random_bool(0.3),
            client_port: self.pick(&[40_000, 40_000, 40_001]),
            flags: self.pick(&[Some(ACK), Some(ACK), None]),
            payload,
            gso_size,
            ecn: self.pick(&[0, 1, 3]),
            ..Packet::new(self.pick(&WAYS))
        }
    }

    /// Every second one has the same port as another packet, and may open or end its connection.
    fn related_packet(&mut self, other: Packet) -> Packet {
        let packet = self.packet();
        let flags = self.pick(&[ACK, ACK, ACK, SYN, SYN | ACK, FIN | ACK, RST]);
        let way = self.pick(&[packet.way, other.way]);
        self.pick(&[packet, Packet { way, flags: other.flags.map(|_| flags), ..other }])
    }

    /// Makes a change. With the same random numbers and `is_undone`, it takes back what would stop packets for good.
    fn change(&mut self, is_undone: bool) {
        match self.random.random_range(0..8) {
            0..3 => self.change_endpoints(is_undone),
            3..5 => self.change_services(is_undone),
            5..7 => self.change_policies(is_undone),
            _ if is_undone => self.services.node.make_streams(),
            _ => _ = self.services.node.data_path.observer().delete_flows(|_| true).unwrap(),
        }
    }

    fn change_endpoints(&mut self, is_undone: bool) {
        let (vni, endpoint) = (lab::vni(), self.pick(&[0, LOCAL, REMOTE]));
        let (mac, address) = (lab::mac(endpoint), address(endpoint, self.random.random_bool(0.3)));
        let name = self.pick(&["ep0", "ep1"]);
        let (device, peer) = (self.services.node.netns.ifindex(name), vtep(2, self.underlay6));
        let (node, source) = (self.first.node.unwrap(), self.first.sources[&device]);
        let tunnel = TunnelEntry {
            stage: TunnelStage::Sending,
            ifindex: node.gateway_ifindex,
            address: node.vtep,
            gossip_port: 1,
            api_port: 2,
        };
        let moved = Destination::Remote { vtep: vtep(3, self.underlay6), forward: false };
        let place = TableAction::PutFdb(vni, mac, self.first.fdb[&(vni, mac)]);
        let path = TableAction::PutVtep(peer, self.first.vteps[&peer]);
        let (change, undo) = self.pick(&[
            (TableAction::DeleteFdb(vni, mac), place),
            (TableAction::PutFdb(vni, mac, moved), place),
            (TableAction::DeleteVtep(peer), path),
            (TableAction::PutVtep(peer, VtepEntry { mtu: 1280, vpn: None, may_route_directly: false }), path),
            (TableAction::DeleteNeighbour(vni, address), TableAction::PutNeighbour(vni, address, mac)),
            (TableAction::DeleteSource(device), TableAction::PutSource(device, source)),
            (
                TableAction::PutSource(device, Source { ip4: None, ..source }),
                TableAction::PutSource(device, source),
            ),
            (TableAction::PutNode(NodeEntry { tunnel: Some(tunnel), ..node }), TableAction::PutNode(node)),
        ]);
        self.services.node.data_path.apply(if is_undone { &undo } else { &change }).unwrap();
    }

    fn change_services(&mut self, is_undone: bool) {
        let (backend, other) = self.pick(&[(LOCAL, REMOTE), (REMOTE, LOCAL)]);
        let (service, kind, services) = (backend as u8, self.random.random_range(0..5), &mut self.services);
        match (kind, is_undone) {
            (0, false) => services.apply(&ServiceAction::DeleteBackend(backend_slot(backend))),
            (0, true) => services.set_backend(service, backend),
            (1, false) => services.apply(&ServiceAction::DeleteVip(lab::vni(), vip(service, false))),
            (1, true) => services.set_vip_backends(service, &[backend]),
            (2, false) => services.set_backend(other as u8, backend),
            (2, true) => services.set_backend(service, backend),
            (3, false) => {
                let port = PortKey { protocol: Protocol::Tcp, port: PUBLISHED_PORT, address: None };
                services.apply(&ServiceAction::DeletePort(port));
            }
            (3, true) => services.publish(LOCAL as u8, &[LOCAL], PUBLISHED_PORT, SERVICE_PORT),
            _ => {
                let lookups = services.node.data_path.observe_services().unwrap().lookups;
                services.apply(&ServiceAction::SetLookups(Lookups { vips: is_undone, ..lookups }));
            }
        }
    }

    /// Guards stay, so the later steps have policies on one endpoint or on both.
    fn change_policies(&mut self, is_undone: bool) {
        let name = self.pick(&["ep0", "ep1"]);
        let device = self.services.node.netns.ifindex(name);
        let modes = [self.pick(&[None, Some(PolicyMode::Audit), Some(PolicyMode::Enforce)]); 2];
        let rule = allow_all(self.pick(&[Direction::In, Direction::Out]));
        let actions = if is_undone {
            let rules =
                [Direction::In, Direction::Out].map(|direction| PolicyAction::PutRule(allow_all(direction)));
            rules.to_vec()
        } else {
            vec![
                PolicyAction::PutGuard(device, GuardEntry { modes, ..guard(device) }),
                PolicyAction::DeleteRule(rule),
            ]
        };
        for action in actions.iter().chain(&[PolicyAction::Judge(true)]) {
            self.services.node.data_path.apply_policy(action).unwrap();
        }
    }
}
