//! Whether something that exists is as a request would have created it: `--if-not-exists`.

use overlay_api::{ApiError, Difference, ErrorCode, NetworkCreate, ServiceCreate};

use super::settings::{Settings, completed, keep_owner, network_request, service_request};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Network, Service};

/// Checks that a network is as requested.
///
/// # Errors
/// The error names each difference.
pub fn check_network(present: &Network, request: &NetworkCreate) -> Result<(), ApiError> {
    let wanted = Settings::of_network(&completed(request, present));
    let differences = Settings::of_network(&network_request(present)).differences(&wanted);
    let hint = "give the settings that it has, change it with `overlayctl apply`, or choose another name";
    differs(&format!("the network {} exists", present.name), &differences).map_err(|error| error.hint(hint))
}

/// Checks that a service is as requested. Of `intent`, only the networks are read.
///
/// # Errors
/// The error names each difference, or a network that does not exist.
pub fn check_service(intent: &Intent, present: &Service, request: &ServiceCreate) -> Result<(), ApiError> {
    let networks = request.networks.iter().map(|reference| Ok(intent.network(reference)?.name.to_string()));
    let wanted = ServiceCreate {
        networks: networks.collect::<Result<_, ApiError>>()?,
        labels: keep_owner(&request.labels, &present.labels),
        ..request.clone()
    };
    let differences =
        Settings::of_service(&service_request(intent, present)).differences(&Settings::of_service(&wanted));
    let hint =
        "give the settings that it has, change it with `overlayctl service update`, or choose another name";
    differs(&format!("the service {} exists", present.name), &differences).map_err(|error| error.hint(hint))
}

/// Fails if there are differences.
///
/// # Errors
/// The sentence that starts with `fact` and names the differences.
pub fn differs(fact: &str, differences: &[Difference]) -> Result<(), ApiError> {
    if differences.is_empty() {
        return Ok(());
    }
    let describe = |Difference { key, from, to }: &Difference| {
        let [from, to] =
            [from, to].map(|value| value.as_ref().map_or("none".to_owned(), |it| format!("{it:?}")));
        format!("{} is {from} instead of {to}", key.escape_debug())
    };
    let all: Vec<String> = differences.iter().map(describe).collect();
    Err(ApiError::new(ErrorCode::Conflict, format!("{fact}, but differs: {}", all.join("; "))))
}
