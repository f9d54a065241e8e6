//! The section `deploy` of a service, with the meaning that it has in Docker Swarm.

use std::fmt;
use std::time::Duration;

use overlay_api::model::{Constraint, parse_duration};
use overlay_api::text::split_hint;
use serde_json::Value;

use crate::compose::json::{items, text};
use crate::compose::survey::image_architecture;
use crate::compose::{ComposeError, SurveyedHost};

/// The most containers of a service.
pub(super) const MAX_REPLICAS: usize = 10_000;

/// The keys that only this module reads. Compose does not get them.
pub(super) const OWN_KEYS: [&str; 7] =
    ["mode", "replicas", "placement", "update_config", "rollback_config", "endpoint_mode", "labels"];

/// How many containers a service has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scale {
    Replicas(usize),
    /// One on each host.
    Global,
}

#[derive(Debug, Clone)]
pub(crate) struct Deploy {
    pub(crate) scale: Scale,
    pub(crate) max_per_host: Option<usize>,
    pub(crate) constraints: Vec<HostConstraint>,
    /// The labels over whose values its containers spread, such as `node.labels.zone`. The first one counts most.
    pub(crate) preferences: Vec<String>,
    /// The host to which `move` brings it. Its spares need not meet this.
    pub(crate) pin: Option<HostConstraint>,
    pub(crate) update: Pace,
    /// The pace at which a rollback returns to this release.
    pub(crate) rollback: Pace,
    /// Whether a failed update is taken back.
    pub(crate) rolls_back: bool,
    /// Whether the service's name must lead to its containers, and not to a virtual address.
    pub(crate) is_dnsrr: bool,
}

/// How containers are replaced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Pace {
    pub(crate) stops_first: bool,
    /// How many containers are replaced at once, and the pause after them.
    pub(crate) parallelism: usize,
    pub(crate) delay: Duration,
    /// How long a new container must serve before the update goes on, if the file says so.
    pub(crate) monitor: Option<Duration>,
}

impl Pace {
    fn read(config: &Value) -> Self {
        Self {
            stops_first: config["order"] == "stop-first",
            parallelism: number(&config["parallelism"])
                .map_or(1, |count| if count == 0 { usize::MAX } else { count }),
            delay: parse_duration(text(&config["delay"])).unwrap_or_default(),
            monitor: parse_duration(text(&config["monitor"])),
        }
    }
}

fn number(value: &Value) -> Option<usize> {
    value.as_u64().map(|count| usize::try_from(count).unwrap_or(usize::MAX))
}

impl Deploy {
    pub(super) fn read(service: &str, settings: &Value) -> Result<Self, ComposeError> {
        let deploy = &settings["deploy"];
        let placement = &deploy["placement"];
        let update = &deploy["update_config"];
        let scale = match text(&deploy["mode"]) {
            "" | "replicated" => {
                Scale::Replicas(number(&deploy["replicas"]).or(number(&settings["scale"])).unwrap_or(1))
            }
            "global" => Scale::Global,
            mode => {
                let hint = "use replicated or global; for a job, let other services depend on it with the \
                            condition service_completed_successfully";
                return Err(ComposeError::of_service(
                    service,
                    "deploy.mode",
                    format!("{mode} needs Swarm"),
                    hint,
                ));
            }
        };
        let constraints =
            items(&placement["constraints"]).iter().map(|it| HostConstraint::parse(service, text(it)));
        let preferences = items(&placement["preferences"]).iter().map(|it| text(&it["spread"]).to_owned());
        Ok(Self {
            scale,
            preferences: preferences.collect(),
            max_per_host: number(&placement["max_replicas_per_node"]).filter(|max| *max > 0),
            constraints: constraints.collect::<Result<_, _>>()?,
            pin: None,
            update: Pace::read(update),
            rollback: Pace::read(deploy.get("rollback_config").unwrap_or(update)),
            rolls_back: update["failure_action"] == "rollback",
            is_dnsrr: deploy["endpoint_mode"] == "dnsrr",
        })
    }

    /// A host's value for each of the preferences. The hosts without a label form a zone of their own, as in Swarm.
    pub(crate) fn zones<'a>(&self, host: &'a SurveyedHost) -> Vec<Option<&'a str>> {
        let value = |label: &String| match label.strip_prefix("engine.labels.") {
            Some(key) => {
                let mut labels = host.survey()?.engine.labels.iter().flatten();
                labels.find_map(|it| it.strip_prefix(key)?.strip_prefix('='))
            }
            None => host.node.labels.get(label.strip_prefix("node.labels.")?).map(String::as_str),
        };
        self.preferences.iter().map(value).collect()
    }

    /// Whether a host meets the constraints, and is the one to which `move` brings the service.
    pub(crate) fn allows(&self, host: &SurveyedHost) -> bool {
        self.constraints.iter().chain(&self.pin).all(|it| it.is_met_by(host))
    }

    /// Whether the file asks for containers on several hosts, so that each of them has data of its own.
    pub(crate) fn is_spread(&self) -> bool {
        match self.scale {
            Scale::Replicas(count) => self.max_per_host.is_some_and(|max| max < count),
            Scale::Global => true,
        }
    }
}

/// A constraint on the node, or on what only its Docker knows.
#[derive(Debug, Clone)]
pub(crate) enum HostConstraint {
    Node(Constraint),
    Engine { key: String, is_negated: bool, value: String },
}

impl HostConstraint {
    fn parse(service: &str, constraint: &str) -> Result<Self, ComposeError> {
        let split = |operator, is_negated| Some((constraint.split_once(operator)?, is_negated));
        if let Some(((key, value), is_negated)) = split("==", false).or_else(|| split("!=", true))
            && (["node.platform.os", "node.platform.arch"].contains(&key.trim())
                || key.trim().starts_with("engine.labels."))
        {
            return Ok(Self::Engine {
                key: key.trim().to_owned(),
                is_negated,
                value: value.trim().to_owned(),
            });
        }
        constraint.parse().map(Self::Node).map_err(|error| {
            let error = error.to_string();
            let (cause, hint) = split_hint(&error);
            ComposeError::of_service(service, "deploy.placement.constraints", cause, hint.unwrap_or_default())
        })
    }

    /// Whether a host meets the constraint. A host that has not been asked may meet it.
    pub(crate) fn is_met_by(&self, host: &SurveyedHost) -> bool {
        let (key, is_negated, value) = match self {
            Self::Node(constraint) => return host.node.meets(constraint),
            Self::Engine { key, is_negated, value } => (key, is_negated, value),
        };
        let Some(engine) = host.survey().map(|survey| &survey.engine) else { return true };
        let is_equal = match key.strip_prefix("engine.labels.") {
            Some(label) => {
                let mut labels = engine.labels.iter().flatten().filter_map(|it| it.split_once('='));
                labels.any(|(key, actual)| key == label && actual.eq_ignore_ascii_case(value))
            }
            None if key == "node.platform.os" => value.eq_ignore_ascii_case("linux"),
            None => image_architecture(&value.to_ascii_lowercase()) == engine.image_architecture(),
        };
        is_equal != *is_negated
    }
}

impl fmt::Display for HostConstraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(constraint) => constraint.fmt(f),
            Self::Engine { key, is_negated, value } => {
                write!(f, "{key}{}{value}", if *is_negated { "!=" } else { "==" })
            }
        }
    }
}
