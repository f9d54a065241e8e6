//! Golden packets for `tc_gateway`, which delivers what the agent sends to endpoints.

use std::collections::BTreeMap;

use overlay_abi::{DropReason, gateway_mac};
use overlay_core::datapath::reconcile::tables::Program;

use crate::frames::{IpPacket, frame};
use crate::lab::{address, ip};
use crate::node::{Case, DROP, Expect, REDIRECT, TestNode, mac};

#[test]
fn a_response_reaches_only_the_local_endpoint_of_its_network() {
    let response = IpPacket::udp(ip("10.1.0.1"), address(0, false), 40_000, b"x");
    let mut node = TestNode::new(false);
    for (name, packet, verdict, dropped) in [
        ("to a local endpoint", frame(gateway_mac(100), mac(0), &response), REDIRECT, None),
        (
            "to an endpoint on another node",
            frame(gateway_mac(100), mac(2), &response),
            DROP,
            Some(DropReason::UnknownDestination),
        ),
        (
            "to an endpoint of another network",
            frame(gateway_mac(101), mac(0), &response),
            DROP,
            Some(DropReason::UnknownDestination),
        ),
        ("from the host", frame([2; 6], mac(0), &response), DROP, Some(DropReason::NotGateway)),
    ] {
        let case = Case::new(name, "gw0", packet, Expect::Pass);
        let output = node.run(Program::TcGateway, &case, &case.packet);
        let expected: BTreeMap<_, _> = dropped.into_iter().map(|reason| (reason, 1)).collect();
        assert_eq!((output.verdict, output.dropped), (verdict, expected), "{name}");
        assert_eq!(output.packet, case.packet, "{name}");
    }
}
