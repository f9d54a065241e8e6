//! The ports that Docker itself publishes for a container, as with `docker run -p`, and who may use them.
//!
//! Their packets pass the host's network stack, and not the data path. So the host's firewall enforces `overlay.allow-from` and the
//! bans. The driver tells the ports in a label of the container's endpoints.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::{AllowFrom, Endpoint, NodeId, PortRange};

use crate::bans::BanKey;
use crate::cluster::intent::Intent;
use crate::services::declared::{ALLOW_FROM, DOCKER_PORTS_LABEL};

/// The option of Docker's bridges with the address for ports that have none. A network of the cluster has it as a label.
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

/// The number of an IP protocol, the only address of the host on which the ports are open, and the ports.
pub type DockerPorts = (u8, Option<IpAddr>, Vec<PortRange>);

/// Who may use the ports of one container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortGuard {
    /// The ports.
    pub ports: Vec<DockerPorts>,
    /// A client must be in each of these lists: that of the container, and that of its service.
    pub allowed: BTreeSet<Vec<IpNet>>,
    /// Whether the lists have this node, for which its containers count.
    pub admits_node: bool,
    /// The values of [`BanKey::service`] whose bans hold.
    pub ban_scopes: Vec<[u8; 8]>,
}

/// Returns the label for a container whose ports each have a protocol, an address and a number. Port 0 has no number yet. A port on a
/// loopback address has no clients but the host's processes.
pub fn label(bindings: impl Iterator<Item = (u8, Option<IpAddr>, u16)>) -> Option<(String, String)> {
    let mut groups: BTreeMap<_, Vec<PortRange>> = BTreeMap::new();
    for (protocol, address, port) in bindings.filter(|(_, at, _)| !at.is_some_and(|it| it.is_loopback())) {
        let Ok(range) = PortRange::new(port, port) else { continue };
        groups.entry((protocol, address.filter(|it| !it.is_unspecified()))).or_default().push(range);
    }
    let ports: Vec<DockerPorts> =
        groups.into_iter().map(|((protocol, at), ports)| (protocol, at, PortRange::merged(ports))).collect();
    let value = serde_json::to_string(&ports).ok().filter(|_| !ports.is_empty())?;
    Some((DOCKER_PORTS_LABEL.to_owned(), value))
}

impl PortGuard {
    /// Returns the guard of an endpoint on the node `me`, if Docker publishes ports of its container.
    pub fn of(endpoint: &Endpoint, intent: &Intent, me: NodeId) -> Option<Self> {
        let ports = serde_json::from_str(endpoint.labels.get(DOCKER_PORTS_LABEL)?).ok()?;
        let service = endpoint.declaration().and_then(|declared| intent.service_named(&declared.service));
        let own = endpoint.labels.get(ALLOW_FROM).and_then(|list| list.parse::<AllowFrom>().ok());
        let lists = own.iter().chain(service.map(|it| &it.options.allow_from)).filter(|it| !it.is_any());
        let allowed: BTreeSet<Vec<IpNet>> = lists.map(|list| list.subnets().collect()).collect();
        let is_allowed = |ip: IpAddr| allowed.iter().all(|list| list.iter().any(|net| net.contains(&ip)));
        let admits_node = intent.nodes.get(&me).is_some_and(|node| is_allowed(node.addr));
        let ban_scopes = [[0; 8]].into_iter().chain(service.map(|it| BanKey::of_service(it.id))).collect();
        Some(Self { ports, allowed, admits_node, ban_scopes })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn a_guard_has_the_ports_that_others_can_reach_and_the_containers_list() {
        let ip = |text: &str| text.parse::<IpAddr>().ok();
        let private = [(6, ip("127.0.0.1"), 5432), (6, None, 0)];
        assert_eq!(label(private.into_iter()), None);

        let world = World::new();
        let mut endpoint = attachment(1, &world.network("mynet"), [10, 1, 0, 2]).endpoint;
        assert_eq!(PortGuard::of(&endpoint, &world.intent, world.me), None);
        let public = [(6, ip("0.0.0.0"), 80), (6, ip("::"), 80), (6, None, 81), (17, ip("192.0.2.1"), 53)];
        endpoint.labels.extend(label(private.into_iter().chain(public)));
        let own = world.intent.nodes[&world.me].addr.to_string();
        for (list, lists, admits_node) in [("any", 0, true), (&own, 1, true), ("203.0.113.0/24", 1, false)] {
            endpoint.labels.insert(ALLOW_FROM.to_owned(), list.to_owned());
            let guard = PortGuard::of(&endpoint, &world.intent, world.me).unwrap();
            let ports = |text: &str| vec![text.parse().unwrap()];
            assert_eq!(guard.ports, [(6, None, ports("80-81")), (17, ip("192.0.2.1"), ports("53"))]);
            assert_eq!((guard.allowed.len(), guard.admits_node), (lists, admits_node));
        }
    }
}
