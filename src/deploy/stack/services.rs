//! Services: Swarm started and replaced their containers. Now Compose starts them, and labels make them backends.

use overlay_api::model::{Name, Publish};

use super::conversion::Conversion;
use super::error::StackError;
use super::networks::Networks;
use super::ports::{self, Ports};
use super::templates::{self, Place};
use super::traefik::{self, Proxies};
use super::{command, deploy, pairs, storage, variables};
use overlay_core::services::declared::{check_spelling, meant_restriction};
use overlay_core::services::yaml::{Map, Value, map};

/// Makes a container a backend of a service.
const SERVICE: &str = "overlay.service";
/// Opens ports of the service on every host, separated by commas.
const PUBLISH: &str = "overlay.publish";

/// The settings that `docker stack deploy` accepts and ignores, but Compose would follow.
const IGNORED_BY_SWARM: [&str; 19] = [
    "build",
    "cgroup_parent",
    "cgroupns_mode",
    "container_name",
    "depends_on",
    "devices",
    "domainname",
    "external_links",
    "ipc",
    "links",
    "mac_address",
    "network_mode",
    "oom_score_adj",
    "pid",
    "privileged",
    "security_opt",
    "shm_size",
    "tmpfs",
    "userns_mode",
];

pub(super) fn convert(
    key: &str,
    service: &mut Map,
    networks: &mut Networks,
    proxies: &Proxies,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    let path = format!("services.{key}");
    let name: Name = conversion.scoped(key).parse().map_err(|error| {
        StackError::new(
            format!("{path}: {error}"),
            "choose a shorter or simpler name for the stack or the service",
        )
    })?;
    service.retain(|_, value| *value != Value::Null);
    remove_ignored(&path, service, conversion)?;
    convert_container(&path, &name, service, conversion);
    let mut in_overlay = networks.attach(&path, service, conversion)?;

    let deploy = service.shift_remove("deploy").unwrap_or_default();
    if traefik::mounts_docker_socket(service, conversion) {
        let what = "Docker's socket shows only its own host, and no Swarm. /run/overlay-docker/docker.sock lists the \
                    containers of all hosts";
        conversion.remark(&format!("{path}.volumes"), what);
    }
    let own = [service.get("labels"), deploy.get("labels")];
    check_agreement(&path, own)?;
    let mut labels = traefik::merge_labels(&path, own, proxies, networks, conversion);
    let spelled = labels.keys().try_for_each(|key| check_spelling(&conversion.expanded(key)));
    spelled.map_err(|error| StackError::new(format!("{path}.labels: {}", error.cause), error.hint))?;
    let deploy = deploy::convert(&path, &deploy, service.get("restart"), conversion)?;
    service.insert("restart".to_owned(), deploy.restart.into());
    if !deploy.kept.is_empty() {
        service.insert("deploy".to_owned(), Value::Map(deploy.kept));
    }

    if !in_overlay.is_empty() {
        let ports = service.shift_remove("ports").unwrap_or_default();
        let Ports { everywhere, own_host } = ports::convert(&format!("{path}.ports"), &ports, conversion)?;
        if !everywhere.is_empty() || !own_host.is_empty() {
            networks.attach_ingress(&path, service, &mut in_overlay, conversion)?;
        }
        if !own_host.is_empty() {
            service.insert("ports".to_owned(), Value::List(own_host));
        }
        labels.insert(SERVICE.to_owned(), name.as_str().into());
        if deploy.is_dnsrr {
            let networks = in_overlay.iter().filter_map(|key| networks.name(key));
            create_dnsrr_service(&path, &name, networks, everywhere, conversion)?;
        } else if !everywhere.is_empty() {
            labels.insert(PUBLISH.to_owned(), Vec::from_iter(everywhere).join(",").into());
        }
    }
    service.shift_remove("labels");
    if !labels.is_empty() {
        service.insert("labels".to_owned(), pairs::write(labels));
    }
    Ok(())
}

/// Both sets of labels become the container's, and one must not replace a restriction of the other.
fn check_agreement(path: &str, labels: [Option<&Value>; 2]) -> Result<(), StackError> {
    let [of_container, of_service] = labels.map(pairs::read);
    let differs = |key: &&String| of_service.get(*key).is_some_and(|value| *value != of_container[*key]);
    let Some(key) = of_container.keys().filter(differs).find(|key| meant_restriction(key).is_some()) else {
        return Ok(());
    };
    Err(StackError::new(
        format!("{path}: labels and deploy.labels have different values for {key}"),
        "remove one of them",
    ))
}

fn remove_ignored(path: &str, service: &mut Map, conversion: &mut Conversion<'_>) -> Result<(), StackError> {
    if service.get("network_mode").and_then(Value::text).is_some_and(|it| conversion.expanded(&it) == "none")
    {
        let cause = format!("{path}.network_mode: Swarm ignored \"none\", and gave the service its networks");
        return Err(StackError::new(
            cause,
            "remove it, or name only the external network `none` in the service's networks",
        ));
    }
    // The options that confine a container stay. Those that free it would open what was closed in Swarm.
    let frees = |option: &Value| {
        let option = conversion.expanded(&option.text().unwrap_or_default());
        ["unconfined", "disable", "false", "writable", "spc_t"].iter().any(|word| option.contains(word))
    };
    let options = service.get("security_opt").into_iter().flat_map(Value::items);
    let confining: Vec<Value> = options.filter(|option| !frees(option)).cloned().collect();
    // Swarm refuses a service without an image. Compose can build one.
    let needs_build = !service.contains_key("image");
    for key in IGNORED_BY_SWARM.into_iter().filter(|key| *key != "build" || !needs_build) {
        if service.shift_remove(key).is_some() {
            let is_kept = key == "security_opt" && !confining.is_empty();
            let what = if is_kept {
                "the options that confine stay, although Swarm ignored them"
            } else {
                "left out, as Swarm ignored it"
            };
            conversion.remark(&format!("{path}.{key}"), what);
        }
    }
    if !confining.is_empty() {
        service.insert("security_opt".to_owned(), Value::List(confining));
    }
    Ok(())
}

/// Converts the settings of the container that Compose reads in another way.
fn convert_container(path: &str, name: &Name, service: &mut Map, conversion: &mut Conversion<'_>) {
    // An empty command leaves that of the image in Swarm, and removes it in Compose.
    service.retain(|key, value| {
        !["command", "entrypoint"].contains(&key.as_str())
            || !command::Words::is_empty(&format!("{path}.{key}"), value, conversion)
    });
    for (key, value) in service {
        let path = format!("{path}.{key}");
        let place = Place { service: Some(name.as_str()), is_mount: key == "volumes" };
        match key.as_str() {
            "command" | "entrypoint" => command::convert(value),
            "hostname" | "volumes" => templates::convert(&path, value, place, conversion),
            "environment" => {
                *value = environment(&path, value, conversion);
                templates::convert(&path, value, place, conversion);
            }
            "env_file" => *value = Value::List(value.items().iter().map(raw_env_file).collect()),
            "configs" | "secrets" => storage::remark_on_permissions(&path, value, conversion),
            "healthcheck" if value.get("disable").is_none() => {
                conversion.remark(&path, "an unhealthy container is no backend, but only Swarm replaced it");
            }
            _ => {}
        }
    }
}

/// Swarm takes the value of an empty variable from the shell, as both do for one without a `=`.
fn environment(path: &str, setting: &Value, conversion: &mut Conversion<'_>) -> Value {
    let mut environment = pairs::read(Some(setting));
    for (name, value) in &mut environment {
        let Some(text) = value.text().filter(|_| variables::is_name(name)) else { continue };
        if text.is_empty() || conversion.has_value(name) && conversion.expanded(&text).is_empty() {
            conversion.decide_by(path, &text);
            *value = format!("${{{name}:-}}").into();
        }
    }
    pairs::write(environment)
}

/// Swarm takes the values in such a file as they are. By default, Compose removes quotes and replaces variables.
fn raw_env_file(file: &Value) -> Value {
    match file {
        Value::Map(_) => file.clone(),
        _ => map([("path", file.clone()), ("format", "raw".into())]),
    }
}

/// No label chooses the endpoint mode. The containers join the service that this command creates.
fn create_dnsrr_service<'a>(
    path: &str,
    name: &Name,
    networks: impl Iterator<Item = &'a Name>,
    ports: impl IntoIterator<Item = String>,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    let mut command =
        ["service", "create", name.as_str(), "--endpoint-mode", "dnsrr"].map(str::to_owned).to_vec();
    command.extend(networks.flat_map(|network| ["--network".to_owned(), network.to_string()]));
    for port in ports {
        let path = format!("{path}.ports");
        let port = conversion.resolve(&path, Some(&port.into()))?;
        port.parse::<Publish>().map_err(|error| StackError::invalid(&path, error))?;
        command.extend(["--publish".to_owned(), port]);
    }
    conversion.command(&command);
    Ok(())
}
