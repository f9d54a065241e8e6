//! Injects faults into managers: kills them, pauses them, and drops the traffic between them in one or both directions.
//! Only the managers' own traffic is dropped, so the data path must continue through every fault.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_api::ManagerState;
use overlay_harness::{Node, eventually};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use crate::steps::TIMEOUT;

/// The manager API's port.
const API_PORT: u16 = 2377;
/// The maximum duration of a fault in milliseconds. After a longer one, the other nodes would declare the agent dead
/// and remove its endpoints from their tables.
const MAX_DURATION_MS: u64 = 2500;

/// A fault of one manager.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// SIGKILL, followed by a start.
    Kill,
    /// SIGSTOP, followed by SIGCONT after the fault's duration.
    Pause,
    /// The traffic with the other managers is dropped in both directions.
    DropAll,
    /// The manager receives nothing from the other managers.
    DropIncoming,
    /// The other managers receive nothing from this one.
    DropOutgoing,
}

impl Fault {
    pub(super) const ALL: [Self; 5] =
        [Self::Kill, Self::Pause, Self::DropAll, Self::DropIncoming, Self::DropOutgoing];
}

/// Injects a fault into the leader or a random manager, waits for a random time and ends the fault.
pub(super) fn inject(fault: Fault, managers: &[&Node], random: &mut StdRng) -> Result<()> {
    let leader = if random.random_bool(0.6) { leader(managers) } else { None };
    let victim = leader.or_else(|| managers.choose(random).copied()).context("no managers")?;
    let others: Vec<&Node> = managers.iter().copied().filter(|node| node.name() != victim.name()).collect();
    let duration = Duration::from_millis(random.random_range(300..MAX_DURATION_MS));
    match fault {
        Fault::Kill => {
            victim.kill()?;
            return victim.start();
        }
        Fault::Pause => {
            victim.freeze(true)?;
            std::thread::sleep(duration);
            return victim.freeze(false);
        }
        Fault::DropAll | Fault::DropIncoming => drop_manager_traffic(victim, &others)?,
        Fault::DropOutgoing => {}
    }
    if matches!(fault, Fault::DropAll | Fault::DropOutgoing) {
        others.iter().try_for_each(|other| drop_manager_traffic(other, &[victim]))?;
    }
    std::thread::sleep(duration);
    managers.iter().try_for_each(|node| accept_manager_traffic(node))
}

/// The leader, according to the first manager that knows one.
pub(super) fn leader<'a>(managers: &[&'a Node]) -> Option<&'a Node> {
    managers.iter().find_map(|node| {
        let rows = node.node_rows().ok()?;
        let leader = rows.into_iter().find(|row| row.manager == Some(ManagerState::Leader))?;
        managers.iter().copied().find(|manager| manager.name() == leader.hostname)
    })
}

/// Makes a node drop all packets of the manager API that come from the others.
pub(super) fn drop_manager_traffic(node: &Node, others: &[&Node]) -> Result<()> {
    let addrs: Vec<String> = others.iter().map(|other| other.addr().to_string()).collect();
    let from = format!("ip saddr {{ {} }} tcp", addrs.join(", "));
    nft(
        node,
        &format!(
            "table ip cut {{\nchain in {{\ntype filter hook input priority 0;\n\
             {from} dport {API_PORT} drop\n{from} sport {API_PORT} drop\n}}\n}}"
        ),
    )
}

/// Makes a node accept the managers' packets again.
pub(super) fn accept_manager_traffic(node: &Node) -> Result<()> {
    // `delete` fails if the table does not exist, so `add` creates it first.
    nft(node, "add table ip cut\ndelete table ip cut")
}

pub(super) fn nft(node: &Node, rules: &str) -> Result<()> {
    node.netns().output(Command::new("nft").arg(rules)).map(drop)
}

/// Waits until every manager reports one leader and no unreachable manager.
pub(super) fn wait_until_healthy(managers: &[&Node]) -> Result<()> {
    eventually("there is a leader, and all managers answer", TIMEOUT * 3, || {
        for node in managers {
            let rows = node.node_rows()?;
            let states: Vec<_> = rows.iter().filter_map(|row| row.manager).collect();
            let leaders = states.iter().filter(|state| **state == ManagerState::Leader).count();
            let unreachable = states.iter().filter(|state| **state == ManagerState::Unreachable).count();
            anyhow::ensure!((leaders, unreachable, states.len()) == (1, 0, managers.len()), "{rows:?}");
        }
        Ok(())
    })
}
