//! Up to level 7, the labels of services and networks store some of their fields.

use crate::cluster::intent::Intent;

/// Takes these labels away at the rise to level 8. The fields have their values already.
pub(in crate::cluster) fn move_to_fields(intent: &mut Intent) {
    let level = intent.level();
    for mut service in intent.services.clone().into_values() {
        service.read_labels(level);
        intent.services.insert(service.id, service);
    }
    for mut network in intent.networks.clone().into_values() {
        network.read_labels(level);
        intent.networks.insert(network.id, network);
    }
}
