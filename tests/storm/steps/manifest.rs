//! `apply`, with a manifest of all that the cluster has.

use anyhow::Result;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Action, Cluster, policies, services};
use crate::dice::Dice;
use crate::model::{Config, Constraint, Model, Policy, PolicyName, Service, ServiceName};

/// Creates or changes a service and a policy in one step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Apply {
    service: (ServiceName, Service),
    policy: (PolicyName, Policy),
}

impl Action for Apply {
    fn draw(dice: &mut Dice, model: &Model) -> Option<Self> {
        let name = dice.pick(ServiceName::ALL);
        let service = (name, services::draw(dice, model.config(), name)?);
        Some(Self { service, policy: (dice.pick(PolicyName::ALL), policies::draw(dice)) })
    }

    fn is_possible(&self, model: &Model) -> bool {
        !model.working_managers().is_empty()
            && services::is_possible(model.config(), self.service.0, &self.service.1)
    }

    fn run(&self, cluster: &mut Cluster<'_>) -> Result<()> {
        cluster.model.change(|config| {
            config.services.extend([self.service]);
            config.policies.extend([self.policy.clone()]);
        });
        apply(cluster)
    }
}

/// Applies the manifest of the model's latest version.
pub(super) fn apply(cluster: &mut Cluster<'_>) -> Result<()> {
    let file = cluster.site.lab.folder().join("manifest.json");
    std::fs::write(&file, manifest(cluster.model.config()).to_string())?;
    cluster.command(&format!("apply --file '{}'", file.display())).map(drop)
}

fn manifest(config: &Config) -> Value {
    let list = |constraint: &Option<Constraint>| json!(constraint.as_slice());
    let mut manifest =
        json!({"name": "storm", "networks": {}, "services": {}, "policies": {}, "addresses": {}});
    for (name, constraint) in &config.networks {
        manifest["networks"][name.to_string()] = json!({"subnets": name.select(name.subnets()), "internal": name.is_internal(), "constraints": list(constraint)});
    }
    for (name, service) in &config.services {
        let ports = services::ports(*name, service.publish);
        let mut keys = json!({"networks": [service.network], "publish": ports, "constraints": list(&service.constraint)});
        for (key, value) in services::options(service) {
            keys[key] = value.into();
        }
        for (key, _, value) in services::labelled_options(*name, service) {
            keys[key] = value.as_deref().unwrap_or("none").into();
        }
        manifest["services"][name.to_string()] = keys;
    }
    for (name, policy) in &config.policies {
        let mut keys = json!({"for": policies::selector_text(policy.selector)});
        for (key, rules) in [("in", &policy.inbound), ("out", &policy.outbound)] {
            if let Some(rules) = rules {
                keys[key] = policies::rule_texts(rules).into();
            }
        }
        manifest["policies"][name.to_string()] = keys;
    }
    for (name, constraint) in &config.addresses {
        manifest["addresses"][name.to_string()] =
            json!({"ips": name.addresses().texts(), "announce": name, "constraints": list(constraint)});
    }
    manifest
}
