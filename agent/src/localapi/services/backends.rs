//! The backends of a service as users see them: in `service ls`, `service ps`, the dashboard and the metrics.

use std::collections::BTreeMap;

use overlay_api::model::{Endpoint, Health, HealthState, NodeId, Preference};
use overlay_api::{BackendEndpoint, BackendHealth, BackendRow, BackendState, EndpointRow};
use overlay_core::cluster::facts::View;
use overlay_core::cluster::intent::{DrainState, Intent};
use overlay_core::cluster::model::Service;
use overlay_core::cluster::reachability::RoundTrips;
use overlay_core::services::health::shown_state;
use overlay_core::services::preference::keep_preferred;
use overlay_core::services::status::Pool;
use overlay_core::services::weights;
use overlayd_kernel::clock;

/// Returns the service's backends, sorted by node and name.
pub(crate) fn rows(intent: &Intent, view: &View, rows: &[EndpointRow], service: &Service) -> Vec<BackendRow> {
    let all =
        Vec::from_iter(rows.iter().filter(|row| service.is_backend(&row.endpoint) && !row.is_missing()));
    let members: Vec<_> = all.iter().map(|row| (row.node, &row.endpoint)).collect();
    let pool = Pool::new(intent, view, &members);
    let (primaries, others): (Vec<_>, Vec<_>) =
        all.iter().copied().partition(|row| row.endpoint.backend_id() == row.endpoint.id);
    let mut other_endpoints: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for EndpointRow { endpoint, network_name, .. } in others {
        let id = endpoint.id;
        let network_name = network_name.clone();
        let addresses = endpoint.addresses().collect();
        other_endpoints.entry(endpoint.backend_id()).or_default().push(BackendEndpoint {
            id,
            network_name,
            addresses,
        });
    }
    let mut backends: Vec<BackendRow> = primaries
        .iter()
        .map(|row| BackendRow {
            id: row.endpoint.id,
            name: row.endpoint.name.clone(),
            network_name: row.network_name.clone(),
            addresses: row.endpoint.addresses().collect(),
            node: row.node,
            hostname: row.hostname.clone(),
            weight: weights::of_backend(service, &row.endpoint),
            state: backend_state(intent, row, service),
            health: backend_health(&row.endpoint, service),
            standby: None,
            ignored: row.ignored.clone(),
            other_endpoints: other_endpoints.remove(&row.endpoint.id).unwrap_or_default(),
        })
        .collect();
    for (row, EndpointRow { node, endpoint, .. }) in backends.iter_mut().zip(primaries) {
        if row.state == BackendState::Unhealthy && pool.status(*node, endpoint).is_spared {
            row.state = BackendState::Active;
        }
        if row.state == BackendState::Active {
            row.standby = pool.standby(*node, endpoint);
        }
    }
    backends.sort_by(|one, other| (&one.hostname, &one.name).cmp(&(&other.hostname, &other.name)));
    backends
}

/// Shows the healthy backends as on standby that this node gives no clients because of a preference.
pub(super) fn mark_not_preferred(
    backends: &mut [BackendRow],
    prefer: Preference,
    me: NodeId,
    round_trips: &RoundTrips,
) {
    let is_first_choice = |row: &BackendRow| row.state == BackendState::Active && row.standby.is_none();
    let mut preferred: Vec<NodeId> =
        backends.iter().filter(|row| is_first_choice(row)).map(|row| row.node).collect();
    keep_preferred(&mut preferred, prefer, me, round_trips, |node| Some(*node));
    for row in backends.iter_mut().filter(|row| is_first_choice(row) && !preferred.contains(&row.node)) {
        row.standby = Some(format!("this node prefers the {prefer} backends"));
    }
}

fn backend_health(endpoint: &Endpoint, service: &Service) -> Option<BackendHealth> {
    let health @ Health { since, .. } = endpoint.service.as_ref()?.health.as_ref()?;
    Some(BackendHealth {
        state: shown_state(service, endpoint.container_info.as_ref(), health),
        seconds: clock::unix_seconds().saturating_sub(*since),
        error: health.describe(),
    })
}

fn backend_state(intent: &Intent, row: &EndpointRow, service: &Service) -> BackendState {
    // Programs know only the released states, and this is the nearest.
    if row.ignored.is_some() {
        return BackendState::Drained;
    }
    let drained = service.drained_since(row.endpoint.id).is_some();
    let state = intent.drain_state(service, row.endpoint.id, Some(row.node), clock::since_epoch());
    match (state, drained) {
        (DrainState::Active, _) => match backend_health(&row.endpoint, service).map(|health| health.state) {
            Some(HealthState::Starting) => BackendState::Starting,
            Some(HealthState::Unhealthy) => BackendState::Unhealthy,
            _ => BackendState::Active,
        },
        (DrainState::Draining, true) => BackendState::Draining,
        (DrainState::Draining, false) => BackendState::NodeDraining,
        (DrainState::Drained, true) => BackendState::Drained,
        (DrainState::Drained, false) => BackendState::NodeDrained,
    }
}
