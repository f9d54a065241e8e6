use overlay_api::model::Publish;

use super::*;
use crate::cluster::intent::{AdmitNode, Command, ServiceError};
use crate::fixtures::{
    apply, cluster, create, create_service, encrypted, joins, network, node, node_id, tunnel,
};

fn refusal(intent: &mut Intent, command: &Command) -> EncryptionError {
    match apply(intent, command) {
        Err(IntentError::Encryption(error)) => error,
        other => panic!("{other:?}"),
    }
}

fn turn(intent: &mut Intent, wanted: bool) {
    apply(intent, &Command::SetEncryption { wanted }).unwrap();
}

/// Confirms the current step, and returns the stage that follows.
fn confirm(intent: &mut Intent) -> Option<TunnelStage> {
    let step = intent.encryption().step?;
    apply(intent, &Command::AdvanceEncryption { step }).unwrap();
    intent.encryption().step.map(|_| intent.encryption().stage)
}

fn announces(n: u8, key: u8) -> Command {
    Command::SetTunnel(SetTunnel { node: node_id(n), key: TunnelKey([key; 32]), port: 7945, private: None })
}

#[test]
fn a_change_passes_each_stage_and_ends_only_when_the_last_one_is_confirmed() {
    use TunnelStage::{Exclusive, Off, Receiving, Sending};
    let mut intent = cluster(2);
    turn(&mut intent, true);
    apply(&mut intent, &announces(2, 2)).unwrap();
    assert_eq!(
        std::iter::from_fn(|| confirm(&mut intent)).collect::<Vec<_>>(),
        [Receiving, Sending, Exclusive]
    );
    assert_eq!(intent.encryption(), Encryption::ON);
    turn(&mut intent, false);
    assert_eq!(std::iter::from_fn(|| confirm(&mut intent)).collect::<Vec<_>>(), [Sending, Receiving, Off]);
    assert_eq!(Intent { version: 0, ..intent }, Intent { version: 0, ..cluster(2) });
}

#[test]
fn a_confirmation_counts_only_for_its_own_step() {
    let mut intent = cluster(2);
    turn(&mut intent, true);
    confirm(&mut intent);
    let late = Command::AdvanceEncryption { step: intent.encryption().step.unwrap() };
    turn(&mut intent, false);
    turn(&mut intent, true);
    let before = intent.clone();
    apply(&mut intent, &late).unwrap();
    assert_eq!(intent, before);
}

#[test]
fn a_key_needs_an_encrypted_cluster_and_belongs_to_one_node() {
    assert_eq!(refusal(&mut cluster(2), &announces(2, 2)), EncryptionError::NotEncrypted);
    let mut intent = encrypted(2);
    assert!(matches!(refusal(&mut intent, &announces(2, 1)), EncryptionError::KeyTaken { .. }));
    let before = intent.clone();
    apply(&mut intent, &Command::PutNode(Node { tunnel: Some(tunnel(9)), ..node(2) })).unwrap();
    assert_eq!(intent, before);
}

#[test]
fn a_node_joins_an_encrypted_cluster_only_with_a_key_and_another_one_without() {
    let admit = |node| Command::AdmitNode(AdmitNode { node, issuer: "certificate".into(), replaces: None });
    assert!(matches!(refusal(&mut encrypted(1), &admit(node(2))), EncryptionError::NoTunnel { .. }));
    let mut intent = cluster(1);
    apply(&mut intent, &joins(2, Some(10))).unwrap();
    assert_eq!(intent.nodes[&node_id(2)].tunnel, None);
}

#[test]
fn nodes_behind_nat_get_addresses_of_their_own_and_stay_workers() {
    let mut intent = encrypted(1);
    for n in [2, 3] {
        apply(&mut intent, &joins(n, Some(10))).unwrap();
    }
    let addresses: Vec<String> = intent.nodes_behind_nat().map(|node| node.addr.to_string()).collect();
    assert_eq!(addresses, ["241.0.2.2", "241.0.3.3"]);
    let promote = Command::SetRole { node: node_id(2), manager: true };
    assert!(matches!(refusal(&mut intent, &promote), EncryptionError::ManagerBehindNat { .. }));
    assert!(matches!(
        refusal(&mut intent, &Command::PutNode(node(2))),
        EncryptionError::AddressIsGranted { .. }
    ));
    let off = Command::SetEncryption { wanted: false };
    assert!(matches!(refusal(&mut intent, &off), EncryptionError::NeededForNat { .. }));
}

#[test]
fn a_node_behind_nat_waits_for_the_end_of_a_change() {
    let mut intent = cluster(1);
    turn(&mut intent, true);
    assert_eq!(refusal(&mut intent, &joins(2, Some(10))), EncryptionError::ChangeUnderWay);
}

#[test]
fn no_service_publishes_the_port_of_the_tunnel() {
    let mut intent = encrypted(1);
    network(&mut intent, create(1, "net", &[])).unwrap();
    let publish: Publish = "7945:53/udp".parse().unwrap();
    let outcome = apply(&mut intent, &Command::CreateService(create_service(1, "dns", &[1], &[publish])));
    assert!(matches!(outcome, Err(IntentError::Service(ServiceError::PortOfNode { .. }))), "{outcome:?}");
}
