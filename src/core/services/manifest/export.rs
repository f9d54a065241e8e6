//! Writes the manifest that a cluster fulfils.

use overlay_api::ServiceCreate;
use overlay_api::model::{Labels, Name, ServiceOptions};

use super::file::OWNER;
use super::settings::{Settings, network_request, service_request};
use super::{floating, policies};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;
use crate::services::declared;
use crate::services::yaml::{self, Map, Value};

/// Writes all of `intent` that a manifest can have. With a `name`, that is only what a manifest of this name has
/// created.
pub fn export(intent: &Intent, name: Option<&Name>) -> String {
    // A manifest's name says the same as the label.
    let is_chosen =
        |labels: &mut Labels| name.is_none_or(|name| labels.remove(OWNER).as_deref() == Some(name.as_str()));
    let (mut networks, mut services) = (Map::new(), Map::new());
    for mut network in intent.networks.values().map(network_request) {
        if is_chosen(&mut network.labels) {
            networks.insert(
                network.name.to_string(),
                Value::Map(Settings::of_network(&network).without_defaults()),
            );
        }
    }
    for present in intent.services.values() {
        let mut service = service_request(intent, present);
        service.publish.retain(|port| !present.leaves_to_labels(port));
        (service.options, service.labels) = declared::without_chosen(present);
        if !comes_with_containers(&service) && is_chosen(&mut service.labels) {
            services.insert(
                service.name.to_string(),
                Value::Map(Settings::of_service(&service).without_defaults()),
            );
        }
    }
    let mut file: Map = name.map(|name| ("name".to_owned(), name.as_str().into())).into_iter().collect();
    for (key, mut section) in [("networks", networks), ("services", services)] {
        section.sort_keys();
        file.insert(key.to_owned(), Value::Map(section));
    }
    let mut section = Map::new();
    for mut policy in intent.policies.values().cloned() {
        section.extend(
            is_chosen(&mut policy.labels)
                .then(|| (policy.name.to_string(), Value::Map(policies::write(&policy)))),
        );
    }
    file.extend((!section.is_empty()).then(|| ("policies".to_owned(), Value::Map(section))));
    let mut section = Map::new();
    for mut address in intent.floating.values().cloned() {
        section.extend(
            is_chosen(&mut address.labels)
                .then(|| (address.name.to_string(), Value::Map(floating::write(&address)))),
        );
    }
    file.extend((!section.is_empty()).then(|| ("addresses".to_owned(), Value::Map(section))));
    yaml::write(&file)
}

/// Whether the labels of containers say all that there is to say about a service.
fn comes_with_containers(service: &ServiceCreate) -> bool {
    Service::marks_as_following(&service.labels)
        && service.options == ServiceOptions::default()
        && service.labels.len() == 1
}
