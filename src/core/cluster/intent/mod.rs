//! Intent: what users asked for.
//!
//! [`apply`] is the state machine behind the managers' Raft log. It is deterministic: it reads no clock and draws no
//! random numbers. So all managers that apply the same commands reach the same intent.
//!
//! | module | contents |
//! |---|---|
//! | `state`, `cluster` | the managers' state: the intent, the cluster's keys and certificates, the secrets |
//! | `command` | the commands and their arguments |
//! | `apply`, `members`, `networks`, `services`, `policies`, `floating`, `bans`, `trust` | the execution of the commands |
//! | `membership` | the states of a node, their transitions, and the records of absent nodes |
//! | `batch` | several changes in one command |
//! | `maps` | the maps that versions of the intent share, and their indexes |
//! | `taken` | the ports and virtual addresses that one command's services cannot have |
//! | `subnets` | the subnets of networks, and whether they overlap |
//! | `multicast` | the shared addresses of networks |
//! | `blocks`, `claims` | the address blocks that nodes are granted, and what their endpoints may claim |
//! | `constraints` | which nodes may take part in a network or a service |
//! | `drains` | which flows a drained backend serves |
//! | `encryption` | whether the cluster encrypts; the nodes' keys, and the addresses of those behind NAT |
//! | `levels` | the cluster's level, and which one a command needs |
//! | `limits` | what a node may ask for: its address, a worker's ports and quotas |
//! | `options` | the options of the whole cluster |
//! | `projects` | the table of Compose projects |
//! | `recovery` | what the nodes' replicas add to a backup |
//! | `history` | whether an intent continues another one |
//! | `delta` | the difference between two intents |

mod apply;
mod bans;
mod batch;
mod blocks;
mod claims;
mod cluster;
mod command;
mod constraints;
mod delta;
mod drains;
mod encryption;
mod error;
mod floating;
mod history;
mod levels;
mod limits;
mod maps;
mod members;
mod membership;
mod multicast;
mod networks;
mod options;
mod policies;
mod projects;
mod recovery;
mod services;
mod state;
mod subnets;
mod taken;
mod trust;

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::{Ban, Endpoint, FloatingAddress};
use overlay_api::model::{Name, NetworkId, NodeId, Policy, ServiceId, Subnet};
use overlay_api::text::Hinted;
use serde::{Deserialize, Serialize};

pub use apply::apply;
pub use bans::{BanCommand, MAX_BANS, MAX_LISTED, ban_key};
pub use batch::{Batch, BatchPart, UpdateNetwork};
pub use blocks::{Block, Grants};
pub use claims::Claim;
pub use cluster::{Cluster, GossipKeys};
pub use command::{
    AdmitNode, Command, CreateNetwork, CreateService, GrantBlock, GrantMac, NodeChange, NodeSetting,
    ReleaseBlock, Reply, ServiceChange,
};
pub use constraints::{Constrained, UnmetConstraint, confirmation_hint};
pub use delta::{IntentDelta, InvalidRevision, Revision, WrongBase};
pub use drains::{BackendDrain, DrainState};
pub use encryption::{Encryption, SetTunnel};
pub use error::IntentError;
pub use error::encryption::EncryptionError;
pub use error::floating::FloatingError;
pub use error::multicast::MulticastError;
pub use error::policy::PolicyError;
pub use error::service::ServiceError;
pub use error::trust::TrustError;
pub use floating::{FloatingCommand, MAX_FLOATING};
pub use history::{Descent, Dissent, FORK_HINT, Mark, Position, Trail};
pub use limits::{CLEAR_TEXT_HINT, check_all_private};
pub use maps::{Change, Indexed, IndexedMap, NetworkKey, ServiceKey, SharedMap};
pub use members::MAX_MANAGERS;
pub use membership::{
    AbsentNode, AbsentNodes, MemberState, Transition, WitnessSets, Witnesses, labels_with_fields, user_labels,
};
pub use policies::{MAX_POLICIES, MAX_RULES, PolicyCommand};
pub use recovery::{
    Leftovers, LostRestrictions, Recovered, Restrictions, Testimony, Witness, check_successor,
    check_takeover, recover, take_over,
};
pub(crate) use recovery::{report_if_unknown, report_projects_of};
pub use services::MAX_PUBLISHED;
pub use state::{CaKeys, SecretString, Secrets, State};
pub use subnets::warning_of_docker_pool;

use super::projects::ProjectTable;
use crate::cluster::model::{Network, Node, Service};

/// Everything that users asked for, as of one version. A copy is cheap, because it shares its objects with the original.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Intent {
    /// The version. Each command that changes something raises it by one.
    pub version: u64,
    /// What tells this version from the same one of another history.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mark: Option<Mark>,
    /// The cluster's id, CA certificates and gossip keys; `None` before [`Command::InitCluster`].
    pub cluster: Option<Cluster>,
    /// The nodes that are members of the cluster.
    pub nodes: SharedMap<NodeId, Node>,
    /// The ids of removed nodes. Such an id cannot become a member again, until its certificates have expired and the
    /// managers [forget](Command::ForgetNodes) it.
    pub removed: BTreeSet<NodeId>,
    /// The networks.
    pub networks: IndexedMap<NetworkId, Network>,
    /// The address blocks that nodes were granted in each network.
    pub grants: SharedMap<NetworkId, Grants>,
    /// The services.
    pub services: IndexedMap<ServiceId, Service>,
    /// The policies.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub policies: SharedMap<Name, Policy>,
    /// The floating addresses.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub floating: SharedMap<Name, FloatingAddress>,
    /// The managers' bans, by their [keys](ban_key).
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub bans: SharedMap<String, Ban>,
    /// The bans of workers that a manager has ended. [`Intent::has_lifted`] reads them.
    #[serde(default, skip_serializing_if = "SharedMap::is_empty")]
    pub lifted_bans: SharedMap<String, Ban>,
    /// The Compose projects, from level 6 on. [`Intent::projects`] reads them at any level.
    #[serde(default, skip_serializing_if = "ProjectTable::is_empty")]
    pub project_table: ProjectTable,
    /// The same with the rows that labels store, if there are any. It is [derived](super::migrations::nodes), and never stored.
    #[serde(skip)]
    pub labelled_projects: Option<ProjectTable>,
    /// The witnesses of the cluster, and of each floating address.
    #[serde(default, skip_serializing_if = "WitnessSets::is_empty")]
    pub witnesses: WitnessSets,
}

impl Intent {
    /// Finds a network by its name, its id or an unambiguous prefix of its id.
    ///
    /// # Errors
    /// [`IntentError::NoSuchNetwork`], or [`IntentError::AmbiguousNetwork`] if several ids start with `reference`.
    pub fn network(&self, reference: &str) -> Result<&Network, IntentError> {
        let named = self.networks.with(NetworkKey::Name(reference.to_owned()));
        let id = |network: &Network| network.id.to_string();
        match matching(named, self.networks.values(), id, reference)[..] {
            [only] => Ok(only),
            [] => Err(IntentError::NoSuchNetwork { reference: reference.to_owned() }),
            _ => Err(IntentError::AmbiguousNetwork { reference: reference.to_owned() }),
        }
    }

    /// Finds a service by its name, its id or an unambiguous prefix of its id.
    ///
    /// # Errors
    /// [`ServiceError::NoSuchService`], or [`ServiceError::AmbiguousService`] if several ids start with `reference`.
    pub fn service(&self, reference: &str) -> Result<&Service, ServiceError> {
        let named = self.namesakes(reference).filter(|service| service.name.as_str() == reference);
        let id = |service: &Service| service.id.to_string();
        match matching(named, self.services.values(), id, reference)[..] {
            [only] => Ok(only),
            [] => Err(ServiceError::NoSuchService { reference: reference.to_owned() }),
            _ => Err(ServiceError::AmbiguousService { reference: reference.to_owned() }),
        }
    }

    /// Finds a node by its host name, its id or an unambiguous prefix of its id.
    ///
    /// # Errors
    /// [`IntentError::NodeNotFound`], or [`IntentError::AmbiguousNode`] if several nodes have that host name or an id
    /// that starts with `reference`.
    pub fn node(&self, reference: &str) -> Result<&Node, IntentError> {
        let named = self.nodes.values().filter(|node| node.hostname == reference);
        match matching(named, self.nodes.values(), |node| node.id.to_string(), reference)[..] {
            [only] => Ok(only),
            [] => Err(IntentError::NodeNotFound { reference: reference.to_owned() }),
            _ => Err(IntentError::AmbiguousNode { reference: reference.to_owned() }),
        }
    }

    /// Why the backends of a service cannot answer the clients of its published ports, if all its networks are internal.
    pub fn unanswerable(&self, service: &Service) -> Option<Hinted> {
        let is_internal = |id| self.networks.get(id).is_some_and(|network| network.options.internal);
        let name = &service.name;
        (!service.publish.is_empty() && service.networks.iter().all(is_internal)).then(|| {
            Hinted::new(
                format!("{name} publishes ports in an internal network, whose containers have no route to answer clients"),
                "put the service into a network without --internal; a policy with `out: none` keeps its containers from the outside",
            )
        })
    }

    /// The nodes that have the manager role.
    pub fn managers(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.manager)
    }

    /// The host name and address of every manager, as text for messages.
    pub fn describe_managers(&self) -> String {
        self.managers().map(Node::display_name).collect::<Vec<_>>().join(", ")
    }

    /// Whether `node` has the manager role.
    pub fn is_manager(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| node.manager)
    }

    /// The network called `name`.
    pub fn network_named(&self, name: &Name) -> Option<&Network> {
        self.networks.with(NetworkKey::Name(name.to_string())).next()
    }

    /// The network with this VNI.
    pub fn network_with_vni(&self, vni: u32) -> Option<&Network> {
        self.networks.with(NetworkKey::Vni(vni)).next()
    }

    /// Whether the network exists and is internal.
    pub fn is_internal(&self, network: NetworkId) -> bool {
        self.networks.get(&network).is_some_and(|network| network.options.internal)
    }

    /// The service called `name`.
    pub fn service_named(&self, name: &Name) -> Option<&Service> {
        self.namesakes(name.as_str()).find(|service| service.name == *name)
    }

    /// The service that the endpoint has joined.
    pub fn service_of(&self, endpoint: &Endpoint) -> Option<&Service> {
        self.service_named(&endpoint.service.as_ref()?.service)
    }

    /// The granted block of `network` that contains `address`.
    pub fn block_of(&self, network: NetworkId, address: IpAddr) -> Option<&Block> {
        self.grants.get(&network)?.block_of(address)
    }

    /// The largest ranges of `subnet` that no node was granted, as pairs of first and last address.
    fn free_ranges(&self, network: &Network, subnet: &Subnet) -> Vec<(IpAddr, IpAddr)> {
        let none = Grants::default();
        self.grants.get(&network.id).unwrap_or(&none).free_ranges(subnet, &self.reserved_in(network.id))
    }

    /// Whether the subnet of `address` has fewer ungranted addresses than the cluster has nodes. Nodes then give unused
    /// addresses back.
    pub fn is_short_of_addresses(&self, network: NetworkId, address: IpAddr) -> bool {
        let subnet = self.networks.get(&network).and_then(|network| network.subnet_of(address));
        let ungranted =
            subnet.zip(self.grants.get(&network)).map(|(subnet, grants)| grants.count_ungranted(subnet));
        ungranted.is_some_and(|ungranted| ungranted < self.nodes.len() as u128)
    }

    /// The number of addresses that nodes hold for endpoints in a subnet, if no other one is left.
    pub fn granted_if_exhausted(&self, network: &Network, subnet: &Subnet) -> Option<usize> {
        let blocks = &self.grants.get(&network.id)?.blocks;
        let granted = blocks.iter().flat_map(Block::addresses).filter(|address| subnet.is_endpoint(*address));
        self.free_ranges(network, subnet).is_empty().then(|| granted.count())
    }

    /// The host name of a node, or its short id if it is not a member.
    pub fn hostname(&self, node: NodeId) -> String {
        self.nodes.get(&node).map_or_else(|| node.short(), |node| node.hostname.clone())
    }

    /// A name that no other node has: the host name, and the start of the id if two nodes have that host name.
    pub fn unique_name(&self, node: NodeId) -> String {
        let name = self.hostname(node);
        let is_shared = self.nodes.values().any(|other| other.id != node && other.hostname == name);
        if is_shared { format!("{name} ({})", node.short()) } else { name }
    }

    /// Checks that an endpoint of `node` can have `address` in `subnet`: `node` was granted the address, or can be.
    ///
    /// # Errors
    /// - [`IntentError::NotForEndpoints`] if no endpoint can have the address.
    /// - [`IntentError::AddressGranted`] if it is in another node's block.
    /// - [`ServiceError::AddressIsVip`] if it is a service's virtual address.
    pub fn check_address(
        &self,
        network: &Network,
        subnet: &Subnet,
        address: IpAddr,
        node: NodeId,
    ) -> Result<(), IntentError> {
        if !subnet.is_endpoint(address) {
            let network = network.name.clone();
            return Err(IntentError::NotForEndpoints { address, subnet: *subnet, network });
        }
        self.check_not_shared(network, address)?;
        if let Some(service) = self.service_with_vip(network.id, address) {
            let network = network.name.clone();
            let service = service.name.clone();
            return Err(ServiceError::AddressIsVip { address, network, service }.into());
        }
        match self.block_of(network.id, address) {
            Some(block) if block.node != node => Err(IntentError::AddressGranted {
                address,
                network: network.name.clone(),
                hostname: self.hostname(block.node),
                is_single: block.count == 1,
                free: self.free_ranges(network, subnet),
            }),
            _ => Ok(()),
        }
    }
}

/// Returns the items that are `named` `reference` or, if no item has that name, those of all `items` whose ids start with it.
fn matching<'a, T>(
    named: impl Iterator<Item = &'a T>,
    items: impl Iterator<Item = &'a T>,
    id: impl Fn(&T) -> String,
    reference: &str,
) -> Vec<&'a T> {
    let by_name: Vec<&T> = named.collect();
    if !by_name.is_empty() {
        return by_name;
    }
    items.filter(|item| !reference.is_empty() && id(item).starts_with(reference)).collect()
}

#[cfg(test)]
mod tests;
