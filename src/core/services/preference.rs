//! Which of a service's equally fit backends a node prefers. The data path, DNS and `service ps` all choose by this.

use std::collections::BTreeSet;
use std::time::Duration;

use overlay_api::model::{NodeId, Preference};

use crate::cluster::facts::View;
use crate::cluster::intent::{Intent, ServiceKey};
use crate::cluster::reachability::RoundTrips;

/// Round trips within one site differ by less than this.
const SITE: Duration = Duration::from_millis(2);

/// Keeps those backends that the node `me` prefers: at least one, if there is any. `node_of` says where a backend is, if that
/// is known.
pub fn keep_preferred<T>(
    backends: &mut Vec<T>,
    preference: Preference,
    me: NodeId,
    round_trips: &RoundTrips,
    node_of: impl Fn(&T) -> Option<NodeId>,
) {
    let distance = |backend: &T| match (preference, node_of(backend)?) {
        (Preference::Local | Preference::Nearest, node) if node == me => Some(Duration::ZERO),
        (Preference::Nearest, node) => round_trips.get(&node).copied(),
        (Preference::None | Preference::Local, _) => None,
    };
    if let Some(shortest) = backends.iter().filter_map(distance).min() {
        backends.retain(|backend| distance(backend).is_some_and(|it| it <= shortest * 3 / 2 + SITE));
    }
}

/// The nodes whose round trips matter: those with a backend of a service that prefers the nearest.
pub fn nodes_to_measure(intent: &Intent, view: &View) -> BTreeSet<NodeId> {
    let services = intent.services.with(ServiceKey::PrefersNearest);
    let names: BTreeSet<_> = services.map(|service| &service.name).collect();
    if names.is_empty() {
        return BTreeSet::new();
    }
    let backends =
        view.backends().filter(|(_, it)| it.service.as_ref().is_some_and(|it| names.contains(&it.service)));
    backends.map(|(node, _)| node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::node_id;

    #[test]
    fn nodes_of_one_site_are_equally_near_and_unmeasured_ones_come_last() {
        let micros = [(2, 150), (3, 1_400), (4, 20_000), (5, 24_000), (6, 90_000)];
        let round_trips = micros.map(|(n, time)| (node_id(n), Duration::from_micros(time))).into();
        for (preference, backends, expected) in [
            (Preference::None, &[1, 2, 6][..], &[1, 2, 6][..]),
            (Preference::Local, &[1, 1, 2, 6], &[1, 1]),
            (Preference::Local, &[2, 6, 7], &[2, 6, 7]),
            (Preference::Nearest, &[1, 2, 3, 4, 7], &[1, 2, 3]),
            (Preference::Nearest, &[4, 5, 6, 7], &[4, 5]),
            (Preference::Nearest, &[6, 7], &[6]),
            (Preference::Nearest, &[7, 8], &[7, 8]),
        ] {
            let mut kept = backends.to_vec();
            keep_preferred(&mut kept, preference, node_id(1), &round_trips, |n| Some(node_id(*n)));
            assert_eq!(kept, expected, "{preference} {backends:?}");
        }
    }
}
