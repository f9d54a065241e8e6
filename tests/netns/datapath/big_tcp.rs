//! BIG TCP: endpoints send frames of more than 64 KB if the host's network card takes them.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_core::datapath::reconcile::links::USUAL_GSO_MAX_SIZE;
use overlay_harness::client::ExpectedSource;
use overlay_harness::traffic::{tcp_transfer, tcp_transfer_via};
use overlay_harness::{ExternalNetwork, Lab, LabEndpoint, Netns, Topology, eventually};

use crate::services::commands::inspect_service;
use crate::services::mesh::{TARGET_PORT, create_service_expecting};
use crate::steps::{TIMEOUT, create_network, wait_for_ping};

const BIG: u32 = 3 * USUAL_GSO_MAX_SIZE;
const BYTES: usize = 4 << 20;
const PORT: u16 = 8080;

#[test]
fn endpoints_send_frames_as_large_as_the_underlay_takes_over_ipv4() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        follow_the_underlay(lab, Some(&ExternalNetwork::of(lab)?))
    });
}

#[test]
fn endpoints_send_frames_as_large_as_the_underlay_takes_over_ipv6() {
    Lab::run(Topology::of(2).without_capture().over_ipv6(), |lab| follow_the_underlay(lab, None));
}

fn follow_the_underlay(lab: &Lab, external: Option<&ExternalNetwork>) -> Result<()> {
    let [n1, n2] = lab.nodes();
    lab.form_cluster()?;
    create_network(n1, "blue", &[], &[n1, n2])?;
    create_service_expecting(n1, "bulk", PORT, ExpectedSource::Target)?;
    n1.ctl(&["service", "update", "bulk", "--health", "none"])?;
    let earlier = lab.attach(n1, "blue", "earlier", &["--service", "bulk"])?;

    // Older kernels carry no larger frames in VXLAN.
    let expected = BIG.min(size(n1.netns(), "overlay0", "tso_max_size")?);
    for node in [n1, n2] {
        node.netns().set_gso_max_size("eth0", BIG)?;
    }
    wait_for_size(&earlier, expected)?;
    let later = lab.attach(n2, "blue", "later", &[])?;
    let router = lab.attach(n2, "blue", "router", &["--forward"])?;
    wait_for_size(&later, expected)?;
    for endpoint in [&later, &router] {
        wait_for_ping(endpoint, &earlier)?;
    }
    let vips = inspect_service(n2, "bulk")?.service.vips;
    let transfer_on_all_ways = || -> Result<()> {
        for ipv6 in [false, true] {
            let address = |endpoint: &LabEndpoint| if ipv6 { endpoint.ip6() } else { endpoint.ip4() };
            for (from, to) in [(&earlier, &later), (&earlier, &router), (&later, &router)] {
                tcp_transfer(&from.netns, &to.netns, address(to), BYTES)?;
            }
            let vip = vips.iter().map(|vip| vip.address).find(|vip| vip.is_ipv6() == ipv6);
            transfer_via(&later.netns, (vip.context("no virtual address")?, TARGET_PORT).into(), &earlier)?;
            if let Some(external) = external {
                tcp_transfer(&earlier.netns, external.client(), external.address(ipv6), BYTES)?;
                transfer_via(external.client(), (n2.address(ipv6), PORT).into(), &earlier)?;
            }
        }
        Ok(())
    };
    // The switch cuts the frames into packets, as a network card does.
    transfer_on_all_ways()?;

    // A virtual switch may pass them on whole.
    let switch = lab.switch()?;
    switch
        .interfaces()?
        .iter()
        .filter(|it| *it != "lo")
        .try_for_each(|it| switch.set_gso_max_size(it, BIG))?;
    count_big_frames(&later.netns)?;
    transfer_on_all_ways()?;
    eventually("big frames arrive if the kernel has them", TIMEOUT, || {
        tcp_transfer(&earlier.netns, &later.netns, later.ip4(), BYTES)?;
        let counters = later.netns.output(Command::new("nft").args(["list", "table", "inet", "big"]))?;
        ensure!(counters.contains("packets 0 ") == (expected == USUAL_GSO_MAX_SIZE), "{counters}");
        Ok(())
    })?;

    n1.netns().set_gso_max_size("eth0", USUAL_GSO_MAX_SIZE)?;
    wait_for_size(&earlier, USUAL_GSO_MAX_SIZE)
}

fn transfer_via(client: &Netns, target: SocketAddr, backend: &LabEndpoint) -> Result<()> {
    let transfer = |bytes| tcp_transfer_via(client, target, (&backend.netns, TARGET_PORT), bytes);
    eventually("the service answers", TIMEOUT, || transfer(1))?;
    transfer(BYTES)
}

fn count_big_frames(netns: &Netns) -> Result<()> {
    let chain = format!("type filter hook input priority 0; meta length > {USUAL_GSO_MAX_SIZE} counter;");
    netns.output(Command::new("nft").arg(format!("table inet big {{ chain in {{ {chain} }}; }}"))).map(drop)
}

fn wait_for_size(endpoint: &LabEndpoint, expected: u32) -> Result<()> {
    eventually("the endpoint follows the underlay", TIMEOUT, || {
        let size = size(&endpoint.netns, "eth0", "gso_max_size")?;
        ensure!(size == expected, "{size} instead of {expected}");
        Ok(())
    })
}

fn size(netns: &Netns, device: &str, limit: &str) -> Result<u32> {
    let links: serde_json::Value =
        serde_json::from_str(&netns.ip(&format!("-json -details link show {device}"))?)?;
    Ok(links[0][limit].as_u64().with_context(|| format!("{device} has no {limit}"))?.try_into()?)
}
