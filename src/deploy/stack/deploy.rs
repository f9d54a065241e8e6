//! The section `deploy`: how many containers Swarm started, where, and when it started them again.

use super::conversion::Conversion;
use super::error::StackError;
use crate::compose::differing_key;
use overlay_core::services::yaml::{Map, Value};

/// What `deploy` and `restart` say about a service.
pub(super) struct Deploy {
    /// What stays in the file. `docker compose up` ignores the placement, and `overlayctl compose up` obeys it.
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
    let mut kept = Map::new();
    let mut is_dnsrr = false;
    let mut is_job = false;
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
                mode @ ("global" | "global-job" | "replicated-job") => {
                    kept.extend(mode.starts_with("global").then(|| (key.to_owned(), "global".into())));
                    is_job = mode.ends_with("job");
                    if is_job {
                        conversion.remark(
                            &path,
                            "this job is now a service that is not started again after it succeeds",
                        );
                    }
                }
                other => return Err(StackError::invalid(path, format!("Swarm has no mode {other:?}"))),
            },
            "replicas" => {
                if !["0", "1"].contains(&conversion.expanded(&value.text().unwrap_or_default()).as_str()) {
                    conversion.remark(
                        &path,
                        "plain `docker compose up` starts that many on each host; give it --scale",
                    );
                }
                kept.insert(key.to_owned(), value.clone());
            }
            "resources" => kept.extend([(key.to_owned(), resources(&path, value.clone(), conversion))]),
            "placement" => {
                remark_on_constraints(&path, value, conversion);
                kept.insert(key.to_owned(), value.clone());
            }
            "update_config" | "rollback_config" => kept.extend([(key.to_owned(), value.clone())]),
            _ if key.starts_with("x-") => {}
            _ => conversion.remark(&path, "neither Compose nor Overlay has such a setting"),
        }
    }
    remark_on_differences(&format!("{service_path}.deploy"), "services.*.deploy", &kept, conversion);
    let restart = match deploy.get("restart_policy") {
        Some(policy) => restart_policy(&format!("{service_path}.deploy.restart_policy"), policy, conversion)?,
        None => plain_restart(&format!("{service_path}.restart"), restart, conversion)?,
    };
    // Swarm never repeats a job that has succeeded.
    let restart = if is_job && restart == "always" { "on-failure".to_owned() } else { restart };
    Ok(Deploy { kept, restart, is_dnsrr })
}

/// Names the settings that stay in the file, and that `compose up` does not obey. `row` is their path in that command's table of keys.
fn remark_on_differences(path: &str, row: &str, settings: &Map, conversion: &mut Conversion<'_>) {
    for (key, value) in settings {
        let path = format!("{path}.{key}");
        if let Value::Map(below) = value {
            remark_on_differences(&path, &format!("{row}.{key}"), below, conversion);
            continue;
        }
        let text = conversion.expanded(&value.text().unwrap_or_default());
        if let Some(how) = differing_key(row, key, &text.parse().unwrap_or(text.into())) {
            conversion.remark(&path, &format!("it {how}"));
        }
    }
}

/// Overlay's nodes have labels, roles and ids of their own.
fn remark_on_constraints(path: &str, placement: &Value, conversion: &mut Conversion<'_>) {
    let listed = |key| placement.get(key).into_iter().flat_map(Value::items);
    let spreads = listed("preferences").filter_map(|it| it.get("spread"));
    for constraint in listed("constraints").chain(spreads).filter_map(Value::text) {
        let what = match conversion.expanded(&constraint).trim_start() {
            it if it.starts_with("node.labels.") => {
                "give the nodes their labels, with `overlayctl node update --label-add`"
            }
            it if it.starts_with("node.role") => "this now means the role in Overlay",
            it if it.starts_with("node.id") => {
                "write node.hostname instead, as the nodes have other ids in Overlay"
            }
            _ => continue,
        };
        conversion.remark(path, &format!("{constraint}: {what}"));
    }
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
