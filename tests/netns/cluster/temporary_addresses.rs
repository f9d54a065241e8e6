//! Hosts with IPv6's privacy extensions (RFC 8981), whose kernels prefer source addresses that end within days.

use std::net::IpAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, eventually};

use crate::steps::TIMEOUT;

/// Starts the node once its kernel sends to `peer` from a temporary address.
fn start_with_privacy(node: &Node, peer: IpAddr) -> Result<()> {
    let netns = node.netns();
    netns.sysctl("net/ipv6/conf/eth0/use_tempaddr", "2")?;
    netns.ip(&format!("address change {}/64 dev eth0 nodad mngtmpaddr", node.addr()))?;
    netns.ip("-6 route replace default via 2001:db8::fe")?;
    eventually("the kernel prefers a temporary address", TIMEOUT, || {
        let route = netns.ip(&format!("route get {peer}"))?;
        let source = route.split(' ').skip_while(|word| *word != "src").nth(1).context("no source")?;
        ensure!(netns.ip("-6 address show temporary")?.contains(&format!("{source}/")), "{route}");
        Ok(())
    })?;
    node.start()
}

#[test]
fn a_node_chooses_its_stable_address() {
    Lab::run(Topology::of(2).over_ipv6(), |lab| {
        let [n1, n2] = lab.nodes();
        start_with_privacy(n1, n2.addr())?;
        start_with_privacy(n2, n1.addr())?;
        let token = n1.ctl(&["cluster", "init", "-q"])?;
        n2.ctl(&["cluster", "join", "--token", token.trim(), &format!("[{}]:2377", n1.addr())])?;
        let rows = n1.node_rows()?;
        ensure!(rows.iter().map(|row| row.addr).eq([n1.addr(), n2.addr()]), "{rows:?}");
        n2.wait_ready(READY_TIMEOUT)
    });
}
