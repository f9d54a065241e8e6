//! Two projects share a network, and have services of the same names.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use overlay_harness::dns::DnsClient;
use overlay_harness::{Lab, Node, Topology, eventually};

use super::{Container, are_closed, become_open, policy, to};
use crate::steps::{TIMEOUT, create_network};

#[test]
fn names_and_rules_mean_the_services_of_the_own_project() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let both = |node: &Node, service: &str| -> Result<[Container; 2]> {
            let start = |project: &str| {
                let identity = format!("docker.identity={project}/{service}");
                Container::start(
                    lab,
                    node,
                    &format!("{project}-{service}"),
                    &["--label", &identity, "--alias", service],
                )
            };
            Ok([start("shop")?, start("blog")?])
        };
        let (dbs, apis) = (both(n1, "db")?, both(n2, "api")?);
        let paths = |pairs: [(usize, usize); 2]| {
            pairs.map(|(api, db)| to(&apis[api].netns, dbs[db].addresses(), 80)).concat()
        };
        let (own, foreign) = (paths([(0, 0), (1, 1)]), paths([(0, 1), (1, 0)]));
        become_open(&[&own[..], &foreign].concat())?;
        policy(n1, "create | db | --for | service=db | --in | service=api")?;
        become_open(&own)?;
        are_closed(&foreign)?;
        policy(n1, "update | db | --in-add | project=*,service=api")?;
        become_open(&foreign)?;

        let gateway = IpAddr::from([10, 77, 0, 1]);
        let find_their_own = || {
            for (api, db) in apis.iter().zip(&dbs) {
                let dns = DnsClient::new(&api.netns, (gateway, 53).into(), TIMEOUT / 4)?;
                for name in ["db.overlay.internal.", "tasks.db.overlay.internal."] {
                    let found = dns.addresses(name)?;
                    ensure!(found.iter().map(|it| IpAddr::V4(*it)).eq([db.ip4()]), "{name}: {found:?}");
                }
            }
            Ok(())
        };
        eventually("the agent answers", TIMEOUT, find_their_own)?;
        n2.stop()?;
        eventually("the standby answers", TIMEOUT, find_their_own)
    });
}
