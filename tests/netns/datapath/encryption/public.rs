//! Nothing crosses the Internet in clear unless an operator has asked for that. 198.18.0.0/15 stands for the Internet.

use anyhow::{Result, ensure};
use overlay_api::EncryptionState;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology, Tunnel};

use super::wait_for_state;
use crate::steps::{expect_error, wait_for_finding};

const REFUSAL: [&str; 2] = ["is a public address", "overlayctl cluster encryption off"];

/// Starts the node, with a public address beside its usual one.
fn start_public(node: &Node) -> Result<String> {
    let address = format!("198.18.0.{}", &node.name()[1..]);
    node.netns().ip(&format!("address add {address}/24 dev eth0"))?;
    node.start().map(|()| address)
}

fn is_reported(node: &Node) -> Result<bool> {
    Ok(node.status()?.findings.iter().any(|finding| finding.kind == "clear_text"))
}

#[test]
fn a_new_cluster_on_a_public_address_encrypts_unless_it_is_told_not_to() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let (first, _) = (start_public(n1)?, start_public(n2)?);
        let init = ["cluster", "init", "-q", "--advertise-addr", &first];
        let join = |token: String| n2.ctl(&["cluster", "join", "--token", token.trim(), &first]);
        join(n1.ctl(&init)?)?;
        wait_for_state(&nodes, EncryptionState::On)?;
        ensure!(!is_reported(n1)?);
        [n2, n1].iter().try_for_each(|node| node.ctl(&["cluster", "leave", "--force"]).map(drop))?;

        n1.ctl(&[&init[..], &["--no-encrypt"]].concat())?;
        let backup = lab.folder().join("backup.json").display().to_string();
        n1.ctl(&["cluster", "backup", &backup])?;
        n1.ctl(&["cluster", "leave", "--force"])?;
        n1.ctl(&["cluster", "restore", &backup, "--advertise-addr", &first])?;
        n1.wait_ready(READY_TIMEOUT)?;
        join(n1.ctl(&["cluster", "join-token", "-q", "worker"])?)?;
        wait_for_state(&nodes, EncryptionState::Off)?;
        ensure!(!is_reported(n1)?);
        Ok(())
    });
}

#[test]
fn a_cluster_in_clear_takes_no_public_address_until_the_operator_has_chosen() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, private] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let (first, second) = (start_public(n1)?, start_public(n2)?);
        private.start()?;
        let (token, manager) = (n1.init_cluster()?, n1.addr().to_string());
        ensure!(n1.status()?.encryption == EncryptionState::Off && !is_reported(n1)?);
        let join = ["cluster", "join", "--token", &token, &manager];
        let join_public = [&join[..], &["--advertise-addr", &second]].concat();
        expect_error(n2, &join_public, &REFUSAL)?;
        expect_error(n1, &["cluster", "set-address", "--advertise-addr", &first], &REFUSAL)?;

        n1.ctl(&["cluster", "encryption", "off"])?;
        n2.ctl(&join_public)?;
        ensure!(!is_reported(n1)?);

        // An upgraded cluster is in this state.
        n1.ctl(&["cluster", "update", "--clear-text", "private"])?;
        wait_for_finding(n1, "clear_text", "n2")?;
        ensure!(!n1.ctl_output(&["doctor"])?.status.success());
        expect_error(private, &join, &REFUSAL)?;
        n1.ctl(&["cluster", "encryption", "on", "--detach"])?;
        ensure!(!is_reported(n1)?);
        Ok(())
    });
}
