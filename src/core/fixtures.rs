//! Shared test data of this crate.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::EndpointAttach;
use overlay_api::model::{
    Availability, Constraint, DefaultRoute, Endpoint, EndpointId, IDENTITY_LABEL, Labels, Level, MacAddr,
    Nat, NetworkId, NetworkOptions, NodeId, Protocol, Publish, PublishMode, ServiceId, ServiceMembership,
    ServiceOptions, Tunnel, TunnelKey, Weight,
};

use crate::cluster::facts::{NodeFact, View};
use crate::cluster::intent::{
    self, AdmitNode, CaKeys, Cluster, Command, CreateNetwork, CreateService, Encryption, GossipKeys, Intent,
    IntentError, Reply, Secrets, State,
};
use crate::cluster::model::release::RELEASE_LABEL;
use crate::cluster::model::{Attachment, NetnsId, NetnsRef, Network, Node, Service};
use crate::cluster::reachability::RoundTrips;
use crate::cluster::shared::SharedMap;
use crate::containers::attach::AttachContext;
use crate::containers::quarantine::Quarantine;
use crate::projects::{Assignment, HostChange, ProjectChange};

impl<K: Ord + Copy, V: Clone> SharedMap<K, V> {
    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        let key = *self.keys().next()?;
        Some((key, self.remove(&key)?))
    }
}

pub(crate) fn node_id(n: u8) -> NodeId {
    NodeId::from_bytes([n; 16])
}

/// Node `n` has the address 192.0.2.`n` and the host name `host-n`.
pub(crate) fn node(n: u8) -> Node {
    Node {
        id: node_id(n),
        hostname: format!("host-{n}"),
        addr: IpAddr::from([192, 0, 2, n]),
        gossip_port: 7946,
        api_port: 2377,
        data_port: 4789,
        manager: n == 1,
        underlay: vec!["192.0.2.0/24".parse().unwrap()],
        version: "0.6.0+eb28f16.level7".to_owned(),
        facts_key: String::new(),
        availability: Availability::Active,
        drained_at: 0,
        labels: BTreeMap::new(),
        ca_generation: 1,
        key: String::new(),
        tunnel: None,
        ephemeral: None,
        unknown: None,
    }
}

pub(crate) fn fact(n: u8, underlay_mtu: u16) -> NodeFact {
    NodeFact {
        vtep: IpAddr::from([192, 0, 2, n]),
        underlay_mtu,
        version: "0.6.0+eb28f16.level7".to_owned(),
        unreached: BTreeMap::new(),
        lossy: Default::default(),
        shuts_down: false,
        direct_routing: false,
        private: Vec::new(),
        ejected: Default::default(),
        troubles: Default::default(),
        advertisements: [].into(),
        groups: Default::default(),
        spares: Default::default(),
        report: Default::default(),
        bans: Vec::new(),
        host: [].into(),
    }
}

pub(crate) fn init() -> Command {
    let text = |text: &str| text.to_owned();
    let cluster = Cluster {
        id: text("00"),
        epoch: 1,
        ca_cert: text("certificate"),
        next_ca_cert: None,
        old_ca_cert: None,
        ca_generation: 1,
        gossip: GossipKeys { keys: [(0, text("key"))].into(), ..GossipKeys::default() },
        cert_lifetime: Cluster::CERT_LIFETIME,
        worker_ports: None,
        later_options: Default::default(),
        level: Level::BASE,
        encryption: Encryption::default(),
    };
    let ca = CaKeys { cert: text("certificate"), key: text("private").into() };
    let secrets = Secrets {
        ca: Some(ca),
        next_ca: None,
        worker_secret: text("worker's").into(),
        manager_secret: text("manager's").into(),
    };
    Command::InitCluster { cluster: cluster.into(), node: node(1), secrets: secrets.into() }
}

/// Applies a command that does not use secrets.
pub(crate) fn apply(intent: &mut Intent, command: &Command) -> Result<Reply, IntentError> {
    let mut state = State::without_secrets(std::mem::take(intent));
    let reply = intent::apply(&mut state, command);
    *intent = state.intent;
    reply
}

/// Applies a command in the form in which an agent proposes it at the intent's level.
pub(crate) fn propose(intent: &mut Intent, command: Command) {
    for command in crate::cluster::upgrade::nodes::commands(intent, command) {
        apply(intent, &command).unwrap();
    }
}

/// A cluster with the nodes 1 to `nodes`.
pub(crate) fn cluster(nodes: u8) -> Intent {
    let mut intent = Intent::default();
    apply(&mut intent, &init()).unwrap();
    for n in 2..=nodes {
        apply(&mut intent, &Command::PutNode(node(n))).unwrap();
    }
    intent
}

/// The tunnel of node `n`.
pub(crate) fn tunnel(n: u8) -> Tunnel {
    Tunnel { key: TunnelKey([n; 32]), port: 7945, nat: None }
}

/// An encrypted cluster with the nodes 1 to `nodes`.
pub(crate) fn encrypted(nodes: u8) -> Intent {
    let mut intent = cluster(nodes);
    intent.cluster.as_mut().unwrap().encryption = Encryption::ON;
    (1..=nodes).zip(intent.nodes.values_mut()).for_each(|(n, node)| node.tunnel = Some(tunnel(n)));
    intent
}

/// Node `n` joins with its tunnel. With `private`, it is behind NAT at 192.168.1.`private`.
pub(crate) fn joins(n: u8, private: Option<u8>) -> Command {
    let nat = private.map(|last| Nat { private: Some([192, 168, 1, last].into()), public: None });
    let node = Node { tunnel: Some(Tunnel { nat, ..tunnel(n) }), ..node(n) };
    Command::AdmitNode(AdmitNode { node, issuer: "certificate".to_owned(), replaces: None })
}

pub(crate) fn create(n: u8, name: &str, subnets: &[&str]) -> CreateNetwork {
    CreateNetwork {
        id: NetworkId::from_bytes([n; 16]),
        name: name.parse().unwrap(),
        subnets: subnets.iter().map(|net| net.parse().unwrap()).collect(),
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: BTreeMap::new(),
    }
}

pub(crate) fn network(intent: &mut Intent, request: CreateNetwork) -> Result<Network, IntentError> {
    match apply(intent, &Command::CreateNetwork(request))? {
        Reply::Network(network) => Ok(network),
        other => panic!("{other:?}"),
    }
}

/// The request for a service in networks that were made by [`create`] with these numbers.
pub(crate) fn create_service(n: u8, name: &str, networks: &[u8], publish: &[Publish]) -> CreateService {
    CreateService {
        id: ServiceId::from_bytes([n; 16]),
        name: name.parse().unwrap(),
        networks: networks.iter().map(|n| NetworkId::from_bytes([*n; 16])).collect(),
        publish: publish.to_vec(),
        options: ServiceOptions::default(),
        labels: BTreeMap::new(),
    }
}

pub(crate) fn service(intent: &mut Intent, request: CreateService) -> Result<Service, IntentError> {
    match apply(intent, &Command::CreateService(request))? {
        Reply::Service(service) => Ok(service),
        other => panic!("{other:?}"),
    }
}

/// TCP ports that are published in ingress mode.
pub(crate) fn publish(ports: &str, target: u16) -> Publish {
    Publish::new(ports.parse().unwrap(), target, Protocol::Tcp, PublishMode::Ingress).unwrap()
}

pub(crate) fn netns(n: u64) -> NetnsRef {
    NetnsRef { path: format!("/run/netns/c{n}").into(), id: NetnsId { dev: 4, ino: n } }
}

pub(crate) fn attach_request(network: &str, name: &str) -> EndpointAttach {
    EndpointAttach::new("c1", network, name.parse().unwrap())
}

/// An endpoint of `network` with this address. Its other fields are derived from `n`.
pub(crate) fn attachment(n: u8, network: &Network, ip4: [u8; 4]) -> Attachment {
    Attachment {
        endpoint: Endpoint {
            id: EndpointId::from_bytes([n; 16]),
            network: network.id,
            name: format!("c{n}").parse().unwrap(),
            mac: MacAddr::locally_administered([2, 0, 0, 0, 0, n]),
            ip4: Some(ip4.into()),
            ip6: None,
            aliases: Vec::new(),
            labels: BTreeMap::new(),
            forward: false,
            container_info: None,
            service: None,
        },
        netns: netns(n.into()),
        ifname: "eth0".to_owned(),
        ports: Vec::new(),
        awaits_handover: false,
        default_route: DefaultRoute::Fallback,
        lease: None,
    }
}

/// Service `n` with the name `s<n>`, without virtual addresses and published ports.
pub(crate) fn bare_service(n: u8, networks: &[&Network]) -> Service {
    Service {
        id: ServiceId::from_bytes([n; 16]),
        name: format!("s{n}").parse().unwrap(),
        networks: networks.iter().map(|network| network.id).collect(),
        publish: Vec::new(),
        options: ServiceOptions::default(),
        vips: Vec::new(),
        drained: BTreeMap::new(),
        labels: BTreeMap::new(),
        awaited: None,
        takes_aliases: false,
    }
}

/// The membership of a backend in [`bare_service`] `n`.
pub(crate) fn membership(n: u8, weight: u16) -> Option<ServiceMembership> {
    Some(ServiceMembership::new(format!("s{n}").parse().unwrap(), Weight::new(weight).unwrap()))
}

/// The constraint that [`set_zone`] lets a node meet with `a`.
pub(crate) fn zone_a() -> BTreeSet<Constraint> {
    ["node.labels.zone==a".parse().unwrap()].into()
}

pub(crate) fn set_zone(intent: &mut Intent, n: u8, zone: &str) {
    intent.nodes.get_mut(&node_id(n)).unwrap().labels.insert("zone".to_owned(), zone.to_owned());
}

/// The labels of an endpoint whose container is of the service web in the project shop.
pub(crate) fn release_labels(release: &str) -> Labels {
    [(IDENTITY_LABEL, "shop/web"), (RELEASE_LABEL, release)]
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .into()
}

pub(crate) fn set_release(endpoint: &mut Endpoint, release: &str) {
    endpoint.labels.extend(release_labels(release));
}

/// Gives node `n` a mark for the service of [`release_labels`].
pub(crate) fn set_mark(intent: &mut Intent, n: u8, mark: &str) {
    intent.project_table.change_host(node_id(n), |host| {
        host.row("shop").current.insert("web".to_owned(), mark.to_owned());
    });
}

/// The state that one node knows.
#[derive(Debug, Clone)]
pub(crate) struct World {
    pub(crate) me: NodeId,
    pub(crate) intent: Intent,
    pub(crate) view: View,
    pub(crate) attachments: SharedMap<EndpointId, Attachment>,
    pub(crate) missing: SharedMap<EndpointId, Attachment>,
    pub(crate) ifnames: BTreeSet<String>,
    pub(crate) released: BTreeSet<(NetworkId, IpAddr)>,
    pub(crate) quarantine: Quarantine,
    pub(crate) exhausted: BTreeSet<ipnet::IpNet>,
    pub(crate) round_trips: RoundTrips,
    pub(crate) lost_for: BTreeMap<IpAddr, Duration>,
    /// The time since the Unix epoch.
    pub(crate) now: Duration,
}

impl World {
    /// Node 1 of a cluster with three nodes and the network `mynet` (10.1.0.0/24).
    pub(crate) fn new() -> Self {
        let mut intent = cluster(3);
        network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
        Self {
            me: node_id(1),
            intent,
            view: View::default(),
            attachments: SharedMap::default(),
            missing: SharedMap::default(),
            ifnames: BTreeSet::from(["lo".to_owned()]),
            released: BTreeSet::new(),
            quarantine: Quarantine::default(),
            exhausted: BTreeSet::new(),
            round_trips: RoundTrips::new(),
            lost_for: BTreeMap::new(),
            now: Duration::ZERO,
        }
    }

    pub(crate) fn network(&self, name: &str) -> Network {
        self.intent.network(name).unwrap().clone()
    }

    pub(crate) fn add_local(&mut self, attachment: Attachment) {
        self.attachments.insert(attachment.endpoint.id, attachment);
    }

    /// Adds an endpoint of node `n`.
    pub(crate) fn add_remote(&mut self, n: u8, attachment: Attachment) {
        let node_view = self.view.node_view_mut(node_id(n));
        node_view.fact = Some(fact(n, 1500));
        node_view.endpoints.insert(attachment.endpoint.id, attachment.endpoint);
    }

    pub(crate) fn attach_context(&self) -> AttachContext<'_> {
        AttachContext {
            comes_back: false,
            me: self.me,
            intent: &self.intent,
            view: &self.view,
            attachments: &self.attachments,
            missing: &self.missing,
            ifnames_taken: &self.ifnames,
            now: self.now,
            released: &self.released,
            quarantine: &self.quarantine,
            exhausted: &self.exhausted,
        }
    }
}

/// Gives a node a spare of `PROJECT/SERVICE`.
pub(crate) fn assign(intent: &mut Intent, node: NodeId, service: &str, assignment: Assignment) {
    let (project, service) = service.split_once('/').unwrap();
    let change = ProjectChange::Host(node, vec![HostChange::Spare(service.to_owned(), Some(assignment))]);
    propose(intent, Command::ChangeProject { project: project.to_owned(), change });
}
