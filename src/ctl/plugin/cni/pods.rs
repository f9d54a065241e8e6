//! Decides which pods of Kubernetes get a second interface, and in which network.

use serde_json::Value;

use super::config::{self, Config};
use super::failure::{Code, Failure};
use super::request::Container;

/// The annotations by which a pod opts in.
const NETWORK: &str = "overlay.network";
const SERVICE: &str = "overlay.service";

/// The runtime's request for a pod. It stays untyped until the pod opts in, so that no value can stop another pod.
pub(super) struct Pod(Value);

impl Pod {
    pub(super) fn parse(input: &str) -> Result<Self, Failure> {
        config::decode(input).map(Self)
    }

    pub(super) fn opts_in(&self) -> bool {
        self.annotation(NETWORK).or(self.annotation(SERVICE)).is_some()
    }

    /// Returns the configuration that the annotations ask for, if the pod is in one of the allowed `namespaces`.
    pub(super) fn config(&self, container: &Container, namespaces: &[String]) -> Result<Config, Failure> {
        let namespace = container.namespace();
        if !namespaces.iter().any(|allowed| Some(allowed.as_str()) == namespace) {
            let cause = format!(
                "pods of the namespace {:?} may not join Overlay's networks",
                namespace.unwrap_or_default()
            );
            let hint = "add the namespace to --namespaces in the DaemonSet overlay-cni, or remove the pod's annotations";
            return Err(Failure::new(Code::Config, cause).hint(hint));
        }
        let network = self.annotation(NETWORK).ok_or_else(|| {
            Failure::new(Code::Config, format!("the pod has the annotation {SERVICE}, and names no network"))
                .hint(format!("add the annotation {NETWORK}"))
        })?;
        let mut config = Config::parse(&self.0.to_string())?;
        config.network = Some(network.to_owned());
        config.service = self.annotation(SERVICE).map(str::to_owned);
        Ok(config)
    }

    /// Returns the result of the pod network's plugins.
    pub(super) fn previous_result(&self) -> Value {
        self.0["prevResult"].as_object().cloned().unwrap_or_default().into()
    }

    /// Returns an annotation, unless it is empty, as a template without a value leaves it.
    fn annotation(&self, key: &str) -> Option<&str> {
        let value = self.0["runtimeConfig"]["io.kubernetes.cri.pod-annotations"][key].as_str()?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }
}

pub(super) fn ignore_absent_agent(failure: Failure) -> Result<(), Failure> {
    if failure.code == Code::TryAgain { Ok(()) } else { Err(failure) }
}

pub(super) fn with_hint_for_kubernetes(failure: Failure) -> Failure {
    if failure.code != Code::TryAgain {
        return failure;
    }
    failure.hint(
        "Kubernetes tries again; `kubectl -n kube-system get pods -l app=overlayd -o wide` shows the agents",
    )
}
