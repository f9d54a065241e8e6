//! The container that a command is about, and the request that attaches it.

use std::collections::BTreeMap;

use overlay_api::EndpointAttach;
use overlay_api::model::{Bandwidth, Direction, Labels, MacAddr};

use super::config::{Config, Header};
use super::failure::{Code, Failure};
use super::{PLUGIN, Variables};
use crate::plugin::names::Names;
use crate::plugin::ports::PortMapping;
use crate::plugin::{ContainerInterface, labels, one_of_each_family};

/// The keys in `CNI_ARGS` with the container's name: the user's choice, those of containerd and Podman, and of nerdctl.
const NAME_KEYS: [&str; 3] = ["OVERLAY_NAME", "K8S_POD_NAME", "NERDCTL_CNI_DHCP_HOSTNAME"];

/// The container, from the environment variables.
pub(super) struct Container {
    pub(super) id: String,
    pub(super) ifname: String,
    /// The path of the network namespace. A DEL may have none.
    pub(super) netns: Option<String>,
    /// Additional values, which depend on the runtime.
    arguments: BTreeMap<String, String>,
}

impl Container {
    pub(super) fn from_variables(variables: Variables<'_>) -> Result<Self, Failure> {
        let set = |name: &str| variables(name).filter(|value| !value.is_empty());
        let required = |name: &str| {
            set(name).ok_or_else(|| Failure::new(Code::Environment, format!("{name} is not set")))
        };
        let arguments = set("CNI_ARGS").unwrap_or_default();
        let arguments = arguments.split(';').filter_map(|argument| argument.split_once('='));
        Ok(Self {
            id: required("CNI_CONTAINERID")?,
            ifname: required("CNI_IFNAME")?,
            netns: set("CNI_NETNS"),
            arguments: arguments.map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        })
    }

    pub(super) fn interface(&self, header: &Header) -> ContainerInterface {
        let (network, container, ifname) = (header.name.clone(), self.id.clone(), self.ifname.clone());
        ContainerInterface { plugin: PLUGIN, network, container, ifname }
    }

    fn argument(&self, key: &str) -> Option<&str> {
        self.arguments.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The name that the user chose, if the runtime tells it.
    pub(super) fn name(&self) -> Option<&str> {
        NAME_KEYS.into_iter().find_map(|key| self.argument(key))
    }

    /// The Kubernetes namespace of a pod.
    pub(super) fn namespace(&self) -> Option<&str> {
        self.argument("K8S_POD_NAMESPACE")
    }

    /// `POD.NAMESPACE`. The name of a pod is unique only in its namespace.
    pub(super) fn qualified_name(&self) -> Option<String> {
        let pod = self.argument("K8S_POD_NAME").filter(|pod| self.name() == Some(pod))?;
        Some(format!("{pod}.{}", self.namespace()?))
    }
}

/// Makes the request that attaches the container under this name.
pub(super) fn attach(
    config: &Config,
    container: &Container,
    name: Option<&str>,
) -> Result<EndpointAttach, Failure> {
    let netns = container.netns.as_deref();
    let netns = netns.ok_or_else(|| Failure::new(Code::Environment, "CNI_NETNS is not set"))?;
    let wanted = &config.runtime_config;
    let qualified = container.qualified_name();
    let aliases = wanted.aliases.in_network(&config.header.name).iter().chain(&qualified);
    let names = Names::new(&container.id, name, aliases.map(String::as_str))
        .map_err(|cause| Failure::new(Code::Config, cause).hint("choose another name or alias"))?;
    let mac = match container.argument("MAC") {
        Some(mac) if wanted.mac.is_none() => Some(parse::<MacAddr>(mac)?),
        _ => wanted.mac,
    };
    let ips: Vec<&str> = match container.argument("IP") {
        Some(ips) if wanted.ips.is_empty() => ips.split(',').collect(),
        _ => wanted.ips.iter().map(String::as_str).collect(),
    };
    // Some runtimes add the length of a prefix. The endpoint gets that of the network's subnet.
    let ips = ips.into_iter().map(|ip| parse(ip.split('/').next().unwrap_or(ip)));
    let (ip, ip6) = one_of_each_family(&ips.collect::<Result<Vec<_>, _>>()?)
        .map_err(|cause| Failure::new(Code::Config, cause))?;
    let publish = wanted.port_mappings.iter().flat_map(PortMapping::to_publish).collect::<Result<_, _>>();
    let is_taken =
        config.prev_result.as_ref().is_some_and(|result| result.may_have_interface(&container.ifname));
    let mut labels = labels_of(config, container)?;
    labels.extend(PortMapping::families_label(wanted.port_mappings.iter()));
    Ok(EndpointAttach {
        ip,
        ip6,
        mac,
        // An earlier plugin of the list may have made the interface that the runtime asked for.
        ifname: (!is_taken).then(|| container.ifname.clone()),
        labels,
        publish: publish.map_err(|cause| Failure::new(Code::Config, format!("portMappings: {cause}")))?,
        service: container.argument("OVERLAY_SERVICE").map(str::to_owned).or(config.service.clone()),
        ..names.into_request(netns, config.network())
    })
}

/// The endpoint's labels: its tags and limits from all sources, and those by which the plugin finds it again.
fn labels_of(config: &Config, container: &Container) -> Result<Labels, Failure> {
    let rates = [&config.rates, &config.runtime_config.bandwidth].into_iter().flat_map(|rates| {
        [
            ("ingressRate", Direction::In, rates.ingress_rate),
            ("egressRate", Direction::Out, rates.egress_rate),
        ]
    });
    let mut limits = Vec::new();
    for (key, direction, rate) in rates.filter(|(.., rate)| *rate != 0) {
        let limit = Bandwidth::new(rate).map_err(|error| {
            Failure::new(Code::Config, format!("{key}: {error}"))
                .hint("give bits per second, or 0 for no limit")
        })?;
        limits.push((Bandwidth::label(direction), limit.to_string()));
    }
    let own = container.arguments.iter().chain(&config.runtime_config.annotations);
    let own = own.map(|(key, value)| (key.as_str(), value.as_str()));
    let limits = limits.iter().map(|(key, limit)| (*key, limit.as_str()));
    let mut labels = labels::pick(config.labels().chain(own).chain(limits))
        .map_err(|error| Failure::new(Code::Config, error.cause).hint(error.hint))?;
    labels.extend(container.interface(&config.header).labels());
    Ok(labels)
}

fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(|error| Failure::new(Code::Config, format!("{text:?} is not valid: {error}")))
}
