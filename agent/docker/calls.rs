//! The bodies of Docker's calls, as `daemon/libnetwork/docs/remote.md` and `ipam.md` in its source describe them.

use std::net::IpAddr;

use anyhow::{Context as _, Result};
use ipnet::IpNet;
use overlay_api::model::{MacAddr, NetworkId, Protocol, Publish};
use overlay_core::containers::docker_ports;
use serde::Deserialize;
use serde_json::Value;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct RequestPool {
    #[serde(default)]
    pub(crate) options: Value,
    #[serde(default)]
    pub(crate) v6: bool,
}

#[derive(Deserialize)]
pub(crate) struct RequestAddress {
    #[serde(rename = "PoolID")]
    pool: String,
    /// The address that the user chose, or an empty text.
    #[serde(rename = "Address", default)]
    chosen: String,
    #[serde(rename = "Options", default)]
    options: Value,
}

/// The id of a pool, which is a subnet of a network of the cluster.
pub(crate) fn pool_id(network: NetworkId, ipv6: bool) -> String {
    format!("{network}/{}", if ipv6 { 6 } else { 4 })
}

impl RequestAddress {
    /// The arguments of [`pool_id`].
    pub(crate) fn pool(&self) -> Result<(NetworkId, bool)> {
        let (network, family) = self.pool.rsplit_once('/').context("an unknown pool")?;
        Ok((network.parse().context("an unknown pool")?, family == "6"))
    }

    pub(crate) fn chosen(&self) -> Option<IpAddr> {
        self.chosen.parse().ok()
    }

    /// The container's name. Docker tells it since version 29.
    pub(crate) fn name(&self) -> Option<&str> {
        self.options["com.docker.network.endpoint.name"].as_str()
    }

    /// Whether Docker creates a network, and asks for the address of its gateway.
    pub(crate) fn is_for_gateway(&self) -> bool {
        self.options["RequestAddressType"] == "com.docker.network.gateway"
    }
}

#[derive(Deserialize)]
pub(crate) struct CreateNetwork {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "Options", default)]
    pub(crate) options: Value,
    #[serde(rename = "IPv4Data", default)]
    pools: Vec<Pool>,
    #[serde(rename = "IPv6Data", default)]
    pools6: Vec<Pool>,
}

#[derive(Deserialize)]
struct Pool {
    #[serde(rename = "AddressSpace", default)]
    space: String,
}

impl CreateNetwork {
    /// Where Docker takes the network's addresses from.
    pub(crate) fn address_spaces(&self) -> impl Iterator<Item = &str> {
        self.pools.iter().chain(&self.pools6).map(|pool| pool.space.as_str())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct CreateEndpoint {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) connection: String,
    #[serde(default)]
    interface: Option<Interface>,
    #[serde(default)]
    options: Option<Options>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Interface {
    #[serde(rename = "Address")]
    address: String,
    #[serde(rename = "AddressIPv6")]
    address6: String,
    #[serde(rename = "MacAddress")]
    mac: String,
}

impl CreateEndpoint {
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        let texts = self.interface.iter().flat_map(|it| [&it.address, &it.address6]);
        texts.filter_map(|text| Some(text.parse::<IpNet>().ok()?.addr())).collect()
    }

    pub(crate) fn mac(&self) -> Option<MacAddr> {
        self.interface.as_ref()?.mac.parse().ok()
    }

    pub(crate) fn ifname(&self) -> Option<String> {
        self.options.as_ref()?.ifname.clone().filter(|name| !name.is_empty())
    }

    /// Docker asks for no IPv6 address if the whole container has IPv6 turned off. If only this interface has, Docker takes
    /// the address away later.
    pub(crate) fn is_without_ipv6(&self) -> bool {
        let sysctls = self.options.iter().flat_map(|options| options.sysctls.split(','));
        let mut settings = sysctls.filter_map(|sysctl| sysctl.split_once('='));
        let disabled = settings.rfind(|(key, _)| key.ends_with(".disable_ipv6"));
        disabled.is_some_and(|(_, value)| value.trim() != "0")
            || !self.addresses().iter().any(IpAddr::is_ipv6)
    }

    /// Whether Docker will open a port for which the user has given no address.
    pub(crate) fn has_port_without_address(&self) -> bool {
        self.options.iter().flat_map(Options::ports).any(|port| port.address().is_none())
    }

    /// The ports of the host that Docker will open. Those that it chooses itself have no number yet.
    pub(crate) fn host_ports(&self) -> Vec<Publish> {
        let publish = |it: &PortBinding| docker_ports::binding(it.protocol(), it.address(), it.host_port);
        self.options.iter().flat_map(Options::ports).filter_map(publish).collect()
    }
}

#[derive(Deserialize)]
pub(crate) struct Join {
    #[serde(rename = "NetworkID")]
    pub(crate) network: String,
    #[serde(rename = "EndpointID")]
    pub(crate) connection: String,
    #[serde(rename = "SandboxKey")]
    pub(crate) sandbox: String,
    #[serde(rename = "Options", default)]
    options: Option<Options>,
}

impl Join {
    /// See [`overlay_api::ContainerJoin::runtime_udp_ports`].
    pub(crate) fn runtime_udp_ports(&self) -> Option<Vec<u16>> {
        let ports = self.options.as_ref().map(Options::ports).filter(|ports| !ports.is_empty())?;
        Some(ports.iter().filter(|it| it.protocol() == Protocol::Udp).map(|it| it.port).collect())
    }

    /// The label with the ports that Docker is about to open, or may choose from.
    pub(crate) fn ports_label(&self) -> Option<(String, String)> {
        let ports = self.options.iter().flat_map(Options::ports);
        docker_ports::label(ports.map(|it| (it.proto, it.address(), it.host_port, it.host_port_end)))
    }
}

/// A call that only names a connection.
#[derive(Deserialize)]
pub(crate) struct OfConnection {
    #[serde(rename = "EndpointID")]
    pub(crate) connection: String,
}

#[derive(Deserialize)]
struct Options {
    #[serde(rename = "com.docker.network.portmap", default)]
    ports: Option<Vec<PortBinding>>,
    #[serde(rename = "com.docker.network.endpoint.ifname", default)]
    ifname: Option<String>,
    /// Like `net.ipv6.conf.IFNAME.disable_ipv6=1`, separated by commas.
    #[serde(rename = "com.docker.network.endpoint.sysctls", default)]
    sysctls: String,
}

impl Options {
    fn ports(&self) -> &[PortBinding] {
        self.ports.as_deref().unwrap_or_default()
    }
}

/// A port of the host that `docker run -p` opens.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct PortBinding {
    /// The number of the protocol.
    proto: u8,
    /// The container's port.
    port: u16,
    host_port: u16,
    /// The last port of the range from which Docker chooses one.
    #[serde(default)]
    host_port_end: u16,
    #[serde(default, rename = "HostIP")]
    host_ip: Option<String>,
}

impl PortBinding {
    fn address(&self) -> Option<IpAddr> {
        self.host_ip.as_ref()?.parse().ok()
    }

    fn protocol(&self) -> Protocol {
        if i32::from(self.proto) == libc::IPPROTO_UDP { Protocol::Udp } else { Protocol::Tcp }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_sysctl_of_the_interface_turns_ipv6_off() {
        let is_without_ipv6 = |sysctls: &str| {
            let request = json!({
                "NetworkID": "1",
                "EndpointID": "2",
                "Interface": {"Address": "10.0.0.5/24", "AddressIPv6": "fd00::5/64"},
                "Options": {"com.docker.network.endpoint.sysctls": sysctls},
            });
            serde_json::from_value::<CreateEndpoint>(request).unwrap().is_without_ipv6()
        };
        assert!(is_without_ipv6("net.ipv4.conf.IFNAME.rp_filter=2,net.ipv6.conf.IFNAME.disable_ipv6=1"));
        assert!(!is_without_ipv6("net.ipv6.conf.IFNAME.disable_ipv6=0") && !is_without_ipv6(""));
    }
}
