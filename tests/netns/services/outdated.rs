//! All nodes read the mark of a node whose containers are outdated. `runtimes/deploy` has the real Docker and `compose`.

use anyhow::ensure;
use overlay_harness::{EchoServer, Lab, LabEndpoint, Node, Topology};

use super::mesh::{TARGET_PORT, cluster_with_client, create_service, targets, wait_for_backends};
use super::placement::wait_for_addresses;
use crate::containers::catalog::wait_for_names;
use crate::steps::wait_for_finding;

const PORT: u16 = 8080;

#[test]
fn an_outdated_backend_gets_clients_only_if_no_current_one_serves() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = cluster_with_client(lab)?;
        create_service(n1, "web", PORT)?;
        let attach = |node: &Node, name: &str| {
            let netns = lab.namespace(name)?;
            let server = EchoServer::start(&netns, name, TARGET_PORT)?;
            let release = format!("docker.release={name}/amd64/a");
            let flags = ["--service", "web", "--label", "docker.identity=shop/web", "--label", &release];
            let row = node.attach(&netns, "blue", name, &flags)?;
            anyhow::Ok((LabEndpoint { netns, row }, server))
        };
        let (new, _new_server) = attach(n1, "new")?;
        let (_old, _old_server) = attach(n2, "old")?;
        let everywhere = targets(&nodes, PORT);
        wait_for_backends(&external, &everywhere, &["new", "old"])?;

        n1.ctl(&["node", "update", "n2", "--label-add", "overlay.current.shop.web=new/amd64/a"])?;
        wait_for_backends(&external, &everywhere, &["new"])?;
        wait_for_addresses(&new, "tasks.web", &[&new])?;
        wait_for_names(n2, &["/new"])?;
        wait_for_finding(n1, "container_outdated", "project shop")?;
        let backends = n2.ctl(&["service", "ps", "web"])?;
        ensure!(backends.matches("outdated").count() == 1, "{backends}");

        n1.ctl(&["endpoint", "detach", "new"])?;
        wait_for_backends(&external, &everywhere, &["old"])?;
        wait_for_names(n2, &["/old"])
    });
}
