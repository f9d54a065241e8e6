//! The names under which other containers find a container. No name that Docker takes is an error here.

use overlay_api::model::{Labels, Name};

use super::details::Details;

/// The names of a container in one network.
pub(crate) struct Names {
    pub(crate) name: Name,
    pub(crate) aliases: Vec<Name>,
    /// See [`overlay_api::model::ContainerInfo::dns_names`].
    pub(crate) dns_names: Vec<String>,
}

impl Names {
    /// Those that Docker's resolver has: the container's name, its aliases, its short id and its host name.
    pub(crate) fn of(details: &Details, network: &Name) -> Self {
        let connection = details.network_settings.networks.get(network.as_str());
        let aliases = connection.into_iter().flat_map(|connection| connection.aliases.iter().flatten());
        let aliases: Vec<Name> = aliases.filter_map(|alias| alias.parse().ok()).collect();
        let own = details.name.trim_start_matches('/');
        let all = connection.into_iter().flat_map(|connection| connection.dns_names.iter().flatten());
        let further = all.filter(|name| *name != own && !aliases.iter().any(|alias| alias.as_str() == *name));
        let dns_names = std::iter::once(own.to_owned()).chain(further.cloned()).collect();
        Self { name: endpoint_name(own, details.labels()), aliases, dns_names }
    }
}

/// The name of a container's endpoints: that of the container. The names that Compose makes up are the same on every host, so the
/// host's name follows.
pub(crate) fn endpoint_name(container: &str, labels: &Labels) -> Name {
    let name = container.trim_start_matches('/');
    let parts = ["project", "service", "container-number"];
    let parts = parts.map(|part| labels.get(&format!("com.docker.compose.{part}")).map_or("", |part| part));
    if parts.join("-") == name { with_host(name) } else { Name::fit(name) }
}

fn with_host(container: &str) -> Name {
    let host = nix::unistd::gethostname().unwrap_or_default();
    Name::fit(&format!("{container}-{}", host.to_string_lossy().split('.').next().unwrap_or_default()))
}
