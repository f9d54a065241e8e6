//! Traefik: its provider for Swarm becomes its provider for Docker, which asks Overlay for the containers of all hosts.
//!
//! The provider for Swarm routes only to services whose labels name a port. The provider for Docker also takes the ports
//! that an image exposes, so by default it would route to every container. The conversion must open none.

mod labels;
mod settings;

use std::collections::BTreeSet;

pub(super) use labels::merge_labels;
use settings::ENDPOINT;

use super::conversion::Conversion;
use super::storage;
use overlay_core::services::yaml::{Map, Value};

/// The folder of the agent's socket with Docker's API. It stays while the agent restarts.
const MOUNT: &str = "/run/overlay-docker:/run/overlay-docker:ro";

/// The folder in which Traefik looks first for a file of settings, and the names of that file.
const FOLDER: &str = "/etc/traefik";
const FILES: [&str; 3] = ["traefik.toml", "traefik.yaml", "traefik.yml"];

/// How a Traefik has found the services in Swarm.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Provider {
    /// By `deploy.labels`, also without `traefik.enable`.
    OpenSwarm,
    /// By `deploy.labels`, with `exposedByDefault=false`.
    ClosedSwarm,
    /// By the `labels` of the containers on its own host.
    Docker,
    /// Its settings are not in the stack file.
    Unknown,
}

/// The providers of all services of a stack that run Traefik.
pub(super) type Proxies = BTreeSet<Provider>;

/// Converts the services that run Traefik for Swarm.
pub(super) fn convert_proxies(services: &mut Map, conversion: &mut Conversion<'_>) -> Proxies {
    let mut proxies = Proxies::new();
    for (key, service) in services {
        if let Value::Map(service) = service {
            proxies.extend(convert_proxy(&format!("services.{key}"), service, conversion));
        }
    }
    proxies
}

fn convert_proxy(path: &str, service: &mut Map, conversion: &mut Conversion<'_>) -> Proxies {
    let mounts =
        ["volumes", "configs", "secrets"].iter().filter_map(|key| service.get(*key)).flat_map(Value::items);
    let targets: Vec<String> =
        mounts.filter_map(storage::target).map(|it| conversion.expanded(&it)).collect();
    let has_file =
        targets.iter().any(|it| FILES.contains(&it.trim_start_matches(FOLDER).trim_start_matches('/')));
    let has_folder = targets.iter().any(|target| target.trim_end_matches('/') == FOLDER);
    let is_traefik = has_file || has_image(service, conversion);

    let mut found = settings::convert(path, service, is_traefik, conversion);
    let is_for_swarm = found.providers.iter().any(|provider| *provider != Provider::Docker);
    // Traefik takes its settings from one place only, and a file comes first.
    let may_have_file = has_file || found.names_file || has_folder && is_for_swarm;
    if (is_traefik || is_for_swarm) && (may_have_file || !found.names_provider) {
        let what = format!(
            "if Traefik has its settings in a file, change them there: rename providers.swarm to providers.docker, set its \
             exposedByDefault to false, or Traefik routes to every container, set its endpoint to {ENDPOINT}, remove \
             swarmMode and refreshSeconds, and replace @swarm by @docker"
        );
        conversion.remark(path, &what);
        found.providers.insert(Provider::Unknown);
    } else if !is_for_swarm {
        return found.providers;
    }
    let mounts = service.get("volumes").into_iter().flat_map(Value::items);
    let mounts = mounts.filter(|mount| !is_docker_socket(mount, conversion) && **mount != MOUNT.into());
    service.insert("volumes".to_owned(), Value::List(mounts.cloned().chain([MOUNT.into()]).collect()));
    found.providers
}

fn has_image(service: &Map, conversion: &Conversion<'_>) -> bool {
    let image = conversion.expanded(&service.get("image").and_then(Value::text).unwrap_or_default());
    image.rsplit('/').next().and_then(|name| name.split([':', '@']).next()) == Some("traefik")
}

pub(super) fn mounts_docker_socket(service: &Map, conversion: &Conversion<'_>) -> bool {
    service
        .get("volumes")
        .is_some_and(|mounts| mounts.items().iter().any(|it| is_docker_socket(it, conversion)))
}

fn is_docker_socket(mount: &Value, conversion: &Conversion<'_>) -> bool {
    let source = conversion.expanded(&storage::source(mount).unwrap_or_default());
    source.contains("/docker.sock") && !source.contains("overlay-docker")
}
