//! The flow table grows when it is half full, and open connections go on.

use std::net::UdpSocket;

use anyhow::{Context as _, ensure};
use overlay_harness::{Lab, eventually};

use crate::datapath::handover::{connections_survive_events, flow_table_size};
use crate::services::commands::inspect_service;
use crate::services::mesh::Hook;
use crate::steps::TIMEOUT;

#[test]
fn connections_survive_the_growth_of_the_flow_table() {
    Lab::run(Hook::Xdp.three_nodes().default_flow_table(), |lab| {
        connections_survive_events(lab, 1, |_, node| {
            let first = flow_table_size(node)?;
            let vips = inspect_service(node, "sticky")?.service.vips;
            let vip =
                vips.iter().map(|vip| vip.address).find(|vip| vip.is_ipv4()).context("no virtual address")?;
            let busy = lab.attach(node, "blue", &format!("busy-{}", node.name()), &[])?;
            // Each datagram makes two flows.
            let mut ports = (1024..=u16::MAX).take(first as usize / 3);
            busy.netns.run(|| {
                let socket = UdpSocket::bind("0.0.0.0:0")?;
                Ok(ports.try_for_each(|port| socket.send_to(b"?", (vip, port)).map(drop))?)
            })?;
            eventually("the table has grown", 6 * TIMEOUT, || {
                ensure!(flow_table_size(node)? > first, "it has room for {first} flows");
                Ok(())
            })
        })
    });
}
