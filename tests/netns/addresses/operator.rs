//! `address move` and `address update`, and the warnings about addresses.

use anyhow::{Result, ensure};
use overlay_harness::client::is_closed;
use overlay_harness::{Lab, Node, Topology, eventually};

use super::lan::{CREATE, IPS};
use super::{Site, front, targets, wait_for_finding, wait_until_served};
use crate::steps::{TIMEOUT, expect_error};

const ON_N3: &str = "node.hostname==n3";

pub(super) fn wait_until_sound(node: &Node) -> Result<()> {
    eventually("nothing is wrong with the addresses", 2 * TIMEOUT, || {
        let findings = node.status()?.findings;
        ensure!(!findings.iter().any(|it| it.kind.starts_with("address_")), "{findings:#?}");
        let warnings = node.ctl_stderr(&["address", "ls"])?;
        ensure!(warnings.is_empty(), "{warnings}");
        Ok(())
    })
}

#[test]
fn an_operator_moves_and_changes_an_address_and_hears_what_is_wrong() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let mut site = Site::start(lab)?;
        site.add_backend(lab, n1)?;
        let client = site.external.client();
        let create = &CREATE[..4];
        expect_error(n1, &[create, &["2001:db8:9::50"]].concat(), &["the subnet of 2001:db8:9::50\n"])?;
        let unmet = "no node meets the constraint node.labels.edge==1";
        expect_error(n1, &[create, &["--constraint=node.labels.edge==1"]].concat(), &[unmet])?;
        n1.ctl(create)?;
        wait_until_sound(n2)?;

        for target in [n1, n3, n2] {
            n2.ctl(&["address", "move", "front", target.name()])?;
            ensure!(front(n2)?.nodes == [target.name()]);
            wait_until_served(client, &IPS[..1])?;
        }
        let published = format!("{}:8080", IPS[0]);
        let traced = n1.ctl(&["trace", &site.external.address(false).to_string(), &published])?;
        ensure!(traced.contains("which n2 announces") && traced.contains("n2 selects web-n1"), "{traced}");
        for sender in ["n3", "web-n1"] {
            let traced = n1.ctl(&["trace", sender, &published])?;
            ensure!(traced.contains("delivers it to web-n1"), "{traced}");
        }
        let update = |flags: &[&'static str]| [&["address", "update", "front"], flags].concat();
        let before = front(n2)?.moved_at;
        n1.ctl(&update(&["--ip-add", IPS[1]]))?;
        wait_until_served(client, &IPS)?;
        ensure!(front(n2)?.nodes == ["n2"] && front(n2)?.moved_at == before);
        expect_error(n1, &update(&["--ip-add", "198.51.100.51"]), &["--ip-rm"])?;
        expect_error(n1, &update(&["--ip-rm", IPS[0], "--ip-add", "198.51.100.254"]), &["is in use"])?;
        expect_error(n1, &update(&["--constraint-add", "node.labels.edge==1"]), &[unmet])?;
        expect_error(n2, &update(&["--constraint-add", ON_N3]), &["worker"])?;

        n1.ctl(&update(&["--constraint-add", ON_N3]))?;
        wait_for_finding(n1, "address_without_standby", "no other node meets its constraints")?;
        eventually("the address follows its constraint", TIMEOUT, || {
            ensure!(front(n1)?.nodes == ["n3"]);
            Ok(())
        })?;
        ensure!(n1.ctl_stderr(&["address", "ls"])?.contains("no other node could take over front"));
        expect_error(n1, &["address", "move", "front", "self"], &["n1", "does not meet the constraints"])?;
        n1.ctl(&update(&["--constraint-rm", ON_N3]))?;
        wait_until_sound(n1)?;
        ensure!(front(n1)?.nodes == ["n3"]);
        Ok(())
    });
}

#[test]
fn a_holder_that_loses_its_label_gives_the_address_up_without_a_successor() {
    Lab::run(Topology::of(2), |lab| {
        let ([n1, _], mut site) = (lab.nodes(), Site::start(lab)?);
        site.add_backend(lab, n1)?;
        let client = site.external.client();
        n1.ctl(&["node", "update", "n2", "--label-add", "edge=1"])?;
        n1.ctl(&[&CREATE[..], &["--constraint=node.labels.edge==1"]].concat())?;
        wait_until_served(client, &IPS)?;

        n1.ctl(&["node", "update", "n2", "--label-rm", "edge"])?;
        wait_for_finding(n1, "address_unannounced", "no node meets the constraint")?;
        // Any node serves what a router still sends to it.
        site.external.router().ip("neighbour flush all")?;
        for (protocol, target) in targets(&IPS) {
            ensure!(is_closed(client, protocol, target)?, "{target} still serves {protocol}");
        }
        n1.ctl(&["node", "update", "n2", "--label-add", "edge=1"])?;
        wait_until_served(client, &IPS)
    });
}
