//! Looks whether the containers that share an address use VRRP, and how.

use overlay_core::cluster::facts::Symptom;
use overlay_core::cluster::model::Attachment;
use overlay_core::diagnosis::events::Roster;
use overlay_core::diagnosis::vrrp::{self, PROTOCOL, Router};
use overlayd_kernel::{backend_sockets, groups, netns};

use crate::node::state::AgentState;

/// The symptoms of this node's containers whose advertisements a policy denies.
pub(super) async fn observe(state: &AgentState) -> Vec<Symptom> {
    let Some(member) = &state.member else { return Vec::new() };
    let intent = member.intent();
    let mut routers = Vec::new();
    for attachment in state.attachments.values() {
        if !intent.policies.is_empty() && vrrp::sharing_service(&attachment.endpoint, &intent).is_some() {
            routers.extend(router(attachment).await.map(|router| (&attachment.endpoint, router)));
        }
    }
    if routers.is_empty() {
        return Vec::new();
    }
    let snapshot = member.snapshot();
    let roster = Roster::new(member.node, &intent, &snapshot.view, &state.attachments);
    routers.iter().filter_map(|(endpoint, router)| vrrp::symptom(&roster, endpoint, router)).collect()
}

async fn router(attachment: &Attachment) -> Option<Router> {
    let mac = attachment.endpoint.mac;
    let look = move || {
        let [has_ipv4, has_ipv6] = backend_sockets::has_raw_sockets(PROTOCOL)?;
        Ok(Router { has_ipv4, has_ipv6, groups: groups::joined(mac)? })
    };
    netns::run_in(&attachment.netns, look).await.ok().filter(|it| it.has_ipv4 || it.has_ipv6)
}
