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
    let mut file: Map = name.map(|name| ("name".to_owned(), name.as_str().into())).into_iter().collect();
    let networks = intent.networks.values().map(network_request).filter_map(|mut network| {
        is_chosen(&mut network.labels)
            .then(|| (Settings::of_network(&network).without_defaults(), network.name))
    });
    file.insert("networks".to_owned(), section(networks));
    let services = intent.services.values().filter_map(|present| {
        let mut service = service_request(intent, present);
        service.publish.retain(|port| !present.leaves_to_labels(port));
        (service.options, service.labels) = declared::without_chosen(present);
        let is_written = !comes_with_containers(&service) && is_chosen(&mut service.labels);
        is_written.then(|| (Settings::of_service(&service).without_defaults(), service.name))
    });
    file.insert("services".to_owned(), section(services));
    let policies = intent.policies.values().cloned().filter_map(|mut policy| {
        is_chosen(&mut policy.labels).then(|| (policies::write(&policy), policy.name))
    });
    let addresses = intent.floating.values().cloned().filter_map(|mut address| {
        is_chosen(&mut address.labels).then(|| (floating::write(&address), address.name))
    });
    let optional = [("policies".to_owned(), section(policies)), ("addresses".to_owned(), section(addresses))];
    file.extend(optional.into_iter().filter(|(_, section)| section.entries().next().is_some()));
    yaml::write(&file)
}

/// The settings of objects, sorted by their names.
fn section(objects: impl Iterator<Item = (Map, Name)>) -> Value {
    let mut section: Map = objects.map(|(settings, name)| (name.to_string(), Value::Map(settings))).collect();
    section.sort_keys();
    Value::Map(section)
}

/// Whether the labels of containers say all that there is to say about a service.
fn comes_with_containers(service: &ServiceCreate) -> bool {
    Service::marks_as_following(&service.labels)
        && service.options == ServiceOptions::default()
        && service.labels.len() == 1
}
