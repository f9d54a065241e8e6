//! Test data: a node, a cluster of one manager, and a command.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicU16, Ordering};

use overlay_api::hex;
use overlay_api::model::{Availability, Labels, Level, NetworkId, NetworkOptions, NodeId};
use overlay_core::cluster::intent::{Cluster, Command, CreateNetwork, GossipKeys, Secrets, State, apply};
use overlay_core::cluster::model::Node;
use overlayd_kernel::clock::unix_seconds;

use crate::identity::{Authority, Secret};

/// A number that no other test of this process gets.
pub(crate) fn unique() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// A node with a loopback address of its own, so that no other test can take a port that it has released.
pub(crate) fn node() -> Node {
    let [high, low] = unique().to_be_bytes();
    Node {
        id: NodeId::from_bytes(rand::random()),
        hostname: format!("test-{high}-{low}"),
        addr: IpAddr::V4(Ipv4Addr::new(127, 1, high, low)),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: false,
        underlay: Vec::new(),
        version: crate::version::current().to_owned(),
        facts_key: String::new(),
        availability: Availability::Active,
        drained_at: 0,
        labels: Labels::new(),
        ca_generation: 0,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    }
}

/// Creates a network.
pub(crate) fn network(name: &str) -> Command {
    Command::CreateNetwork(CreateNetwork {
        id: NetworkId::from_bytes(rand::random()),
        name: name.parse().unwrap(),
        subnets: Vec::new(),
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: Labels::new(),
    })
}

/// The first state of a cluster with one manager and a real CA.
pub(crate) fn initial() -> State {
    let authority = Authority::new("test").unwrap();
    let node = Node { manager: true, ca_generation: 1, ..node() };
    let now = unix_seconds();
    let cluster = Cluster {
        id: "test".to_owned(),
        epoch: now,
        ca_cert: authority.cert().to_owned(),
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys {
            keys: [(0, hex::encode(&[7; 32]))].into(),
            rotated_at: now,
            ..GossipKeys::default()
        },
        cert_lifetime: Cluster::CERT_LIFETIME,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Default::default(),
    };
    let secrets = Secrets {
        ca: Some(authority.keys().clone()),
        next_ca: None,
        worker_secret: Secret::random().to_string().into(),
        manager_secret: Secret::random().to_string().into(),
    };
    let mut state = State::default();
    apply(&mut state, &Command::InitCluster { cluster: cluster.into(), node, secrets: secrets.into() })
        .unwrap();
    state
}
