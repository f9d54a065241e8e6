//! Implements `--wait`: waits until every node has applied a change.

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use overlay_api::model::Seconds;
use overlay_api::{ConfirmRequest, IntentVersion, routes};
use overlay_core::cluster::awaited;

use super::address;
use crate::client::Client;
use crate::error::{Error, failure};
use crate::output::warn;
use crate::parse;

/// How long the agent may wait for confirmations before it responds. Between two requests, the progress is printed.
const REQUEST_WAIT: Seconds = Seconds(1);

/// The minimum time between two requests, in case the agent responds at once.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The options for waiting until all nodes have applied a change.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WaitArgs {
    /// Wait until every node that is alive has applied the change
    #[arg(long)]
    wait: bool,
    /// Maximum time to wait; after that, the command names the missing nodes and exits with 1
    #[arg(long, value_name = "TIME", default_value = "30", value_parser = parse::seconds, requires = "wait")]
    timeout: Duration,
}

/// With `--wait`, calls [`confirm`].
pub(super) fn wait_for_nodes(
    client: &Client,
    change: IntentVersion,
    args: WaitArgs,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if args.wait { confirm(client, change, args.timeout, progress) } else { Ok(()) }
}

/// With `--wait`, waits until all nodes have every change that this node has.
pub(super) fn wait_for_latest(
    client: &Client,
    args: WaitArgs,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if args.wait { confirm_latest(client, args.timeout, progress) } else { Ok(()) }
}

/// With `--wait`, waits until a drained node has handed over the floating addresses that another node should take.
pub(super) fn wait_for_handover(
    client: &Client,
    node: &str,
    args: WaitArgs,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if !args.wait || address::all(client)?.is_empty() {
        return Ok(());
    }
    let hostname = client.call(routes::INSPECT_NODE.request(node))?.row.hostname;
    let start = Instant::now();
    loop {
        let mut held = address::all(client)?;
        held.retain(|row| row.nodes.contains(&hostname));
        let still_has = |name| format!("{hostname} still has the floating IP {name}");
        let Some(leaving) = held.iter().find(|row| row.is_leaving) else {
            return warn(&Vec::from_iter(held.iter().map(|row| still_has(&row.address.name))), progress);
        };
        if start.elapsed() >= args.timeout {
            let hint = "keep the host running; `overlayctl address ls` says what the other nodes lack";
            return Err(failure(still_has(&leaving.address.name), hint));
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Calls [`confirm`] for all changes that this node has.
pub(super) fn confirm_latest(
    client: &Client,
    limit: Duration,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let version = client.call(routes::STATUS.request())?.intent_version;
    confirm(client, IntentVersion { version }, limit, progress)
}

/// Waits until every node that is alive has applied the change. If a node goes down during the wait without having
/// confirmed the change, it still counts as missing, because its data path continues to run without the change.
pub(super) fn confirm(
    client: &Client,
    change: IntentVersion,
    limit: Duration,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let start = Instant::now();
    let mut reported = Vec::new();
    let mut unconfirmed: Vec<String> = Vec::new();
    loop {
        let request = ConfirmRequest { version: change.version, wait: REQUEST_WAIT };
        let response = client.call(routes::CONFIRM.request(&request))?;
        unconfirmed.retain(|hostname| !response.confirmed.contains(hostname));
        let went_down = response.down.iter().filter(|hostname| unconfirmed.contains(hostname));
        let causes = response.missing.iter().map(|node| (node.hostname.as_str(), node.cause.as_str()));
        let causes =
            causes.chain(went_down.map(|hostname| (hostname.as_str(), "it went down during the wait")));
        let missing: Vec<String> =
            awaited::by_cause(causes).iter().map(|(nodes, cause)| format!("{nodes} ({cause})")).collect();
        if missing.is_empty() {
            if !response.down.is_empty() {
                let nodes = awaited::each_of(&response.down);
                writeln!(progress, "warning: {nodes} is down and has not confirmed the change")?;
                writeln!(progress, "hint: a node gets the change when it returns; {}", awaited::PRUNE)?;
            }
            return Ok(());
        }
        if start.elapsed() >= limit {
            return Err(Error::Unconfirmed { waited: limit, missing });
        }
        unconfirmed.extend(response.missing.into_iter().map(|node| node.hostname));
        if missing != reported {
            writeln!(progress, "waiting for {}", missing.join("; "))?;
            reported = missing;
        }
        thread::sleep(POLL_INTERVAL.min(limit.saturating_sub(start.elapsed())));
    }
}
