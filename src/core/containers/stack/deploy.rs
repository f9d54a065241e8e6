//! The section `deploy`: how many containers Swarm started, where, and when it started them again.

use super::conversion::Conversion;
use super::error::StackError;
use crate::services::yaml::{Map, Value};

/// What `deploy` and `restart` say about a service.
pub(super) struct Deploy {
    /// What Compose understands in the same way.
    pub(super) kept: Map,
    /// The setting `restart` of Compose.
    pub(super) restart: String,
    /// Whether the service's name leads to its containers, and not to a virtual address.
    pub(super) is_dnsrr: bool,
}

pub(super) fn convert(
    service_path: &str,
    deploy: &Value,
    restart: Option<&Value>,
    conversion: &mut Conversion<'_>,
) -> Result<Deploy, StackError> {
    let (mut kept, mut is_dnsrr, mut is_job) = (Map::new(), false, false);
    for (key, value) in deploy.entries().filter(|(_, value)| **value != Value::Null) {
        let path = format!("{service_path}.deploy.{key}");
        match key {
            "labels" | "restart_policy" => {}
            "endpoint_mode" => match conversion.resolve(&path, Some(value))?.to_ascii_lowercase().as_str() {
                "" | "vip" => {}
                "dnsrr" => is_dnsrr = true,
                other => {
                    return Err(StackError::invalid(path, format!("{other:?} is neither vip nor dnsrr")));
                }
            },
            "mode" => match conversion.resolve(&path, Some(value))?.as_str() {
                "" | "replicated" => {}
                "global" => conversion.remark(&path, "start this service on every host"),
                "replicated-job" | "global-job" => {
                    is_job = true;
                    conversion.remark(&path, "this job runs once on each host where you start it");
                }
                other => return Err(StackError::invalid(path, format!("Swarm has no mode {other:?}"))),
            },
            "replicas" => {
                let written = value.text().unwrap_or_default();
                match conversion.preview(&written).unwrap_or(written).as_str() {
                    "0" => kept.extend([(key.to_owned(), value.clone())]),
                    "1" => {}
                    number => {
                        let what = format!(
                            "start {number} containers in all: one on each host, or more with --scale"
                        );
                        conversion.remark(&path, &what);
                    }
                }
            }
            "resources" => kept.extend([(key.to_owned(), resources(&path, value.clone(), conversion))]),
            "placement" => {
                let wishes = flat(value);
                if !wishes.is_empty() {
                    conversion
                        .remark(&path, &format!("choose the hosts of this service yourself ({wishes})"));
                }
            }
            "update_config" | "rollback_config" => {
                conversion
                    .remark(&path, "update one host after the other, with `docker compose up --detach`");
            }
            _ if key.starts_with("x-") => {}
            _ => conversion.remark(&path, "neither Compose nor Overlay has such a setting"),
        }
    }
    let restart = match deploy.get("restart_policy") {
        Some(policy) => restart_policy(&format!("{service_path}.deploy.restart_policy"), policy, conversion)?,
        None => plain_restart(&format!("{service_path}.restart"), restart, conversion)?,
    };
    // Swarm never repeats a job that has succeeded.
    let restart = if is_job && restart == "always" { "on-failure".to_owned() } else { restart };
    Ok(Deploy { kept, restart, is_dnsrr })
}

fn resources(path: &str, mut resources: Value, conversion: &mut Conversion<'_>) -> Value {
    if let Value::Map(resources) = &mut resources
        && let Some(Value::Map(reservations)) = resources.get_mut("reservations")
        && reservations.shift_remove("generic_resources").is_some()
    {
        let what = "only Swarm hands these out; for a GPU, use reservations.devices";
        conversion.remark(&format!("{path}.reservations.generic_resources"), what);
    }
    resources
}

fn restart_policy(path: &str, policy: &Value, conversion: &mut Conversion<'_>) -> Result<String, StackError> {
    if policy.get("delay").or(policy.get("window")).is_some() {
        conversion.remark(path, "Docker has no delay and no window: it chooses the time between two starts");
    }
    let attempts = policy.get("max_attempts").and_then(Value::text).filter(|attempts| attempts != "0");
    Ok(match (conversion.resolve(path, policy.get("condition"))?.as_str(), attempts) {
        ("none", _) => "no".to_owned(),
        ("on-failure", Some(attempts)) => format!("on-failure:{attempts}"),
        ("on-failure", None) => "on-failure".to_owned(),
        (_, attempts) => {
            if attempts.is_some() {
                conversion.remark(path, "Docker has max_attempts only for the condition on-failure");
            }
            "always".to_owned()
        }
    })
}

/// Without a policy, Swarm follows `restart: on-failure`. With any other value, it always starts a container again.
fn plain_restart(
    path: &str,
    restart: Option<&Value>,
    conversion: &mut Conversion<'_>,
) -> Result<String, StackError> {
    let restart = conversion.resolve(path, restart)?;
    if restart == "no" {
        conversion.remark(path, "it is now \"always\", as Swarm ignored \"no\"");
    }
    Ok(if restart.starts_with("on-failure") { restart } else { "always".to_owned() })
}

/// A value in one line, without its empty parts.
fn flat(value: &Value) -> String {
    let parts: Vec<String> = match value {
        Value::List(items) => items.iter().map(flat).collect(),
        Value::Map(map) => {
            let entries = map.iter().map(|(key, value)| (key, flat(value)));
            entries
                .filter(|(_, value)| !value.is_empty())
                .map(|(key, value)| format!("{key} {value}"))
                .collect()
        }
        _ => value.text().into_iter().collect(),
    };
    parts.join(", ")
}
