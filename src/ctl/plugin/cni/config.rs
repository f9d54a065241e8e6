//! The network's configuration, which a runtime sends on stdin.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use overlay_api::model::MacAddr;
use overlay_core::config::Config as AgentConfig;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use super::VERSIONS;
use super::failure::{Code, Failure};
use crate::client::Client;
use crate::plugin::ports::PortMapping;

/// The part of the configuration that every command needs. DEL reads no more: it also follows an ADD that has refused the rest.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Header {
    #[serde(default)]
    cni_version: String,
    /// The name that the runtime has for the network.
    #[serde(default)]
    pub(super) name: String,
    /// The agent's socket.
    socket: Option<PathBuf>,
    /// The Kubernetes namespaces whose pods may opt in. With this key, the plugin attaches no other container.
    #[serde(default, deserialize_with = "null_as_empty")]
    pub(super) pod_namespaces: Option<Vec<String>>,
}

/// The configuration. Keys that other programs use are ignored.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Config {
    #[serde(flatten)]
    pub(super) header: Header,
    /// Overlay's network. The default is the network of the same name.
    pub(super) network: Option<String>,
    /// The service whose backends the containers are.
    pub(super) service: Option<String>,
    /// The limits of each container, with the keys of the plugin `bandwidth`.
    #[serde(flatten)]
    pub(super) rates: Rates,
    /// Further values from the runtime or the file. Other plugins may have given them any form.
    #[serde(default)]
    args: Value,
    /// The resolvers that containers use instead of Overlay's.
    #[serde(default, deserialize_with = "null_as_default")]
    pub(super) dns: Dns,
    /// What the runtime wants for this container.
    #[serde(default, deserialize_with = "null_as_default")]
    pub(super) runtime_config: RuntimeConfig,
    /// The result of the plugins before this one. For CHECK, it is the result of ADD.
    pub(super) prev_result: Option<Outcome>,
    /// The interfaces that GC keeps.
    #[serde(default, rename = "cni.dev/valid-attachments", deserialize_with = "null_as_empty")]
    valid_attachments: Option<Vec<ValidAttachment>>,
    /// The same under the name that the specification had at first. Some runtimes send both.
    #[serde(default, rename = "cni.dev/attachments", deserialize_with = "null_as_empty")]
    attachments: Option<Vec<ValidAttachment>>,
}

/// Programs in Go write an empty list as null.
fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(json: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(json)?.unwrap_or_default())
}

/// Unlike a list that is missing, null is a list without items.
fn null_as_empty<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    json: D,
) -> Result<Option<Vec<T>>, D::Error> {
    null_as_default(json).map(Some)
}

/// The capabilities (CNI's CONVENTIONS.md, "Dynamic Plugin specific fields").
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct RuntimeConfig {
    #[serde(deserialize_with = "null_as_default")]
    pub(super) ips: Vec<String>,
    pub(super) mac: Option<MacAddr>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) aliases: Aliases,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) dns: RuntimeDns,
    /// The ports of the host that lead to the container.
    #[serde(deserialize_with = "null_as_default")]
    pub(super) port_mappings: Vec<PortMapping>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) bandwidth: Rates,
    /// containerd's own capability.
    #[serde(rename = "io.kubernetes.cri.pod-annotations", deserialize_with = "null_as_default")]
    pub(super) annotations: BTreeMap<String, String>,
}

/// Limits in bits per second, as the container sees the directions. Zero is no limit. The bursts are ignored, because a policer
/// with a short one starves TCP. containerd writes the names as they are in Go.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Rates {
    #[serde(alias = "IngressRate", deserialize_with = "rate")]
    pub(super) ingress_rate: u64,
    #[serde(alias = "EgressRate", deserialize_with = "rate")]
    pub(super) egress_rate: u64,
}

/// Go writes no number as null, so that comes from a template that has lacked a value.
fn rate<'de, D: Deserializer<'de>>(json: D) -> Result<u64, D::Error> {
    let cause = "ingressRate or egressRate is empty: give bits per second, or 0 for no limit";
    Option::deserialize(json)?.ok_or_else(|| serde::de::Error::custom(cause))
}

/// More names for the container. Podman sends them for each network.
#[derive(Debug, Deserialize)]
#[serde(untagged)]
pub(super) enum Aliases {
    All(Vec<String>),
    ByNetwork(BTreeMap<String, Option<Vec<String>>>),
}

impl Default for Aliases {
    fn default() -> Self {
        Self::All(Vec::new())
    }
}

impl Aliases {
    pub(super) fn in_network(&self, network: &str) -> &[String] {
        match self {
            Self::All(aliases) => aliases,
            Self::ByNetwork(networks) => networks.get(network).and_then(Option::as_deref).unwrap_or_default(),
        }
    }
}

/// containerd writes the names as they are in Go.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct RuntimeDns {
    #[serde(alias = "Servers", deserialize_with = "null_as_default")]
    pub(super) servers: Vec<String>,
    #[serde(alias = "Searches", deserialize_with = "null_as_default")]
    pub(super) searches: Vec<String>,
    #[serde(alias = "Options", deserialize_with = "null_as_default")]
    pub(super) options: Vec<String>,
}

/// The settings for `/etc/resolv.conf`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Dns {
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub(super) nameservers: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) domain: Option<String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub(super) search: Vec<String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub(super) options: Vec<String>,
}

/// The result of a successful ADD. What earlier plugins of the list did is passed on as it is.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Outcome {
    #[serde(deserialize_with = "null_as_default")]
    pub(super) interfaces: Vec<Value>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) ips: Vec<Value>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) routes: Vec<Value>,
    #[serde(deserialize_with = "null_as_default")]
    pub(super) dns: Dns,
}

impl Outcome {
    /// The IP addresses of all interfaces.
    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        let addresses =
            self.ips.iter().filter_map(|ip| ip["address"].as_str()?.split('/').next()?.parse().ok());
        addresses.collect()
    }

    /// Whether a route leads through this gateway.
    pub(super) fn has_route(&self, gateway: IpAddr) -> bool {
        self.routes.iter().any(|route| route["gw"].as_str().is_some_and(|text| text.parse() == Ok(gateway)))
    }

    /// Whether the container may have an interface of this name. Calico before 3.31 and Azure's CNI give it addresses, and list no
    /// interface with a `sandbox`.
    pub(super) fn may_have_interface(&self, name: &str) -> bool {
        let is_inside =
            |interface: &&Value| interface["sandbox"].as_str().is_some_and(|path| !path.is_empty());
        let inside: Vec<_> = self.interfaces.iter().filter(is_inside).collect();
        inside.iter().any(|interface| interface["name"] == name) || inside.is_empty() && !self.ips.is_empty()
    }
}

/// A container's interface that the runtime still needs.
#[derive(Debug, Deserialize)]
struct ValidAttachment {
    #[serde(rename = "containerID")]
    container_id: String,
    ifname: String,
}

impl Header {
    pub(super) fn parse(input: &str) -> Result<Self, Failure> {
        let header: Self = decode(input)?;
        if !VERSIONS.contains(&header.cni_version.as_str()) {
            let cause = format!("the network's configuration has the cniVersion {:?}", header.cni_version);
            return Err(
                Failure::new(Code::Version, cause).hint(format!("use one of {}", VERSIONS.join(", ")))
            );
        }
        if header.name.is_empty() {
            return Err(Failure::new(Code::Config, "the network's configuration has no \"name\""));
        }
        Ok(header)
    }

    pub(super) fn client(&self) -> Client {
        Client::new(self.socket.as_ref().unwrap_or(&AgentConfig::default().socket))
    }
}

impl Config {
    pub(super) fn parse(input: &str) -> Result<Self, Failure> {
        decode(input)
    }

    /// The name of Overlay's network.
    pub(super) fn network(&self) -> &str {
        self.network.as_ref().unwrap_or(&self.header.name)
    }

    /// The keys and values in `args.cni.labels` (CNI's CONVENTIONS.md). A value that is no text counts as an empty one.
    pub(super) fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let labels = self.args["cni"]["labels"].as_array().into_iter().flatten();
        labels.filter_map(|label| Some((label["key"].as_str()?, label["value"].as_str().unwrap_or_default())))
    }

    /// Whether the runtime still needs an interface of a container.
    ///
    /// # Errors
    /// The runtime did not say which ones it needs.
    pub(super) fn is_valid(&self, container: &str, ifname: &str) -> Result<bool, Failure> {
        let lists = [&self.valid_attachments, &self.attachments];
        if lists.iter().all(|list| list.is_none()) {
            return Err(Failure::new(Code::Config, "\"cni.dev/valid-attachments\" is missing"));
        }
        let mut valid = lists.into_iter().flatten().flatten();
        Ok(valid.any(|it| it.container_id == container && it.ifname == ifname))
    }

    /// Whether the result must say which version each IP address has.
    pub(super) fn has_ip_versions(&self) -> bool {
        self.header.cni_version.starts_with("0.")
    }
}

pub(super) fn decode<T: DeserializeOwned>(input: &str) -> Result<T, Failure> {
    serde_json::from_str(input).map_err(|error| {
        Failure::new(Code::Decode, format!("the network's configuration is invalid: {error}"))
            .hint("correct that value in the network's file, which is usually in /etc/cni/net.d")
    })
}
