//! Errors of commands on networks, nodes and grants.

pub(crate) mod encryption;
pub(crate) mod floating;
pub(crate) mod multicast;
pub(crate) mod policy;
pub(crate) mod service;
pub(crate) mod trust;

use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Level, MacAddr, Name, NodeId, Subnet};
use overlay_api::text::join;
use overlay_api::{ApiError, ErrorCode};
use serde::{Deserialize, Serialize};

use super::{
    EncryptionError, FloatingError, MulticastError, PolicyError, ServiceError, TrustError, UnmetConstraint,
};
use crate::cluster::awaited;

/// The reason why a command was refused. A refused command changes nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[allow(missing_docs, reason = "the error messages explain the fields")]
pub enum IntentError {
    /// `InitCluster` or `Restore` came, but the cluster exists already.
    #[error("the cluster exists already")]
    AlreadyInitialized,
    /// Another command came before `InitCluster`.
    #[error("there is no cluster yet")]
    NotInitialized,
    /// No network has that name or id.
    #[error("no network is called {reference:?}")]
    NoSuchNetwork { reference: String },
    /// The prefix matches the ids of several networks.
    #[error("several networks' ids start with {reference:?}")]
    AmbiguousNetwork { reference: String },
    /// No node has that host name or id.
    #[error("no node is called {reference:?}")]
    NodeNotFound { reference: String },
    /// Several nodes have that host name, or an id that starts with it.
    #[error("several nodes have the host name {reference:?}, or an id that starts with it")]
    AmbiguousNode { reference: String },
    /// No node has that id.
    #[error("no node of the cluster has the id {node}")]
    NoSuchNode { node: NodeId },
    /// The node is still a manager, so it can't be removed or replaced.
    #[error("the node {hostname} is a manager")]
    ManagerNotDemoted { hostname: String },
    /// The last manager can't be removed or demoted.
    #[error("the node {hostname} is the last manager")]
    LastManager { hostname: String },
    /// The cluster has the largest allowed number of managers.
    #[error("the cluster already has {max} managers, the maximum")]
    TooManyManagers { max: usize },
    /// The node was removed and can't be a member again.
    #[error("the node {node} was removed from the cluster")]
    NodeRemoved { node: NodeId },
    /// Another node, with another key, has the same id.
    #[error("a node with the id {node} is a member already")]
    NodeExists { node: NodeId },
    /// An error about certificates, keys, or the creation and recovery of the cluster.
    #[error(transparent)]
    Trust(#[from] TrustError),
    /// An error about encryption, or about a node behind NAT.
    #[error(transparent)]
    Encryption(#[from] EncryptionError),
    /// An error about a policy.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// An error about a floating address.
    #[error(transparent)]
    Floating(#[from] FloatingError),
    /// The cluster would have too many bans.
    #[error(
        "a cluster has at most {bans} bans, and {listed} prefixes in lists, each counted once for each service of its list"
    )]
    TooManyBans { bans: usize, listed: usize },
    /// See [`MulticastError`].
    #[error(transparent)]
    Multicast(#[from] MulticastError),
    /// Another network has that name.
    #[error("a network called {name} exists already")]
    NetworkExists { name: Name },
    /// Two subnets have the same address family.
    #[error(
        "two subnets of one family, {first} and {second}: a network has at most one of IPv4 and one of IPv6"
    )]
    TwoSubnetsOfOneFamily { first: IpNet, second: IpNet },
    /// The subnet or its gateway is invalid.
    #[error("{what}")]
    InvalidSubnet { what: String },
    /// The gateway is in none of the network's subnets.
    #[error("the gateway {gateway} is in none of the network's subnets ({})", join(subnets, ", "))]
    GatewayOutside { gateway: IpAddr, subnets: Vec<IpNet> },
    /// Two gateways are in the same subnet.
    #[error("two gateways, {first} and {second}, are in the subnet {subnet}: a subnet has one gateway")]
    TwoGateways { first: IpAddr, second: IpAddr, subnet: IpNet },
    /// The subnet overlaps a subnet of another network.
    #[error("the subnet {subnet} overlaps {theirs} of the network {network}")]
    NetworkOverlap { subnet: IpNet, network: Name, theirs: IpNet },
    /// The subnet of a new network overlaps the subnet of a node's own interface.
    #[error("the subnet {subnet} overlaps {underlay}, the subnet of an interface of the node {hostname}")]
    UnderlayOverlap { subnet: IpNet, underlay: IpNet, hostname: String },
    /// The subnet of a new node's own interface overlaps a network.
    #[error(
        "the node {hostname} has an interface in the subnet {underlay}, which overlaps {subnet} of the network {network}"
    )]
    NodeOverlap { hostname: String, underlay: IpNet, network: Name, subnet: IpNet },
    /// The MTU is outside of the range that the network allows.
    #[error("the MTU {mtu} is out of range: this network's MTU can be {lowest} to {highest} bytes")]
    MtuOutOfRange { mtu: u16, lowest: u16, highest: u16 },
    /// The node may not take part in the network or the service.
    #[error(transparent)]
    Unmet(#[from] UnmetConstraint),
    /// A network or a service has too many constraints.
    #[error("{count} constraints are too many: use at most {max}")]
    TooManyConstraints { count: usize, max: usize },
    /// Every VNI is taken.
    #[error("every VNI from {first} to {last} is taken")]
    VnisExhausted { first: u32, last: u32 },
    /// The default pool has no free subnet.
    #[error(
        "the default pool {pool} has no free /{prefix} left: each overlaps a network or a node's interface"
    )]
    PoolExhausted { pool: IpNet, prefix: u8 },
    /// The node's address is not of the same family as the other nodes' addresses.
    #[error(
        "the node {hostname} advertises {addr}, and the node {other} {other_addr}: all nodes must use one address family"
    )]
    MixedFamilies { hostname: String, addr: IpAddr, other: String, other_addr: IpAddr },
    /// Another node uses the same address.
    #[error("the node {other} already uses the address {addr} with gossip port {port}")]
    NodeAddressTaken { addr: IpAddr, port: u16, other: String },
    /// The network has no such subnet.
    #[error("the network {network} has no subnet {subnet}")]
    NoSuchSubnet { network: Name, subnet: IpNet },
    /// No endpoint can have the address.
    #[error("{address} {} of the network {network}", why_unsuitable(*address, subnet))]
    NotForEndpoints { address: IpAddr, subnet: Subnet, network: Name },
    /// The address was granted to another node.
    #[error(
        "{address} of the network {network} is in a block of addresses that was granted to the node {hostname}"
    )]
    AddressGranted {
        address: IpAddr,
        network: Name,
        hostname: String,
        /// Whether the block contains only this address, because a user asked for it. The node releases such a block as
        /// soon as the address is unused.
        is_single: bool,
        /// The largest ranges of addresses that no node was granted.
        free: Vec<(IpAddr, IpAddr)>,
    },
    /// An error about services.
    #[error(transparent)]
    Service(#[from] ServiceError),
    /// The subnet has no free address.
    #[error("the subnet {subnet} of the network {network} has no free address left to grant")]
    SubnetExhausted { network: Name, subnet: IpNet },
    /// The MAC address is the gateway's.
    #[error("the MAC address {mac} belongs to the gateway of the network {network}")]
    GatewayMac { mac: MacAddr, network: Name },
    /// The MAC address is derived from an IP address. Only the endpoint with that IP address can have it.
    #[error("the MAC address {mac} is reserved for the endpoint with the IP address that it is derived from")]
    DerivedMac { mac: MacAddr },
    /// The MAC address was granted to another node.
    #[error("the MAC address {mac} of the network {network} was granted to the node {hostname}")]
    MacGranted { mac: MacAddr, network: Name, hostname: String },
    /// The node asks for more than it may. The error has its own texts, so a release can add limits.
    #[error("{cause}")]
    Limit { cause: String, hint: String },
    /// The command needs a level that some nodes do not support.
    #[error("this needs level {level}, which these nodes do not support: {}", awaited::names(hostnames))]
    NodesNeedUpgrade { level: Level, hostnames: Vec<String> },
    /// The node does not support the cluster's level.
    #[error(
        "the cluster has level {level}, which overlayd {version} on the node {hostname} does not support"
    )]
    NodeTooOld { hostname: String, version: String, level: Level },
}

impl IntentError {
    /// The error's code, for programs.
    pub const fn code(&self) -> ErrorCode {
        match self {
            Self::Service(error) => error.code(),
            Self::Trust(error) => error.code(),
            Self::Encryption(_) => ErrorCode::Conflict,
            Self::Policy(error) => error.code(),
            Self::Floating(error) => error.code(),
            Self::Multicast(error) => error.code(),
            Self::Limit { .. } => ErrorCode::Forbidden,
            Self::TooManyBans { .. } => ErrorCode::Invalid,
            Self::NoSuchNetwork { .. } | Self::NoSuchNode { .. } | Self::NodeNotFound { .. } => {
                ErrorCode::NotFound
            }
            Self::AlreadyInitialized
            | Self::NotInitialized
            | Self::NetworkExists { .. }
            | Self::NetworkOverlap { .. }
            | Self::UnderlayOverlap { .. }
            | Self::NodeOverlap { .. }
            | Self::Unmet(_)
            | Self::VnisExhausted { .. }
            | Self::PoolExhausted { .. }
            | Self::MixedFamilies { .. }
            | Self::NodeAddressTaken { .. }
            | Self::ManagerNotDemoted { .. }
            | Self::LastManager { .. }
            | Self::TooManyManagers { .. }
            | Self::NodeRemoved { .. }
            | Self::NodeExists { .. }
            | Self::AddressGranted { .. }
            | Self::MacGranted { .. }
            | Self::NodesNeedUpgrade { .. }
            | Self::NodeTooOld { .. }
            | Self::SubnetExhausted { .. } => ErrorCode::Conflict,
            Self::AmbiguousNetwork { .. }
            | Self::AmbiguousNode { .. }
            | Self::TwoSubnetsOfOneFamily { .. }
            | Self::InvalidSubnet { .. }
            | Self::GatewayOutside { .. }
            | Self::TwoGateways { .. }
            | Self::MtuOutOfRange { .. }
            | Self::TooManyConstraints { .. }
            | Self::NoSuchSubnet { .. }
            | Self::GatewayMac { .. }
            | Self::DerivedMac { .. }
            | Self::NotForEndpoints { .. } => ErrorCode::Invalid,
        }
    }

    /// What the user can do about the error, unless the message says it already.
    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Service(error) => return error.hint(),
            Self::Trust(error) => return error.hint(),
            Self::Encryption(error) => error.hint(),
            Self::Policy(error) => error.hint(),
            Self::Floating(error) => error.hint(),
            Self::Multicast(error) => return Some(error.hint()),
            Self::Limit { hint, .. } => hint,
            Self::TooManyBans { .. } => {
                "end some with `overlayctl ban rm`, or put many addresses into a list for all services"
            }
            Self::AlreadyInitialized => "join it from another node with `overlayctl cluster join`",
            Self::NotInitialized => {
                "start one with `overlayctl cluster init`, or join one with `overlayctl cluster join`"
            }
            Self::NoSuchNetwork { .. } => "`overlayctl network ls` lists the networks",
            Self::AmbiguousNetwork { .. } => "give more digits of the id, or the network's name",
            Self::AmbiguousNode { .. } => "give its id; `overlayctl node ls` lists the nodes",
            Self::NoSuchNode { .. } | Self::NodeNotFound { .. } => "`overlayctl node ls` lists the nodes",
            Self::ManagerNotDemoted { .. } => {
                "demote it first with `overlayctl node demote`, or if it is lost for good, run `overlayctl node rm --force NODE`"
            }
            Self::LastManager { .. } => "promote another node first with `overlayctl node promote`",
            Self::TooManyManagers { .. } => "demote another manager first with `overlayctl node demote`",
            Self::NodeRemoved { .. } => {
                "run `overlayctl cluster leave --force` on it; it can then join again, under a new id"
            }
            Self::NodesNeedUpgrade { level: Level::SEVENTH, .. } => awaited::OLD_MEMBER_HINT,
            Self::NodesNeedUpgrade { .. } => {
                "upgrade them; if they are gone for good, remove workers with `overlayctl node prune`, and a manager \
                 with `overlayctl node rm --force NODE`; `overlayctl node ls` shows the versions"
            }
            Self::NodeTooOld { .. } => "install the version that `overlayctl node ls` shows for the managers",
            Self::NodeExists { .. } => "join again; each attempt uses a new id",
            Self::NetworkExists { .. } => "choose another name; `overlayctl network ls` lists the networks",
            Self::NetworkOverlap { .. } => {
                "choose another subnet, leave it out to get a free one, or pass --allow-overlap if no container joins both networks"
            }
            Self::UnderlayOverlap { .. } => "choose another subnet, or leave it out to get a free one",
            Self::NodeOverlap { network, .. } => {
                return Some(format!(
                    "remove the network {network} and create it with another subnet, then let the node join"
                ));
            }
            Self::GatewayOutside { .. } => "give the subnet that the gateway is in as well",
            Self::Unmet(unmet) => return Some(unmet.hint()),
            Self::TooManyConstraints { .. } => "give the nodes a label, and name that in one constraint",
            Self::VnisExhausted { .. } => "remove networks that are not used",
            Self::PoolExhausted { .. } => "give the subnet yourself, or remove networks that are not used",
            Self::MixedFamilies { .. } => {
                "advertise an address of the other nodes' family with --advertise-addr"
            }
            Self::NodeAddressTaken { .. } => {
                "give this node another address with --advertise-addr; if that node is lost for good, run \
                 `overlayctl node rm --force NODE`"
            }
            Self::AddressGranted { free, .. } if free.is_empty() => "leave it out to get a free one",
            Self::AddressGranted { free, .. } => {
                return Some(format!("choose one of {}, or leave it out to get a free one", ranges(free)));
            }
            Self::SubnetExhausted { .. } => {
                "try again in ten seconds, when nodes have released their unused addresses, or create a network with a \
                 larger subnet"
            }
            Self::GatewayMac { .. } | Self::DerivedMac { .. } | Self::MacGranted { .. } => {
                "leave the MAC address out to get a free one"
            }
            Self::NotForEndpoints { .. } => "choose another address, or leave it out to get a free one",
            Self::TwoSubnetsOfOneFamily { .. }
            | Self::InvalidSubnet { .. }
            | Self::TwoGateways { .. }
            | Self::MtuOutOfRange { .. }
            | Self::NoSuchSubnet { .. } => return None,
        };
        Some(hint.to_owned())
    }
}

/// Ranges of addresses, for a hint.
fn ranges(free: &[(IpAddr, IpAddr)]) -> String {
    Vec::from_iter(free.iter().map(|(first, last)| format!("{first} to {last}"))).join(" or ")
}

impl From<IntentError> for ApiError {
    fn from(error: IntentError) -> Self {
        Self { code: error.code(), error: error.to_string(), hint: error.hint() }
    }
}

fn why_unsuitable(address: IpAddr, subnet: &Subnet) -> String {
    let net = subnet.net;
    if !net.contains(&address) {
        format!("is outside of the subnet {net}")
    } else if address == subnet.gateway {
        format!("is the gateway in the subnet {net}")
    } else {
        format!("is not a host address of the subnet {net}")
    }
}
