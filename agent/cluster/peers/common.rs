//! The answers that need nothing of the agent: which ports are in use, and the time.

use std::time::Duration;

use overlay_api::model::Publish;
use overlayd_kernel::ports::{self, PortHolder};
use overlayd_kernel::{clock, firewall};
use tokio::sync::watch;
use tokio::time::timeout;

use super::answer::Answers;
use super::table::{PORTS_IN_USE, TIME};
use super::wire::{MAX_WAIT, PortInUse};

/// Adds these answers.
pub fn add_common_answers(answers: &mut Answers) {
    answers.add(PORTS_IN_USE, &(), |(), ports, _| async move {
        Ok(tokio::task::spawn_blocking(move || ports_in_use(&ports)).await.map_err(anyhow::Error::new)?)
    });
    answers.add(TIME, &(), |(), (), _| async { Ok(clock::since_epoch()) });
}

/// Returns the ports that a process of this node uses, and then those that its firewall translates. Blocks.
pub fn ports_in_use(publish: &[Publish]) -> Vec<PortInUse> {
    [bound_ports(publish), translated_ports(publish)].concat()
}

/// Returns a port of each range that this node's firewall translates. It runs programs, so it blocks.
pub fn translated_ports(publish: &[Publish]) -> Vec<PortInUse> {
    let found = firewall::translated_ports(publish)
        .inspect_err(|error| tracing::warn!(error = format!("{error:#}"), "cannot read the NAT rules"));
    let describe = |(protocol, port, chain)| PortInUse {
        protocol,
        port,
        holder: format!("a DNAT rule in {chain}"),
        program: None,
    };
    found.into_iter().flatten().map(describe).collect()
}

/// Returns the lowest port of each range that a process of this node uses. It reads `/proc`, so it blocks.
pub fn bound_ports(publish: &[Publish]) -> Vec<PortInUse> {
    let describe = |(protocol, port, holder)| {
        let (holder, program) = match holder {
            PortHolder::Process(process) => (ports::describe_process(process), ports::program_of(process)),
            PortHolder::Unknown => ("a process outside of overlayd's container".to_owned(), None),
        };
        PortInUse { protocol, port, holder, program }
    };
    ports::lowest_ports_in_use(publish).into_iter().map(describe).collect()
}

/// Waits until this node has applied `version` of the intent to its kernel, or until `wait` is over. Returns the
/// version that it has applied then.
pub async fn wait_until_applied(applied: &mut watch::Receiver<u64>, version: u64, wait: Duration) -> u64 {
    let reached = applied.wait_for(|applied| *applied >= version);
    drop(timeout(wait.min(MAX_WAIT), reached).await);
    *applied.borrow()
}
