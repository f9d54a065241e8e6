//! Servers with public addresses that also share a private network.

use anyhow::ensure;
use overlay_harness::traffic::tcp_transfer;
use overlay_harness::{Lab, Topology, Tunnel, eventually};

use super::form_encrypted;
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{TIMEOUT, attach_each, create_network};

#[test]
fn the_tunnel_takes_a_private_network_while_that_answers() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, _, _] = lab.nodes();
        let (tunnels, private) = (Tunnel::on_all(lab)?, lab.namespace("private")?);
        private.ip("link add br0 up type bridge")?;
        for (number, node) in (1..).zip(nodes) {
            private.ip(&format!(
                "link add {} up type veth peer name eth1 netns {}",
                node.name(),
                node.netns()
            ))?;
            node.netns().ip_batch(&format!("address add 10.20.0.{number}/24 dev eth1\nlink set eth1 up"))?;
        }
        // The third node has an address in the same subnet, but in another network.
        private.ip_batch("link set n1 master br0\nlink set n2 master br0")?;
        form_encrypted(&nodes)?;
        create_network(n1, "blue", &[], &nodes)?;
        let expect_endpoints = |expected: [&str; 2]| {
            eventually(&format!("n1 sends to {expected:?}"), 3 * TIMEOUT, || {
                let endpoints = tunnels[0].wg("show", &["endpoints"])?;
                ensure!(expected.iter().all(|it| endpoints.contains(&format!("{it}:7945"))), "{endpoints}");
                Ok(())
            })
        };
        expect_endpoints(["10.20.0.2", "198.51.100.3"])?;
        let [a, b, c] = attach_each(lab, "blue", nodes)?;
        [&b, &c]
            .into_iter()
            .try_for_each(|to| tcp_transfer(&a.netns, &to.netns, to.ip4(), 1_000_003).map(drop))?;
        expect_quiet(n1)?;

        private.ip("link delete br0")?;
        expect_endpoints(["198.51.100.2", "198.51.100.3"])?;
        expect_quiet(n1)
    });
}
