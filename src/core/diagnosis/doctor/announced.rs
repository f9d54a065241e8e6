//! Faults of endpoints that a node finds in what all nodes announce. Their own nodes may not know of them, or may not tell.

use std::collections::BTreeSet;

use overlay_api::model::{ContainerInfo, Endpoint, NodeId};
use overlay_api::{Finding, OmittedLabels, Place, RefusedEndpoints, SharedName};

use super::kinds::FindingKind;
use super::split_data;
use super::text::list;
use crate::cluster::facts::{UngrantedEndpoints, View};
use crate::cluster::intent::{Claim, Intent};
use crate::containers::names;

/// The faults of the announced endpoints. The findings and the fields of `status` are both made of them.
#[derive(Debug, Clone, Default)]
pub struct AnnouncedFaults {
    /// The nodes that announce endpoints with claims that they were not granted.
    pub refused: Vec<RefusedEndpoints>,
    /// The names that two nodes have given away at the same moment.
    pub shared_names: Vec<SharedName>,
    /// The endpoints whose containers have too many labels.
    pub omitted_labels: Vec<OmittedLabels>,
    /// The services that keep separate data on several hosts. `status` has no other field for them.
    pub split_data: Vec<Finding>,
}

impl AnnouncedFaults {
    /// Finds the faults. `endpoints` are those of all nodes, and `ungranted` those that `view` leaves out.
    pub fn find<'a>(
        intent: &Intent,
        view: &View,
        endpoints: impl Iterator<Item = (NodeId, &'a Endpoint)>,
        ungranted: &[(NodeId, UngrantedEndpoints)],
    ) -> Self {
        let shared = |shared: names::SharedName| {
            let network = &intent.networks.get(&shared.network)?.name;
            let hostnames = shared.nodes.into_iter().map(|node| intent.hostname(node)).collect();
            Some(SharedName { name: format!("{network}/{}", shared.name), hostnames })
        };
        let omitted = |(node, endpoint): (NodeId, &Endpoint)| {
            let bytes = endpoint.container_info.as_ref()?.omitted_label_bytes?;
            let endpoint = format!("{}/{}", intent.networks.get(&endpoint.network)?.name, endpoint.name);
            Some(OmittedLabels { endpoint, hostname: intent.hostname(node), bytes })
        };
        let endpoints: Vec<_> = endpoints.collect();
        Self {
            split_data: split_data::findings(intent, &endpoints),
            refused: ungranted.iter().filter_map(|(node, it)| refused(intent, view, *node, it)).collect(),
            shared_names: names::shared_names(endpoints.into_iter()).into_iter().filter_map(shared).collect(),
            omitted_labels: view.endpoints().filter_map(omitted).collect(),
        }
    }

    /// One finding for each fault, so that each of them is named, however many there are.
    pub(super) fn findings(&self) -> impl Iterator<Item = Finding> {
        let of_endpoints = self.refused.iter().map(ungranted).chain(self.shared_names.iter().map(shared));
        of_endpoints.chain(self.omitted_labels.iter().map(too_large)).chain(self.split_data.iter().cloned())
    }
}

fn refused(
    intent: &Intent,
    view: &View,
    node: NodeId,
    UngrantedEndpoints { endpoint, claim, endpoints }: &UngrantedEndpoints,
) -> Option<RefusedEndpoints> {
    // An endpoint whose network was removed is about to be detached.
    let network = intent.networks.get(&endpoint.network)?;
    let mut others = view.endpoints().filter(|(owner, _)| *owner != node);
    let holder = others.find(|(_, other)| claim.is_made_by(network.id, other));
    let granted_to = |address| Some(intent.hostname(intent.block_of(network.id, address)?.node));
    Some(RefusedEndpoints {
        hostname: intent.hostname(node),
        endpoints: *endpoints,
        endpoint: format!("{}/{}", network.name, endpoint.name),
        claim: claim.to_string(),
        holder: match (holder, claim) {
            (Some((owner, other)), _) => {
                Some(format!("{}/{} on {}", network.name, other.name, intent.hostname(owner)))
            }
            (None, Claim::Address(address)) => granted_to(*address),
            (None, Claim::Mac(mac)) => granted_to(mac.link_local().into()),
            (None, Claim::Id(_)) => None,
        },
    })
}

fn ungranted(
    RefusedEndpoints { hostname, endpoints, endpoint, claim, holder }: &RefusedEndpoints,
) -> Finding {
    let owner = holder.as_deref().unwrap_or("nobody yet");
    let more = (*endpoints > 1).then(|| format!("{hostname} has {endpoints} such endpoints"));
    Finding {
        summary: format!("{hostname} announces an endpoint whose address was not granted to it: {endpoint}"),
        evidence: [format!("{endpoint} uses {claim}, which belongs to {owner}")].into_iter().chain(more).collect(),
        affected: "this node exchanges no packets with such endpoints".to_owned(),
        hint: "if this node follows a manager, attach the endpoint again; if you do not trust its node, run `overlayctl node rm --force NODE`"
            .to_owned(),
        ..at(FindingKind::EndpointUngranted, endpoint, [hostname])
    }
}

fn shared(SharedName { name, hostnames }: &SharedName) -> Finding {
    Finding {
        summary: format!("Several endpoints have the name {name}"),
        evidence: vec![format!("they are on {}", list(hostnames))],
        affected: "the name leads to all of them".to_owned(),
        hint: "detach all but one, or give them other names; endpoints that shall share a name need it as an alias only"
            .to_owned(),
        ..at(FindingKind::NameShared, name, hostnames)
    }
}

fn too_large(OmittedLabels { endpoint, hostname, bytes }: &OmittedLabels) -> Finding {
    Finding {
        summary: format!("On {hostname}, the labels of a container are too large: {endpoint}"),
        evidence: vec![format!("they have {bytes} bytes")],
        affected: "proxies do not get that container".to_owned(),
        hint: format!(
            "shorten the labels to {} bytes for each container, and {} for all containers of a node",
            ContainerInfo::MAX_LABEL_BYTES,
            ContainerInfo::MAX_LABEL_BYTES_PER_NODE
        ),
        ..at(FindingKind::LabelsTooLarge, endpoint, [hostname])
    }
}

/// A finding without texts about the endpoint `NETWORK/NAME` on these hosts.
fn at<'a>(kind: FindingKind, endpoint: &str, hostnames: impl IntoIterator<Item = &'a String>) -> Finding {
    let (network, name) = endpoint.split_once('/').unwrap_or_default();
    kind.finding(Place {
        nodes: BTreeSet::from_iter(hostnames).into_iter().cloned().collect(),
        network: Some(network.to_owned()),
        service: None,
        endpoints: vec![name.to_owned()],
    })
}
