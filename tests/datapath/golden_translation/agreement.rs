//! How two nodes agree on translated packets, and return to VXLAN.

use std::collections::BTreeMap;

use overlay_core::datapath::reconcile::tables::Program;
use overlay_core::datapath::tunnel::number;

use super::sending::{direct, from_endpoint, is_vxlan, services};
use super::{NO_OFFER, OFFER, REPLY, REQUEST, WANTED, echo, peer, receive_echo, send_echo};
use crate::golden_mesh::from_router;
use crate::node::{Case, Expect, TestNode, vtep};

fn translates(node: &mut TestNode) -> bool {
    !is_vxlan(node, Program::TcEndpoint, &from_endpoint(&direct(false), Expect::Pass))
}

#[test]
fn a_node_follows_the_latest_echo_from_the_tunnel() {
    let mut node = services(false).node;
    // A peer's earlier programs leave the wish of its agent in the echo.
    for (said, expected) in [(NO_OFFER, false), (OFFER, true), (WANTED, false)] {
        receive_echo(&mut node, false, said);
        assert_eq!(translates(&mut node), expected, "{said}");
    }
    let in_clear = from_router(&echo(peer(false), vtep(1, false), REPLY, OFFER));
    let case = Case::new("in clear", "under0", in_clear, Expect::Pass);
    node.run(Program::TcUnderlay, &case, &case.packet);
    assert!(!translates(&mut node));
}

#[test]
fn a_node_offers_and_translates_only_while_its_agent_wants_that() {
    let mut node = services(false).node;
    assert_eq!(send_echo(&mut node, false, REPLY, NO_OFFER), OFFER);
    assert_eq!(send_echo(&mut node, false, REQUEST, NO_OFFER), NO_OFFER);
    assert_eq!(send_echo(&mut node, false, REPLY, NO_OFFER), NO_OFFER);
    assert!(!translates(&mut node));
    assert_eq!(send_echo(&mut node, false, REQUEST, WANTED), OFFER);
    assert!(translates(&mut node));
}

#[test]
fn an_agreement_lasts_while_wireguard_has_the_peers_number() {
    let mut node = services(false).node;
    let peers = [peer(false), vtep(3, false)].map(|it| (number(it), it));
    node.data_path.set_translations(&peers.into()).unwrap();
    assert!(translates(&mut node));
    // The second table has another node with the same number.
    for peers in [BTreeMap::new(), [(number(peer(false)), vtep(3, false))].into()] {
        node.data_path.set_translations(&peers).unwrap();
        assert_eq!(send_echo(&mut node, false, REQUEST, WANTED), WANTED);
        receive_echo(&mut node, false, OFFER);
        assert!(!translates(&mut node));
    }
}
