//! Missing endpoints, whose network namespace does not exist at the moment. They come back with the namespace, unless
//! another endpoint has replaced them.

use std::net::IpAddr;

use overlay_api::EndpointAttach;
use overlay_api::model::{Endpoint, EndpointId, Name, NodeId};

use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;

/// Whether a request replaces a missing endpoint. It does if the user chose the endpoint's name, MAC address or IP
/// address.
pub fn replaces(request: &EndpointAttach, missing: &Endpoint, intent: &Intent) -> bool {
    let is_given = |address| match address {
        IpAddr::V4(address) => request.ip == Some(address),
        IpAddr::V6(address) => request.ip6 == Some(address),
    };
    intent.network(&request.network).is_ok_and(|network| network.id == missing.network)
        && (request.name.eq_ignore_case(&missing.name)
            || request.mac == Some(missing.mac)
            || missing.addresses().any(is_given))
}

/// Whether a missing endpoint can't come back. Its network was removed, another endpoint has its name or one of its
/// addresses, or another node has the grant for one of its addresses.
pub fn is_replaced(
    missing: &Endpoint,
    me: NodeId,
    intent: &Intent,
    view: &View,
    attachments: &SharedMap<EndpointId, Attachment>,
) -> bool {
    // Endpoints may share an alias, but not the name of one of them.
    let uses = |endpoint: &Endpoint, name: &Name| endpoint.names().any(|used| used.eq_ignore_case(name));
    // A container that Docker starts gets another name instead.
    let needs_names = !missing.is_joined_by_docker();
    let clashes = |other: &Endpoint| {
        let is_address_taken = |address| other.addresses().any(|taken| taken == address);
        other.network == missing.network
            && (other.mac == missing.mac
                || (needs_names && (uses(other, &missing.name) || uses(missing, &other.name)))
                || missing.addresses().any(is_address_taken))
    };
    let is_granted_elsewhere =
        |address| intent.block_of(missing.network, address).is_some_and(|block| block.node != me);
    !intent.networks.contains_key(&missing.network)
        || missing.addresses().any(is_granted_elsewhere)
        || view.endpoints_with(me, attachments).any(|(_, other)| clashes(other))
}

#[cfg(test)]
mod tests {
    use overlay_api::EndpointAttach;

    use crate::cluster::model::Attachment;
    use crate::containers::attach::tests::{attach, refused};
    use crate::fixtures::{World, attach_request, attachment};

    /// Node 1 has the missing endpoint `c5` with the address 10.1.0.5.
    fn with_missing_endpoint() -> (World, Attachment) {
        let mut world = World::new();
        let missing = attachment(5, &world.network("mynet"), [10, 1, 0, 5]);
        world.missing.insert(missing.endpoint.id, missing.clone());
        (world, missing)
    }

    fn is_replaced(world: &World, missing: &Attachment) -> bool {
        super::is_replaced(&missing.endpoint, world.me, &world.intent, &world.view, &world.attachments)
    }

    #[test]
    fn a_missing_endpoint_keeps_its_name_and_address() {
        let (world, missing) = with_missing_endpoint();
        let address = EndpointAttach { ip: missing.endpoint.ip4, ..attach_request("mynet", "web") };
        for request in [attach_request("mynet", "C5"), address] {
            let message = refused(&world, &request);
            assert!(message.contains("by the endpoint c5 on host-1"), "{message}");
        }
    }

    #[test]
    fn a_request_with_its_name_or_address_replaces_a_missing_endpoint() {
        let (world, missing) = with_missing_endpoint();
        let replaces = |request| super::replaces(&request, &missing.endpoint, &world.intent);
        let named = |name| attach_request("mynet", name);
        assert!(replaces(named("C5")));
        assert!(replaces(EndpointAttach { ip: missing.endpoint.ip4, ..named("web") }));
        assert!(replaces(EndpointAttach { mac: Some(missing.endpoint.mac), ..named("web") }));
        assert!(!replaces(named("web")));
    }

    #[test]
    fn a_missing_endpoint_is_replaced_if_another_endpoint_has_its_name() {
        let (mut world, missing) = with_missing_endpoint();
        attach(&mut world, &attach_request("mynet", "web"), 1).unwrap();
        let other = world.network("mynet");
        world.add_remote(2, attachment(6, &other, [10, 1, 0, 6]));
        assert!(!is_replaced(&world, &missing));

        let mut namesake = attachment(7, &other, [10, 1, 0, 7]);
        namesake.endpoint.aliases = vec!["C5".parse().unwrap()];
        world.add_remote(2, namesake);
        assert!(is_replaced(&world, &missing));
    }

    #[test]
    fn a_missing_endpoint_stays_if_another_endpoint_shares_its_alias() {
        let (mut world, mut missing) = with_missing_endpoint();
        let mut replica = attachment(6, &world.network("mynet"), [10, 1, 0, 6]);
        for attachment in [&mut missing, &mut replica] {
            attachment.endpoint.aliases = vec!["shop".parse().unwrap()];
        }
        world.add_remote(2, replica);
        assert!(!is_replaced(&world, &missing));
    }

    #[test]
    fn a_missing_endpoint_cannot_return_to_a_removed_network() {
        let (mut world, missing) = with_missing_endpoint();
        world.intent.networks.clear();
        assert!(is_replaced(&world, &missing));
    }
}
