//! Services and their options.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::cluster::{optional, replacing};
use super::containers::is_known_backend;
use super::networks::draw_constraint;
use super::{Action, Cluster};
use crate::dice::Dice;
use crate::model::{
    Answer, Config, ContainerId, GRACE_PERIOD, Model, PATIENT_RESET_AFTER, PORT, PortMode, Protocol,
    ReturnPath, Service, ServiceName, Visitor,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ServiceStep {
    /// Creates or updates a service.
    Set(ServiceName, Service),
    Remove(ServiceName),
    /// Gives a backend ten times the clients of the others. No open connection may notice.
    Favour(ServiceName, ContainerId),
}

/// Draws a new service, or one change of an existing one.
pub(super) fn draw(dice: &mut Dice, config: &Config, name: ServiceName) -> Option<Service> {
    use PortMode::{Host, Ingress};
    let drawn = Service {
        network: *dice.choose(config.networks.keys().filter(|network| !network.is_internal()))?,
        publish: dice.pick([Some(Ingress), Some(Ingress), Some(Ingress), Some(Ingress), Some(Host), None]),
        is_private: dice.one_in(3),
        snat: dice.one_in(4),
        return_path: dice.pick(ReturnPath::ALL),
        prefers_local: dice.one_in(5),
        affinity: dice.one_in(5),
        egress: dice.choose(config.addresses.keys().copied()).filter(|_| !dice.one_in(3)),
        constraint: draw_constraint(dice),
        is_limited: dice.one_in(2),
        is_patient: dice.one_in(3),
        by_label: dice.one_in(2),
    };
    let Some(&former) = config.services.get(&name) else { return Some(drawn) };
    Some(match dice.below(11) {
        0 => Service { publish: drawn.publish, ..former },
        1..4 => Service { is_private: !former.is_private, ..former },
        4 => Service { snat: drawn.snat, return_path: drawn.return_path, ..former },
        5 => Service { prefers_local: drawn.prefers_local, affinity: drawn.affinity, ..former },
        6..9 => Service { egress: drawn.egress, by_label: drawn.by_label, ..former },
        9 => Service { is_limited: !former.is_limited, by_label: drawn.by_label, ..former },
        _ => Service { constraint: drawn.constraint, ..former },
    })
}

/// Whether a service can be created, or changed into this one.
pub(super) fn is_possible(config: &Config, name: ServiceName, service: &Service) -> bool {
    config.networks.contains_key(&service.network)
        && service.egress.is_none_or(|address| config.addresses.contains_key(&address))
        && config.services.get(&name).is_none_or(|former| {
            (former.network, former.is_patient) == (service.network, service.is_patient) && former != service
        })
}

/// The options of a service that have no label, by their keys in a manifest.
pub(super) fn options(service: &Service) -> Vec<(&'static str, String)> {
    let choose = |condition, yes: &str, no: &str| if condition { yes } else { no }.to_owned();
    let mut options = vec![
        ("allow_from", choose(service.is_private, &Visitor::Partner.addresses().texts().join(","), "any")),
        ("source_ip", choose(service.snat, "snat", "preserve")),
        ("return_path", service.return_path.to_string()),
        ("prefer", choose(service.prefers_local, "local", "none")),
        ("affinity", choose(service.affinity, "client-ip", "none")),
        ("stop_grace_period", format!("{}s", GRACE_PERIOD.as_secs())),
    ];
    if service.is_patient {
        options.push(("reset_after", format!("{}s", PATIENT_RESET_AFTER.as_secs())));
    }
    options
}

/// The other options, each with its key in a manifest, its label, and its value unless that is `none`.
pub(crate) fn labelled_options(
    name: ServiceName,
    service: &Service,
) -> [(&'static str, &'static str, Option<String>); 4] {
    let limit = |rate: &str| service.is_limited.then(|| rate.to_owned());
    [
        ("bandwidth_in", "overlay.bandwidth.in", limit("200mbit")),
        ("bandwidth_out", "overlay.bandwidth.out", limit("100mbit")),
        ("egress", "overlay.egress", service.egress.map(|address| address.to_string())),
        ("vip", "overlay.vip", Some(service.network.select(name.vip(service.network).texts()).join(","))),
    ]
}

/// The published ports of a service, one for each protocol.
pub(super) fn ports(name: ServiceName, mode: Option<PortMode>) -> Vec<String> {
    let Some(mode) = mode else { return Vec::new() };
    let mode = if mode == PortMode::Host { "host" } else { "ingress" };
    let port = |protocol| {
        format!("published={},target={PORT},protocol={protocol},mode={mode}", name.published_port())
    };
    Protocol::ALL.map(port).into()
}

impl Action for ServiceStep {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let name = dice.pick(ServiceName::ALL);
        Some(if dice.one_in(12) {
            Self::Remove(name)
        } else if dice.one_in(6) {
            Self::Favour(name, dice.choose(model.present().filter(|it| it.service == Some(name)))?.id)
        } else {
            Self::Set(name, draw(dice, model.config(), name)?)
        })
    }

    fn is_possible(&self, model: &Model) -> bool {
        !model.working_managers().is_empty()
            && match self {
                Self::Set(name, service) => is_possible(model.config(), *name, service),
                Self::Remove(name) => model.config().services.contains_key(name),
                Self::Favour(name, id) => {
                    model.is_raised == Answer::Yes
                        && model.present().any(|it| {
                            (it.id, it.service) == (*id, Some(*name)) && is_known_backend(model, it)
                        })
                }
            }
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        match *self {
            Self::Set(name, service) => {
                let line = command(name, cluster.model.config().services.get(&name), &service);
                cluster.change(&line, |config| _ = config.services.insert(name, service))
            }
            Self::Favour(name, id) => {
                cluster.change(&format!("service update {name} --weights {id}=10"), |_| ())
            }
            Self::Remove(name) => {
                let containers = cluster.model.containers.values();
                let backends: Vec<_> =
                    containers.filter(|it| it.service == Some(name)).map(|it| it.id).collect();
                cluster.change(&format!("service rm {name}"), |config| {
                    config.services.remove(&name);
                    config.drained.retain(|id| !backends.contains(id));
                })
            }
        }
    }
}

fn command(name: ServiceName, former: Option<&Service>, service: &Service) -> String {
    let publish = |flag: &str| {
        ports(name, service.publish).into_iter().map(move |port| format!("{flag} {port}")).collect::<Vec<_>>()
    };
    let mut words = Vec::new();
    match former {
        None => {
            words.push(format!("service create {name} --network {}", service.network));
            words.push(optional("--constraint", service.constraint));
            words.extend(publish("--publish"));
        }
        Some(former) => {
            words.push(format!("service update {name}"));
            words.push(replacing("--constraint", former.constraint, service.constraint));
            if former.publish != service.publish {
                if former.publish.is_some() {
                    words.extend(
                        Protocol::ALL
                            .map(|protocol| format!("--publish-rm {}/{protocol}", name.published_port())),
                    );
                }
                words.extend(publish("--publish-add"));
            }
        }
    }
    let flag = |key: &str| key.trim_end_matches("_path").replace('_', "-");
    words.extend(options(service).into_iter().map(|(key, value)| format!("--{} {value}", flag(key))));
    let former_values = former.map(|former| labelled_options(name, former).map(|(_, _, value)| value));
    for (index, (key, label, value)) in labelled_options(name, service).into_iter().enumerate() {
        let former_value = former_values.as_ref().map(|values| &values[index]);
        // An update names only what it changes, so that the other options must outlast it.
        match (value, former_value) {
            (value, Some(former)) if value == *former => {}
            (value, _) if !service.by_label => {
                words.push(format!("--{} {}", flag(key), value.as_deref().unwrap_or("none")));
            }
            (Some(value), None) => words.push(format!("--label {label}={value}")),
            (Some(value), Some(_)) => words.push(format!("--label-add {label}={value}")),
            (None, Some(_)) => words.push(format!("--label-rm {label}")),
            (None, None) => {}
        }
    }
    words.join(" ")
}
