//! An address is on a node that can serve it.

use std::net::{IpAddr, SocketAddr};

use anyhow::ensure;
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::{EchoServer, Lab, Topology, eventually};

use super::lan::{CREATE, IPS};
use super::{Site, front, wait_for_finding, wait_for_holder};
use crate::steps::{TIMEOUT, expect_error};

#[test]
fn an_address_follows_the_backends_of_host_ports_and_the_default_routes() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let site = Site::start(lab)?;
        let proxy_answers = || {
            IPS.iter().try_for_each(|ip| {
                let target = SocketAddr::new(ip.parse::<IpAddr>()?, 8443);
                eventually(&format!("the proxy answers at {target}"), 2 * TIMEOUT, || {
                    ensure!(!is_closed(site.external.client(), Protocol::Tcp, target)?);
                    Ok(())
                })
            })
        };
        n1.ctl(&CREATE)?;
        wait_for_holder(lab, n1, "new", None)?;
        eventually("n1 gets the address", TIMEOUT, || n1.ctl(&["address", "move", "front", "n1"]))?;
        n1.ctl(&[
            "service",
            "create",
            "proxy",
            "--network=blue",
            "--publish=published=8443,target=80,mode=host",
        ])?;
        let mut proxies = Vec::new();
        for node in [n2, n3] {
            let name = format!("proxy-{}", node.name());
            let endpoint = lab.attach(node, "blue", &name, &["--service", "proxy"])?;
            proxies.push((EchoServer::start(&endpoint.netns, node.name(), 80)?, endpoint));
        }
        let first = wait_for_holder(lab, n1, "handed-over", Some(n1))?;
        let second = if first.name() == "n2" { n3 } else { n2 };
        proxy_answers()?;
        expect_error(n1, &["address", "move", "front", "n1"], &["no healthy backend for the port 8443"])?;

        first.netns().ip("-6 route delete default")?;
        let moves_to = |name: &str| {
            eventually(&format!("{name} has the address"), 2 * TIMEOUT, || {
                let row = front(n1)?;
                ensure!(row.nodes == [name], "{row:?}");
                Ok(())
            })
        };
        moves_to(second.name())?;
        proxy_answers()?;
        wait_for_finding(n1, "address_without_standby", "has no default route for IPv6")?;

        // Each of the others lacks something that works there.
        second.netns().ip("route delete default")?;
        wait_for_finding(
            n1,
            "address_impaired",
            &format!("{} has no default route for IPv4", second.name()),
        )?;
        first.netns().ip("-6 route add default via 2001:db8::fe")?;
        moves_to(first.name())?;
        proxy_answers()
    });
}
