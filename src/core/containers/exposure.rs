//! Exposed networks: the host itself has an endpoint there, and so reaches the containers. Nobody can open a connection to it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, HOST_LABEL, Name, Prefix};
use overlay_api::{ApiError, EndpointAttach, ErrorCode};

use crate::cluster::intent::Intent;
use crate::cluster::model::Network;

/// The start of the names of the host's interfaces in exposed networks. The VNI follows.
pub const IFNAME_PREFIX: &str = "overlay-h";

/// How many subnets may use one such interface. They travel in the endpoint's record.
const MAX_ALLOWED: usize = 16;

/// The label of a host's endpoint with the devices of the allowed subnets, as in `10.200.0.0/24:team 192.168.1.0/24:eth1`. No device has
/// a colon or white space in its name.
const DEVICES_LABEL: &str = "overlay.host-devices";

/// Other machines that may enter a network through a host.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entrance {
    /// Their addresses.
    pub net: IpNet,
    /// The device behind which they all were when the network was exposed. They enter by no other, also while it is down.
    pub device: Option<String>,
}

/// What a resolver needs to find the names of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Forwarding {
    /// The domain that has them.
    pub domain: String,
    /// The gateway that answers.
    pub server: IpAddr,
}

impl Forwarding {
    /// That of a network in a cluster with this zone.
    pub fn of(network: &Network, zone: &str) -> Option<Self> {
        let domain = format!("{}.{}", network.name, zone.trim_end_matches('.')).to_ascii_lowercase();
        Some(Self { domain, server: network.subnets.first()?.gateway })
    }
}

/// The request for the endpoint through which a host, and the machines in `allowed`, reach a network. `routes` are the host's.
///
/// # Errors
/// There are too many subnets, one has host bits, or the network lacks the family of one.
pub fn request(
    network: &Network,
    hostname: &str,
    allowed: &BTreeSet<IpNet>,
    routes: &[(IpNet, String)],
) -> Result<EndpointAttach, ApiError> {
    let invalid = |cause: String, hint: &str| ApiError::new(ErrorCode::Invalid, cause).hint(hint);
    if allowed.len() > MAX_ALLOWED {
        let cause =
            format!("{} subnets are too many: at most {MAX_ALLOWED} may enter a network", allowed.len());
        return Err(invalid(cause, "give fewer and larger ones"));
    }
    let has_family =
        |net: &&IpNet| network.subnets.iter().any(|it| it.gateway.is_ipv4() == net.addr().is_ipv4());
    if let Some(net) = allowed.iter().find(|net| !has_family(net)) {
        return Err(invalid(
            format!("the network {} has no subnet of the family of {net}", network.name),
            "leave it out",
        ));
    }
    let list = Vec::from_iter(allowed.iter().map(ToString::to_string)).join(",");
    Prefix::check_host_bits(&list).map_err(|slip| invalid(slip.cause, &slip.hint))?;
    let ifname = format!("{IFNAME_PREFIX}{:06x}", network.vni.get());
    let mut request = EndpointAttach { ifname: Some(ifname), ..of_host("host", hostname, network, list) };
    let devices: Vec<String> =
        allowed.iter().filter_map(|net| Some(format!("{net}:{}", device_towards(*net, routes)?))).collect();
    if !devices.is_empty() {
        request.labels.insert(DEVICES_LABEL.to_owned(), devices.join(" "));
    }
    Ok(request)
}

/// Returns the device to which these routes lead all addresses of a subnet, if there is one.
fn device_towards(net: IpNet, routes: &[(IpNet, String)]) -> Option<&str> {
    let covering = routes.iter().filter(|(route, _)| is_specific(*route) && route.contains(&net));
    let (narrowest, device) = covering.max_by_key(|(route, _)| route.prefix_len())?;
    let mut used = routes.iter().filter(|(route, _)| route == narrowest || net.contains(route));
    used.all(|(_, other)| other == device).then_some(device)
}

/// VPNs take the default route over with two halves.
fn is_specific(route: IpNet) -> bool {
    route.prefix_len() > 1
}

/// The request for the endpoint from which an agent connects for `overlayctl proxy`.
pub fn request_of_proxy(network: &Network, hostname: &str) -> EndpointAttach {
    of_host("proxy", hostname, network, String::new())
}

fn of_host(role: &str, hostname: &str, network: &Network, allowed: String) -> EndpointAttach {
    let name = Name::fit(&format!("{role}-{}", hostname.split('.').next().unwrap_or_default()));
    EndpointAttach {
        labels: [(HOST_LABEL.to_owned(), allowed)].into(),
        ..EndpointAttach::new("", network.id.to_string(), name)
    }
}

/// The subnets of the other machines that may use a host's endpoint.
pub fn allowed(endpoint: &Endpoint) -> BTreeSet<IpNet> {
    let list = endpoint.labels.get(HOST_LABEL).map_or("", String::as_str);
    list.split(',').filter_map(|net| net.parse().ok()).collect()
}

/// The same subnets, with their devices.
pub fn entrances(endpoint: &Endpoint) -> impl Iterator<Item = Entrance> {
    let devices = endpoint.labels.get(DEVICES_LABEL).map_or("", String::as_str);
    allowed(endpoint).into_iter().map(|net| {
        let mut known = devices.split(' ').filter_map(|item| item.rsplit_once(':'));
        let device = known.find(|(subnet, _)| subnet.parse() == Ok(net)).map(|(_, device)| device.to_owned());
        Entrance { net, device }
    })
}

/// Checks that the route to a network would hide nothing from a host that has these routes. Such a network is still open to the proxy.
///
/// # Errors
/// A subnet overlaps a route, or contains a node.
pub fn check_routes(network: &Network, intent: &Intent, routes: &[(IpNet, String)]) -> Result<(), ApiError> {
    let routes =
        routes.iter().map(|(net, device)| (*net, format!("this host's route to {net} over {device}")));
    let nodes = intent.nodes.values().map(|node| (node.addr.into(), format!("the node {}", node.hostname)));
    let overlap = routes.chain(nodes).find_map(|(net, what): (IpNet, String)| {
        let subnet = network.subnets.iter().find(|subnet| is_specific(net) && subnet.overlaps(&net))?;
        Some(format!("the subnet {} of the network {} overlaps {what}", subnet.net, network.name))
    });
    let hint = "use `overlayctl proxy NAME:PORT`, which needs no route, or give the network another subnet";
    overlap.map_or(Ok(()), |cause| Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn machines_are_bound_to_a_device_only_if_all_of_them_are_behind_it() {
        let routes = "10.200.0.0/24 team, 172.16.0.0/12 eth0, 172.20.0.0/16 eth1, 192.168.1.0/24 eth0, \
                      192.168.1.0/24 wlan0, 0.0.0.0/1 tun0";
        let routes: Vec<_> = routes.split(", ").filter_map(|route| route.split_once(' ')).collect();
        let routes: Vec<_> =
            routes.iter().map(|(net, device)| (net.parse().unwrap(), (*device).to_owned())).collect();
        let network = World::new().network("mynet");
        for (net, device) in [
            ("10.200.0.0/24", Some("team")),
            ("10.200.0.2/32", Some("team")),
            ("172.20.1.0/24", Some("eth1")),
            ("172.16.0.0/12", None),
            ("10.200.0.0/16", None),
            ("192.168.1.7/32", None),
            ("100.64.0.0/10", None),
        ] {
            let net: IpNet = net.parse().unwrap();
            let mut endpoint = attachment(1, &network, [10, 1, 0, 2]).endpoint;
            endpoint.labels = request(&network, "n1", &[net].into(), &routes).unwrap().labels;
            let expected = Entrance { net, device: device.map(str::to_owned) };
            assert_eq!(entrances(&endpoint).collect::<Vec<_>>(), [expected]);
        }
    }
}
