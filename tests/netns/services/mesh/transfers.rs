//! Large transfers through a node that has no backend.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, Result};
use overlay_api::model::Protocol;
use overlay_harness::client::ExpectedSource;
use overlay_harness::traffic::tcp_transfer_via;
use overlay_harness::{Lab, Netns, Node};

use super::{
    Hook, TARGET_PORT, attach_backend, cluster_with_client, create_service_expecting,
    wait_for_backends_expecting,
};

const PORT: u16 = 8080;
/// More than the largest window of TCP.
const BYTES: usize = 8 << 20;

/// Offload settings of the underlay's devices: the defaults, GRO without segmentation offload, and none.
const OFFLOADS: [&[&str]; 3] =
    [&[], &["gro", "on", "tso", "off", "gso", "off"], &["gro", "off", "tso", "off", "gso", "off"]];

#[test]
fn a_large_tcp_transfer_is_not_corrupted_in_tc() {
    transfer(Hook::Tc, ExpectedSource::Client, &OFFLOADS, BYTES);
}

#[cfg(feature = "long")]
#[test]
fn a_large_tcp_transfer_with_snat_is_not_corrupted_in_tc() {
    transfer(Hook::Tc, ExpectedSource::Target, &OFFLOADS, BYTES);
}

#[test]
fn a_large_tcp_transfer_with_snat_is_not_corrupted_in_xdp() {
    transfer(Hook::Xdp, ExpectedSource::Target, &OFFLOADS, BYTES);
}

#[test]
fn a_large_tcp_transfer_is_not_corrupted_in_xdp() {
    transfer(Hook::Xdp, ExpectedSource::Client, &OFFLOADS, BYTES);
}

/// Transfers a gigabyte in each direction, over IPv4 and IPv6.
#[cfg(feature = "long")]
pub(crate) fn transfer_a_gigabyte(hook: Hook, expected_source: ExpectedSource) {
    transfer(hook, expected_source, &OFFLOADS, 1 << 30);
}

/// Transfers `bytes` in each direction, over IPv4 and IPv6, with each of these offload settings on the underlay.
fn transfer(hook: Hook, expected_source: ExpectedSource, offloads: &[&[&str]], bytes: usize) {
    Lab::run(hook.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, _, n3] = nodes;
        let external = cluster_with_client(lab)?;
        create_service_expecting(n1, "bulk", PORT, expected_source)?;
        // The backend listens only during a transfer.
        n1.ctl(&["service", "update", "bulk", "--health", "none"])?;
        let backend = attach_backend(lab, n1, "bulk", "store", "1")?;
        let targets = [false, true].map(|ipv6| SocketAddr::new(n3.address(ipv6), PORT));
        wait_for_backends_expecting(
            &external,
            expected_source,
            &targets.map(|target| (Protocol::Tcp, target)),
            &["store"],
        )?;
        let netns = backend.endpoint.netns.clone();
        drop(backend);
        for offloads in offloads {
            set_offloads(nodes.map(Node::netns).into_iter().chain([external.router()]), offloads)?;
            for target in targets {
                tcp_transfer_via(external.client(), target, (&netns, TARGET_PORT), bytes)
                    .with_context(|| format!("with the offload settings {offloads:?} on the underlay"))?;
            }
        }
        hook.verify_on(n3)
    });
}

fn set_offloads<'a>(nodes: impl Iterator<Item = &'a Netns>, offloads: &[&str]) -> Result<()> {
    if offloads.is_empty() {
        return Ok(());
    }
    for node in nodes {
        node.output(Command::new("ethtool").args(["-K", "eth0"]).args(offloads))?;
    }
    Ok(())
}
