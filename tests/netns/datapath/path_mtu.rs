//! Everybody learns the MTU of a narrow path to the outside, also a socket that is bound to no address.

use std::net::{Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use anyhow::{Result, ensure};
use overlay_api::Exposure;
use overlay_harness::client::ExpectedSource;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::socket::retry_on_eintr;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Netns, Topology, World, eventually};

use crate::services::mesh::{attach_backend, create_service};
use crate::steps::{DATAGRAM_SIZES, NARROW_MTU, SUBNETS, TIMEOUT, carries_large_packets, create_network};

const PORT: u16 = 443;
const PUBLISHED_PORT: u16 = 8080;

#[test]
fn containers_and_hosts_learn_the_mtu_of_a_narrow_path() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        external.narrow_path(NARROW_MTU)?;
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "green", "--subnet=10.78.0.0/24", "--subnet=fd78::/64"])?;
        create_network(n1, "blue", &[], &nodes)?;
        let _partner = EchoServer::start(external.client(), "partner", PORT)?;
        let partner = [false, true].map(|ipv6| SocketAddr::new(external.address(ipv6), PORT));

        let double = lab.attach(n1, "blue", "double", &[])?;
        n1.attach(&double.netns, "green", "double", &["--ifname", "eth1"])?;
        partner.iter().try_for_each(|target| unbound_socket_reaches(&double.netns, *target))?;

        // The container has its rules as 0.2.0 has made them, also for a single interface.
        let netns = lab.namespace("old")?;
        netns.ip("link add other up type bridge")?;
        let old = LabEndpoint { row: n2.attach(&netns, "blue", "old", &[])?, netns };
        old.netns.ip("link delete other")?;
        n2.stop()?;
        for family in ["-4", "-6"] {
            old.netns.ip(&format!("{family} rule delete suppress_ifgroup default"))?;
        }
        old.netns.ip("link set eth0 group default")?;
        n2.start().and_then(|()| n2.wait_ready(READY_TIMEOUT))?;
        partner.iter().try_for_each(|target| unbound_socket_reaches(&old.netns, *target))?;

        create_service(n1, "web", PUBLISHED_PORT)?;
        let _backend = attach_backend(lab, n2, "web", "web", "1")?;
        for ipv6 in [false, true] {
            let published = SocketAddr::new(n1.address(ipv6), PUBLISHED_PORT);
            carries_large_packets(external.client(), published, ExpectedSource::Client)?;
            unbound_socket_reaches(n1.netns(), published)?;
        }

        let allowed = format!("--allow-from={},{}", partner[0].ip(), partner[1].ip());
        let exposure: Exposure = n1.ctl_json(&["network", "expose", "blue", &allowed])?;
        SUBNETS.iter().try_for_each(|subnet| World::Switch.route_to(lab, &external, n1, subnet))?;
        let inside = lab.attach(n2, "blue", "inside", &[])?;
        let _server = EchoServer::start(&inside.netns, "inside", PORT)?;
        // The router's own address is not among the allowed ones.
        exposure.addresses.into_iter().try_for_each(|own| {
            let target = SocketAddr::new(if own.is_ipv4() { inside.ip4() } else { inside.ip6() }, PORT);
            carries_large_packets(external.client(), target, ExpectedSource::Address(own))
        })
    });
}

/// The first datagram of each size may only teach the MTU.
fn unbound_socket_reaches(netns: &Netns, target: SocketAddr) -> Result<()> {
    let socket = netns.run(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
    socket.set_read_timeout(Some(Duration::from_millis(500)))?;
    let mut reply = vec![0; 10_000];
    DATAGRAM_SIZES.into_iter().try_for_each(|size| {
        eventually(&format!("{size} bytes pass from {netns} to {target}"), 2 * TIMEOUT, || {
            socket.send_to(&vec![b'x'; size], target)?;
            ensure!(retry_on_eintr(&socket, || socket.recv(&mut reply))? > size, "an earlier reply has come");
            Ok(())
        })
    })
}
