//! XDP on a card that restarts for it. `scripts/kernels` provides the cards, and a kernel without `nft_connlimit`.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::probe::UdpProbe;
use overlay_harness::traffic::{Ping, Responder};
use overlay_harness::{Lab, Node, Topology, World, eventually};

use crate::hints::follow;
use crate::services::mesh::{attach_backend, create_service, targets, wait_for_backends};
use crate::steps::{TIMEOUT, create_network};

#[test]
fn a_card_restarts_for_xdp_only_while_its_node_has_no_clients() {
    Lab::run(Topology::of(2).without_capture(), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let external = World::Cards.prepare(lab)?;
        let _responder = Responder::start(n2.netns(), "n2")?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let mut restarts = link_changes(n2)?;
        let mut has_restarted = || link_changes(n2).map(|now| std::mem::replace(&mut restarts, now) != now);

        create_service(n1, "web", 8080)?;
        let backend = attach_backend(lab, n1, "web", "a", "1")?;
        let serves = || wait_for_backends(&external, &targets(&[n2], 8080), &["a"]);
        serves()?;
        let hint = wait_for_hook(n2, "tc")?;
        ensure!(!has_restarted()?, "the first published port has restarted the card");
        eventually("the container reaches the outside", TIMEOUT, || {
            Ping::to(external.address(false)).all_answered(&backend.endpoint.netns)
        })?;
        ensure!(n1.log().contains("CONFIG_NFT_CONNLIMIT"), "the log does not name the missing feature");

        let probe = UdpProbe::start(external.client(), n2.addr())?;
        probe.wait_for_more(10)?;
        follow(n1, &hint)?;
        wait_for_hook(n2, "xdp")?;
        probe.wait_for_more(100)?;
        println!("attaching XDP to a drained node's card: {:?}", probe.stop()?);
        ensure!(has_restarted()?, "this card does not restart for XDP, so the test shows nothing");
        n1.ctl(&["node", "update", "n2", "--availability", "active"])?;
        serves()?;

        // Without this pin, the next agent makes new programs, as after an upgrade.
        n2.stop()?;
        std::fs::remove_file(
            n2.pins().into_iter().find(|pin| pin.ends_with("DROPS")).context("no map DROPS")?,
        )?;
        n2.start()?;
        n2.wait_ready(READY_TIMEOUT)?;
        wait_for_hook(n2, "xdp")?;
        serves()?;
        ensure!(!has_restarted()?, "new programs have restarted the card");

        // As after a boot.
        n2.stop()?;
        ensure!(n2.run_agent(&["cleanup", "--keep-state"])?.0, "cleanup has failed");
        n2.start()?;
        wait_for_hook(n2, "xdp")?;
        serves()
    });
}

/// Waits until the mesh runs at this hook, and returns the reason.
fn wait_for_hook(node: &Node, hook: &str) -> Result<String> {
    eventually(&format!("the mesh runs in {hook}"), 3 * TIMEOUT, || {
        let mesh = node.status()?.mesh.context("there is no mesh")?;
        ensure!(mesh.hook == hook, "{mesh:?}");
        Ok(mesh.why)
    })
}

/// How often the card's link has gone down or come up.
fn link_changes(node: &Node) -> Result<u64> {
    let link = node.netns().output(Command::new("ip").args(["-j", "-s", "-s", "link", "show", "eth0"]))?;
    let link: serde_json::Value = serde_json::from_str(&link)?;
    link[0]["stats64"]["tx"]["carrier_changes"].as_u64().context("no counter")
}
