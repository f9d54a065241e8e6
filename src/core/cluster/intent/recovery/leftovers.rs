//! What a node keeps for its endpoints when a new epoch lacks it. The node may have been down during the recovery, or its
//! word may have lost against that of others. Nobody has asked to remove these things, so its endpoints keep running.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::model::{Endpoint, Labels, Name, NetworkId, NodeId, ServiceId, Vni};
use serde::{Deserialize, Serialize};

use super::Restrictions;
use super::narrowing::FormerRestrictions;
use crate::cluster::intent::{
    Command, CreateNetwork, Grants, Intent, NodeChange, NodeSetting, Revision, services, user_labels,
};
use crate::cluster::model::{Network, Node, Service};

/// For this long, in seconds, a node still accepts addresses that other nodes had in the previous epoch. Their nodes ask
/// for them again as soon as they follow the new one.
const GRANTS_GRACE_PERIOD: u64 = 60 * 60;

/// Networks, services and grants of an earlier epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Leftovers {
    /// The revision that they come from.
    pub revision: Revision,
    networks: Vec<Network>,
    services: Vec<Service>,
    grants: BTreeMap<NetworkId, Grants>,
    /// The users' labels of this node, if the new epoch has other ones.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<NodeId, Labels>,
    /// The restrictions that the new epoch lacks. The manager names those that it cannot bring back.
    #[serde(default, skip_serializing_if = "Restrictions::is_empty")]
    pub restrictions: Restrictions,
    /// The content of the node's restrictions, while the new epoch lacks any of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former: Option<FormerRestrictions>,
    /// When the node changed the epoch, in seconds since the Unix epoch.
    since: u64,
}

impl Leftovers {
    /// Everything in the last intent of an epoch. Call [`Leftovers::prune`] next.
    pub fn of(intent: &Intent, now: u64) -> Self {
        Self {
            revision: Revision::of(intent),
            networks: intent.networks.values().cloned().collect(),
            services: intent.services.values().cloned().collect(),
            grants: intent.grants.iter().map(|(id, grants)| (*id, grants.clone())).collect(),
            labels: intent.nodes.values().map(|node| (node.id, user_labels(node))).collect(),
            restrictions: Restrictions::of(intent),
            former: Some(FormerRestrictions::of(intent)),
            since: now,
        }
    }

    /// Whether nothing is left.
    pub fn is_empty(&self) -> bool {
        self.networks.is_empty()
            && self.services.is_empty()
            && self.grants.is_empty()
            && self.labels.is_empty()
            && self.restrictions.is_empty()
    }

    /// Drops the services that a user has removed in the new epoch.
    pub fn give_up(&mut self, removed: &[ServiceId]) {
        self.services.retain(|service| !removed.contains(&service.id));
    }

    /// Drops for good what the managers' `intent` has, and what the `endpoints` of the node `me` do not need.
    pub fn prune(&mut self, me: NodeId, intent: &Intent, endpoints: &[Endpoint], now: u64) {
        let used: BTreeSet<NetworkId> = endpoints.iter().map(|endpoint| endpoint.network).collect();
        self.networks.retain(|it| used.contains(&it.id) && !intent.networks.contains_key(&it.id));
        let kept: BTreeSet<NetworkId> = self.networks.iter().map(|network| network.id).collect();
        self.services.retain(|service| {
            let is_same =
                |other: &Service| other.id == service.id || other.name.eq_ignore_case(&service.name);
            // Labels make their service again by themselves.
            let has_backend = !service.follows_labels() && endpoints.iter().any(|it| service.is_backend(it));
            !intent.services.values().any(is_same)
                && (has_backend || service.networks.iter().any(|network| kept.contains(network)))
        });
        let is_recent = now.abs_diff(self.since) < GRANTS_GRACE_PERIOD;
        match is_recent {
            true => self.restrictions.keep_missing_in(intent),
            false => self.restrictions = Restrictions::default(),
        }
        self.former.take_if(|_| self.restrictions.is_empty());
        let own = intent.nodes.get(&me).filter(|own| is_recent && !own.is_unknown()).map(user_labels);
        self.labels.retain(|node, labels| *node == me && own.as_ref().is_some_and(|own| own != labels));
        self.grants.retain(|network, grants| {
            if !kept.contains(network) {
                let vips = intent.reserved_in(*network);
                let is_taken =
                    |address| intent.block_of(*network, address).is_some() || vips.contains(&address);
                let of_others = grants.blocks.iter().filter(|block| {
                    is_recent
                        && used.contains(network)
                        && block.node != me
                        && intent.nodes.contains_key(&block.node)
                });
                grants.blocks = of_others.flat_map(|block| block.unused_parts(is_taken)).collect();
            }
            !grants.blocks.is_empty()
        });
    }

    /// The intent by which the node works: that of the managers, and these leftovers. A leftover gives up a name, a VNI
    /// or ports that the managers have given away.
    pub fn add_to(&self, managers: &Intent) -> Intent {
        let mut intent = managers.clone();
        for mut network in self.networks.iter().cloned() {
            if intent.network_named(&network.name).is_some() {
                network.name = Name::fit(&format!("{} {}", network.name, network.id));
            }
            // All nodes that keep the network choose the same VNI, far from those of new networks.
            let [one, two, ..] = *network.id.as_bytes();
            let spare = (1..=Vni::MAX - u32::from(u16::from_be_bytes([one, two]))).rev();
            let mut vnis = std::iter::once(network.vni).chain(spare.filter_map(|it| Vni::new(it).ok()));
            if let Some(vni) = vnis.find(|vni| intent.networks.values().all(|other| other.vni != *vni)) {
                intent.networks.insert(network.id, Network { vni, ..network });
            }
        }
        for (network, grants) in &self.grants {
            if intent.networks.contains_key(network) {
                let all = intent.grants.entry(*network).or_default();
                for block in &grants.blocks {
                    all.put_back(*block);
                }
            }
        }
        for mut service in self.services.iter().cloned() {
            service.networks.retain(|network| intent.networks.contains_key(network));
            let unpublished = Service { publish: Vec::new(), ..service.clone() };
            drop(
                services::put_back(&mut intent, service)
                    .or_else(|_| services::put_back(&mut intent, unpublished)),
            );
        }
        intent.version = managers.version;
        intent
    }

    /// The commands that make the networks and services again. In this order, they get the same VNIs and virtual addresses
    /// as before, unless others were made or removed in between.
    pub fn commands(&self) -> Vec<Command> {
        let mut networks = self.networks.clone();
        let mut services = self.services.clone();
        networks.sort_by_key(|network| network.vni);
        services.sort_by(|one, other| other.vips.cmp(&one.vips));
        let networks = networks.into_iter().map(|network| {
            let labels = network.shown_labels();
            let Network { id, name, subnets, options, .. } = network;
            let (subnets, gateways) = subnets.iter().map(|subnet| (subnet.net, subnet.gateway)).unzip();
            Command::CreateNetwork(CreateNetwork { id, name, subnets, gateways, options, labels })
        });
        let services = services.into_iter().map(|service| Command::CreateService(service.into()));
        networks.chain(services).collect()
    }

    /// The command that makes `node` unknown, if these are its leftovers and it has had other labels than it has now.
    pub fn doubt(&self, node: &Node) -> Option<Command> {
        self.labels.get(&node.id).filter(|labels| **labels != user_labels(node))?;
        let settings = vec![NodeSetting::Unknown(Some(super::labels::UNCONFIRMED_LABELS.to_owned()))];
        let change = NodeChange { settings, ..NodeChange::default() };
        Some(Command::UpdateNode { node: node.id, change, at: 0 })
    }

    /// The networks and services, as texts for users.
    pub fn describe(&self) -> Vec<String> {
        let networks = self.networks.iter().map(|network| {
            format!(
                "the network {}: the managers do not have it; this node keeps it until its endpoints have moved to \
                 another one",
                network.name
            )
        });
        let services = self.services.iter().map(|service| {
            format!(
                "the service {}: the managers do not have it; this node keeps it for its endpoints until you create it \
                 again",
                service.name
            )
        });
        networks.chain(services).collect()
    }
}
