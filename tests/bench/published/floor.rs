//! Sets up the least work that tc programs can do for a published port, see `floor/published.rs`.

use std::net::UdpSocket;

use anyhow::Result;
use aya::Ebpf;
use overlay_harness::{Lab, Netns, Node};

use super::layouts::{BACKEND_PORT, PUBLISHED_PORT};
use crate::floor_programs::{self, FloorConfig, HOST_END};
use crate::paths::{self, UNDERLAY, to_ipv4};

/// Makes the first node forward the client's packets to a container on the second node.
pub(super) fn attach(lab: &Lab, client: &Netns, container: &Netns) -> Result<[Ebpf; 2]> {
    let nodes: [&Node; 2] = lab.nodes();
    let vteps = [to_ipv4(nodes[0].addr())?, to_ipv4(nodes[1].addr())?];
    for node in nodes {
        floor_programs::create_vxlan_device(node.netns())?;
    }
    floor_programs::VETH.connect(nodes[1].netns(), container, 1)?;
    container.ip(&format!("route add default via {}", paths::endpoint_address(0)))?;
    let client = client.run(|| {
        let socket = UdpSocket::bind("0.0.0.0:0")?;
        socket.connect((vteps[0], PUBLISHED_PORT))?;
        to_ipv4(socket.local_addr()?.ip())
    })?;
    // In network byte order.
    let addresses = [client, vteps[0], paths::endpoint_address(1)].map(|address| u32::from(address).to_be());
    let ports = [PUBLISHED_PORT, BACKEND_PORT].map(u16::to_be);
    let attached = |index: usize, programs: &[(&str, &str)]| {
        nodes[index].netns().run(|| {
            let config = FloorConfig::for_node(index, nodes.map(Node::netns), vteps)?;
            let mut loader = config.loader();
            for (name, address) in ["CLIENT", "FRONTEND", "BACKEND"].into_iter().zip(&addresses) {
                loader.override_global(name, address, true);
            }
            for (name, port) in ["PUBLISHED_PORT", "BACKEND_PORT"].into_iter().zip(&ports) {
                loader.override_global(name, port, true);
            }
            let mut ebpf = loader.load(floor_programs::PROGRAMS)?;
            floor_programs::attach(&mut ebpf, programs)?;
            Ok(ebpf)
        })
    };
    Ok([
        attached(0, &[("floor_ingress", UNDERLAY)])?,
        attached(1, &[("floor_backend", UNDERLAY), ("floor_reply", HOST_END)])?,
    ])
}
