//! What the operator has asked for.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::bans::Ban;
use super::names::{
    Availability, Constraint, ContainerId, Floating, Host, NetworkName, PolicyName, Protocol, ReturnPath,
    ServiceName, Tier, Zone,
};

/// One version of all that the operator has asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Config {
    pub(crate) members: BTreeMap<Host, Member>,
    /// The networks, each with its constraint.
    pub(crate) networks: BTreeMap<NetworkName, Option<Constraint>>,
    pub(crate) services: BTreeMap<ServiceName, Service>,
    pub(crate) policies: BTreeMap<PolicyName, Policy>,
    pub(crate) bans: BTreeSet<Ban>,
    /// The floating IPs, each with its constraint.
    pub(crate) addresses: BTreeMap<Floating, Option<Constraint>>,
    pub(crate) drained: BTreeSet<ContainerId>,
    /// The exposed networks, and whether the partner may enter through that host.
    pub(crate) exposed: BTreeMap<(Host, NetworkName), bool>,
    /// The host to which the router sends a network's packets. The route outlives the exposure.
    pub(crate) routes: BTreeMap<NetworkName, Host>,
    pub(crate) is_encrypted: bool,
}

/// What the operator has said of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Member {
    pub(crate) is_manager: bool,
    pub(crate) is_ephemeral: bool,
    pub(crate) zone: Option<Zone>,
    pub(crate) availability: Availability,
    /// Whether the managers have lost what was said of it. It then meets no constraint.
    pub(crate) is_unknown: bool,
}

impl Member {
    pub(crate) const fn new(is_manager: bool, is_ephemeral: bool) -> Self {
        Self { is_manager, is_ephemeral, zone: None, availability: Availability::Active, is_unknown: false }
    }
}

/// A service and its options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    pub(crate) network: NetworkName,
    pub(crate) publish: Option<PortMode>,
    /// Whether `--allow-from` admits only the partner.
    pub(crate) is_private: bool,
    pub(crate) snat: bool,
    pub(crate) return_path: ReturnPath,
    pub(crate) prefers_local: bool,
    pub(crate) affinity: bool,
    pub(crate) egress: Option<Floating>,
    pub(crate) constraint: Option<Constraint>,
    /// Whether it has limits on its bandwidth, which the probes stay far below.
    #[serde(default)]
    pub(crate) is_limited: bool,
    /// Whether it has a long `--reset-after`. That stays as it was when the service was created.
    #[serde(default)]
    pub(crate) is_patient: bool,
    /// Whether commands set its bandwidth, its egress IP and its virtual addresses by their labels, and not by their flags.
    #[serde(default)]
    pub(crate) by_label: bool,
}

/// Whether all nodes open a published port, or only those with a backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PortMode {
    Ingress,
    Host,
}

/// A policy. A direction without a list of rules stays open.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) selector: Selector,
    pub(crate) inbound: Option<BTreeSet<Rule>>,
    pub(crate) outbound: Option<BTreeSet<Rule>>,
}

/// The containers that a policy or a rule is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Selector {
    All,
    Tier(Tier),
    Service(ServiceName),
    Network(NetworkName),
}

/// The other end of a connection, and the only protocol that the rule allows, if there is one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Rule(pub(crate) Peer, pub(crate) Option<Protocol>);

/// The other end in a rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Peer {
    Containers(Selector),
    /// The partner's addresses.
    Partner,
    Host,
    Outside,
    Any,
}

impl Config {
    /// Whether the host is a member that meets the constraint.
    pub(crate) fn meets(&self, host: Host, constraint: Option<Constraint>) -> bool {
        self.members.get(&host).is_some_and(|member| match constraint {
            None => true,
            Some(_) if member.is_unknown => false,
            Some(Constraint::NotDmz) => member.zone != Some(Zone::Dmz),
            Some(Constraint::InLan) => member.zone == Some(Zone::Lan),
            Some(Constraint::Worker) => !member.is_manager,
        })
    }

    /// Whether the host may have endpoints in the network.
    pub(crate) fn admits(&self, host: Host, network: NetworkName) -> bool {
        self.networks.get(&network).is_some_and(|constraint| self.meets(host, *constraint))
    }

    /// Whether the host is a member with this availability.
    pub(crate) fn is(&self, host: Host, availability: Availability) -> bool {
        self.members.get(&host).is_some_and(|member| member.availability == availability)
    }

    /// Whether the floating IP exists, and the host meets its constraint.
    pub(crate) fn may_hold(&self, host: Host, address: Floating) -> bool {
        self.addresses.get(&address).is_some_and(|constraint| self.meets(host, *constraint))
    }

    /// The hosts that may hold the floating IP, and are not drained.
    pub(crate) fn eligible_holders(&self, address: Floating) -> BTreeSet<Host> {
        let is_eligible = |host: &Host| self.may_hold(*host, address) && !self.is(*host, Availability::Drain);
        Host::ALL.into_iter().filter(is_eligible).collect()
    }

    pub(crate) fn managers(&self) -> Vec<Host> {
        self.members.iter().filter(|(_, member)| member.is_manager).map(|(host, _)| *host).collect()
    }

    pub(crate) fn is_ephemeral(&self, host: Host) -> bool {
        self.members.get(&host).is_some_and(|member| member.is_ephemeral)
    }

    /// Changes what is said of a host, if that is a member.
    pub(crate) fn update_member(&mut self, host: Host, update: impl FnOnce(&mut Member)) {
        self.members.entry(host).and_modify(update);
    }
}
