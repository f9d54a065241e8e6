//! Who is kept from the published ports.

#[cfg(feature = "runtimes")]
mod crowdsec;
mod fail2ban;
mod lists;
#[cfg(feature = "runtimes")]
mod reboot;
mod single;

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::{Ban, Prefix, Protocol};
use overlay_harness::client::is_closed;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, LabEndpoint, Node, eventually};

use crate::steps::{TIMEOUT, create_network};

const WEB: u16 = 8080;
const API: u16 = 8081;

/// A cluster with the service `web`, whose backend is on the second node, and `api`, whose backend is on the first.
struct Site {
    external: ExternalNetwork,
    web: LabEndpoint,
    _servers: [EchoServer; 2],
}

impl Site {
    fn start(lab: &Lab) -> Result<Self> {
        let (external, nodes) = (ExternalNetwork::of(lab)?, Vec::from_iter(lab.all_nodes()));
        lab.form_cluster()?;
        create_network(nodes[0], "blue", &[], &nodes)?;
        for (name, port) in [("web", WEB), ("api", API)] {
            let ports = [format!("{port}:80"), format!("{port}:80/udp"), format!("{}:82", port + 10)]
                .map(|it| format!("--publish={it}"));
            nodes[0].ctl(&[
                "service",
                "create",
                name,
                "--network=blue",
                &ports[0],
                &ports[1],
                &ports[2],
                "--health=none",
            ])?;
        }
        let web = lab.attach(nodes[1], "blue", "web1", &["--service", "web"])?;
        let api = lab.attach(nodes[0], "blue", "api1", &["--service", "api"])?;
        let servers =
            [EchoServer::start(&web.netns, "web1", 80)?, EchoServer::start(&api.netns, "api1", 80)?];
        let site = Self { external, web, _servers: servers };
        site.wait_for(&nodes, &[WEB, API], true)?;
        Ok(site)
    }

    /// The client's addresses.
    fn client(&self) -> [String; 2] {
        [false, true].map(|ipv6| self.external.address(ipv6).to_string())
    }

    /// The subnets of four addresses around the client's.
    fn subnets(&self) -> Result<[String; 2]> {
        let [v4, v6] = self.client();
        let subnet = |text: String| anyhow::Ok(text.parse::<Prefix>()?.net().to_string());
        Ok([subnet(v4 + "/30")?, subnet(v6 + "/126")?])
    }

    /// Checks that these ports serve the client, or that they drop it, on these nodes in both families and protocols.
    fn expect(&self, nodes: &[&Node], ports: &[u16], is_served: bool) -> Result<()> {
        let addresses = nodes.iter().flat_map(|node| [node.address(false), node.address(true)]);
        self.expect_at(&addresses.collect::<Vec<_>>(), ports, is_served)
    }

    fn expect_at(&self, addresses: &[IpAddr], ports: &[u16], is_served: bool) -> Result<()> {
        let targets =
            addresses.iter().flat_map(|address| ports.iter().map(|port| SocketAddr::new(*address, *port)));
        let attempt = |(protocol, target)| {
            ensure!(
                is_closed(self.external.client(), protocol, target)? != is_served,
                "{protocol} to {target} is not as it should be"
            );
            Ok(())
        };
        // Silence takes time.
        std::thread::scope(|scope| {
            let all = targets.flat_map(|target| [(Protocol::Tcp, target), (Protocol::Udp, target)]);
            let running: Vec<_> = all.map(|it| scope.spawn(move || attempt(it))).collect();
            running
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("an attempt has panicked")?)
        })
    }

    fn wait_for(&self, nodes: &[&Node], ports: &[u16], is_served: bool) -> Result<()> {
        let what = format!("the client is {} at {ports:?}", if is_served { "served" } else { "dropped" });
        eventually(&what, 3 * TIMEOUT, || self.expect(nodes, ports, is_served))
    }
}

fn bans(node: &Node) -> Result<Vec<Ban>> {
    node.ctl_json(&["ban", "ls"])
}

/// Takes the power from a host without endpoints, and boots it.
fn reboot(lab: &Lab, node: &Node) -> Result<()> {
    lab.power_off(node)?;
    lab.power_on(node)?;
    ExternalNetwork::add_default_routes(node)?;
    node.start()
}
