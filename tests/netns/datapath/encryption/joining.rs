//! Hosts that join with README's command, which names no address of their own.

use std::fmt::Display;

use anyhow::{Result, ensure};
use overlay_api::EncryptionState;
use overlay_harness::{Lab, Node, Topology, Tunnel, World};

use super::wait_for_state;
use crate::hints;
use crate::steps::{attach_each, create_network};

/// Starts the agent and joins. Returns what the command has remarked.
pub(crate) fn join(node: &Node, token: &str, manager: impl Display) -> Result<String> {
    node.start()?;
    node.ctl_stderr(&["cluster", "join", "--token", token.trim(), &manager.to_string()])
}

#[test]
fn servers_whose_addresses_a_cloud_translates_form_a_cluster() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let (_external, _tunnels) = (World::Translated.prepare(lab)?, Tunnel::on_all(lab)?);
        n1.start()?;
        let token = n1.ctl(&["cluster", "init", "--encrypt", "-q"])?;

        let Err(refusal) = join(n2, &token, n1.addr()) else {
            anyhow::bail!("n2 has joined a manager that it cannot reach");
        };
        ensure!(n1.node_rows()?.len() == 1, "the refused host is listed");
        n2.stop()?;
        hints::follow(n1, &format!("{refusal:#}"))?;

        let remarks = join(n2, &token, n1.addr())?;
        ensure!(!remarks.contains("NAT"), "{remarks}");
        wait_for_state(&nodes, EncryptionState::On)?;
        create_network(n1, "blue", &[], &nodes)?;
        attach_each(lab, "blue", nodes)?;
        n1.ctl(&["node", "promote", "n2"]).map(drop)
    });
}
