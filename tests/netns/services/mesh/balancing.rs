//! Every node accepts connections to a published port, and distributes them over the backends by their weights.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::{ExternalNetwork, Lab, Node};

use super::{
    Hook, attach_backend, cluster_with_client, create_service_expecting, targets,
    wait_for_backends_expecting, xdp_redirects,
};

/// The number of conversations with each target: a node's address of one family, over one protocol.
const CONVERSATIONS: usize = 1000;

/// The port of a service whose backends have equal weights, and of one whose backends have different weights.
const EQUAL_PORT: u16 = 8080;
const WEIGHTED_PORT: u16 = 8081;

#[cfg(feature = "long")]
#[test]
fn every_node_balances_connections_by_weight_in_tc() {
    every_node_balances_connections_by_weight(Hook::Tc, ExpectedSource::Client);
}

#[test]
fn every_node_balances_connections_by_weight_in_xdp() {
    every_node_balances_connections_by_weight(Hook::Xdp, ExpectedSource::Client);
}

#[test]
fn every_node_balances_connections_by_weight_with_snat_in_tc() {
    every_node_balances_connections_by_weight(Hook::Tc, ExpectedSource::Target);
}

#[cfg(feature = "long")]
#[test]
fn every_node_balances_connections_by_weight_with_snat_in_xdp() {
    every_node_balances_connections_by_weight(Hook::Xdp, ExpectedSource::Target);
}

fn every_node_balances_connections_by_weight(hook: Hook, expected_source: ExpectedSource) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service_expecting(nodes[0], "equal", EQUAL_PORT, expected_source)?;
        create_service_expecting(nodes[0], "weighted", WEIGHTED_PORT, expected_source)?;
        // The third node has no backend.
        let _backends = [
            attach_backend(lab, nodes[0], "equal", "a", "1")?,
            attach_backend(lab, nodes[1], "equal", "b", "1")?,
            attach_backend(lab, nodes[0], "weighted", "light", "1")?,
            attach_backend(lab, nodes[1], "weighted", "heavy", "3")?,
        ];
        for (port, shares) in
            [(EQUAL_PORT, [("a", 1), ("b", 1)]), (WEIGHTED_PORT, [("heavy", 3), ("light", 1)])]
        {
            let targets = targets(&nodes, port);
            wait_for_backends_expecting(&external, expected_source, &targets, &shares.map(|(name, _)| name))?;
            expect_shares(&count_by_backend(hook, &external, expected_source, &targets, nodes[2])?, &shares)?;
        }
        hook.verify_on(nodes[2])
    });
}

/// Opens conversations with all targets and counts them by backend. When the mesh runs in XDP, the node without a
/// backend must redirect the packets in XDP, for both protocols and both address families.
fn count_by_backend(
    hook: Hook,
    external: &ExternalNetwork,
    expected_source: ExpectedSource,
    targets: &[(Protocol, SocketAddr)],
    ingress: &Node,
) -> Result<BTreeMap<String, usize>> {
    let mut sum = BTreeMap::new();
    for (protocol, target) in targets {
        let before = xdp_redirects(ingress)?;
        for (server, count) in
            ask_often_expecting(external.client(), expected_source, *protocol, *target, CONVERSATIONS)?
        {
            *sum.entry(server).or_default() += count;
        }
        let redirected = xdp_redirects(ingress)? - before;
        let expects_xdp = hook == Hook::Xdp && target.ip() == ingress.address(target.is_ipv6());
        ensure!(
            !expects_xdp || redirected >= CONVERSATIONS as u64,
            "XDP redirected {redirected} packets of {CONVERSATIONS} conversations over {protocol} with {target}"
        );
    }
    Ok(sum)
}

/// Each backend's share must be within 10% of what its weight gives it. With so many conversations, a correct
/// distribution fails this check once in a hundred million runs.
fn expect_shares(counts: &BTreeMap<String, usize>, shares: &[(&str, usize)]) -> Result<()> {
    let (all, weights) =
        (counts.values().sum::<usize>(), shares.iter().map(|(_, weight)| weight).sum::<usize>());
    for (name, weight) in shares {
        let (count, fair) = (counts.get(*name).copied().unwrap_or_default(), all * weight / weights);
        ensure!(
            count.abs_diff(fair) * 10 <= fair,
            "{name} had {count} conversations instead of about {fair}: {counts:?}"
        );
    }
    Ok(())
}
