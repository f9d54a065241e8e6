//! Looks into the network namespaces of this node's endpoints.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use overlay_api::model::HealthState;
use overlay_core::cluster::facts::Report;
use overlay_core::cluster::model::Attachment;
use overlay_core::config::Config;
use overlay_core::diagnosis::doctor::{Depth, EndpointObservation, without_egress_ip};
use overlayd_kernel::netlink::Netlink;
use overlayd_kernel::{netns, ports};
use tokio::time::sleep;

use crate::node::state::{AgentState, MemberHandle};

/// How many namespaces are entered at a time.
const MAX_CONCURRENT: usize = 8;

/// The time for which a change of an interface must last before it counts. A runtime takes a container's interfaces away one by
/// one, and the default route goes with one of them.
const SETTLING_TIME: Duration = Duration::from_secs(1);

/// Observes this node's endpoints. Entering a namespace costs a thread, so a routine enters only the suspect ones.
pub(super) async fn observe(
    config: &Config,
    state: &AgentState,
    before: &Report,
    depth: Depth,
) -> Vec<(Attachment, EndpointObservation)> {
    let missing = state.missing.values().filter(|it| !it.netns.is_reservation());
    let mut observed: Vec<_> = missing
        .map(|it| (it.clone(), EndpointObservation::Missing(netns::display_name(&it.netns.path))))
        .chain(state.local.evicted.iter().map(|it| (it.clone(), EndpointObservation::Evicted)))
        .collect();
    let Some(netlink) = (!state.attachments.is_empty()).then(Netlink::open).and_then(Result::ok) else {
        return observed;
    };
    let named: BTreeSet<&String> = before.symptoms.iter().flat_map(|symptom| &symptom.endpoints).collect();
    let intent = state.member.as_ref().map(MemberHandle::intent).unwrap_or_default();
    let is_suspect = |attachment: &Attachment| {
        let health = attachment.endpoint.service.as_ref().and_then(|membership| membership.health.as_ref());
        health.is_some_and(|health| health.state != HealthState::Healthy || health.describe().is_some())
            || state.local.interfaces.lacks_link(&attachment.host_ifname(&config.veth_prefix))
            || without_egress_ip(&intent, &attachment.endpoint).is_some()
            || named.contains(&attachment.endpoint.name.to_string())
    };
    let chosen = state
        .attachments
        .values()
        .filter(|it| !it.awaits_handover && (depth == Depth::Thorough || is_suspect(it)));
    let mut seen = look_inside_each(config, &netlink, chosen.cloned().collect()).await;
    let changed = seen.extract_if(.., |(it, observation)| observation.needs_repair(&intent, &it.endpoint));
    let changed = Vec::from_iter(changed.map(|(attachment, _)| attachment));
    if !changed.is_empty() {
        sleep(SETTLING_TIME).await;
        seen.extend(look_inside_each(config, &netlink, changed).await);
    }
    observed.extend(seen);
    observed
}

async fn look_inside_each(
    config: &Config,
    netlink: &Netlink,
    attachments: Vec<Attachment>,
) -> Vec<(Attachment, EndpointObservation)> {
    let looks = stream::iter(attachments).map(|it| look_inside(config, netlink, it));
    looks.buffered(MAX_CONCURRENT).collect::<Vec<_>>().await.into_iter().flatten().collect()
}

/// Observes an endpoint's interface and listeners, unless it is just coming or going. What the reconciler cannot make is among its
/// failures.
async fn look_inside(
    config: &Config,
    netlink: &Netlink,
    it: Attachment,
) -> Option<(Attachment, EndpointObservation)> {
    let interface = netlink.observe_far_end(&it.host_ifname(&config.veth_prefix), &it.netns).await.ok()??;
    let listeners = match it.endpoint.service {
        Some(_) => netns::run_in(&it.netns, || Ok(ports::listeners()?)).await.ok()?,
        None => Vec::new(),
    };
    Some((it, EndpointObservation::Present { interface, listeners }))
}
