//! Clients that create, change, read and remove networks and services through several managers, and record the
//! responses.

use std::process::Output;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use anyhow::{Result, bail};
use overlay_harness::Node;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::history::{Operation, OperationHistory, Response};

/// The number of operations on an object before a new object replaces it. A short history is quick to check.
const OPERATIONS_PER_OBJECT: u64 = 24;
/// The number of objects (networks and services) that the clients use at the same time.
const OBJECTS: u64 = 4;
/// The ports that the services publish. There are fewer ports than services, so the services compete for them.
const PORTS: std::ops::Range<u16> = 20_000..20_002;
/// The key of the label that the clients set and read.
const LABEL: &str = "value";

/// The state that all clients share.
pub(super) struct Clients<'a> {
    nodes: &'a [&'a Node],
    history: Mutex<OperationHistory>,
    /// The number of the next operation.
    next: AtomicU64,
    stop: AtomicBool,
}

/// The result of a command.
enum CommandOutcome {
    Completed(Response),
    /// The command was certainly not executed.
    NotExecuted,
    /// The command may have been executed, now or later.
    Unknown,
}

impl<'a> Clients<'a> {
    pub(super) fn of(nodes: &'a [&'a Node]) -> Self {
        Self { nodes, history: Mutex::default(), next: AtomicU64::new(0), stop: AtomicBool::new(false) }
    }

    /// Executes random operations through random nodes until [`Self::stop`] is called.
    pub(super) fn run(&self, seed: u64) -> Result<()> {
        let mut random = StdRng::seed_from_u64(seed);
        while !self.stop.load(Ordering::Relaxed) {
            let node = self.nodes[random.random_range(0..self.nodes.len())];
            let sequence = self.next.fetch_add(1, Ordering::Relaxed);
            let number = sequence / (OPERATIONS_PER_OBJECT * OBJECTS) * OBJECTS + sequence % OBJECTS;
            let kind = if number.is_multiple_of(2) { "network" } else { "service" };
            let operation = match random.random_range(0..10) {
                0..3 => Operation::Create(sequence),
                3..5 if kind == "service" => Operation::SetLabel(sequence),
                5..7 => Operation::Remove,
                _ => Operation::Read,
            };
            self.execute(node, kind, &format!("{kind}-{number}"), operation)?;
        }
        Ok(())
    }

    pub(super) fn stop(&self) {
        self.stop.store(true, Ordering::Relaxed);
    }

    /// Reads every object once more, and returns the history.
    pub(super) fn finish(self, node: &Node) -> Result<OperationHistory> {
        let last = self.next.load(Ordering::Relaxed) / (OPERATIONS_PER_OBJECT * OBJECTS) * OBJECTS + OBJECTS;
        for number in 0..last {
            let kind = if number % 2 == 0 { "network" } else { "service" };
            self.execute(node, kind, &format!("{kind}-{number}"), Operation::Read)?;
        }
        Ok(self.history.into_inner().expect("no client panics while it holds this"))
    }

    fn execute(&self, node: &Node, kind: &str, name: &str, operation: Operation) -> Result<()> {
        let history = || self.history.lock().expect("no client panics while it holds this");
        let pending = history().invoke(name, operation);
        let argument = |label: u64| format!("{LABEL}={label}");
        let output = match operation {
            Operation::Create(label) if kind == "service" => {
                let port = format!("{}:80", PORTS.start + (label % PORTS.len() as u64) as u16);
                let flags = ["--network", "base", "--publish", &port, "--label", &argument(label)];
                node.ctl_output(&[&[kind, "create", name][..], &flags].concat())
            }
            Operation::Create(label) => node.ctl_output(&[kind, "create", name, "--label", &argument(label)]),
            Operation::SetLabel(label) => {
                node.ctl_output(&[kind, "update", name, "--label-add", &argument(label)])
            }
            Operation::Remove => node.ctl_output(&[kind, "rm", name]),
            Operation::Read => node.ctl_output(&[kind, "inspect", name]),
        }?;
        match outcome(&output, operation)? {
            CommandOutcome::Completed(response) => history().complete(&pending, response),
            CommandOutcome::NotExecuted => history().discard(&pending),
            CommandOutcome::Unknown => {}
        }
        Ok(())
    }
}

/// Derives the result of a command from its exit status and error message.
fn outcome(output: &Output, operation: Operation) -> Result<CommandOutcome> {
    let error = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        if error.contains("this data may be outdated") {
            // The node says that its answer may be out of date.
            return Ok(CommandOutcome::NotExecuted);
        }
        return Ok(CommandOutcome::Completed(match operation {
            Operation::Read => Response::Label(label_of(&output.stdout)?),
            _ => Response::Done,
        }));
    }
    Ok(if error.contains("already") {
        CommandOutcome::Completed(Response::AlreadyExists)
    } else if error.contains("no network") || error.contains("no service") {
        CommandOutcome::Completed(Response::NotFound)
    } else if error.contains("overlayd is not running") || error.contains("is published by") {
        CommandOutcome::NotExecuted
    } else if ["managers", "overlayd", "leader", "not arrived"].iter().any(|word| error.contains(word)) {
        if operation == Operation::Read { CommandOutcome::NotExecuted } else { CommandOutcome::Unknown }
    } else {
        bail!("{operation:?}: {error}")
    })
}

/// Reads the label from the output of `inspect`.
fn label_of(inspected: &[u8]) -> Result<u64> {
    let value: Value = serde_json::from_slice(inspected)?;
    match value[0]["labels"][LABEL].as_str() {
        Some(label) => Ok(label.parse()?),
        None => bail!("no label `{LABEL}` in {value}"),
    }
}
