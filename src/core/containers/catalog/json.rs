//! Containers and networks as Docker shows them. What Overlay does not know, such as the image, is empty, because
//! clients fail if such fields are missing.

use std::net::IpAddr;

use overlay_api::model::HealthState;
use serde_json::{Map, Value, json};

use super::containers::{Catalog, Container, Interface};
use crate::cluster::model::Network;

/// The version of Docker's API that the answers follow. Requests may name any.
pub const API_VERSION: &str = "1.44";

/// The release of Docker that has brought [`API_VERSION`].
const DOCKER_VERSION: &str = "25.0.0";

/// The name under which Docker knows Overlay's networks.
pub(super) const DRIVER: &str = "overlayd";

/// Go's zero time.
const UNKNOWN_TIME: &str = "0001-01-01T00:00:00Z";

/// The answer to `/version`.
pub fn version(agent_version: &str) -> Value {
    json!({
        "Platform": {"Name": format!("Overlay {agent_version}")},
        "Version": DOCKER_VERSION,
        "ApiVersion": API_VERSION,
        "MinAPIVersion": "1.24",
        "Os": "linux",
    })
}

pub(super) fn info(catalog: &Catalog) -> Value {
    json!({
        "Containers": catalog.containers.len(),
        "ContainersRunning": catalog.containers.len(),
        "ServerVersion": DOCKER_VERSION,
        "OSType": "linux",
        "Swarm": {"LocalNodeState": "inactive"},
    })
}

/// A container in a list.
pub(super) fn summary(container: &Container) -> Value {
    let ports = container.ports.iter().map(|port| json!({"PrivatePort": port.port, "Type": port.protocol}));
    json!({
        "Id": container.id,
        "Names": [format!("/{}", container.name)],
        "Image": "",
        "ImageID": "",
        "Command": "",
        "Created": 0,
        "State": "running",
        "Status": match container.health {
            None => "Up",
            Some(HealthState::Starting) => "Up (health: starting)",
            Some(HealthState::Healthy) => "Up (healthy)",
            Some(HealthState::Unhealthy) => "Up (unhealthy)",
        },
        "Ports": ports.collect::<Value>(),
        "Labels": container.labels,
        "HostConfig": host_config(container),
        "NetworkSettings": {"Networks": interfaces(container)},
        "Mounts": [],
    })
}

/// A container as `docker inspect` shows it.
pub(super) fn details(container: &Container) -> Value {
    let ports = |value: Value| -> Map<_, _> {
        let keys = container.ports.iter().map(|port| format!("{}/{}", port.port, port.protocol));
        keys.map(|key| (key, value.clone())).collect()
    };
    let mut state = json!({"Status": "running", "Running": true, "Paused": false, "StartedAt": UNKNOWN_TIME});
    if let Some(health) = container.health {
        state["Health"] = json!({"Status": health});
    }
    json!({
        "Id": container.id,
        "Name": format!("/{}", container.name),
        "Image": "",
        "Created": UNKNOWN_TIME,
        "State": state,
        "Config": {"Image": "", "Labels": container.labels, "ExposedPorts": ports(json!({}))},
        "HostConfig": host_config(container),
        "NetworkSettings": {"Networks": interfaces(container), "Ports": ports(Value::Null)},
        "Mounts": [],
    })
}

pub(super) fn network(network: &Network) -> Value {
    let subnets =
        network.subnets.iter().map(|subnet| json!({"Subnet": subnet.net, "Gateway": subnet.gateway}));
    json!({
        "Id": network.id,
        "Name": network.name,
        "Created": UNKNOWN_TIME,
        "Scope": "local",
        "Driver": DRIVER,
        "EnableIPv6": network.subnets.iter().any(|subnet| subnet.gateway.is_ipv6()),
        "IPAM": {"Driver": DRIVER, "Config": subnets.collect::<Value>()},
        "Internal": network.options.internal,
        "Ingress": false,
        "Options": {},
        "Labels": network.labels,
    })
}

fn host_config(container: &Container) -> Value {
    json!({"NetworkMode": container.interfaces.first().map(|interface| &interface.network.name)})
}

fn interfaces(container: &Container) -> Map<String, Value> {
    container.interfaces.iter().map(|it| (it.network.name.to_string(), interface(it))).collect()
}

fn interface(interface: &Interface) -> Value {
    let of_family = |is_family: fn(&IpAddr) -> bool| {
        let address = interface.addresses.iter().copied().find(is_family)?;
        let subnet = interface.network.subnet_of(address)?;
        Some((address.to_string(), subnet.net.prefix_len(), subnet.gateway.to_string()))
    };
    let (address, prefix, gateway) = of_family(IpAddr::is_ipv4).unwrap_or_default();
    let (address6, prefix6, gateway6) = of_family(IpAddr::is_ipv6).unwrap_or_default();
    json!({
        "NetworkID": interface.network.id,
        "EndpointID": interface.endpoint,
        "MacAddress": interface.mac,
        "IPAddress": address,
        "IPPrefixLen": prefix,
        "Gateway": gateway,
        "GlobalIPv6Address": address6,
        "GlobalIPv6PrefixLen": prefix6,
        "IPv6Gateway": gateway6,
        "Aliases": interface.names,
        "DNSNames": interface.names,
    })
}
