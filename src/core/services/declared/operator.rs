//! What an operator has taken over from the labels of containers: the ports, networks and options that a command has named.
//!
//! The service's own labels record that. An option needs a record only if it has its default, or allows more than the containers do.
//! The record then has the value that the operator has overruled.

use std::collections::BTreeSet;

use overlay_api::model::{Labels, Level, NetworkId, ServiceOptions, ServiceOptionsChange};
use overlay_api::text::{Hinted, items};

use super::members::Members;
use super::options::{OPTION_LABELS, OptionLabel, chosen_options, labels_of, read_options, without_chosen};
use super::restrictions::narrowed;
use super::spelling::{LIMITS, check_on_service};
use crate::cluster::intent::{Intent, IntentError, ServiceChange};
use crate::cluster::model::Service;

/// The label of a service with the names of the networks that an operator has added or removed.
pub const OPERATORS_NETWORKS: &str = "overlay.operator.networks";

/// Completes an operator's change with the records of what it names. One that sets [`Service::FOLLOWS_LABELS`] leaves default
/// values, ports and networks to the labels, and by itself it returns all ports and networks to them.
///
/// # Errors
/// It names a port or a network, and a node would not know that labels must leave it alone.
pub fn take_over(
    members: &Members<'_>,
    service: &Service,
    change: &mut ServiceChange,
) -> Result<(), IntentError> {
    let gives_back = Service::marks_as_following(&change.labels_add);
    let takes = service.follows_labels()
        && !gives_back
        && !change.labels_rm.iter().any(|it| it == Service::FOLLOWS_LABELS.0);
    let only_labels = ServiceChange { labels_add: change.labels_add.clone(), ..ServiceChange::default() };
    if gives_back && change.labels_add.len() == 1 && *change == only_labels {
        change.labels_rm.extend([Service::OPERATORS_PORTS, OPERATORS_NETWORKS].map(str::to_owned));
    }
    let added = change.publish_add.iter().map(|port| (port.protocol(), port.published()));
    let ports =
        added.chain(change.publish_rm.iter().copied()).map(|(protocol, range)| format!("{range}/{protocol}"));
    let ids = change.networks_add.iter().chain(&change.networks_rm);
    let networks =
        BTreeSet::from_iter(ids.filter_map(|id| Some(members.intent.networks.get(id)?.name.to_string())));
    for (key, mut named) in [(Service::OPERATORS_PORTS, ports.collect()), (OPERATORS_NETWORKS, networks)] {
        if takes && !named.is_empty() {
            members.intent.check_level(Level::EIGHTH)?;
            named.extend(service.labels.get(key).into_iter().flat_map(|list| items(list)).map(str::to_owned));
            change.labels_add.insert(key.to_owned(), Vec::from_iter(named).join(","));
        }
    }

    let after = change.options_of(service);
    let chosen = narrowed(&chosen_options(service), members.current(service));
    for label in
        OPTION_LABELS.iter().filter(|it| (it.is_in)(&change.options) || it.differs(&after, &service.options))
    {
        let is_default = label.value(&after).is_none();
        let is_of_labels = gives_back && (is_default || change.labels_add.contains_key(label.key));
        let former =
            service.labels.get(&label.record()).filter(|_| !label.differs(&after, &service.options)).cloned();
        let record = former.or_else(|| {
            (takes && is_default || label.is_wider(&after, &chosen)).then(|| (label.text)(&chosen))
        });
        change.labels_rm.extend([label.key.to_owned(), label.record()]);
        change.labels_add.extend(record.filter(|_| !is_of_labels).map(|value| (label.record(), value)));
    }
    Ok(())
}

/// Refuses the `labels` for a service that would restrict nothing. A client that chooses `options` for the containers adds their labels.
///
/// # Errors
/// As [`check_on_service`].
pub fn check_service_labels(labels: &Labels, options: &ServiceOptionsChange) -> Result<(), Hinted> {
    let chosen = labels_of(&ServiceOptions::default().with(options.clone()));
    let is_choice = |key, value| Service::marks_as_following(labels) && chosen.get(key) == Some(value);
    labels
        .iter()
        .filter(|(key, value)| !is_choice(*key, *value))
        .try_for_each(|(key, _)| check_on_service(key))
}

/// Checks that a service can obey the restrictions of a container.
///
/// # Errors
/// An operator has chosen wider ones, and has not overruled these.
pub fn check_obeyed(service: &Service, wanted: &ServiceOptions) -> Result<(), Hinted> {
    let overruled = read_options(&service.options, |label| service.labels.get(&label.record()));
    let is_ignored = |it: &&OptionLabel| {
        !it.is_open(service) && it.is_wider(&service.options, wanted) && it.is_wider(&overruled, wanted)
    };
    let Some(label) = OPTION_LABELS.iter().find(is_ignored) else { return Ok(()) };
    let (name, key, value) = (&service.name, label.key, (label.text)(wanted));
    let flag = label.flag();
    let flags =
        if flag == "allow-from" { value.clone() } else { value.replace(',', &format!("' --{flag} '")) };
    Err(Hinted::new(
        format!("an operator has let the service {name} allow more than the label {key}={value} does"),
        format!("run `overlayctl service update {name} --{flag} '{flags}'`, or remove the label"),
    ))
}

/// Whether the service may go with its containers. Otherwise the next ones would lack an operator's restriction.
pub fn is_disposable(service: &Service) -> bool {
    let (options, labels): (_, Labels) = without_chosen(service);
    let is_published =
        |item: &str| service.publish.iter().any(|it| item == format!("{}/{}", it.published(), it.protocol()));
    service.follows_labels()
        && options.allow_from.is_any()
        && options.constraints.is_empty()
        && !LIMITS.iter().any(|key| labels.contains_key(*key))
        && labels.get(Service::OPERATORS_PORTS).is_none_or(|list| items(list).all(is_published))
}

/// Whether labels decide if the service is in this network.
pub(super) fn leaves_network(intent: &Intent, service: &Service, network: NetworkId) -> bool {
    let named = service.labels.get(OPERATORS_NETWORKS).zip(intent.networks.get(&network));
    service.follows_labels()
        && named.is_none_or(|(list, network)| items(list).all(|it| it != network.name.as_str()))
}

/// Removes the operator's ports and networks from a change.
pub(super) fn without_operators(
    intent: &Intent,
    service: &Service,
    mut change: ServiceChange,
) -> ServiceChange {
    change.publish_add.retain(|port| service.leaves_to_labels(port));
    let of_operator = || service.publish.iter().filter(|it| !service.leaves_to_labels(it));
    change.publish_rm.retain(|gone| of_operator().all(|it| (it.protocol(), it.published()) != *gone));
    change.networks_add.retain(|id| leaves_network(intent, service, *id));
    change.networks_rm.retain(|id| leaves_network(intent, service, *id));
    change
}
