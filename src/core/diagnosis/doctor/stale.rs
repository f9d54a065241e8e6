//! Makes symptoms of what a node gives away because it, or another one, has missed a change.

use overlay_api::model::EndpointId;

use super::kinds::FindingKind;
use super::symptoms::{shown_by, symptom};
use super::text::list;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::containers::quarantine::{Quarantine, Reuse};
use crate::policies::Lag;

/// The symptom of a node that has missed a change of the policies.
pub(super) fn outdated_policies(lag: Option<&Lag>) -> Option<Symptom> {
    let texts = [
        "the policies are behind those of other nodes",
        "the containers there keep their former rules, and stay open if they had none",
        "start a manager, and let the node reach it; `overlayctl status` there shows why it follows none",
    ];
    shown_by(lag.map(|lag| lag.evidence.clone()), symptom(FindingKind::PoliciesOutdated, texts))
}

/// The symptoms of this node's containers that other nodes may take for the former users of their addresses.
pub fn reuse_symptoms(
    quarantine: &Quarantine,
    intent: &Intent,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> Vec<Symptom> {
    let texts = [
        "a container has an address under which another node may still know a former container",
        "the policies on that node may give the container the rights of the former one",
        "start the agent of that node, and let gossip reach it; if the node is lost for good, run `overlayctl node rm --force NODE`",
    ];
    let of_reuse = |Reuse { address: (network, address), endpoint, former, nodes }: Reuse<'_>| {
        let name = attachments.get(&endpoint)?.endpoint.name.to_string();
        let hostnames = list(&Vec::from_iter(nodes.iter().map(|node| intent.unique_name(*node))));
        Some(Symptom {
            network: Some(intent.networks.get(&network)?.name.to_string()),
            evidence: vec![format!(
                "{name} has {address}, which {hostnames} may still take for {}",
                former.workload()
            )],
            endpoints: vec![name],
            ..symptom(FindingKind::AddressReused, texts)
        })
    };
    quarantine.reuses().filter_map(of_reuse).collect()
}
