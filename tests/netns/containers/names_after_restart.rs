//! An agent that has just started knows only the names on its own node, if no standby answers for it.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::ensure;
use overlay_harness::dns::DnsClient;
use overlay_harness::{Lab, Topology, eventually};

use crate::steps::{TIMEOUT, create_network};

/// Two nodes are upgraded at the same time, and one agent is back before the other.
#[test]
fn a_restarted_agent_does_not_deny_the_names_of_other_nodes() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let (web, db) = (lab.attach(n1, "blue", "web", &[])?, lab.attach(n2, "blue", "db", &[])?);
        let gateway = n1.network("blue")?.network.subnets[0].gateway;
        let client = |timeout| DnsClient::new(&web.netns, SocketAddr::new(gateway, 53), timeout);
        let (hasty, patient) = (client(Duration::from_millis(200))?, client(TIMEOUT)?);
        n2.stop()?;
        n1.stop()?;
        n1.kill_standby()?;
        n1.start()?;

        // The agent answers in the order of the queries.
        eventually("the agent answers", TIMEOUT, || hasty.addresses("web"))?;
        patient.send("db", 1)?;
        patient.send("web", 2)?;
        let first = patient.receive()?;
        ensure!(first.id == 2, "{first}");

        n2.start()?;
        eventually("the agent knows which names exist", TIMEOUT, || {
            ensure!(hasty.addresses("db")?.into_iter().map(IpAddr::from).eq([db.ip4()]));
            ensure!(hasty.addresses("nobody")?.is_empty());
            Ok(())
        })
    });
}
