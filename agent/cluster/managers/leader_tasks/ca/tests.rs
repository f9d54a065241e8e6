use overlay_api::model::NodeId;
use overlay_core::cluster::intent::{CaKeys, State, apply};

use super::*;
use crate::follower::testing::initial;

/// The state of a cluster with one manager and one worker.
fn two_nodes() -> State {
    let mut state = initial();
    let mut node = state.intent.nodes.values().next().unwrap().clone();
    node.id = NodeId::from_bytes([9; 16]);
    node.addr = [127, 0, 0, 9].into();
    node.manager = false;
    apply(&mut state, &Command::PutNode(node)).unwrap();
    state
}

#[test]
fn the_old_ca_is_dropped_once_every_node_has_renewed_its_certificate() {
    let mut state = two_nodes();
    let old = state.intent.cluster.as_ref().unwrap().ca_cert.clone();
    assert_eq!(next_step(&state.intent), None);
    let next = CaKeys { cert: "new".to_owned(), key: "its key".to_owned().into() };
    apply(&mut state, &Command::AddCa(next)).unwrap();

    let step = next_step(&state.intent).unwrap();
    assert_eq!(step, Step { command: Command::UseCa { cert: "new".to_owned() }, needs_confirmation: true });
    apply(&mut state, &step.command).unwrap();
    for node in state.intent.nodes.keys().copied().collect::<Vec<_>>() {
        assert_eq!(next_step(&state.intent), None, "not every node has renewed its certificate");
        apply(&mut state, &Command::SetCertificateIssuer { node, issuer: "new".to_owned() }).unwrap();
    }
    let step = next_step(&state.intent).unwrap();
    assert_eq!(step, Step { command: Command::DropCa { cert: old }, needs_confirmation: false });
    apply(&mut state, &step.command).unwrap();
    assert_eq!(next_step(&state.intent), None);
}

#[test]
fn a_rotation_does_not_wait_for_a_removed_node() {
    let mut state = two_nodes();
    let next = CaKeys { cert: "new".to_owned(), key: "its key".to_owned().into() };
    for command in [Command::AddCa(next), Command::UseCa { cert: "new".to_owned() }] {
        apply(&mut state, &command).unwrap();
    }
    let me = state.intent.managers().next().unwrap().id;
    apply(&mut state, &Command::SetCertificateIssuer { node: me, issuer: "new".to_owned() }).unwrap();
    assert_eq!(next_step(&state.intent), None);
    apply(&mut state, &Command::RemoveNode { id: NodeId::from_bytes([9; 16]), force: false }).unwrap();
    assert!(matches!(next_step(&state.intent).unwrap().command, Command::DropCa { .. }));
}
