//! Hosts with IPv6 addresses of their own, behind routers that translate nothing.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_api::{Diagnosis, EncryptionState};
use overlay_harness::{
    ExternalNetwork, Lab, Netns, Node, Topology, Tunnel, eventually, move_behind_ipv6_router,
};

use super::joining::join;
use super::wait_for_state;
use crate::diagnosis::doctor::expect_quiet;
use crate::steps::{TIMEOUT, attach_each, create_network};

const BEHIND_NAT: &str = "this node is behind NAT";

/// Drops the new connections from outside that match, in the place of those that it has dropped before.
fn close(netns: &Netns, hook: &str, matching: &str) -> Result<()> {
    let chain = format!("type filter hook {hook} priority 0; iifname eth0 ct state new {matching} drop;");
    let script =
        format!("table ip6 closed\ndelete table ip6 closed\ntable ip6 closed {{\nchain it {{ {chain} }}\n}}");
    netns.output(Command::new("nft").arg(script)).map(drop)
}

/// Creates an encrypted cluster at the node's IPv6 address. Returns the token, and that address in brackets.
fn init(manager: &Node) -> Result<(String, String)> {
    let address = manager.address(true).to_string();
    manager.start()?;
    Ok((
        manager.ctl(&["cluster", "init", "--encrypt", "-q", "--advertise-addr", &address])?,
        format!("[{address}]"),
    ))
}

#[test]
fn workers_whose_routers_let_nothing_in_count_as_behind_nat() {
    Lab::run(Topology::of(3), |lab| {
        let nodes @ [n1, n2, n3] = lab.nodes();
        let (_tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let ((token, manager), mut remarks) = (init(n1)?, Vec::new());
        for node in [n2, n3] {
            close(&move_behind_ipv6_router(lab, &external, node)?, "forward", "")?;
            remarks.push(join(node, &token, &manager)?);
        }
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes)?;
        let _endpoints = attach_each(lab, "blue", nodes)?;
        nodes.into_iter().try_for_each(expect_quiet)?;
        ensure!(remarks.iter().all(|it| it.contains(BEHIND_NAT)), "{remarks:?}");
        eventually("the managers know where the worker is", TIMEOUT, || {
            let status = n2.ctl(&["status"])?;
            ensure!(status.contains("behind NAT at 2001:db8:66::a"), "{status}");
            Ok(())
        })
    });
}

#[test]
fn servers_with_closed_ports_do_not() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, server] = lab.nodes();
        let (_tunnels, external) = (Tunnel::on_all(lab)?, ExternalNetwork::of(lab)?);
        let (token, manager) = init(n1)?;
        let router = move_behind_ipv6_router(lab, &external, server)?;
        let only_the_agents_ports = "meta l4proto { tcp, udp } th dport { 2377, 7946 }";
        for (netns, hook, matching) in
            [(&router, "forward", only_the_agents_ports), (server.netns(), "input", "meta l4proto tcp")]
        {
            close(netns, hook, matching)?;
            let remarks = join(server, &token, &manager)?;
            ensure!(!remarks.contains(BEHIND_NAT), "{matching}: {remarks}");
            eventually("doctor names the ports", 4 * TIMEOUT, || {
                let Diagnosis { findings, .. } =
                    serde_json::from_slice(&n1.ctl_output(&["doctor", "-o", "json"])?.stdout)?;
                let has = |kind| findings.iter().any(|it| it.kind == kind);
                (has("api_port_blocked") && has("gossip_port_blocked"))
                    .then_some(())
                    .context(format!("{findings:#?}"))
            })?;
            netns.output(Command::new("nft").arg("delete table ip6 closed"))?;
            server.ctl(&["cluster", "leave"])?;
            server.stop()?;
        }

        // No manager can be behind NAT.
        close(&router, "forward", "")?;
        let remarks = join(server, &n1.ctl(&["cluster", "join-token", "-q", "manager"])?, &manager)?;
        ensure!(!remarks.contains(BEHIND_NAT), "{remarks}");
        Ok(())
    });
}
