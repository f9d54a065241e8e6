//! Explains why a service is not as a running container declares it.

use overlay_api::model::{Endpoint, INHERITED_LABEL, ImageLabels, NodeId, ServiceOptions};
use overlay_api::text::Hinted;

use super::empty::{EMPTY_LABEL, empty_restriction};
use super::identity;
use super::members::ports_of;
use super::operator::leaves_network;
use super::options::{OPTION_LABELS, wanted_options};
use super::spelling::{self, HOST_BITS_LABEL, IMAGE_LABELS_LABEL, MISSPELLED_LABEL};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// Returns what is not as the labels of an endpoint's container declare it, and what to do. The labels of one that a
/// constraint shuts out on its node `me` count for nothing, and the constraint has a finding of its own.
pub fn ignored(intent: &Intent, me: NodeId, endpoint: &Endpoint) -> Option<Hinted> {
    of_empty(endpoint)
        .or_else(|| of_service(intent, me, endpoint))
        .or_else(|| of_image(intent, endpoint))
        .or_else(|| of_spelling(endpoint))
        .or_else(|| of_host_bits(endpoint))
}

/// The keys of the labels that an endpoint's container has from its image, if these count and nobody has chosen that.
pub fn used_from_image(intent: &Intent, endpoint: &Endpoint) -> Option<String> {
    endpoint.declaration().and(inherited(intent, endpoint, ImageLabels::Warn))
}

fn of_empty(endpoint: &Endpoint) -> Option<Hinted> {
    let Hinted { cause, hint, .. } = empty_restriction(endpoint.labels.get(EMPTY_LABEL)?);
    Some(Hinted::new(
        format!("{cause}, so it restricts nothing, and the container may not start again"),
        hint,
    ))
}

fn of_spelling(endpoint: &Endpoint) -> Option<Hinted> {
    let key = endpoint.labels.get(MISSPELLED_LABEL)?;
    Some(Hinted::new(
        format!("Overlay has no label {key:?}; did you mean {:?}?", spelling::meant(key)?),
        "correct the label and create the container again; if it is meant for another program, give it a name that differs more",
    ))
}

fn of_host_bits(endpoint: &Endpoint) -> Option<Hinted> {
    let cause = format!("in the label overlay.allow-from, {}", endpoint.labels.get(HOST_BITS_LABEL)?);
    Some(Hinted::new(
        cause,
        "correct the label and create the container again; as it is, it may not start again",
    ))
}

fn of_image(intent: &Intent, endpoint: &Endpoint) -> Option<Hinted> {
    let keys = inherited(intent, endpoint, ImageLabels::Ignore)?;
    Some(Hinted::new(
        format!("these labels come from its image, and do not count: {keys}"),
        format!(
            "if you want them, give the container the label {IMAGE_LABELS_LABEL}=use, and otherwise {IMAGE_LABELS_LABEL}=ignore"
        ),
    ))
}

/// The keys of the labels from the image, if the cluster's option has this value and decides about them.
fn inherited(intent: &Intent, endpoint: &Endpoint, option: ImageLabels) -> Option<String> {
    let keys = endpoint.labels.get(INHERITED_LABEL)?.split(',');
    let keys =
        Vec::from_iter(keys.filter(|key| !identity::is_own(key) && !identity::OF_COMPOSE.contains(key)))
            .join(",");
    let is_open =
        !endpoint.labels.contains_key(IMAGE_LABELS_LABEL) && intent.options().image_labels() == option;
    (is_open && !keys.is_empty()).then_some(keys)
}

/// The first of the `wanted` options that the service does not have.
fn of_options(service: &Service, wanted: &ServiceOptions) -> Option<Hinted> {
    let (label, value) = OPTION_LABELS.iter().find_map(|label| {
        let is_held_back = label.is_chosen(service) && label.is_wider(wanted, &service.options);
        let counts =
            label.differs(wanted, &service.options) && (is_held_back || label.value(wanted).is_some());
        counts.then(|| (label, (label.text)(wanted)))
    })?;
    let name = &service.name;
    let key = label.key;
    let flag = label.flag();
    Some(if label.is_open(service) {
        let cause = format!(
            "the service {name} does not have {key}={value}, because another container has had other labels"
        );
        Hinted::new(cause, "give all containers of the service the same labels, and restart one")
    } else {
        Hinted::new(
            format!(
                "an operator has chosen the options of the service {name}, so {key}={value} does not count"
            ),
            format!("remove the label, or run `overlayctl service update {name} --{flag} '{value}'`"),
        )
    })
}

fn of_service(intent: &Intent, me: NodeId, endpoint: &Endpoint) -> Option<Hinted> {
    let declaration = endpoint.declaration().filter(|_| intent.why_ignored(me, endpoint).is_none())?;
    let name = &declaration.service;
    let Some(service) = intent.service_named(name) else {
        return Some(Hinted::new(
            format!("the service {name} does not exist"),
            "restart the container to create it",
        ));
    };
    if endpoint.service.is_none()
        && (leaves_network(intent, service, endpoint.network) || service.networks.contains(&endpoint.network))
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
    if let Some(option) = of_options(service, &wanted_options(declaration, &endpoint.labels)) {
        return Some(option);
    }
    let port = declaration.publish.iter().find(|port| !service.publish.contains(port))?;
    let lacks =
        format!("the service {name} does not publish {} port {}", port.protocol().upper(), port.published());
    let lacks = format!("{lacks} for its port {}", port.targets());
    if !service.leaves_to_labels(port) {
        let (key, value) = Service::FOLLOWS_LABELS;
        return Some(Hinted::new(
            format!("{lacks}, because an operator or an earlier release has chosen its ports"),
            format!(
                "let it follow the labels with \
             `overlayctl service update {name} --label-add {key}={value}`"
            ),
        ));
    }
    Some(match intent.services_publishing(&[*port]).next() {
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
