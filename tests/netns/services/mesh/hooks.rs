//! The hook that the mesh uses: XDP is attached to the underlay device when the first port is published, if the mesh
//! runs in XDP.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, Tunnel, eventually};

use super::{Hook, attach_backend, cluster_with_client, create_service};
use crate::datapath::encryption::{form_encrypted, turn};
use crate::steps::{TIMEOUT, create_network};

#[test]
fn xdp_stays_attached_while_services_come_and_go() {
    Lab::run(Hook::Xdp.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, ..] = nodes;
        cluster_with_client(lab)?;
        n1.ctl(&["service", "create", "inside", "--network", "blue"])?;
        wait_for_xdp(&nodes, None)?;
        create_service(n1, "first", 8080)?;
        wait_for_xdp(&nodes, Some("xdp"))?;
        let programs = nodes.map(xdp_program);
        n1.ctl(&["service", "rm", "first"])?;
        for node in nodes {
            eventually("the status shows that no port is published", TIMEOUT, || {
                ensure!(node.status()?.mesh.is_none());
                Ok(())
            })?;
        }
        create_service(n1, "second", 8081)?;
        wait_for_xdp(&nodes, Some("xdp"))?;
        ensure!(nodes.map(xdp_program) == programs, "XDP was attached again");
        Ok(())
    });
}

#[test]
fn the_mesh_runs_in_tc_on_a_veth_underlay() {
    Lab::run(Topology::of(3), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        cluster_with_client(lab)?;
        create_service(nodes[0], "web", 8080)?;
        for node in nodes {
            eventually("the mesh runs in tc, and the status gives the reason", TIMEOUT, || {
                let mesh = node.status()?.mesh.context("the status does not show the mesh")?;
                ensure!(mesh.hook == "tc" && mesh.why.contains("eth0 is a veth device"), "{mesh:?}");
                Ok(())
            })?;
        }
        wait_for_xdp(&nodes, Some("tc"))
    });
}

#[test]
fn xdp_is_attached_only_while_the_cluster_does_not_encrypt() {
    Lab::run(Topology::of(2).config("mesh_hook = \"xdp\"\n").for_xdp(), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let token = form_encrypted(&[n1])?;
        create_network(n1, "blue", &[], &[n1])?;
        create_service(n1, "web", 8080)?;
        n2.start()?;
        n2.join_cluster(&token, n1)?;
        wait_for_xdp(&nodes, Some("tc"))?;
        // n1 restarts, and n2 boots.
        nodes.iter().try_for_each(|node| node.stop())?;
        ensure!(n2.run_agent(&["cleanup", "--keep-state"])?.0, "cleanup has failed");
        nodes.iter().try_for_each(|node| node.start())?;
        nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))?;
        wait_for_xdp(&nodes, Some("tc"))?;
        for node in nodes {
            ensure!(
                node.ctl(&["status"])?.contains("the cluster encrypts, and XDP"),
                "status gives no reason"
            );
            ensure!(!node.log().contains("xdp_entry"), "{} had XDP for a while", node.name());
        }

        turn(&nodes, false)?;
        wait_for_xdp(&nodes, Some("xdp"))?;
        ensure!(n1.log().contains("xdp_entry"), "the log does not tell when XDP is attached");
        turn(&nodes, true)?;
        wait_for_xdp(&nodes, Some("tc"))
    });
}

/// Waits until `status` shows this hook on all nodes, and XDP is attached there accordingly.
fn wait_for_xdp(nodes: &[&Node], hook: Option<&str>) -> Result<()> {
    for node in nodes {
        eventually(&format!("the hook of the mesh is {hook:?}"), TIMEOUT, || {
            let (program, mesh) = (xdp_program(node), node.status()?.mesh);
            ensure!(
                mesh.as_ref().map(|mesh| &*mesh.hook) == hook && program.is_some() == (hook == Some("xdp")),
                "the program: {program:?}, according to `status`: {mesh:?}"
            );
            Ok(())
        })?;
    }
    Ok(())
}

/// The id of the XDP program on the node's underlay device.
fn xdp_program(node: &Node) -> Option<String> {
    let links = node.netns().ip("link show dev eth0").ok()?;
    let (_, program) = links.split_once("prog/xdp id ")?;
    program.split_whitespace().next().map(str::to_owned)
}

#[test]
fn tc_takes_over_where_xdp_loses_packets() {
    // A switch that is not prepared for XDP refuses all frames that an XDP program sends to it.
    Lab::run(Topology::of(3).config("mesh_hook = \"xdp\"\n"), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(nodes[0], "web", 8080)?;
        let _backend = attach_backend(lab, nodes[0], "web", "a", "1")?;
        let asked = nodes[1];
        wait_for_xdp(&[asked], Some("xdp"))?;
        eventually("clients get answers through a node that loses what XDP sends", READY_TIMEOUT, || {
            let target = SocketAddr::new(asked.addr(), 8080);
            ask_often(external.client(), Protocol::Udp, target, 16).map(drop)
        })?;
        let mesh = asked.status()?.mesh.context("the status does not show the mesh")?;
        ensure!(mesh.hook == "tc" && mesh.why.contains("packets that XDP sent"), "{mesh:?}");
        wait_for_xdp(&[asked], Some("tc"))
    });
}
