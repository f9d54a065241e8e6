//! What restricts each of this node's containers, and which devices it has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use overlay_api::model::{Bandwidth, Direction, Name, NetworkId, PolicyMode};

use super::PolicyHost;
use super::security_identities::SecurityIdentityClaim;
use crate::addresses::EgressIpId;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsRef, Traffic};
use crate::datapath::reconcile::desired::Host;
use crate::datapath::reconcile::links::BridgePort;
use crate::policies::{Identity, Selection};

/// The order of the directions in a guard, and in all pairs of this module.
pub(super) const DIRECTIONS: [Direction; 2] = [Direction::Out, Direction::In];

/// The names of the policies whose rules count for a container, and its project if the rules depend on that.
pub(super) type InForce = ([Vec<Name>; 2], Option<String>);

/// A container with guarded devices.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardedContainer {
    /// Its network namespace.
    pub netns: NetnsRef,
    /// Who it is.
    pub identity: Identity,
    /// Its endpoints, by the indexes of their host devices.
    pub endpoints: BTreeMap<u32, Attachment>,
    /// Its other veth pairs.
    pub bridges: Vec<BridgePort>,
}

/// What was computed for the endpoints in one network namespace.
#[derive(Debug)]
pub(super) struct Container {
    guarded: Option<(Arc<GuardedContainer>, Restrictions)>,
    /// The host device of each endpoint that needs a guard, with the endpoint's index among all of them.
    devices: Vec<(String, usize)>,
    /// The security identities of its addresses, once they are in the table.
    pub(super) security_identities: Option<Vec<SecurityIdentityClaim>>,
}

/// What a container gets a guard for.
#[derive(Debug)]
pub(super) struct Restrictions {
    pub(super) in_force: InForce,
    pub(super) modes: [Option<PolicyMode>; 2],
    pub(super) is_watched: bool,
    pub(super) rates: [u64; 2],
    pub(super) egress_ip: Option<EgressIpId>,
}

impl Container {
    /// The container with `all` these endpoints. It has no devices before [`Container::find_devices`].
    pub(super) fn of(host: &Host<'_>, all: &[&Attachment], intent: &Intent) -> Self {
        // The placeholder of a held endpoint has a security identity, but nothing to guard.
        let indexes =
            (0..all.len()).filter(|at| !all[*at].netns.is_reservation() && !all[*at].endpoint.is_of_host());
        let devices = Vec::from_iter(indexes.map(|at| (all[at].host_ifname(&host.config.veth_prefix), at)));
        let own = Vec::from_iter(devices.iter().map(|(_, at)| all[*at]));
        let endpoints = Vec::from_iter(own.iter().map(|it| &it.endpoint));
        let identity = Identity::of(endpoints.iter().copied(), intent);
        let selection = Selection::of(&identity, intent);
        let restrictions = Restrictions {
            in_force: (
                DIRECTIONS.map(|way| selection.in_force(way).map(|policy| policy.name.clone()).collect()),
                selection.project.clone(),
            ),
            modes: DIRECTIONS.map(|way| selection.mode(way)),
            is_watched: selection.is_watched(),
            rates: limits(&own, intent),
            egress_ip: EgressIpId::of_container(&endpoints, intent),
        };
        let needs_guard =
            restrictions.is_watched || restrictions.rates != [0; 2] || restrictions.egress_ip.is_some();
        let guarded = own.first().filter(|_| needs_guard).map(|first| {
            (
                Arc::new(GuardedContainer {
                    netns: first.netns.clone(),
                    identity,
                    endpoints: BTreeMap::new(),
                    bridges: Vec::new(),
                }),
                restrictions,
            )
        });
        Self { guarded, devices, security_identities: None }
    }

    /// The container, if it needs a guard.
    pub(super) fn guarded(&self) -> Option<(&Arc<GuardedContainer>, &Restrictions)> {
        self.guarded.as_ref().map(|(container, restrictions)| (container, restrictions))
    }

    /// Follows the host's devices. `all` are the endpoints that the container was made of.
    pub(super) fn find_devices(&mut self, all: &[Attachment], found: &PolicyHost<'_>) {
        let Some((guarded, _)) = &mut self.guarded else { return };
        let with_index = |(name, at): &(String, usize)| Some((*found.ifindexes.get(name)?, &all[*at]));
        let endpoints = BTreeMap::from_iter(self.devices.iter().filter_map(with_index));
        let bridges = BTreeSet::from_iter(endpoints.keys().copied().flat_map(found.bridges_beside));
        let known = guarded.endpoints.iter().map(|(device, it)| (*device, it.endpoint.id));
        if known.ne(endpoints.iter().map(|(device, it)| (*device, it.endpoint.id)))
            || guarded.bridges.iter().ne(&bridges)
        {
            let guarded = Arc::make_mut(guarded);
            guarded.endpoints = endpoints.into_iter().map(|(device, it)| (device, it.clone())).collect();
            guarded.bridges = bridges.into_iter().collect();
        }
    }
}

/// Counts the guarded containers by what the tables of all depend on.
#[derive(Debug, Default)]
pub(super) struct ContainerCounts {
    /// Containers with the same policies in force have the same rules, so one stands for all of them.
    pub(super) kinds: BTreeMap<InForce, (Identity, isize)>,
    /// The endpoints of restricted containers in each network.
    pub(super) networks: BTreeMap<NetworkId, isize>,
}

impl ContainerCounts {
    pub(super) fn add(&mut self, container: &Container, count: isize) {
        let Some((guarded, Restrictions { in_force, modes, .. })) = container.guarded() else { return };
        self.kinds.entry(in_force.clone()).or_insert_with(|| (guarded.identity.clone(), 0)).1 += count;
        for attachment in guarded.endpoints.values().filter(|_| *modes != [None; 2]) {
            *self.networks.entry(attachment.endpoint.network).or_default() += count;
        }
    }
}

impl GuardedContainer {
    /// The indexes of its guarded devices.
    pub fn devices(&self) -> impl Iterator<Item = u32> {
        self.endpoints.keys().copied().chain(self.bridges.iter().map(|port| port.ifindex))
    }

    /// The number by which the data path knows the container: the inode of its network namespace.
    pub const fn id(&self) -> u32 {
        container_id(&self.netns)
    }
}

/// The number under which the data path knows the container with this network namespace. The inodes of namespaces have 32 bits.
pub const fn container_id(netns: &NetnsRef) -> u32 {
    netns.id.ino as u32
}

/// The lowest limits among those of a container's endpoints and of their services.
pub(super) fn limits(container: &[&Attachment], intent: &Intent) -> [u64; 2] {
    let services =
        container.iter().filter_map(|it| intent.service_named(&it.endpoint.service.as_ref()?.service));
    DIRECTIONS.map(|direction| {
        let own = container.iter().map(|it| Traffic(&it.endpoint).bandwidth(direction));
        let of_services = services.clone().map(|service| match direction {
            Direction::In => service.options.bandwidth_in.0,
            Direction::Out => service.options.bandwidth_out.0,
        });
        own.chain(of_services).flatten().min().map_or(0, Bandwidth::bits)
    })
}
