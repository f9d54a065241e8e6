//! The ports that Docker itself publishes for a container, as with `docker run -p`, and who may use them.
//!
//! Their packets pass the host's network stack, and not the data path. So the host's firewall enforces `overlay.allow-from` and the
//! bans. The driver tells the ports in a label of the container's endpoints.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{
    AllowFrom, Labels, NodeId, PortRange, Protocol, Publish, PublishMode, ServiceDeclaration,
};

use crate::bans::BanKey;
use crate::cluster::intent::Intent;
use crate::services::declared::{ALLOW_FROM, DOCKER_PORTS_LABEL, in_both};

/// The option of Docker's bridges with the address for ports that have none. A network of the cluster has it as a label.
pub const HOST_BINDING: &str = "com.docker.network.bridge.host_binding_ipv4";

/// The number of an IP protocol, the only address of the host on which the ports are open, and the ports. Without any, Docker is
/// about to choose one.
pub type DockerPorts = (u8, Option<IpAddr>, Vec<PortRange>);

/// Who may use the ports of one container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PortGuard {
    /// The ports.
    pub ports: Vec<DockerPorts>,
    /// The clients that both the container and its service allow.
    pub allowed: AllowFrom,
    /// Whether the list has this node, for which its containers count.
    pub admits_node: bool,
    /// The values of [`BanKey::service`] whose bans hold.
    pub ban_scopes: Vec<[u8; 8]>,
}

/// Returns the label for a container whose ports each have a protocol, an address, and a first and a last number. Port 0 has no number
/// yet. A port on a loopback address has no clients but the host's processes.
pub fn label(bindings: impl Iterator<Item = (u8, Option<IpAddr>, u16, u16)>) -> Option<(String, String)> {
    let mut groups: BTreeMap<_, Vec<PortRange>> = BTreeMap::new();
    for (protocol, at, first, last) in bindings.filter(|it| !it.1.is_some_and(|at| at.is_loopback())) {
        let group = groups.entry((protocol, at.filter(|it| !it.is_unspecified()), first == 0));
        group.or_default().extend(PortRange::new(first, last.max(first)));
    }
    let groups =
        groups.into_iter().map(|((protocol, at, _), ports)| (protocol, at, PortRange::merged(ports)));
    let ports: Vec<DockerPorts> = groups.collect();
    let value = serde_json::to_string(&ports).ok().filter(|_| !ports.is_empty())?;
    Some((DOCKER_PORTS_LABEL.to_owned(), value))
}

/// Returns the port that Docker opens at an address of its host, or at all of them. Port 0 has no number yet.
pub fn binding(protocol: Protocol, at: Option<IpAddr>, port: u16) -> Option<Publish> {
    let open = Publish::new(PortRange::new(port, port).ok()?, port, protocol, PublishMode::Host).ok()?;
    Some(at.and_then(|at| open.on_address(at).ok()).unwrap_or(open))
}

/// Returns the first of Docker's `bindings` whose clients would go to one of the `published` ports instead. A port on a loopback
/// address keeps its clients, unless it is published on exactly that address.
pub fn first_shadowed(bindings: &[Publish], published: &[Publish]) -> Option<u16> {
    bindings.iter().find_map(|own| {
        let is_loopback = own.address().is_some_and(|at| at.is_loopback());
        published
            .iter()
            .filter(|it| !is_loopback || it.address().is_some())
            .find_map(|it| own.shared_port(it))
    })
}

impl PortGuard {
    /// Returns the guard of a container with these labels on the node `me`, if Docker publishes ports of it.
    pub fn of(labels: &Labels, of: Option<&ServiceDeclaration>, intent: &Intent, me: NodeId) -> Option<Self> {
        let service = of.and_then(|declared| intent.service_named(&declared.service));
        let ports = serde_json::from_str(labels.get(DOCKER_PORTS_LABEL)?).ok()?;
        let own: AllowFrom = labels.get(ALLOW_FROM).and_then(|list| list.parse().ok()).unwrap_or_default();
        let allowed = in_both(&own, service.map_or(&own, |it| &it.options.allow_from));
        let admits_node = intent.nodes.get(&me).is_some_and(|node| allowed.admits(node.addr));
        let ban_scopes = [[0; 8]].into_iter().chain(service.map(|it| BanKey::of_service(it.id))).collect();
        Some(Self { ports, allowed, admits_node, ban_scopes })
    }

    /// Whether it guards this port of an IP protocol.
    pub fn has_port(&self, protocol: u8, to: SocketAddr) -> bool {
        let groups = self.ports.iter().filter(|it| it.0 == protocol && it.1.is_none_or(|at| at == to.ip()));
        groups.flat_map(|(.., ports)| ports).any(|ports| ports.contains(to.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::World;

    #[test]
    fn a_guard_has_the_ports_that_others_can_reach_and_the_containers_list() {
        let binding = |protocol, address: &str, port| (protocol, address.parse().ok(), port, 0);
        let private = [binding(6, "127.0.0.1", 5432), binding(6, "::1", 0)];
        assert_eq!(label(private.into_iter()), None);

        let world = World::new();
        let guard = |labels: &Labels| PortGuard::of(labels, None, &world.intent, world.me);
        assert_eq!(guard(&Labels::new()), None);
        let public = [
            binding(6, "0.0.0.0", 80),
            binding(6, "::", 80),
            (6, None, 81, 85),
            binding(6, "", 0),
            binding(17, "192.0.2.1", 53),
        ];
        let mut labels = Labels::from_iter(label(private.into_iter().chain(public)));
        let own = format!("{}/32", world.intent.nodes[&world.me].addr);
        for (list, admits_node) in [("any", true), (&own, true), ("203.0.113.0/24", false)] {
            labels.insert(ALLOW_FROM.to_owned(), list.to_owned());
            let guard = guard(&labels).unwrap();
            let ports = |text: &str| vec![text.parse().unwrap()];
            let udp = (17, "192.0.2.1".parse().ok(), ports("53"));
            assert_eq!(guard.ports, [(6, None, ports("80-85")), (6, None, vec![]), udp]);
            assert_eq!((guard.allowed.to_string().as_str(), guard.admits_node), (list, admits_node));
        }
    }
}
