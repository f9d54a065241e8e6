//! The ports of the host that a runtime publishes for a container.

use std::net::IpAddr;

use overlay_api::model::{PortRange, Protocol, Publish, PublishMode};
use overlay_core::services::families::{self, Families};
use serde::Deserialize;

/// Some ports of the host and of the container. CNI, containerd and netavark write the names in their own ways.
#[derive(Debug, Deserialize)]
pub(super) struct PortMapping {
    #[serde(alias = "hostPort", alias = "HostPort")]
    host_port: u16,
    #[serde(alias = "containerPort", alias = "ContainerPort")]
    container_port: u16,
    #[serde(default, alias = "Protocol")]
    protocol: String,
    /// The only address of the host on which the port is open.
    #[serde(default, alias = "hostIP", alias = "HostIP")]
    host_ip: Option<String>,
    /// The number of ports.
    #[serde(default)]
    range: Option<u16>,
}

impl PortMapping {
    /// One for each protocol. Podman separates several by commas.
    pub(super) fn to_publish(&self) -> impl Iterator<Item = Result<Publish, String>> {
        self.protocol.split(',').map(|protocol| self.for_protocol(protocol))
    }

    /// The endpoint's label for those of the ports that are open for one address family.
    pub(super) fn families_label<'a>(all: impl Iterator<Item = &'a Self>) -> Option<(String, String)> {
        let ports = all.flat_map(|mapping| {
            let open = Families::of_address(mapping.host_ip.as_deref().unwrap_or_default());
            mapping.to_publish().flatten().map(move |port| (port, open))
        });
        families::label(&ports.collect::<Vec<_>>())
    }

    fn for_protocol(&self, protocol: &str) -> Result<Publish, String> {
        let protocol = match protocol.to_lowercase().as_str() {
            "" => Ok(Protocol::Tcp),
            protocol => protocol.parse(),
        };
        let last = self.host_port.saturating_add(self.range.unwrap_or(1).saturating_sub(1));
        let publish = PortRange::new(self.host_port, last)
            .and_then(|ports| Publish::new(ports, self.container_port, protocol?, PublishMode::Host));
        let Some(address) = self.host_ip.as_ref().filter(|address| !address.is_empty()) else {
            return publish.map_err(|error| error.to_string());
        };
        let address: IpAddr = address.parse().map_err(|_| format!("{address:?} is not an IP address"))?;
        let publish = publish
            .and_then(|ports| if address.is_unspecified() { Ok(ports) } else { ports.on_address(address) });
        publish.map_err(|error| error.to_string())
    }
}
