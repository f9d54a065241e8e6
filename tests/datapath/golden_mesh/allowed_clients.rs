//! Ports that are not open to every client: the service lists its clients, or the port is open on one address only.

use overlay_abi::{DropReason, gateway_mac};
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use super::{
    INGRESS_PROGRAMS, PROTOCOLS, TARGET_PORT, VNI, case, client, expect_delivery, from_router, node_ip,
    services,
};
use crate::frames::frame;
use crate::golden_endpoint::expect_encap;
use crate::lab::{address, ip};
use crate::node::{Expect, mac};
use crate::services::{TestServices, service_slot};

/// The published port, and its service, which has endpoint 1 as its only backend.
const PORT: u16 = 9000;
const SERVICE: u8 = 9;

fn publish(services: &mut TestServices) {
    services.add_service(SERVICE, &[1], Affinity::None);
    services.publish(SERVICE, &[1], PORT, TARGET_PORT);
}

#[test]
fn a_service_with_a_list_of_clients_serves_only_these() {
    for program in INGRESS_PROGRAMS {
        let mut services = services(false);
        services.restricted = true;
        publish(&mut services);
        let requests = PROTOCOLS.map(|(protocol, v6)| {
            let request = protocol.packet(client(v6), (node_ip(1, v6), PORT));
            let delivered = protocol.packet(client(v6), (address(1, v6), TARGET_PORT));
            (from_router(&request), expect_delivery(1, &delivered))
        });
        let refused = requests
            .clone()
            .map(|(request, _)| case("not in the list", request, Expect::Drop(DropReason::NotAllowed)));
        services.node.check(program, &refused);
        // The service after this one has no influence.
        for (slot, subnets) in
            [(SERVICE, ["203.0.113.8/30", "2001:db8:f::/48"]), (SERVICE + 1, ["0.0.0.0/0", "::/0"])]
        {
            for subnet in subnets {
                services.apply(&ServiceAction::PutClients(service_slot(slot), subnet.parse().unwrap()));
            }
        }
        let allowed = requests.map(|(request, delivery)| case("in the list", request, delivery));
        services.node.check(program, &allowed);
    }
}

/// Peers find the port by the address as well, and send the packet on.
#[test]
fn a_port_on_one_address_is_open_only_there() {
    let (open, closed) = (ip("198.51.100.7"), node_ip(1, false));
    let mut services = services(false);
    services.add_host_address(open);
    services.address = Some(open);
    services.add_service(SERVICE, &[1], Affinity::None);
    services.publish(SERVICE, &[1], PORT, TARGET_PORT);
    services.add_service(SERVICE + 1, &[2], Affinity::None);
    services.publish(SERVICE + 1, &[2], PORT + 1, TARGET_PORT);
    for (protocol, _) in PROTOCOLS.into_iter().filter(|(_, v6)| !v6) {
        let request = |to, port| protocol.packet(client(false), (to, port));
        let delivered = protocol.packet(client(false), (address(1, false), TARGET_PORT));
        let inner = frame(gateway_mac(VNI), mac(2), &request(open, PORT + 1));
        for program in INGRESS_PROGRAMS {
            services.node.check(
                program,
                &[
                    case("on the address", from_router(&request(open, PORT)), expect_delivery(1, &delivered)),
                    case(
                        "to a remote backend",
                        from_router(&request(open, PORT + 1)),
                        expect_encap(&inner, 0, false),
                    ),
                    case("on another address", from_router(&request(closed, PORT)), Expect::Pass),
                ],
            );
        }
        let from_peer = super::from_ingress_node(1, &request(open, PORT), 2, false);
        let to_other = super::from_ingress_node(1, &request(closed, PORT), 2, false);
        services.node.check(
            Program::TcUnderlay,
            &[
                case("a peer's client", from_peer, expect_delivery(1, &delivered)),
                case("to another address", to_other, Expect::Drop(DropReason::NotPublished)),
            ],
        );
    }
}
