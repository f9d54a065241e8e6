//! An agent is killed while it migrates its files.

use std::fs;
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use overlay_core::cluster::intent::Intent;
use overlay_harness::{Lab, Node, Topology, binaries};
use overlayd_cluster::follower::stored_intent;
use overlayd_cluster::managers::force_new_cluster;
use overlayd_cluster::store::{FILE, LOG_FILE, Store};

use super::unpack;

#[test]
fn a_migration_survives_a_kill_at_each_step() {
    Lab::run(Topology::of(1).without_capture(), |lab| {
        let [node] = lab.nodes();
        let dir = node.state_dir();
        unpack(lab, "3b8f79e")?;
        let old = [(FILE, fs::read(dir.join(FILE))?), (LOG_FILE, fs::read(dir.join(LOG_FILE))?)];
        let expected = stored(node)?;
        // redb calls fdatasync(2) often while it writes a new file.
        for (call, step) in [("/^rename", 1), ("fsync", 1), ("fdatasync", 7)] {
            for number in (1..).step_by(step) {
                fs::remove_dir_all(&dir)?;
                fs::create_dir(&dir)?;
                old.iter().try_for_each(|(name, bytes)| fs::write(dir.join(name), bytes))?;
                if !is_killed_at(node, call, number)? {
                    ensure!(number > 4, "the agent has ended before {call} {number}");
                    break;
                }
                ensure!(stored(node)? == expected, "a kill at {call} {number} has changed the state");
                for (name, bytes) in &old {
                    ensure!(
                        fs::read(dir.join(format!("{name}.format-1")))? == *bytes,
                        "{name}, {call} {number}"
                    );
                }
                ensure!(fs::read_dir(&dir)?.count() == 4, "a kill at {call} {number} has left a file");
            }
        }
        Ok(())
    });
}

/// Runs the agent, and kills it when it makes a system call for the `number`th time. It ends by itself after it has
/// opened its store, because its `bpf_dir` cannot be made.
fn is_killed_at(node: &Node, call: &str, number: u32) -> Result<bool> {
    let mut strace = Command::new("strace");
    strace.args([format!("--trace={call}"), format!("--inject={call}:signal=KILL:when={number}")]);
    strace.arg(binaries::overlayd()?).arg("--config").arg(node.config());
    strace.arg("--bpf-dir").arg(node.config().join("below-a-file"));
    Ok(node.netns().start(strace.stderr(Stdio::null()))?.wait()?.signal().is_some())
}

/// The intent in the node's replica, and the one that a recovery finds in its log, without the recovery's time.
fn stored(node: &Node) -> Result<[Intent; 2]> {
    let store = Store::open(&node.state_dir())?;
    let replica = stored_intent(&store)?;
    force_new_cluster(&store, &Default::default())?;
    Ok([replica, Intent { cluster: None, ..stored_intent(&store)? }])
}
