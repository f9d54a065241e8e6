//! The networks of a project. Those that would be bridges become the cluster's. Those of other drivers stay on one host.

use overlay_api::NetworkCreate;
use overlay_api::model::{Labels, Name, NetworkOptions};
use overlay_core::containers::docker_ports::HOST_BINDING;
use serde_json::{Value, json};

use crate::compose::json::{entries, items, text};
use crate::compose::{ComposeError, Fingerprint, PROJECT_LABEL};

/// Docker's options that a network of the cluster has too.
const MTU: &str = "com.docker.network.driver.mtu";
const PREFIX: &str = "com.docker.network.container_iface_prefix";

#[derive(Debug, Clone)]
pub(crate) enum ProjectNetwork {
    /// The project creates it in the cluster.
    Own { network: NetworkCreate, is_encrypted: bool },
    /// The cluster has it, or else one host.
    External(String),
    /// Compose creates it on one host.
    Local(String),
}

/// Whether Docker reads an option as false.
pub(super) fn is_off(value: &Value) -> bool {
    *value == false || ["0", "f", "false"].contains(&text(value).to_ascii_lowercase().as_str())
}

/// Whether a network's driver is one that the cluster replaces.
pub(super) fn is_of_cluster(definition: &Value) -> bool {
    ["", "bridge", "overlay"].contains(&text(&definition["driver"]))
}

/// The address for the ports that have none, if a network has one. To Docker, 0.0.0.0 means both families here.
pub(super) fn host_binding(definition: &Value) -> Option<&str> {
    let address = definition["driver_opts"][HOST_BINDING].as_str();
    address.filter(|address| *address != "0.0.0.0" && definition["internal"] != true)
}

impl ProjectNetwork {
    pub(super) fn read(project: &str, key: &str, definition: &Value) -> Result<Self, ComposeError> {
        let name = text(&definition["name"]);
        if definition["external"] == true {
            return Ok(Self::External(name.to_owned()));
        }
        if !is_of_cluster(definition) {
            return Ok(Self::Local(name.to_owned()));
        }
        let invalid = |setting, value: &str| {
            ComposeError::new("networks", key, setting, format!("{value:?} is not valid"), "correct it")
        };
        let mut labels: Labels =
            entries(&definition["labels"]).map(|(key, it)| (key.clone(), text(it).to_owned())).collect();
        let own = [(PROJECT_LABEL, project), ("com.docker.compose.network", key), (PREFIX, "eth")];
        labels.extend(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
        labels.extend(host_binding(definition).map(|address| (HOST_BINDING.to_owned(), address.to_owned())));
        let options =
            NetworkOptions { internal: definition["internal"] == true, ..NetworkOptions::default() };
        let subnets = Vec::new();
        let gateways = Vec::new();
        let mut network = NetworkCreate { name: Name::fit(name), subnets, gateways, options, labels };
        for (option, value) in
            entries(&definition["driver_opts"]).map(|(option, value)| (option, text(value)))
        {
            match option.as_str() {
                MTU => network.options.mtu = Some(value.parse().map_err(|_| invalid("driver_opts", value))?),
                PREFIX => drop(network.labels.insert(PREFIX.to_owned(), value.to_owned())),
                _ => {}
            }
        }
        for (setting, value) in items(&definition["ipam"]["config"]).iter().flat_map(entries) {
            let invalid = invalid("ipam", text(value));
            let value = text(value);
            match setting.as_str() {
                "subnet" => network.subnets.push(value.parse::<ipnet::IpNet>().map_err(|_| invalid)?.trunc()),
                "gateway" => network.gateways.push(value.parse().map_err(|_| invalid)?),
                _ => {}
            }
        }
        if definition["enable_ipv6"] == true && network.subnets.iter().all(|subnet| subnet.addr().is_ipv4()) {
            // A unique local prefix (RFC 4193), as Docker would choose one.
            let id = Fingerprint::of(json!(name));
            network
                .subnets
                .extend(format!("fd{}:{}:{}::/64", &id[..2], &id[2..6], &id[6..10]).parse::<ipnet::IpNet>());
        }
        let is_encrypted = definition["driver_opts"].get("encrypted").is_some_and(|it| !is_off(it));
        Ok(Self::Own { network, is_encrypted })
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Own { network, .. } => network.name.as_str(),
            Self::External(name) | Self::Local(name) => name,
        }
    }
}
