//! The dashboard in Chromium, and the metrics in Prometheus: `docs/how-to/dashboard.md`.

mod browser;
mod page;
mod prometheus;

use std::net::SocketAddr;

use anyhow::Result;
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, eventually};

use crate::services::mesh::{TARGET_PORT, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

const PORT: u16 = 8080;

/// The service `web` with a backend on each node, from `web-1` on, and a client outside.
struct Application {
    external: ExternalNetwork,
    target: SocketAddr,
    servers: Vec<EchoServer>,
}

impl Application {
    fn start(lab: &Lab) -> Result<Self> {
        let (external, nodes) = (cluster_with_client(lab)?, lab.all_nodes());
        create_service(&nodes[0], "web", PORT)?;
        let mut servers = Vec::new();
        for (number, node) in (1..).zip(nodes) {
            let name = format!("web-{number}");
            let backend = lab.attach(node, "blue", &name, &["--service", "web"])?;
            servers.push(EchoServer::start(&backend.netns, &name, TARGET_PORT)?);
        }
        let application = Self { external, target: SocketAddr::new(nodes[0].addr(), PORT), servers };
        eventually("the service answers", TIMEOUT, || application.use_it())?;
        Ok(application)
    }

    /// Makes some connections, through the first node.
    fn use_it(&self) -> Result<()> {
        ask_often(self.external.client(), Protocol::Tcp, self.target, 10).map(drop)
    }
}
