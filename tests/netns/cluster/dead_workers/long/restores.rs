//! A restore gives no node a place that its labels have denied it, and says what it takes back.

use anyhow::{Result, ensure};
use overlay_harness::{Lab, Node, Topology, Tunnel, eventually};

use crate::cluster::dead_workers::{
    create_inner, expect_kept_out, init_cluster, join_as_ephemeral, wait_for_members,
};
use crate::steps::{TIMEOUT, attach_each, create_network, wait_for_finding, wait_for_ping};

fn make_backup(lab: &Lab, manager: &Node) -> Result<String> {
    let file = lab.folder().join("backup.json").display().to_string();
    manager.ctl(&["cluster", "backup", &file])?;
    Ok(file)
}

/// Deletes the manager's log, and restores a backup there. Returns what the command has printed.
fn lose_log_and_restore(manager: &Node, backup: &str) -> Result<String> {
    manager.stop()?;
    std::fs::remove_file(manager.state_dir().join("raft.redb"))?;
    manager.start()?;
    manager.ctl(&["cluster", "restore", backup])
}

#[test]
fn a_node_that_is_away_during_a_restore_gets_its_labels_or_is_unknown_until_it_is_confirmed() {
    Lab::run(Topology::of(5), |lab| {
        let [n1, n2, late, in_backup, expired] = lab.nodes();
        let file = lab.folder().join("token");
        let settings = format!("join_token_file = {file:?}\n") + &std::fs::read_to_string(expired.config())?;
        std::fs::write(expired.config(), settings)?;
        let token = init_cluster(n1)?;
        n2.start()?;
        n2.join_cluster(&token, n1)?;
        for worker in [in_backup, expired] {
            worker.start()?;
            join_as_ephemeral(worker, &token, n1)?;
        }
        create_inner(n1)?;
        lab.disconnect(expired)?;
        wait_for_members(n1, &["n1", "n2", "n4"])?;
        let backup = make_backup(lab, n1)?;
        late.start()?;
        late.join_cluster(&token, n1)?;
        lab.disconnect(in_backup)?;
        for node in [late, in_backup] {
            n1.ctl(&["node", "update", node.name(), "--label-add", "zone=dmz"])?;
        }
        wait_for_members(n1, &["n1", "n2", "n3"])?;
        late.stop()?;

        let output = lose_log_and_restore(n1, &backup)?;
        ensure!(output.contains("the labels of node n4") && output.contains("--confirm"), "{output}");
        // The restore has replaced the token, and so has ended the ticket of the worker that is no member.
        let token =
            eventually("n1 leads", 3 * TIMEOUT, || n1.ctl(&["cluster", "join-token", "-q", "worker"]))?;
        std::fs::write(&file, token)?;
        late.start()?;
        lab.reconnect(in_backup)?;
        lab.reconnect(expired)?;
        wait_for_members(n1, &["n1", "n2", "n3", "n4", "n5"])?;
        [late, in_backup, expired].into_iter().try_for_each(|node| node.wait_ready(6 * TIMEOUT))?;
        expect_kept_out(lab, late, "--label-rm zone")?;
        expect_kept_out(lab, in_backup, "node update n4 --confirm")?;
        expect_kept_out(lab, expired, "node update n5 --confirm")?;
        wait_for_finding(n1, "node_unknown", "network inner")?;
        eventually("the list names both", TIMEOUT, || {
            let list = n1.ctl(&["node", "ls"])?;
            ensure!(list.matches("(node unknown)").count() == 2, "{list}");
            Ok(())
        })?;

        expired.ctl_fails(&["node", "update", "self", "--confirm"])?;
        n1.ctl(&["node", "update", "n4", "--label-add", "zone=dmz", "--confirm"])?;
        n1.ctl(&["node", "update", "n5", "--confirm", "--wait"])?;
        lab.attach(expired, "inner", "admitted", &[])?;
        ensure!(n1.status()?.findings.iter().all(|finding| finding.kind != "node_unknown"));
        Ok(())
    });
}

#[test]
fn a_restore_says_that_it_turns_encryption_on_again_and_its_hint_helps_if_the_port_is_closed() {
    Lab::run(Topology::of(2), |lab| {
        let nodes @ [n1, n2] = lab.nodes();
        let _tunnels = Tunnel::on_all(lab)?;
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let [a, b] = &attach_each(lab, "blue", nodes)?;
        n1.ctl(&["cluster", "encryption", "on"])?;
        let backup = make_backup(lab, n1)?;
        n1.ctl(&["cluster", "encryption", "off"])?;
        let rule = "add table inet lab; add chain inet lab input { type filter hook input priority 0; }; \
                    add rule inet lab input udp dport 7945 drop";
        n2.netns().output(std::process::Command::new("nft").arg(rule))?;

        let output = lose_log_and_restore(n1, &backup)?;
        ensure!(
            output.contains("UDP port 7945") && output.contains("`overlayctl cluster encryption off`"),
            "{output}"
        );
        n2.netns().output(std::process::Command::new("nft").arg("delete table inet lab"))?;
        n1.ctl(&["cluster", "encryption", "off"])?;
        wait_for_ping(a, b)
    });
}
