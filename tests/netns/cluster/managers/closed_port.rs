//! A manager whose port 2377 is closed in one direction neither leads nor disturbs the others.

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology, eventually};

use super::faults::{accept_manager_traffic, leader, nft, wait_until_healthy};
use super::{create_network_eventually, form_voters, wait_for_network};
use crate::steps::TIMEOUT;

const REJECT: &str = "iif != lo tcp dport 2377 reject with tcp reset";

pub(super) fn close(node: &Node, hook: &str, rule: &str) -> Result<()> {
    nft(node, &format!("table ip cut {{\nchain port {{\ntype filter hook {hook} priority 0;\n{rule}\n}}\n}}"))
}

/// Gives the leader a firewall's rule. It must lose the lead for good, and each change on the other two must succeed then.
fn the_leader_is_replaced(hook: &str, rule: &str) {
    Lab::run(Topology::of(3), |lab| {
        let mut nodes: [&Node; 3] = lab.nodes();
        form_voters(lab)?;
        let first = leader(&nodes).context("no leader")?;
        nodes.sort_by_key(|node| node.name() != first.name());
        let [closed, one, other] = nodes;
        close(closed, hook, rule)?;
        eventually("another manager leads", TIMEOUT * 3, || leader(&[one, other]).context("none does"))?;
        create_network_eventually(one, "first")?;
        // A node that follows the closed manager first waits for the end of that stream.
        eventually("all nodes get changes", TIMEOUT * 3, || {
            nodes.iter().try_for_each(|node| node.network("first").map(drop))
        })?;
        for node in [one, other] {
            node.ctl(&["network", "create", node.name()])?;
        }
        if hook == "input" {
            create_network_eventually(closed, "from-closed")?;
        }
        wait_for_network(&nodes, other.name())?;
        ensure!(leader(&[one, other]).is_some(), "the closed manager leads again");
        accept_manager_traffic(closed)?;
        wait_until_healthy(&nodes)?;
        ensure!(!one.log().contains("handshake eof"), "{}", one.log());
        Ok(())
    });
}

#[test]
fn a_leader_that_rejects_connections_is_replaced() {
    the_leader_is_replaced("input", REJECT);
}

#[cfg(feature = "long")]
mod long {

    use super::*;

    fn changes_of_leader(node: &Node) -> usize {
        node.log().matches("leader has changed").count()
    }

    #[test]
    fn a_leader_that_drops_all_packets_to_its_port_is_replaced() {
        the_leader_is_replaced("input", "tcp dport 2377 drop");
    }

    #[test]
    fn a_leader_that_drops_only_new_connections_is_replaced() {
        the_leader_is_replaced("input", "iif != lo tcp dport 2377 tcp flags syn drop");
    }

    #[test]
    fn a_leader_that_cannot_connect_is_replaced() {
        the_leader_is_replaced("output", "oif != lo tcp dport 2377 drop");
    }

    #[test]
    fn a_closed_follower_starts_no_election_and_is_named_by_doctor() {
        Lab::run(Topology::of(3), |lab| {
            let nodes @ [n1, n2, n3] = lab.nodes();
            form_voters(lab)?;
            let before = changes_of_leader(n1);
            close(n3, "input", "iif != lo tcp dport 2377 drop")?;
            eventually("doctor names the port", TIMEOUT * 3, || {
                let said = String::from_utf8(n1.ctl_output(&["doctor"])?.stdout)?;
                ensure!(
                    said.contains("2377") && said.contains("n3") && !said.contains("--force-new"),
                    "{said}"
                );
                Ok(())
            })?;
            n2.ctl(&["network", "create", "blue"])?;
            wait_for_network(&nodes, "blue")?;
            n3.kill()?;
            n3.start()?;
            create_network_eventually(n3, "green")?;
            accept_manager_traffic(n3)?;
            wait_until_healthy(&nodes)?;
            ensure!(changes_of_leader(n1) == before, "{}", n1.log());
            Ok(())
        });
    }
}
