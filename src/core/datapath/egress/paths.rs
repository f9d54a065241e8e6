//! The way of each endpoint to the outside, and its changes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::{Endpoint, EndpointId, NodeId};

use crate::addresses::{EgressIpId, wanted_egress_ip};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, NetnsId};
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::floating::EgressIpEntry;

/// The ways of this node's endpoints, as of the last update.
#[derive(Debug, Default)]
pub struct EgressPaths {
    paths: BTreeMap<EndpointId, Path>,
    /// The latest [`Path::egress_ip`] that each endpoint has had.
    egress_ips: BTreeMap<EndpointId, EgressIpEntry>,
}

/// What a change means for the connections of one endpoint. An address of the endpoint stands for the connections from it.
#[derive(Debug, PartialEq, Eq)]
pub struct PathChange<'a> {
    /// The endpoint.
    pub attachment: &'a Attachment,
    /// Partners see another source than before, so these connections cannot go on.
    pub ended: Vec<IpAddr>,
    /// These can go on, but the holder may not know them.
    pub moved: Vec<IpAddr>,
    /// Whether the address is known to have moved. It is not when an agent starts, or when a silent holder answers again.
    pub is_certain: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Path {
    /// The egress IP of each family; `None` if the endpoint leaves from its host's address.
    sources: Option<BTreeSet<IpAddr>>,
    /// The egress IP, while its holder answers. One that comes back may have rebooted, and so has lost the connections too.
    egress_ip: Option<EgressIpEntry>,
}

impl EgressPaths {
    /// Returns what has changed since the last call. An endpoint with an egress IP counts as moved when it is first seen, because the
    /// address may have moved while no agent ran.
    pub fn update<'a>(
        &mut self,
        attachments: &'a SharedMap<EndpointId, Attachment>,
        intent: &Intent,
        egress_ips: &BTreeMap<EgressIpId, EgressIpEntry>,
        (me, view): (NodeId, &View),
    ) -> Vec<PathChange<'a>> {
        let answers = |node| node == me || view.node(node).is_some() && view.presence(node).answers();
        let mut egress_ips = egress_ips.clone();
        egress_ips.retain(|_, egress_ip| {
            intent.nodes.values().any(|it| it.addr == egress_ip.holder && answers(it.id))
        });
        let mut changes = Vec::new();
        for container in containers(attachments) {
            let endpoints = Vec::from_iter(container.iter().map(|it| &it.endpoint));
            if let Some(path) = Path::of(&endpoints, intent, &egress_ips) {
                changes.extend(container.into_iter().filter_map(|attachment| self.set(attachment, &path)));
            }
        }
        changes
    }

    /// Forgets these endpoints or any, unless they are among the `attachments`.
    pub fn forget_gone(
        &mut self,
        only: Option<&BTreeSet<EndpointId>>,
        attachments: &SharedMap<EndpointId, Attachment>,
    ) {
        let ids = only.cloned().unwrap_or_else(|| self.paths.keys().copied().collect());
        for id in ids.iter().filter(|id| !attachments.contains_key(id)) {
            self.paths.remove(id);
            self.egress_ips.remove(id);
        }
    }

    fn set<'a>(&mut self, attachment: &'a Attachment, path: &Path) -> Option<PathChange<'a>> {
        let id = attachment.endpoint.id;
        let is_certain = path
            .egress_ip
            .is_some_and(|egress_ip| self.egress_ips.insert(id, egress_ip).is_some_and(|it| it != egress_ip));
        let before = self.paths.insert(id, path.clone());
        let before = before.unwrap_or_else(|| Path { egress_ip: None, ..path.clone() });
        if before == *path {
            return None;
        }
        let (mut moved, ended): (Vec<_>, _) =
            attachment.endpoint.addresses().partition(|own| before.source(*own) == path.source(*own));
        moved.retain(|_| path.egress_ip.is_some());
        Some(PathChange { attachment, ended, moved, is_certain })
    }
}

impl Path {
    /// `None` while Docker has not told the container's labels.
    fn of(
        endpoints: &[&Endpoint],
        intent: &Intent,
        egress_ips: &BTreeMap<EgressIpId, EgressIpEntry>,
    ) -> Option<Self> {
        let Some(id) = EgressIpId::of_container(endpoints, intent) else {
            return Some(Self { sources: None, egress_ip: None });
        };
        let address = intent.egress_address(&wanted_egress_ip(endpoints, intent)?);
        let sources = address.map(|it| it.ips.clone()).unwrap_or_default();
        Some(Self { sources: Some(sources), egress_ip: egress_ips.get(&id).copied() })
    }

    /// [`Path::sources`] for the family of one address.
    fn source(&self, own: IpAddr) -> Option<Option<&IpAddr>> {
        Some(self.sources.as_ref()?.iter().find(|ip| ip.is_ipv4() == own.is_ipv4()))
    }
}

fn containers(attachments: &SharedMap<EndpointId, Attachment>) -> impl Iterator<Item = Vec<&Attachment>> {
    let mut by_netns = BTreeMap::<NetnsId, Vec<_>>::new();
    for attachment in attachments.values().filter(|it| !it.endpoint.is_of_host()) {
        by_netns.entry(attachment.netns.id).or_default().push(attachment);
    }
    by_netns.into_values()
}
