//! Replies that a peer returns through the holder of a floating address, which has no flow for them.

use overlay_abi::DropReason;
use overlay_core::datapath::reconcile::tables::{Program, ServiceAction};

use super::{FIRST_PORT, PROTOCOLS, VNI, case, client, node_ip, services};
use crate::golden_snat::{from_peer, to_gateway};
use crate::lab;
use crate::node::{Expect, MARK};
use crate::services::backend_slot;

/// In a rollback, the agent of 0.2.0 removes the peers' backends from LOCAL_BACKENDS before it replaces the programs.
#[test]
fn the_selected_backend_may_reply_although_its_mac_address_leads_to_no_slot() {
    for (protocol, v6) in PROTOCOLS {
        let mut services = services(false);
        services.float(node_ip(1, v6));
        let reply = protocol.packet((node_ip(1, v6), FIRST_PORT + 2), client(v6));
        let from = |endpoint| from_peer(2, VNI, &to_gateway(endpoint, &reply), false);
        let to_client = to_gateway(2, &reply.clone().with(|ip| ip.ttl -= 1));
        let cases = [
            case("from the backend", from(2), Expect::Redirect(to_client, MARK)),
            case("from another service's backend", from(3), Expect::Drop(DropReason::NotAnswer)),
        ];
        services.node.check(Program::TcUnderlay, &cases);

        for endpoint in [2, 3] {
            services.apply(&ServiceAction::PutLocalBackend(
                lab::vni(),
                lab::mac(endpoint),
                backend_slot(endpoint),
            ));
        }
        services.node.check(Program::TcUnderlay, &cases);
    }
}
