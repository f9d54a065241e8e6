//! `overlayctl cluster encryption`, and what other commands say about encryption.

use std::io::Write;
use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use overlay_api::model::TunnelStage;
use overlay_api::text::{Hinted, split_hint};
use overlay_api::{
    AwaitedNode, EncryptionChange, EncryptionProgress, EncryptionState, Status, TunnelStatus, routes,
};
use overlay_core::cluster::awaited::by_cause;
use overlay_core::cluster::intent::EncryptionError;
use overlay_core::cluster::underlay::is_private;

use crate::client::Client;
use crate::error::{Error, failure};
use crate::output::Console;

/// The time between two requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A step that ends within this time has waited for nobody. A handshake that came before the peer was ready is repeated after five
/// seconds.
const USUAL_STEP: Duration = Duration::from_secs(8);

/// The most nodes that a text names.
const MAX_NODES: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct EncryptionArgs {
    /// New state [default: show the current one]
    #[arg(value_name = "STATE", ignore_case = true)]
    state: Option<Switch>,
    /// Do not wait for the end of the change
    #[arg(short, long, requires = "state")]
    detach: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

pub(super) const ENCRYPTION_EXAMPLES: &str = "\
Examples:
  overlayctl cluster encryption
  overlayctl cluster encryption on
  overlayctl cluster encryption off --detach";

pub(super) fn change(client: &Client, args: &EncryptionArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let Some(on) = args.state.map(|state| state == Switch::On) else {
        return show(client, console.out);
    };
    turn(client, on, args.detach, console.out, console.progress)
}

/// Says whether the cluster encrypts.
pub(super) fn show(client: &Client, out: &mut dyn Write) -> Result<(), Error> {
    Ok(out.write_all(encryption(&client.call(routes::ENCRYPTION_PROGRESS.request())?).as_bytes())?)
}

/// Turns encryption on or off, and waits for the end unless the user wants to `detach`.
pub(in crate::commands) fn turn(
    client: &Client,
    on: bool,
    detach: bool,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let (changing, goal) = match on {
        true => (EncryptionState::TurningOn, EncryptionState::On),
        false => (EncryptionState::TurningOff, EncryptionState::Off),
    };
    let mut now = client.call(routes::CHANGE_ENCRYPTION.request(&EncryptionChange { on }))?;
    if now.state == EncryptionState::TurningOff {
        writeln!(
            progress,
            "warning: all networks will travel in clear, also those created with --opt encrypted"
        )?;
    }
    let mut step = None;
    let mut began = Instant::now();
    let mut awaited = Vec::new();
    while now.state == changing && !detach {
        // The first answer names only the nodes that are down.
        let is_first = step.is_none();
        if step.replace(now.stage) != Some(now.stage) {
            writeln!(progress, "{}", encryption_step(&now))?;
            began = Instant::now();
            awaited = Vec::new();
        }
        if (is_first || began.elapsed() > USUAL_STEP) && now.waiting_for != awaited {
            progress.write_all(awaited_nodes(&now.waiting_for).as_bytes())?;
            awaited = now.waiting_for;
        }
        thread::sleep(POLL_INTERVAL);
        now = client.call(routes::ENCRYPTION_PROGRESS.request())?;
    }
    if now.state != goal && now.state != changing {
        let hint = "`overlayctl cluster encryption` shows the state";
        return Err(failure("another command has called the change off", hint));
    }
    Ok(out.write_all(encryption(&now).as_bytes())?)
}

/// `cluster encryption`.
fn encryption(progress: &EncryptionProgress) -> String {
    match progress.state {
        EncryptionState::Off => "Packets between the nodes travel in clear.\n".to_owned(),
        EncryptionState::On => "Packets between the nodes are encrypted.\n".to_owned(),
        EncryptionState::TurningOn | EncryptionState::TurningOff => format!(
            "Encryption is being turned {}: {}\n{}",
            if progress.state == EncryptionState::TurningOn { "on" } else { "off" },
            encryption_step(progress),
            awaited_nodes(&progress.waiting_for)
        ),
    }
}

/// What the nodes do in the current step of a change.
fn encryption_step(progress: &EncryptionProgress) -> &'static str {
    match (progress.state == EncryptionState::TurningOn, progress.stage) {
        (true, TunnelStage::Off) => "step 1 of 4: the nodes make their keys",
        (true, TunnelStage::Receiving) => "step 2 of 4: the nodes connect their tunnels",
        (true, TunnelStage::Sending) => "step 3 of 4: the nodes send through the tunnel",
        (true, TunnelStage::Exclusive) => "step 4 of 4: the nodes refuse packets in clear",
        (false, TunnelStage::Exclusive) => "step 1 of 4: the nodes learn of the change",
        (false, TunnelStage::Sending) => "step 2 of 4: the nodes accept packets in clear",
        (false, TunnelStage::Receiving) => "step 3 of 4: the nodes send in clear",
        (false, TunnelStage::Off) => "step 4 of 4: the nodes remove their tunnels",
    }
}

/// A line for each cause for which a change waits.
fn awaited_nodes(nodes: &[AwaitedNode]) -> String {
    let groups = by_cause(nodes.iter().map(|node| (node.hostname.as_str(), node.cause.as_str())));
    let lines = groups.into_iter().map(|(nodes, cause)| match split_hint(cause) {
        (cause, Some(hint)) => format!("waiting for {nodes}: {cause}\nhint: {hint}\n"),
        (cause, None) => format!("waiting for {nodes}: {cause}\n"),
    });
    lines.collect()
}

/// The line of `status`. It has the word "encrypted" only if that holds for all nodes.
pub(in crate::commands) fn traffic(status: &Status) -> String {
    let state = match status.encryption {
        EncryptionState::Off => return "in clear".to_owned(),
        EncryptionState::On => "encrypted",
        EncryptionState::TurningOn => "partly in clear, until `overlayctl cluster encryption on` has ended",
        EncryptionState::TurningOff => "partly in clear, until `overlayctl cluster encryption off` has ended",
    };
    format!("{state}{}", status.tunnel.as_ref().map(tunnel).unwrap_or_default())
}

fn tunnel(tunnel: &TunnelStatus) -> String {
    let kind = if tunnel.in_user_space { "WireGuard in user space" } else { "WireGuard" };
    let mut text = format!(" ({kind}, {}", tunnel.device);
    if let Some(announced) = &tunnel.announced {
        text.push_str(&format!(", UDP {}", announced.port));
        match announced.nat.as_ref().map(|nat| nat.public) {
            Some(Some(public)) => text.push_str(&format!(", behind NAT at {}", public.ip())),
            Some(None) => text.push_str(", behind NAT"),
            None => {}
        }
    }
    text.push(')');
    match tunnel.without_session.as_slice() {
        [] => text,
        many if many.len() > MAX_NODES => format!("{text}; no handshake with {} nodes", many.len()),
        few => format!("{text}; no handshake with {}", few.join(", ")),
    }
}

/// Fails unless all nodes encrypt.
pub(in crate::commands) fn check_is_on(client: &Client) -> Result<(), Error> {
    if client.call(routes::ENCRYPTION_PROGRESS.request())?.state == EncryptionState::On {
        return Ok(());
    }
    let cause = "the cluster does not encrypt; Overlay encrypts all networks or none";
    Err(failure(cause, EncryptionError::NotEncrypted.hint()))
}

/// Warns of a node that has joined across the internet from a private address: only the tunnel could reach it there.
pub(super) fn warn_if_behind_nat(
    own: IpAddr,
    manager: IpAddr,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if !is_private(manager) && is_private(own) {
        let cause = format!(
            "this node has the private address {own}, and if it is behind NAT, the other nodes cannot reach it"
        );
        let hint = "then run `overlayctl cluster leave`, `overlayctl cluster encryption on` on a manager, and join again";
        writeln!(progress, "warning: {:#}", Hinted::new(cause, hint))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_private_node_of_a_public_manager_seems_behind_nat() {
        let warns = |(own, manager): (&str, &str)| {
            let mut said = Vec::new();
            warn_if_behind_nat(own.parse().unwrap(), manager.parse().unwrap(), &mut said).unwrap();
            !said.is_empty()
        };
        let pairs =
            [("192.168.1.2", "203.0.113.1"), ("10.0.0.2", "10.0.0.1"), ("203.0.113.2", "203.0.113.1")];
        assert_eq!(pairs.map(warns), [true, false, false]);
    }
}
