//! Short jobs come and go while the node of a database is healthy, hangs, or hears no gossip.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::{Result, ensure};
use overlay_harness::firewall::load_nftables;
use overlay_harness::{Lab, Node, Topology};

use super::{Container, become_open, policy, to};
use crate::steps::create_network;

/// A node of these labs gets 8 IPv4 addresses at first. So many jobs need each of them several times.
const JOBS: usize = 24;

const NO_GOSSIP: &str = "table inet cut {
    chain input {
        type filter hook input priority -10
        meta l4proto { tcp, udp } th dport 7946 drop
        meta l4proto { tcp, udp } th sport 7946 drop
    }
}";

/// Ends an `api` container after `fault`, and returns its addresses and all that the jobs after it get.
fn addresses_of_jobs(
    lab: &Lab,
    fault: impl FnOnce(&Node) -> Result<()>,
) -> Result<([IpAddr; 2], BTreeSet<IpAddr>)> {
    let [n1, n2] = lab.nodes();
    lab.form_cluster()?;
    create_network(n1, "blue", &[], &[n1, n2])?;
    policy(n1, "create | db | --for | tag.role=db | --in | tag.role=api")?;
    let db = Container::start(lab, n2, "db", &[])?;
    let api = Container::start(lab, n1, "api", &[])?;
    become_open(&to(&api.netns, db.addresses(), 80))?;
    fault(n2)?;
    n1.ctl(&["endpoint", "detach", "blue/api"])?;
    let mut taken = BTreeSet::new();
    for number in 0..JOBS {
        let job = lab.attach(n1, "blue", &format!("job{number}"), &[])?;
        taken.extend([job.ip4(), job.ip6()]);
        n1.ctl(&["endpoint", "detach", &format!("blue/job{number}")])?;
    }
    Ok((api.addresses(), taken))
}

fn is_avoided(lab: &Lab, fault: impl FnOnce(&Node) -> Result<()>) -> Result<()> {
    let (former, taken) = addresses_of_jobs(lab, fault)?;
    ensure!(!former.iter().any(|address| taken.contains(address)), "{taken:?} has some of {former:?}");
    Ok(())
}

/// On a busy machine, an answer may come too late once, which costs a second block.
#[test]
fn a_healthy_cluster_uses_its_addresses_again() {
    Lab::run(Topology::of(2), |lab| {
        let (_, taken) = addresses_of_jobs(lab, |_| Ok(()))?;
        ensure!(taken.iter().filter(|address| address.is_ipv4()).count() <= 16, "{taken:?}");
        Ok(())
    });
}

#[test]
fn no_job_gets_an_address_that_a_hung_agent_knows() {
    Lab::run(Topology::of(2), |lab| is_avoided(lab, |node| node.freeze(true)));
}

#[test]
fn no_job_gets_an_address_that_a_node_without_gossip_knows() {
    Lab::run(Topology::of(2), |lab| is_avoided(lab, |node| load_nftables(lab, node, NO_GOSSIP)));
}
