//! A backend is a container, with all its networks and ports.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use overlay_api::BackendState;
use overlay_api::model::Protocol;
use overlay_harness::client::ask_often;
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Netns, Topology, eventually};

use crate::services::commands::inspect_service;
use crate::steps::TIMEOUT;

/// With so many conversations, each of two backends gets at least one.
const CONVERSATIONS: usize = 40;

#[test]
fn a_container_in_several_networks_is_one_backend_whose_ports_count_one_by_one() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let external = ExternalNetwork::of(lab)?;
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "back", "--internal"])?;
        n1.ctl(&["network", "create", "front"])?;
        n1.ctl(&["network", "create", "other"])?;
        let create = "service create web --network back --network front --publish 8080:80 --publish 8443:443";
        n1.ctl(&create.split(' ').collect::<Vec<_>>())?;
        let start = |node: &overlay_harness::Node, name: &str| -> Result<(Netns, EchoServer)> {
            let netns = lab.namespace(name)?;
            // The default route leads to a network that is not the service's.
            node.attach(&netns, "other", name, &[])?;
            for network in ["back", "front"] {
                node.attach(&netns, network, name, &["--service", "web"])?;
            }
            let server = EchoServer::start(&netns, name, 80)?;
            Ok((netns, server))
        };
        let ((web1, _web1), (_, web2)) = (start(n1, "web1")?, start(n2, "web2")?);
        let _tls = EchoServer::start(&web1, "web1", 443)?;
        let servers = |protocol, port, expected: &[&str]| {
            let found =
                ask_often(external.client(), protocol, SocketAddr::new(n1.addr(), port), CONVERSATIONS)?;
            ensure!(found.keys().eq(expected), "{found:?} instead of {expected:?}");
            Ok(())
        };
        eventually("both serve port 80", TIMEOUT, || servers(Protocol::Tcp, 8080, &["web1", "web2"]))?;
        eventually("one serves port 443", TIMEOUT, || servers(Protocol::Tcp, 8443, &["web1"]))?;
        let states = || -> Result<Vec<_>> {
            Ok(inspect_service(n1, "web")?
                .backends
                .iter()
                .map(|row| (row.state, row.other_endpoints.len()))
                .collect())
        };
        ensure!(states()? == [(BackendState::Active, 1); 2], "{:?}", states()?);

        // No client is refused, though nothing announces this.
        drop(web2);
        servers(Protocol::Tcp, 8080, &["web1"])?;

        n1.ctl(&["service", "drain", "web.web2"])?;
        ensure!(inspect_service(n1, "web")?.service.drained.len() == 2);
        Ok(())
    });
}
