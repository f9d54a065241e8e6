//! Makes symptoms of the broadcasts and multicasts that a node does not deliver.

use std::collections::BTreeSet;

use overlay_api::model::EndpointId;

use super::kinds::FindingKind;
use super::symptoms::symptom;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::datapath::reconcile::groups::MAX_RECEIVERS;
use crate::multicast::MAX_GROUPS;

/// Returns the symptoms of undelivered multicast. `drops` are the lasting drop reasons of endpoints, and `crowded` the endpoints
/// that have joined too many groups.
pub fn multicast_symptoms(
    intent: &Intent,
    attachments: &SharedMap<EndpointId, Attachment>,
    drops: &[(EndpointId, &str)],
    crowded: &BTreeSet<EndpointId>,
) -> Vec<Symptom> {
    let of_endpoint = |(id, reason): (EndpointId, Option<&str>)| {
        let endpoint = &attachments.get(&id).filter(|it| !it.endpoint.is_of_host())?.endpoint;
        let network = intent.networks.get(&endpoint.network)?;
        let has_multicast = network.multicast.is_some();
        let (kind, text, affected, hint) = match (reason, has_multicast) {
            (Some("broadcast" | "multicast"), false) => (
                FindingKind::MulticastOff,
                "a container keeps sending broadcasts or multicasts, which its network does not carry".to_owned(),
                "programs that find each other in that way, such as by mDNS, SSDP or VRRP",
                format!("run `overlayctl network update {} --multicast` on a manager, or turn that off in the program", network.name),
            ),
            (Some("multicast_rate"), true) => (
                FindingKind::MulticastLimit,
                "broadcasts or multicasts from or to a container need more copies than the node allows one sender".to_owned(),
                "the receivers of that sender lose packets",
                "let the program send less, or raise the setting multicast_rate on this node".to_owned(),
            ),
            (Some("too_many_receivers"), true) => (
                FindingKind::MulticastLimit,
                format!("a group has more than {MAX_RECEIVERS} receivers on one node, or more than {MAX_RECEIVERS} nodes"),
                "the further receivers get none of its packets",
                "split the network".to_owned(),
            ),
            (None, true) => (
                FindingKind::MulticastLimit,
                format!("a container has joined more than {MAX_GROUPS} multicast groups"),
                "it gets no packets of the further groups",
                "let the program use fewer groups".to_owned(),
            ),
            _ => return None,
        };
        Some(Symptom {
            network: Some(network.name.to_string()),
            endpoints: vec![endpoint.name.to_string()],
            evidence: Vec::from_iter(
                reason.map(|reason| format!("{}: packets are dropped as {reason}", endpoint.name)),
            ),
            ..symptom(kind, [&text, affected, &hint])
        })
    };
    let all =
        drops.iter().map(|(id, reason)| (*id, Some(*reason))).chain(crowded.iter().map(|id| (*id, None)));
    all.filter_map(of_endpoint).collect()
}
