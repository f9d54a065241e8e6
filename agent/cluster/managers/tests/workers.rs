//! The limits on a node's id and address, a worker's quotas, and the pruning of removed nodes.

use futures_util::future::join_all;
use overlay_api::model::{Labels, Publish, ServiceId, ServiceOptions};
use overlay_core::cluster::intent::{CreateNetwork, CreateService, IntentError, Reply, ServiceChange};

use super::*;
use crate::identity::{CertificateRequest, joining_client_config};
use crate::managers::pruning::after_an_hour;
use crate::peers::client::post;
use crate::peers::table::{JOIN, PROPOSE};
use crate::peers::wire::{JoinRefusal, JoinRequest, JoinResponse};

async fn create_network(manager: &Manager, subnet: &str) -> Network {
    let Command::CreateNetwork(request) = network("net") else { unreachable!() };
    let request = CreateNetwork { subnets: vec![subnet.parse().unwrap()], ..request };
    match manager.log.propose(Command::CreateNetwork(request)).await.unwrap() {
        Reply::Network(network) => network,
        other => panic!("{other:?}"),
    }
}

fn service(name: &str, network: &Network, publish: Vec<Publish>) -> Command {
    Command::CreateService(CreateService {
        id: ServiceId::from_bytes(rand::random()),
        name: name.parse().unwrap(),
        networks: vec![network.id],
        publish,
        options: ServiceOptions::default(),
        labels: Labels::new(),
    })
}

#[tokio::test]
async fn a_node_cannot_join_with_an_id_of_its_choice() {
    let manager = Manager::start().await;
    let stranger = joining_client_config(manager.cluster.token.ca).unwrap();
    let ask = async |node: Node| -> Result<JoinResponse, JoinRefusal> {
        let csr = CertificateRequest::new(node.id).unwrap().csr().to_owned();
        let query = JoinRequest { secret: manager.cluster.token.secret.to_string(), csr, node };
        post(manager.addr(), &stranger, JOIN, &query).await.unwrap()
    };
    assert!(matches!(ask(node()).await, Err(JoinRefusal::Refused(IntentError::Limit { .. }))));
    let member = manager.cluster.identity.node;
    assert!(matches!(ask(Node { id: member, ..node() }).await, Err(JoinRefusal::AlreadyMember)));
    let old = manager.join(Node { version: "0.5.0+ce2c40d.level6".to_owned(), ..node() }).await;
    assert!(old.is_err_and(|error| error.to_string().contains("older than 0.6.0")));
    manager.join(node()).await.unwrap();
}

#[tokio::test]
async fn a_worker_cannot_take_another_nodes_address() {
    let manager = Manager::start().await;
    let worker = manager.worker().await;
    let me = worker.membership.identity.node;
    let refusal = async |addr| {
        let known = worker.log.watch().borrow().nodes[&me].clone();
        worker.log.propose(Command::PutNode(Node { addr, gossip_port: 1, ..known })).await.unwrap_err()
    };
    let error = refusal(manager.addr().ip()).await;
    assert!(matches!(error, ProposeError::Refused(IntentError::NodeAddressTaken { .. })), "{error}");
    let error = manager.join(Node { addr: manager.addr().ip(), gossip_port: 1, ..node() }).await.unwrap_err();
    assert!(matches!(error, JoinError::Refused(IntentError::NodeAddressTaken { .. })), "{error}");

    let multicast = [224, 0, 0, 1].into();
    let error = refusal(multicast).await;
    assert!(matches!(error, ProposeError::Refused(IntentError::Limit { .. })), "{error}");
}

#[tokio::test]
async fn requests_at_the_same_time_do_not_get_past_a_quota_and_managers_have_none() {
    let manager = Manager::start().await;
    let (worker, network) = (manager.worker().await, create_network(&manager, "10.1.0.0/23").await);
    let me = worker.membership.identity.node;
    let held = async || -> u32 {
        manager.log.read().await.unwrap();
        let intent = Arc::clone(&manager.log.watch().borrow());
        intent.grants.values().flat_map(|grants| &grants.blocks).map(|block| block.count).sum()
    };
    while held().await < 320 {
        worker.log.propose(grant(&network, me)).await.unwrap();
    }
    join_all((0..6).map(|_| worker.log.propose(grant(&network, me)))).await;
    let error = worker.log.propose(grant(&network, me)).await.unwrap_err();
    assert!(error.to_string().contains("quota of 384 addresses"), "{error}");
    assert_eq!(held().await, 384);
    manager.log.propose(grant(&network, me)).await.unwrap();
}

#[tokio::test]
async fn a_worker_cannot_change_the_operators_services_or_what_limits_it() {
    let manager = Manager::start().await;
    let (worker, network) = (manager.worker().await, create_network(&manager, "10.1.0.0/24").await);
    let Reply::Service(web) = manager.log.propose(service("web", &network, Vec::new())).await.unwrap() else {
        panic!("no service")
    };
    let Reply::Block(block) =
        manager.log.propose(grant(&network, manager.cluster.identity.node)).await.unwrap()
    else {
        panic!("no block")
    };
    let before = Arc::clone(&manager.log.watch().borrow());
    let labels_add = Labels::from([("zone".to_owned(), "a".to_owned())]);
    let change = overlay_core::cluster::intent::NodeChange { labels_add, ..Default::default() };
    for command in [
        Command::UpdateService { id: web.id, change: ServiceChange::default() },
        Command::RemoveService { id: web.id },
        Command::RemoveNetwork { id: network.id },
        grant(&network, block.node),
        Command::ReleaseBlock(overlay_core::cluster::intent::ReleaseBlock { network: network.id, block }),
        Command::UpdateNode { node: worker.membership.identity.node, change, at: 0 },
        Command::SetWorkerPorts(None),
        Command::SetOptions(Default::default()),
        Command::ForgetNodes(BTreeSet::new()),
    ] {
        // The follower would stop some of these itself.
        let tls = worker.membership.identity.client_config().unwrap();
        let outcome = post(manager.addr(), &tls, PROPOSE, &command).await;
        assert!(outcome.unwrap_err().to_string().contains("may only change what is its own"), "{command:?}");
    }
    assert_eq!(*manager.log.watch().borrow(), before);
}

#[tokio::test]
async fn a_removed_node_is_forgotten_after_its_certificates_lifetime() {
    let manager = Manager::start().await;
    let me = manager.cluster.identity.node;
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    let mut removed = Vec::new();
    for _ in 0..2 {
        let id = manager.join(node()).await.unwrap().identity.node;
        manager.log.propose(Command::RemoveNode { id, force: false }).await.unwrap();
        removed.push(id);
    }
    let lifetime = u64::from(Cluster::CERT_LIFETIME.0) / 3600;
    store
        .put(Key::RemovedFor, &BTreeMap::from([(removed[0], 2 * lifetime), (removed[1], lifetime + 22)]))
        .unwrap();
    let an_hour_later = async || {
        after_an_hour(me, &*manager.log, &store).await.unwrap();
        manager.log.read().await.unwrap();
        Arc::clone(&manager.log.watch().borrow())
    };
    assert_eq!(an_hour_later().await.removed, BTreeSet::from([removed[1]]));
    assert_eq!(an_hour_later().await.removed, BTreeSet::from([removed[1]]));
    assert_eq!(an_hour_later().await.removed, BTreeSet::new());
}
