//! Exposed networks: the host itself has an endpoint there, and so reaches the containers. Nobody can open a connection to it.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{Endpoint, HOST_LABEL, Name, Network};
use overlay_api::{ApiError, EndpointAttach, ErrorCode};

use crate::cluster::intent::Intent;

/// The start of the names of the host's interfaces in exposed networks. The VNI follows.
pub const IFNAME_PREFIX: &str = "overlay-h";

/// How many subnets may use one such interface. They travel in the endpoint's record.
const MAX_ALLOWED: usize = 16;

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

/// The request for the endpoint through which a host, and the machines in `allowed`, reach a network.
///
/// # Errors
/// There are too many subnets, or the network lacks the family of one.
pub fn request(
    network: &Network,
    hostname: &str,
    allowed: &BTreeSet<IpNet>,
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
    let list = Vec::from_iter(allowed.iter().map(|net| net.trunc().to_string())).join(",");
    let ifname = format!("{IFNAME_PREFIX}{:06x}", network.vni.get());
    Ok(EndpointAttach { ifname: Some(ifname), ..of_host("host", hostname, network, list) })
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

/// Checks that the route to a network would hide nothing from a host that has these routes. Such a network is still open to the proxy.
///
/// # Errors
/// A subnet overlaps a route, or contains a node.
pub fn check_routes(network: &Network, intent: &Intent, routes: &[(IpNet, String)]) -> Result<(), ApiError> {
    let routes =
        routes.iter().map(|(net, device)| (*net, format!("this host's route to {net} over {device}")));
    let nodes = intent.nodes.values().map(|node| (node.addr.into(), format!("the node {}", node.hostname)));
    let overlap = routes.chain(nodes).find_map(|(net, what): (IpNet, String)| {
        // VPNs take the default route over with two halves.
        let subnet = network.subnets.iter().find(|subnet| net.prefix_len() > 1 && subnet.overlaps(&net))?;
        Some(format!("the subnet {} of the network {} overlaps {what}", subnet.net, network.name))
    });
    let hint = "use `overlayctl proxy NAME:PORT`, which needs no route, or give the network another subnet";
    overlap.map_or(Ok(()), |cause| Err(ApiError::new(ErrorCode::Conflict, cause).hint(hint)))
}
