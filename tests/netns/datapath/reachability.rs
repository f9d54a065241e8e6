//! Packets to the data port are lost between two nodes while gossip works. `status` names the two nodes, and neither of
//! them is ready. If only large packets are lost, the nodes find the path's MTU.

use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::{DataPortStatus, NodeRow, Status};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::world::insert_routers;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping};

#[test]
fn every_node_shows_which_nodes_cannot_reach_each_others_data_port() {
    for topology in [Topology::of(3), Topology::of(3).over_ipv6()] {
        Lab::run(topology, |lab| {
            let nodes: [&Node; 3] = lab.nodes();
            let [n1, n2, n3] = nodes;
            lab.form_cluster()?;
            for node in nodes {
                let port = node.status()?.data_port;
                ensure!((port.asked, port.reached) == (2, 2), "{port:?}");
            }
            create_network(n1, "blue", &[], &nodes)?;
            let [a, b, _] = attach_each(lab, "blue", nodes)?;

            // Only one direction is filtered, but then neither node gets a reply from the other.
            filter(lab, n1, n2)?;
            for (node, other) in [(n1, n2), (n2, n1)] {
                let status = eventually("the unreachable pair is shown", TIMEOUT, || {
                    status_with_unreachable_pair(node, [n1, n2])
                })?;
                ensure!(!status.ready && status.nodes_alive == 3, "{status:?}");
                let message = status.waiting_for.join("; ");
                ensure!(message.contains(&format!("{} does not reply", other.name())), "{message}");
                ensure!(message.contains("UDP 4789"), "{message}");
                node.ctl_fails(&["status", "--wait", "--timeout", "1s"])?;
            }
            // The third node reaches both, and also shows the pair.
            let status = eventually("the third node shows the unreachable pair", TIMEOUT, || {
                status_with_unreachable_pair(n3, [n1, n2])
            })?;
            ensure!(status.ready && status.data_port.reached == 2, "{status:?}");
            ensure!(
                n3.ctl(&["status"])?.contains("get no reply"),
                "the text of `status` does not show the pair"
            );

            lab.switch()?.output(Command::new("nft").arg("flush ruleset"))?;
            nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
            eventually("no unreachable pair is shown", TIMEOUT, || {
                let port = n3.status()?.data_port;
                ensure!(port.unreached.is_empty(), "{port:?}");
                Ok(())
            })?;
            wait_for_ping(&a, &b)
        });
    }
}

/// The data path replies to probes while the agent is stopped. A dead node keeps no other from being ready.
#[test]
fn a_node_with_a_stopped_agent_is_reachable_and_a_dead_node_is_not_missed() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        lab.form_cluster()?;
        n2.stop()?;
        // After its restart, n1 has no earlier replies, so it must probe n2 again.
        n1.stop()?;
        n1.start()?;
        n1.wait_ready(READY_TIMEOUT)?;
        let port = n1.status()?.data_port;
        ensure!((port.asked, port.reached) == (2, 2), "{port:?}");
        n3.kill()?;
        lab.disconnect(n3)?;
        eventually("the dead node is not missed any more", TIMEOUT, || {
            let status = n1.status()?;
            ensure!(status.data_port.asked == 1 && status.ready, "{status:?}");
            Ok(())
        })
    });
}

/// No common link has this MTU, so only the routers' ICMP errors can tell it.
#[test]
fn nodes_follow_the_mtu_that_routers_report() {
    const MTU: u16 = 1373;
    for (topology, overhead) in [(Topology::of(2), 50), (Topology::of(2).over_ipv6(), 70)] {
        Lab::run(topology, |lab| {
            let nodes: [&Node; 2] = lab.nodes();
            let [near, far] = insert_routers(lab, nodes[1])?;
            // A host with `rp_filter` drops the errors of a router to which it has no route.
            nodes[1].netns().ip("route add default dev eth0")?;
            lab.form_cluster()?;
            create_network(nodes[0], "blue", &[], &nodes)?;
            let [a, b] = attach_each(lab, "blue", nodes)?;
            near.ip(&format!("link set far mtu {MTU}"))?;
            far.ip(&format!("link set near mtu {MTU}"))?;
            for node in nodes {
                eventually("the node shows the path's MTU", READY_TIMEOUT, || {
                    let rows: Vec<NodeRow> = node.ctl_json(&["node", "ls"])?;
                    ensure!(rows.iter().any(|row| row.mtu == Some(MTU)), "{rows:?}");
                    Ok(())
                })?;
            }
            eventually("packets of that size arrive", TIMEOUT, || {
                Ping::to(b.ip4()).packet_size(MTU - overhead).all_answered(&a.netns)
            })
        });
    }
}

/// Makes the switch drop the packets from one node to the other's data port, as a cloud provider's firewall may.
pub(crate) fn filter(lab: &Lab, from: &Node, to: &Node) -> Result<()> {
    let (family, addr) = (if to.addr().is_ipv4() { "ip" } else { "ip6" }, to.addr());
    let rules = format!(
        "table netdev cloud {{\nchain rules {{\ntype filter hook ingress device {:?} priority 0\n\
         {family} daddr {addr} udp dport 4789 drop\n}}\n}}",
        from.name()
    );
    lab.switch()?.output(Command::new("nft").arg(rules)).map(drop)
}

/// Returns the node's status if it shows that these two nodes do not reach each other.
fn status_with_unreachable_pair(at: &Node, pair: [&Node; 2]) -> Result<Status> {
    let status = at.status()?;
    let DataPortStatus { unreached, .. } = &status.data_port;
    for [from, to] in [pair, [pair[1], pair[0]]] {
        let shown = unreached.iter().any(|found| found.from == from.name() && found.to == to.name());
        ensure!(shown, "{from:?} to {to:?} is not in {unreached:?}", from = from.name(), to = to.name());
    }
    Ok(status)
}
