//! Which ephemeral workers return, and which stay out.

mod restores;
mod returns;
mod upgrade;

use std::fs;

use anyhow::ensure;
use overlay_harness::{Home, Lab, Topology, Tunnel};

use super::{init_cluster, join_as_ephemeral, wait_for_log, wait_for_members};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_ping, wait_until_told};

#[test]
fn a_new_token_locks_out_only_the_workers_that_are_gone() {
    Lab::run(Topology::of(4).over_ipv6(), |lab| {
        let [n1, gone, present, excluded] = lab.nodes();
        let token = init_cluster(n1)?;
        let file = lab.folder().join("token");
        fs::write(&file, &token)?;
        let settings = format!(
            "ephemeral = true\nephemeral_timeout = \"10s\"\njoin_managers = [\"[{}]\"]\njoin_token_file = {file:?}\n",
            n1.addr()
        );
        for worker in [gone, present, excluded] {
            fs::write(worker.config(), settings.clone() + &fs::read_to_string(worker.config())?)?;
            worker.start()?;
            wait_for_log(worker, "stored the ticket", 1)?;
        }
        fs::remove_file(&file)?;
        n1.ctl(&["node", "rm", "--force", excluded.name()])?;
        lab.disconnect(gone)?;
        let token = n1.ctl(&["cluster", "join-token", "--rotate", "-q", "worker"])?;
        wait_for_log(present, "stored the ticket", 2)?;
        lab.disconnect(present)?;
        present.kill()?;
        wait_for_members(n1, &["n1"])?;

        lab.reconnect(gone)?;
        lab.reconnect(present)?;
        present.start()?;
        wait_for_log(gone, "join token has changed", 1)?;
        wait_for_members(n1, &["n1", "n3"])?;
        fs::write(&file, token)?;
        wait_for_members(n1, &["n1", "n2", "n3"])?;
        wait_until_told(excluded, "was removed")
    });
}

#[test]
fn ephemeral_workers_return_to_a_cluster_that_encrypts_also_from_behind_nat() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, at_home] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        let home = Home::new(lab, 100, true)?;
        home.take_in(lab, at_home.name(), at_home.netns(), 10)?;
        let token = init_cluster(n1)?;
        n2.start()?;
        join_as_ephemeral(n2, &token, n1)?;
        create_network(n1, "blue", &[], &[n1, n2])?;
        let [a, b] = &attach_each(lab, "blue", [n1, n2])?;

        lab.disconnect(n2)?;
        wait_for_members(n1, &["n1"])?;
        n1.ctl(&["cluster", "encryption", "on"])?;
        lab.reconnect(n2)?;
        wait_for_members(n1, &["n1", "n2"])?;
        n2.wait_ready(6 * TIMEOUT)?;
        wait_for_ping(a, b)?;

        at_home.start()?;
        join_as_ephemeral(at_home, &token, n1)?;
        let c = &lab.attach(at_home, "blue", "c", &[])?;
        wait_for_ping(a, c)?;
        lab.disconnect(n1)?;
        wait_for_members(n1, &["n1"])?;
        lab.reconnect(n1)?;
        wait_for_members(n1, &["n1", "n2", "n3"])?;
        n1.wait_ready(6 * TIMEOUT)?;
        for (worker, endpoint) in [(n2, b), (at_home, c)] {
            worker.wait_ready(6 * TIMEOUT)?;
            wait_for_ping(a, endpoint)?;
        }
        ensure!(n1.status()?.level == Some(overlay_api::model::Level::SUPPORTED));
        Ok(())
    });
}
