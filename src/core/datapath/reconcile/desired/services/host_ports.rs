//! Ports of this host that lead to one endpoint. For the data path, such an endpoint is the only backend of a service that
//! other nodes do not know.

use std::collections::BTreeMap;

use overlay_api::model::{
    EndpointId, Labels, NodeId, Publish, PublishMode, ServiceId, ServiceMembership, ServiceOptions, Weight,
};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;
use crate::services::declared::Members;

/// Returns the cluster's state and the attachments with these services, if there are any. A port that a service of the
/// cluster publishes belongs to that service.
pub(super) fn added(
    me: NodeId,
    intent: &Intent,
    view: &View,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> Option<(Intent, SharedMap<EndpointId, Attachment>)> {
    if attachments.values().all(|attachment| attachment.ports.is_empty()) {
        return None;
    }
    let members = Members::of(intent, view.backends_with(me, attachments));
    let published = intent.services.values().flat_map(|service| members.open_ports(service));
    let published: Vec<Publish> = published.filter(|port| port.mode() == PublishMode::Ingress).collect();
    let mut all = intent.clone();
    let mut attachments = attachments.clone();
    for Attachment { endpoint, ports, .. } in attachments.values_mut() {
        let is_free = |port: &&Publish| published.iter().all(|other| other.shared_port(port).is_none());
        let publish: Vec<Publish> = ports.iter().filter(is_free).copied().collect();
        let id = ServiceId::from_bytes(*endpoint.id.as_bytes());
        let Ok(name) = id.to_string().parse() else { continue };
        if publish.is_empty() {
            continue;
        }
        let service = Service {
            id,
            name,
            networks: vec![endpoint.network],
            publish,
            options: ServiceOptions::default(),
            vips: Vec::new(),
            drained: BTreeMap::new(),
            labels: Labels::new(),
            awaited: None,
            takes_aliases: false,
        };
        // Like Docker's, these ports are open whatever the container does.
        endpoint.service = Some(ServiceMembership::new(service.name.clone(), Weight::default()));
        all.services.insert(id, service);
    }
    Some((all, attachments))
}
