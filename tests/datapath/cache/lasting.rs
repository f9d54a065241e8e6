//! An entry outlasts pauses, the packets of other connections, and the changes of other containers.

use overlay_api::model::Direction;
use overlay_core::datapath::reconcile::tables::{PolicyAction, ServiceAction, TableAction};
use overlay_core::policies::{Id, RuleEntry, SecurityIdentity};
use overlayd_kernel::clock;

use super::traffic::{LOCAL, Packet, REMOTE, Way, add_policies, allow_all, services};
use crate::lab::{self, address};
use crate::netns::eventually;
use crate::node::{DROP, TestNode};
use crate::services::backend_slot;

const IDENTITY: SecurityIdentity = SecurityIdentity { id: Id([9, 9]), is_host: false, is_near: false };

fn identify(endpoint: usize, v6: bool) -> PolicyAction {
    PolicyAction::PutSecurityIdentity(1, Some(lab::vni()), address(endpoint, v6).into(), IDENTITY)
}

fn change_policies(node: &mut TestNode, actions: &[PolicyAction]) {
    for action in actions.iter().chain(&[PolicyAction::Judge(true)]) {
        node.data_path.apply_policy(action).unwrap();
    }
}

#[test]
fn connections_that_take_turns_get_entries() {
    let node = &mut services(false).node;
    let cases: Vec<_> = (40_000..42_000)
        .map(|client_port| Packet { client_port, ..Packet::new(Way::Direct(REMOTE)) }.case())
        .collect();
    eventually("nearly all packets of a round are hits", || {
        let before = node.data_path.cache_hits().unwrap();
        for (program, case) in &cases {
            node.run_without_counters(*program, case, &case.packet);
        }
        node.data_path.cache_hits().unwrap() - before >= 1990
    });
}

#[test]
fn the_packet_after_a_pause_is_a_hit_and_renews_its_flows() {
    let node = &mut services(false).node;
    add_policies(node);
    let packet = Packet::new(Way::Vip(LOCAL));
    packet.warm_up(node);
    let (hits, paused_at) = (node.data_path.cache_hits().unwrap(), clock::since_boot());
    eventually("the flows are due", || clock::since_boot().saturating_sub(paused_at).as_millis() > 300);
    let (program, case) = packet.case();
    node.run(program, &case, &case.packet);
    assert_eq!(node.data_path.cache_hits().unwrap(), hits + 1);
    assert!(
        node.data_path.flows().unwrap().iter().all(|(_, flow)| u128::from(flow.seen) > paused_at.as_nanos())
    );
}

#[test]
fn a_container_that_comes_and_goes_on_a_peer_voids_no_entry_of_others() {
    let (mut services, visitor) = (services(false), 5);
    add_policies(&mut services.node);
    let packets = [Way::Vip(REMOTE), Way::Reply(REMOTE)].map(Packet::new);
    packets.iter().for_each(|packet| packet.warm_up(&mut services.node));
    change_policies(&mut services.node, &[identify(visitor, false)]);
    services.set_backend(LOCAL as u8, visitor);
    services.apply(&ServiceAction::DeleteBackend(backend_slot(visitor)));
    let node = &mut services.node;
    node.data_path.apply(&TableAction::DeleteNeighbour(lab::vni(), address(visitor, false))).unwrap();
    node.data_path.apply(&TableAction::DeleteFdb(lab::vni(), lab::mac(visitor))).unwrap();
    let hits = node.data_path.cache_hits().unwrap();
    for (program, case) in packets.map(|packet| packet.case()) {
        node.run(program, &case, &case.packet);
    }
    assert_eq!(node.data_path.cache_hits().unwrap(), hits + 2);
}

#[test]
fn a_peer_that_loses_its_identity_is_denied_at_the_next_packet() {
    let node = &mut services(false).node;
    add_policies(node);
    for rule in [Direction::In, Direction::Out].map(allow_all) {
        change_policies(
            node,
            &[PolicyAction::DeleteRule(rule), PolicyAction::PutRule(RuleEntry { peer: IDENTITY.id, ..rule })],
        );
    }
    for (client_port, way) in (40_000..).zip([Way::Direct(REMOTE), Way::Vip(REMOTE), Way::Reply(REMOTE)]) {
        for v6 in [false, true] {
            let packet = Packet { v6, client_port, ..Packet::new(way) };
            change_policies(node, &[identify(REMOTE, v6)]);
            packet.warm_up(node);
            change_policies(
                node,
                &[PolicyAction::DeleteSecurityIdentity(1, Some(lab::vni()), address(REMOTE, v6).into())],
            );
            assert_eq!(packet.send(node).0.verdict, DROP, "{packet:?}");
        }
    }
}
