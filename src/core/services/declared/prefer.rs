//! The preference that the label of a container chooses for its service. The container that has started last has its way.

use overlay_api::model::{Labels, PREFER_LABEL, Preference, Service, ServiceOptionsChange};

use crate::cluster::intent::ServiceChange;

/// The label that marks a service's preference as the choice of its containers.
pub(super) fn mark(prefer: Preference) -> Labels {
    let label = (PREFER_LABEL.to_owned(), prefer.to_string());
    (prefer != Preference::None).then_some(label).into_iter().collect()
}

/// The change that gives the service this preference. It is empty if the service has that of an operator.
pub(super) fn change(service: &Service, prefer: Preference) -> ServiceChange {
    if !service.leaves_preference_to_labels() {
        return ServiceChange::default();
    }
    ServiceChange {
        options: ServiceOptionsChange { prefer: Some(prefer), ..ServiceOptionsChange::default() },
        labels_rm: vec![PREFER_LABEL.to_owned()],
        labels_add: mark(prefer),
        ..ServiceChange::default()
    }
}
