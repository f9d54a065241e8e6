//! The labels by which Traefik routes requests to a service.

use super::settings::renamed_provider;
use super::{Provider, Proxies};
use crate::stack::conversion::Conversion;
use crate::stack::networks::Networks;
use crate::stack::pairs;
use overlay_core::services::yaml::{Map, Value};

const PREFIX: &str = "traefik.";
const ENABLE: &str = "traefik.enable";

/// A container now stands for its service, so it gets `labels` and `deploy.labels`. Traefik has read only one of them, and
/// gets no route that it did not have.
pub(in crate::stack) fn merge_labels(
    path: &str,
    [of_container, of_service]: [Option<&Value>; 2],
    proxies: &Proxies,
    networks: &Networks,
    conversion: &mut Conversion<'_>,
) -> Map {
    let container_path = format!("{path}.labels");
    let service_path = format!("{path}.deploy.labels");
    let mut labels = read(&container_path, of_container, conversion);
    let of_service = read(&service_path, of_service, conversion);
    let keys: Vec<String> = of_service.keys().filter_map(|key| traefik_key(key, conversion)).collect();

    let is_for_swarm = !keys.is_empty()
        || proxies.contains(&Provider::OpenSwarm)
        || proxies.contains(&Provider::ClosedSwarm);
    let mut is_for_docker = labels.keys().any(|key| traefik_key(key, conversion).is_some());
    if is_for_docker && !proxies.contains(&Provider::Docker) {
        if is_for_swarm {
            labels.retain(|key, _| traefik_key(key, conversion).is_none());
            conversion.remark(&container_path, "Traefik's are left out, as it has read only deploy.labels");
            is_for_docker = false;
        } else {
            conversion.remark(
                &container_path,
                "Traefik now reads these, even if it has read only deploy.labels in Swarm",
            );
        }
    }
    pairs::extend(&mut labels, of_service, conversion);
    let mut labels = for_docker(path, labels, networks, conversion);

    if names_ports(&keys) {
        if !keys.iter().any(|key| key == ENABLE) {
            enable_as_by_default(&service_path, &mut labels, proxies, conversion);
        }
    } else if !is_for_docker && (!keys.is_empty() || proxies.contains(&Provider::Unknown)) {
        let before = labels.insert(ENABLE.to_owned(), "false".into()).as_ref().and_then(Value::text);
        if !keys.is_empty() && before.as_deref() != Some("false") {
            let what =
                "traefik.enable is now false: no label names a port, so Traefik has ignored the service";
            conversion.remark(&service_path, what);
        }
    }
    labels
}

/// Reads labels, and replaces the variables that stand for a whole label of Traefik.
fn read(path: &str, labels: Option<&Value>, conversion: &mut Conversion<'_>) -> Map {
    let mut labels = labels.cloned();
    if let Some(list @ Value::List(_)) = &mut labels {
        list.change_texts(&mut |text| {
            if text.starts_with('$') {
                conversion.reveal(path, text, |_, value, _| value.starts_with(PREFIX) && value.contains('='));
            }
        });
    }
    pairs::read(labels.as_ref())
}

/// The key of a label in lower case, if the label is Traefik's.
fn traefik_key(key: &str, conversion: &Conversion<'_>) -> Option<String> {
    Some(conversion.expanded(key).to_ascii_lowercase()).filter(|key| key.starts_with(PREFIX))
}

/// Whether the provider for Swarm takes a service with these labels. It needs a port for each protocol that they use.
fn names_ports(keys: &[String]) -> bool {
    let paths: Vec<Vec<&str>> = keys.iter().map(|key| key.split('.').skip(1).collect()).collect();
    let has_port = |protocol: &str| {
        paths.iter().any(
            |path| matches!(path[..], [own, "services", .., "server", "port" | "url"] if own == protocol),
        )
    };
    let is_used = |protocol: &&str| paths.iter().any(|path| path.first() == Some(protocol));
    let used: Vec<&str> = ["http", "tcp", "udp"].into_iter().filter(is_used).collect();
    let is_for_version_1 = paths.iter().any(|path| matches!(path[..], ["port"] | [_, "port"]));
    is_for_version_1 || !used.is_empty() && used.into_iter().all(has_port)
}

/// Without `traefik.enable`, the setting `exposedByDefault` has decided, which is now off.
fn enable_as_by_default(path: &str, labels: &mut Map, proxies: &Proxies, conversion: &mut Conversion<'_>) {
    match proxies.iter().filter(|provider| **provider != Provider::Docker).collect::<Vec<_>>()[..] {
        [Provider::OpenSwarm] => drop(labels.insert(ENABLE.to_owned(), "true".into())),
        [Provider::ClosedSwarm] => {}
        _ => conversion
            .remark(path, "add traefik.enable=true, unless Traefik had exposedByDefault=false in Swarm"),
    }
}

/// Converts the labels for the provider for Swarm. Other labels stay as they are.
fn for_docker(path: &str, labels: Map, networks: &Networks, conversion: &mut Conversion<'_>) -> Map {
    let mut converted = Map::new();
    for (mut key, mut value) in labels {
        match traefik_key(&key, conversion).as_deref() {
            None => {}
            Some(ENABLE) => ENABLE.clone_into(&mut key),
            Some("traefik.swarm.network" | "traefik.docker.network") => {
                "traefik.docker.network".clone_into(&mut key);
                // Traefik needs the network's name. Files often give its key.
                let name = |key: &str| networks.name(key).map_or(key, |name| name.as_str()).to_owned();
                value.change_texts(&mut |text| *text = conversion.rewrite(path, text, name));
            }
            Some(
                "traefik.swarm.lbswarm" | "traefik.docker.lbswarm" | "traefik.backend.loadbalancer.swarm",
            ) => {
                if value.text().is_some_and(|text| conversion.expanded(&text) != "false") {
                    conversion.remark(
                        path,
                        &format!("{key} is left out: Traefik chooses among the containers itself"),
                    );
                }
                continue;
            }
            Some(_) => {
                value.change_texts(&mut |text| *text = conversion.rewrite(path, text, renamed_provider));
            }
        }
        converted.insert(key, value);
    }
    converted
}
