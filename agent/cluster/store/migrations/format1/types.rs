//! The types in a log of format 1. postcard knows only the order of fields and variants, and MessagePack only their
//! names. These types have the order of format 1 and the names of format 2, so they read one and write the other.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{EndpointId, Level};
use serde::{Deserialize, Serialize};

type Map<T> = BTreeMap<String, T>;

#[derive(Deserialize, Serialize)]
pub(super) struct Vote {
    leader_id: LeaderId,
    committed: bool,
}

#[derive(Deserialize, Serialize)]
pub(super) struct LogId {
    leader_id: LeaderId,
    index: u64,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Entry {
    log_id: LogId,
    payload: Payload,
}

#[derive(Deserialize, Serialize)]
pub(super) struct Snapshot {
    last_log_id: Option<LogId>,
    membership: StoredMembership,
    state: State,
}

#[derive(Deserialize, Serialize)]
struct LeaderId {
    term: u64,
    node_id: String,
}

#[derive(Deserialize, Serialize)]
enum Payload {
    Blank,
    Normal(Box<Command>),
    Membership(Membership),
}

#[derive(Deserialize, Serialize)]
struct StoredMembership {
    log_id: Option<LogId>,
    membership: Membership,
}

#[derive(Deserialize, Serialize)]
struct Membership {
    configs: Vec<Vec<String>>,
    nodes: Map<EmptyNode>,
}

#[derive(Deserialize, Serialize)]
struct EmptyNode {}

#[derive(Deserialize, Serialize)]
enum Command {
    InitCluster { cluster: Box<Cluster>, node: Node, secrets: Box<Secrets> },
    Restore { state: Box<State>, node: Node, epoch: u64 },
    ForceNewCluster { node: String, epoch: u64 },
    PutNode(Node),
    AdmitNode { node: Node, issuer: String, replaces: Option<String> },
    RemoveNode { id: String, force: bool },
    SetRole { node: String, manager: bool },
    UpdateNode { node: String, change: NodeChange, at: u64 },
    SetCertificateIssuer { node: String, issuer: String },
    RotateToken { manager: bool, secret: String },
    AddGossipKey { id: u8, key: String, at: u64 },
    UseGossipKey { id: u8 },
    DropGossipKey { id: u8 },
    RequestGossipKeyRotation,
    AddCa(CaKeys),
    UseCa { cert: String },
    DropCa { cert: String },
    CreateNetwork(CreateNetwork),
    RemoveNetwork { id: String },
    GrantBlock { network: String, node: String, subnet: IpNet, address: Option<IpAddr> },
    ReleaseBlock { network: String, block: Block },
    CreateService(CreateService),
    UpdateService { id: String, change: ServiceChange },
    RemoveService { id: String },
    DrainBackend { service: String, endpoint: DrainedId, since: Option<u64> },
}

#[derive(Deserialize, Serialize)]
struct NodeChange {
    availability: Option<String>,
    labels_rm: Vec<String>,
    labels_add: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct CreateNetwork {
    id: String,
    name: String,
    subnets: Vec<IpNet>,
    gateways: Vec<IpAddr>,
    options: NetworkOptions,
    labels: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct CreateService {
    id: String,
    name: String,
    networks: Vec<String>,
    publish: Vec<Publish>,
    options: ServiceOptions,
    labels: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct ServiceChange {
    networks_rm: Vec<String>,
    networks_add: Vec<String>,
    publish_rm: Vec<(String, String)>,
    publish_add: Vec<Publish>,
    options: ServiceOptionsChange,
    labels_rm: Vec<String>,
    labels_add: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct ServiceOptionsChange {
    endpoint_mode: Option<String>,
    source_ip: Option<String>,
    affinity: Option<String>,
    stop_grace_period: Option<String>,
    unavailable: Option<String>,
}

#[derive(Deserialize, Serialize)]
struct State {
    intent: Intent,
    secrets: Secrets,
}

#[derive(Deserialize, Serialize)]
struct Secrets {
    ca: Option<CaKeys>,
    next_ca: Option<CaKeys>,
    worker_secret: String,
    manager_secret: String,
}

#[derive(Deserialize, Serialize)]
struct CaKeys {
    cert: String,
    key: String,
}

#[derive(Deserialize, Serialize)]
struct Intent {
    version: u64,
    cluster: Option<Cluster>,
    nodes: Map<Node>,
    removed: Vec<String>,
    networks: Map<Network>,
    grants: Map<Grants>,
    services: Map<Service>,
}

#[derive(Deserialize, Serialize)]
struct Cluster {
    id: String,
    epoch: u64,
    ca_cert: String,
    next_ca_cert: Option<String>,
    old_ca_cert: Option<String>,
    ca_generation: u64,
    gossip: GossipKeys,
    cert_lifetime: String,
    #[serde(skip_deserializing, default = "first_level")]
    level: Level,
}

#[derive(Deserialize, Serialize)]
struct GossipKeys {
    current: u8,
    keys: BTreeMap<u8, String>,
    rotated_at: u64,
    wanted: bool,
}

#[derive(Deserialize, Serialize)]
struct Node {
    id: String,
    hostname: String,
    addr: IpAddr,
    gossip_port: u16,
    api_port: u16,
    data_port: u16,
    underlay: Vec<IpNet>,
    version: String,
    facts_key: String,
    manager: bool,
    availability: String,
    drained_at: u64,
    labels: Map<String>,
    ca_generation: u64,
    key: String,
}

#[derive(Deserialize, Serialize)]
struct Network {
    id: String,
    name: String,
    vni: String,
    subnets: Vec<Subnet>,
    options: NetworkOptions,
    labels: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct Subnet {
    net: IpNet,
    gateway: IpAddr,
}

#[derive(Deserialize, Serialize)]
struct NetworkOptions {
    mtu: Option<u16>,
    internal: bool,
    allow_overlap: bool,
}

#[derive(Deserialize, Serialize)]
struct Grants {
    blocks: Vec<Block>,
}

#[derive(Deserialize, Serialize)]
struct Block {
    node: String,
    first: IpAddr,
    count: u32,
    granted: u64,
}

#[derive(Deserialize, Serialize)]
struct Service {
    id: String,
    name: String,
    networks: Vec<String>,
    publish: Vec<Publish>,
    options: ServiceOptions,
    vips: Vec<Vip>,
    drained: BTreeMap<DrainedId, u64>,
    labels: Map<String>,
}

#[derive(Deserialize, Serialize)]
struct Publish {
    published: String,
    target: u16,
    protocol: String,
    mode: String,
}

#[derive(Deserialize, Serialize)]
struct ServiceOptions {
    endpoint_mode: String,
    source_ip: String,
    affinity: String,
    stop_grace_period: String,
    unavailable: String,
    #[serde(skip_deserializing, default = "no_check")]
    health: String,
}

#[derive(Deserialize, Serialize)]
struct Vip {
    network: String,
    address: IpAddr,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize)]
#[serde(from = "EndpointId")]
struct DrainedId(EndpointId);

impl From<EndpointId> for DrainedId {
    fn from(id: EndpointId) -> Self {
        Self(id.random_half())
    }
}

const fn first_level() -> Level {
    Level::FIRST
}

fn no_check() -> String {
    "none".to_owned()
}
