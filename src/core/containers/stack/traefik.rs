//! Traefik: its provider for Swarm becomes its provider for Docker, which asks Overlay for the containers of all hosts.

use super::command::Words;
use super::conversion::Conversion;
use super::networks::Networks;
use super::{pairs, storage};
use crate::services::yaml::{Map, Value};

/// The folder of the agent's socket with Docker's API. It stays while the agent restarts.
const MOUNT: &str = "/run/overlay-docker:/run/overlay-docker:ro";
const ENDPOINT: &str = "unix:///run/overlay-docker/docker.sock";

/// How the names of settings are spelled in one of the places from which Traefik reads them.
struct Spelling {
    prefix: &'static str,
    separator: &'static str,
    case: fn(&str) -> String,
}

const FLAGS: Spelling = Spelling { prefix: "--", separator: ".", case: str::to_ascii_lowercase };
const ENVIRONMENT: Spelling = Spelling { prefix: "TRAEFIK_", separator: "_", case: str::to_ascii_uppercase };

/// The providers by their settings' prefix: of Traefik 3 for Swarm, and of Traefik 2 and 1 with their `swarmMode`.
const SWARM: &str = "providers.swarm";
const DOCKER: &str = "providers.docker";
const DOCKER_V1: &str = "docker";

/// A flag or an environment variable, with its value.
type Setting = (String, Option<String>);

impl Spelling {
    /// The provider that a setting belongs to, and the rest of its name in lower case, with dots.
    fn split(&self, name: &str) -> Option<(&'static str, String)> {
        let name = name.strip_prefix(self.prefix)?.replace(self.separator, ".").to_ascii_lowercase();
        [SWARM, DOCKER, DOCKER_V1].into_iter().find_map(|provider| match name.strip_prefix(provider)? {
            "" => Some((provider, String::new())),
            option => Some((provider, option.strip_prefix('.')?.to_owned())),
        })
    }

    fn join(&self, provider: &str, option: &str) -> String {
        format!(
            "{}{}",
            self.prefix,
            (self.case)(&format!("{provider}.{option}").replace('.', self.separator))
        )
    }
}

/// Converts the settings of a service that runs Traefik for Swarm. Returns whether it is such a service.
pub(super) fn convert_proxy(
    path: &str,
    service: &mut Map,
    deploy: &mut Value,
    conversion: &mut Conversion<'_>,
) -> bool {
    let mut is_converted = false;
    for (key, value) in service.iter_mut() {
        let path = format!("{path}.{key}");
        is_converted |= match key.as_str() {
            "command" | "entrypoint" => convert_flags(&path, value, conversion),
            "environment" => convert_environment(&path, value, conversion),
            _ => false,
        };
    }
    if !is_converted && is_traefik(service) && !names_provider(service) {
        let what = format!(
            "in Traefik's file of settings, rename providers.swarm to providers.docker, remove swarmMode and \
             refreshSeconds, set the endpoint to {ENDPOINT}, and replace @swarm by @docker"
        );
        conversion.remark(path, &what);
    } else if !is_converted {
        return false;
    }
    let mounts = service.get("volumes").into_iter().flat_map(Value::items);
    let mounts = mounts.filter(|mount| !is_docker_socket(mount)).cloned().chain([MOUNT.into()]).collect();
    service.insert("volumes".to_owned(), Value::List(mounts));
    remove_manager_constraint(deploy);
    true
}

fn is_traefik(service: &Map) -> bool {
    let image = service.get("image").and_then(Value::text).unwrap_or_default();
    image.rsplit('/').next().and_then(|name| name.split([':', '@']).next()) == Some("traefik")
}

/// Traefik takes its settings from one place only. If flags or variables name a provider, there is no file.
fn names_provider(service: &Map) -> bool {
    let is_provider =
        |name: &str| name.to_ascii_lowercase().replace("traefik_", "--").starts_with("--providers");
    let flags = service.get("command").into_iter().flat_map(|command| Words::of(command).words);
    flags.chain(pairs::read(service.get("environment")).into_keys()).any(|name| is_provider(&name))
}

pub(super) fn mounts_docker_socket(service: &Map) -> bool {
    service.get("volumes").is_some_and(|mounts| mounts.items().iter().any(is_docker_socket))
}

fn is_docker_socket(mount: &Value) -> bool {
    storage::source(mount)
        .is_some_and(|source| source.contains("/docker.sock") && !source.contains("overlay-docker"))
}

/// Only managers know Swarm's services, but every agent knows Overlay's containers.
fn remove_manager_constraint(deploy: &mut Value) {
    if let Value::Map(deploy) = deploy
        && let Some(Value::Map(placement)) = deploy.get_mut("placement")
        && let Some(Value::List(constraints)) = placement.get_mut("constraints")
    {
        let is_manager = |text: String| {
            let text = text.replace(' ', "").to_ascii_lowercase();
            text == "node.role==manager" || text == "node.role!=worker"
        };
        constraints.retain(|constraint| !constraint.text().is_some_and(is_manager));
    }
}

fn convert_flags(path: &str, command: &mut Value, conversion: &mut Conversion<'_>) -> bool {
    let mut command_words = Words::of(command);
    let mut settings = Vec::new();
    let mut words = command_words.words.iter().cloned().peekable();
    while let Some(word) = words.next() {
        settings.push(match word.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            // The value of a flag may also be the next word.
            None => {
                let has_value = FLAGS
                    .split(&word)
                    .is_some_and(|(_, option)| !["", "swarmmode"].contains(&option.as_str()));
                let value = words.next_if(|next| has_value && !next.starts_with('-'));
                (word, value)
            }
        });
    }
    let Some(settings) = convert_settings(path, settings, &FLAGS, conversion) else { return false };
    let word = |(name, value): Setting| value.map_or(name.clone(), |value| format!("{name}={value}"));
    command_words.words = settings.into_iter().map(word).collect();
    *command = command_words.into_value();
    true
}

fn convert_environment(path: &str, environment: &mut Value, conversion: &mut Conversion<'_>) -> bool {
    let settings =
        pairs::read(Some(environment)).into_iter().map(|(name, value)| (name, value.text())).collect();
    let Some(settings) = convert_settings(path, settings, &ENVIRONMENT, conversion) else { return false };
    let pair = |(name, value): Setting| (name, value.map(Value::from).unwrap_or_default());
    *environment = pairs::write(settings.into_iter().map(pair).collect());
    true
}

/// Returns `None` if the settings do not turn Swarm on.
fn convert_settings(
    path: &str,
    settings: Vec<Setting>,
    spelling: &Spelling,
    conversion: &mut Conversion<'_>,
) -> Option<Vec<Setting>> {
    let docker = settings.iter().find_map(|(name, value)| {
        let (provider, option) = spelling.split(name)?;
        let is_off = value.as_ref().is_some_and(|value| value.eq_ignore_ascii_case("false"));
        match (provider, option.as_str()) {
            (SWARM, "") | (_, "swarmmode") if is_off => None,
            (SWARM, _) => Some(DOCKER),
            (_, "swarmmode") => Some(provider),
            _ => None,
        }
    })?;
    let mut converted = Vec::new();
    for (name, value) in settings {
        let Some((provider, option)) = spelling.split(&name) else {
            converted.push((name, value.map(|value| renamed_provider(&value))));
            continue;
        };
        let text = value.as_deref().unwrap_or_default();
        match option.as_str() {
            "endpoint" if !text.starts_with("unix:") => {
                conversion.remark(path, &format!("Traefik now asks Overlay, and needs {text} no more"));
            }
            "defaultrule" if text.contains(".Name") => {
                conversion
                    .remark(path, "in Traefik's default rule, .Name is now SERVICE-STACK, not STACK_SERVICE");
            }
            "constraints" if !text.contains("traefik.") && provider != DOCKER_V1 => {
                conversion
                    .remark(path, "Traefik's constraints see only labels that travel, such as traefik.*");
            }
            _ => {}
        }
        let is_obsolete =
            ["", "endpoint", "refreshseconds", "tls"].contains(&option.split('.').next().unwrap_or_default());
        if !is_obsolete && !option.starts_with("swarmmode") {
            converted.push((if provider == SWARM { spelling.join(docker, &option) } else { name }, value));
        }
    }
    converted.push((spelling.join(docker, "endpoint"), Some(ENDPOINT.to_owned())));
    Some(converted)
}

/// Traefik's routers refer to middlewares and services as `NAME@PROVIDER`.
fn renamed_provider(value: &str) -> String {
    let rename = |name: &str| {
        name.trim_end().strip_suffix("@swarm").map_or(name.to_owned(), |it| format!("{it}@docker"))
    };
    value.split(',').map(rename).collect::<Vec<_>>().join(",")
}

pub(super) fn is_label(key: &str) -> bool {
    key.starts_with("traefik.")
}

/// Converts the labels by which Traefik routes requests to a service. Other labels stay as they are.
pub(super) fn convert_labels(
    path: &str,
    labels: Map,
    networks: &Networks,
    conversion: &mut Conversion<'_>,
) -> Map {
    let mut converted = Map::new();
    for (key, mut value) in labels {
        match key.to_ascii_lowercase().as_str() {
            "traefik.swarm.network" | "traefik.docker.network" => {
                // Traefik needs the network's name. Files often give its key.
                let name = value.text().and_then(|key| networks.name(&key));
                converted.insert(
                    "traefik.docker.network".to_owned(),
                    name.map_or(value, |name| name.as_str().into()),
                );
            }
            "traefik.swarm.lbswarm" | "traefik.docker.lbswarm" | "traefik.backend.loadbalancer.swarm" => {
                if value.text().is_some_and(|text| text != "false") {
                    conversion.remark(
                        path,
                        &format!("{key} is left out: Traefik chooses among the containers itself"),
                    );
                }
            }
            _ => {
                if is_label(&key) {
                    value.change_texts(&mut |text| *text = renamed_provider(text));
                }
                converted.insert(key, value);
            }
        }
    }
    converted
}
