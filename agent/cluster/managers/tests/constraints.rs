//! The managers keep a worker from getting around constraints.

use overlay_api::model::ServiceId;
use overlay_core::cluster::intent::{CreateService, GrantBlock, IntentError, NodeChange};

use super::*;

#[tokio::test]
async fn a_worker_gets_neither_labels_nor_addresses_nor_a_service_against_a_constraint() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let me = worker.membership.identity.node;
    let Command::CreateNetwork(mut closed) = network("closed") else { unreachable!() };
    closed.options.constraints.insert("node.labels.zone==a".parse().unwrap());
    manager.log.propose(Command::CreateNetwork(closed.clone())).await.unwrap();
    let intent = Intent::clone(&manager.log.watch().borrow());

    let labels: overlay_api::model::Labels = [("zone".to_owned(), "a".to_owned())].into();
    let promoted = Node { labels: labels.clone(), manager: true, ..intent.nodes[&me].clone() };
    worker.log.propose(Command::PutNode(promoted)).await.unwrap();
    let label = Command::UpdateNode {
        node: me,
        change: NodeChange { labels_add: labels, ..NodeChange::default() },
        at: 0,
    };
    let (publish, options, labels) = Default::default();
    let (id, name) = (ServiceId::from_bytes([1; 16]), "db".parse().unwrap());
    let service = Command::CreateService(CreateService {
        id,
        name,
        networks: vec![closed.id],
        publish,
        options,
        labels,
    });
    for command in [&label, &service] {
        let error = worker.log.propose(command.clone()).await.unwrap_err();
        assert!(matches!(error, ProposeError::NotAllowed { .. }), "{error}");
    }
    let subnet = intent.networks[&closed.id].subnets[0].net;
    let grant = Command::GrantBlock(GrantBlock { network: closed.id, node: me, subnet, address: None });
    let error = worker.log.propose(grant.clone()).await.unwrap_err();
    assert!(matches!(error, ProposeError::Refused(IntentError::Unmet(_))), "{error}");
    assert_eq!(**manager.log.watch().borrow(), intent);

    manager.log.propose(label).await.unwrap();
    for command in [service, grant] {
        worker.log.propose(command).await.unwrap();
    }
}
