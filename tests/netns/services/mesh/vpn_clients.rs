//! Clients behind a VPN, whose device has no Ethernet headers.

use std::net::SocketAddr;

use anyhow::ensure;
use overlay_harness::client::{ExpectedSource, ask_often_expecting};
use overlay_harness::{Cable, Lab, Node, eventually};
use tun_tap::Mode;

use super::{CONVERSATIONS, Hook, PROTOCOLS, attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// The VPN ends at a node without a backend, and without any endpoint.
#[test]
fn vpn_clients_reach_published_ports() {
    Lab::run(Hook::Tc.three_nodes(), |lab| {
        let nodes: [&Node; 3] = lab.nodes();
        let [n1, n2, gateway] = nodes;
        let _external = cluster_with_client(lab)?;
        let laptop = lab.namespace("laptop")?;
        let vpn = Cable::connect(Mode::Tun, (gateway.netns(), "vpn0"), (&laptop, "vpn0"), 1500)?;
        for (netns, number) in [(gateway.netns(), 1), (&laptop, 2)] {
            netns.ip(&format!("address add 10.8.0.{number}/24 dev vpn0"))?;
            netns.ip(&format!("address add fd08::{number}/64 dev vpn0 nodad"))?;
            netns.ip("link set vpn0 up")?;
        }
        laptop.ip("route add default dev vpn0")?;
        laptop.ip("-6 route add default dev vpn0")?;
        create_service(n1, "web", PORT)?;
        let _backends =
            [attach_backend(lab, n1, "web", "a", "1")?, attach_backend(lab, n2, "web", "b", "1")?];
        let addresses =
            ["10.8.0.1".parse()?, "fd08::1".parse()?, gateway.address(false), gateway.address(true)];
        for (protocol, address) in
            PROTOCOLS.into_iter().flat_map(|protocol| addresses.map(|address| (protocol, address)))
        {
            let target = SocketAddr::new(address, PORT);
            eventually(&format!("{protocol} to {target}"), TIMEOUT, || {
                let source = ExpectedSource::Client;
                let counts = ask_often_expecting(&laptop, source, protocol, target, CONVERSATIONS)?;
                ensure!(counts.keys().eq(["a", "b"]), "conversations per backend: {counts:?}");
                Ok(())
            })?;
        }
        vpn.stop()
    });
}
