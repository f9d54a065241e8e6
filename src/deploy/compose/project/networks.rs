//! The networks of a project. Those that would be bridges become the cluster's. Those of other drivers stay on one host.

use overlay_api::NetworkCreate;
use overlay_api::model::{Labels, Name, NetworkOptions};
use serde_json::{Value, json};

use crate::compose::json::{entries, items, text};
use crate::compose::{ComposeError, Fingerprint, PROJECT_LABEL};

/// Docker's options that a network of the cluster has too.
const MTU: &str = "com.docker.network.driver.mtu";
const PREFIX: &str = "com.docker.network.container_iface_prefix";

#[derive(Debug, Clone)]
pub(crate) enum ProjectNetwork {
    /// The project creates it in the cluster. The texts name the settings that it goes without.
    Own(NetworkCreate, Vec<String>),
    /// The cluster has it, or else one host.
    External(String),
    /// Compose creates it on one host.
    Local(String),
}

impl ProjectNetwork {
    pub(super) fn read(project: &str, key: &str, definition: &Value) -> Result<Self, ComposeError> {
        let name = text(&definition["name"]);
        if definition["external"] == true {
            return Ok(Self::External(name.to_owned()));
        }
        if !["", "bridge", "overlay"].contains(&text(&definition["driver"])) {
            return Ok(Self::Local(name.to_owned()));
        }
        let invalid = |setting, value: &str| {
            ComposeError::new("networks", key, setting, format!("{value:?} is not valid"), "correct it")
        };
        let mut labels: Labels =
            entries(&definition["labels"]).map(|(key, it)| (key.clone(), text(it).to_owned())).collect();
        let own = [(PROJECT_LABEL, project), ("com.docker.compose.network", key), (PREFIX, "eth")];
        labels.extend(own.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let options =
            NetworkOptions { internal: definition["internal"] == true, ..NetworkOptions::default() };
        let subnets = Vec::new();
        let gateways = Vec::new();
        let mut network = NetworkCreate { name: Name::fit(name), subnets, gateways, options, labels };
        let mut ignored = Vec::new();
        for (option, value) in
            entries(&definition["driver_opts"]).map(|(option, value)| (option, text(value)))
        {
            match option.as_str() {
                MTU => network.options.mtu = Some(value.parse().map_err(|_| invalid("driver_opts", value))?),
                PREFIX => drop(network.labels.insert(PREFIX.to_owned(), value.to_owned())),
                _ => ignored.push(option.clone()),
            }
        }
        for (setting, value) in items(&definition["ipam"]["config"]).iter().flat_map(entries) {
            let invalid = invalid("ipam", text(value));
            let value = text(value);
            match setting.as_str() {
                "subnet" => network.subnets.push(value.parse::<ipnet::IpNet>().map_err(|_| invalid)?.trunc()),
                "gateway" => network.gateways.push(value.parse().map_err(|_| invalid)?),
                _ => ignored.push(setting.clone()),
            }
        }
        if definition["enable_ipv6"] == true && network.subnets.iter().all(|subnet| subnet.addr().is_ipv4()) {
            // A unique local prefix (RFC 4193), as Docker would choose one.
            let id = Fingerprint::of(json!(name));
            network
                .subnets
                .extend(format!("fd{}:{}:{}::/64", &id[..2], &id[2..6], &id[6..10]).parse::<ipnet::IpNet>());
        }
        let ipam = &definition["ipam"];
        ignored.extend((!["", "default"].contains(&text(&ipam["driver"]))).then(|| "ipam.driver".to_owned()));
        ignored.extend(entries(&ipam["options"]).next().map(|_| "ipam.options".to_owned()));
        ignored.extend((definition["enable_ipv4"] == false).then(|| "enable_ipv4".to_owned()));
        Ok(Self::Own(network, ignored))
    }

    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Own(network, _) => network.name.as_str(),
            Self::External(name) | Self::Local(name) => name,
        }
    }
}
