//! Explains why a service is not as a running container declares it.

use overlay_api::model::{Endpoint, NodeId, PREFER_LABEL, Preference, Publish, Service};
use overlay_api::text::Hinted;

use super::members::ports_of;
use crate::cluster::intent::Intent;

/// Returns what is not as the labels of an endpoint's container declare it, and what to do. The labels of one that a
/// constraint shuts out on its node `me` count for nothing, and the constraint has a finding of its own.
pub fn ignored(intent: &Intent, me: NodeId, endpoint: &Endpoint) -> Option<Hinted> {
    let declaration = endpoint.declaration().filter(|_| intent.why_ignored(me, endpoint).is_none())?;
    let name = &declaration.service;
    let Some(service) = intent.service_named(name) else {
        return Some(Hinted::new(
            format!("the service {name} does not exist"),
            "restart the container to create it",
        ));
    };
    if endpoint.service.is_none()
        && (service.follows_labels() || service.networks.contains(&endpoint.network))
    {
        return Some(Hinted::new(
            format!("it is no backend of the service {name}"),
            "restart it, and Docker tells the reason",
        ));
    }
    if ports_of(intent, declaration).len() < declaration.publish.len() {
        return Some(Hinted::new(
            "its ports are not published, because all its networks are internal",
            "add a network without --internal",
        ));
    }
    if ![Preference::None, service.options.prefer].contains(&declaration.prefer)
        && !service.leaves_preference_to_labels()
    {
        let prefer = declaration.prefer;
        return Some(Hinted::new(
            format!("an operator has chosen which backends the service {name} prefers"),
            format!(
                "remove the label {PREFER_LABEL}, or run \
             `overlayctl service update {name} --prefer {prefer}`"
            ),
        ));
    }
    let port = declaration.publish.iter().find(|port| !service.publish.contains(port))?;
    let lacks =
        format!("the service {name} does not publish {} port {}", port.protocol().upper(), port.published());
    let lacks = format!("{lacks} for its port {}", port.targets());
    if !service.follows_labels() {
        let (key, value) = Service::FOLLOWS_LABELS;
        return Some(Hinted::new(
            format!("{lacks}, and an operator or an earlier release has made it"),
            format!(
                "let it follow the labels with \
             `overlayctl service update {name} --label-add {key}={value}`"
            ),
        ));
    }
    let has_port = |other: &&Service| Publish::first_shared(&[*port], &other.publish).is_some();
    Some(match intent.services.values().find(has_port) {
        Some(other) if other.id == service.id => Hinted::new(
            format!("{lacks}, because a newer container has another target"),
            "update this container",
        ),
        Some(other) => {
            Hinted::new(format!("{lacks}, because the service {} has it", other.name), "publish another port")
        }
        None => Hinted::new(
            format!("{lacks} yet"),
            "check that a majority of the managers runs, and that they are upgraded",
        ),
    })
}
