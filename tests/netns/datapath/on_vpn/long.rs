//! The VPN comes and goes, and the tools look at it.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use overlay_api::TraceVerdict;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::traffic::Ping;
use overlay_harness::world::{VpnSetup, WireGuard};
use overlay_harness::{Capture, ExternalNetwork, Lab, Topology, World, eventually};

use super::{cluster, exchange};
use crate::diagnosis::doctor::{expect_finding, expect_quiet};
use crate::diagnosis::tracing::expect;
use crate::services::mesh::{attach_backend, create_service};
use crate::steps::wait_until_told;

/// WireGuard forgets a peer that has restarted only after 15 seconds without an answer.
const RECOVERY: Duration = Duration::from_secs(40);

#[test]
fn nothing_leaves_by_the_card_while_the_vpn_comes_and_goes() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (external, setup) = (ExternalNetwork::of(lab)?, VpnSetup::Tailscale);
        let mut vpn = WireGuard::connect(lab, &external, setup)?;
        let [a, b] = cluster(lab, setup, setup.device(), &n1.addr().to_string())?;
        let capture =
            Capture::start(lab.switch()?, "br1", "udp port 4789", &lab.folder().join("cards.pcap"))?;
        let is_silent = || {
            // The second one needs fragments, and so takes the kernel's routes.
            Ping::to(b.ip4()).none_answered(&a.netns)?;
            Ping::to(b.ip6()).packet_size(1280).none_answered(&a.netns)
        };
        let works = || {
            eventually("the endpoints are connected again", RECOVERY, || exchange(&a, &b))?;
            nodes.iter().try_for_each(|node| node.wait_ready(READY_TIMEOUT))
        };
        works()?;

        // The address stays, but its routes go.
        n1.netns().ip("link set tailscale0 down")?;
        is_silent()?;
        vpn.stop(n1)?;
        wait_until_told(n1, &n1.addr().to_string())?;
        is_silent()?;
        vpn.start(lab, n1)?;
        works()?;

        // As after a boot, the agent starts before the VPN.
        n1.stop()?;
        vpn.stop(n1)?;
        is_silent()?;
        n1.start()?;
        wait_until_told(n1, &n1.addr().to_string())?;
        is_silent()?;
        vpn.start(lab, n1)?;
        works()?;

        // The agent learns at once that the device has gone and come.
        n2.freeze(true)?;
        vpn.stop(n2)?;
        vpn.start(lab, n2)?;
        n2.freeze(false)?;
        works()?;
        let packets = capture.stop()?.len();
        ensure!(packets == 0, "{packets} VXLAN packets passed the network cards");
        Ok(())
    });
}

#[test]
fn trace_and_doctor_work_on_a_vpn() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let (external, setup) = (ExternalNetwork::of(lab)?, VpnSetup::Tailscale);
        let mut vpn = WireGuard::connect(lab, &external, setup)?;
        let _endpoints = cluster(lab, setup, setup.device(), &n1.addr().to_string())?;
        create_service(n1, "db", 8080)?;
        let _db1 = attach_backend(lab, n2, "db", "db1", "1")?;
        let _web1 = lab.attach(n1, "blue", "web1", &[])?;
        expect(n1, "web1 db:80", TraceVerdict::Ok, &["n2 receives it from n1", "web1 has the reply"])?;
        for ipv6 in [false, true] {
            let public = SocketAddr::new(World::WireGuard(setup).public_address(n1, ipv6), 8080);
            expect(
                n1,
                &format!("{} {public}", external.address(ipv6)),
                TraceVerdict::Ok,
                &["n2 delivers it to db1"],
            )?;
        }
        expect_quiet(n1)?;

        vpn.stop(n2)?;
        expect_finding(n1, "node_down", &[n2], &[])?;
        vpn.start(lab, n2)?;
        expect_quiet(n1)
    });
}

#[test]
fn the_nodes_addresses_on_a_vpn_may_be_ipv6() {
    Lab::run(Topology::of(2), |lab| {
        let (external, setup) = (ExternalNetwork::of(lab)?, VpnSetup::Subnet);
        let _vpn = WireGuard::connect(lab, &external, setup)?;
        let manager = lab.all_nodes()[0].address(true).to_string();
        let [a, b] = cluster(lab, setup, &manager, &format!("[{manager}]:2377"))?;
        exchange(&a, &b)?;
        Ping::to(b.ip6()).packet_size(setup.mtu() - 70).all_answered(&a.netns)
    });
}
