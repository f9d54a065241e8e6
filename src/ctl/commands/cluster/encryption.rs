//! `overlayctl cluster encryption`, `overlayctl node rotate-key`, and what other commands say about encryption.

use std::io::Write;
use std::net::IpAddr;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::model::Tunnel;
use overlay_api::{ApiError, EncryptionChange, EncryptionProgress, EncryptionState, ErrorCode};
use overlay_core::cluster::intent::EncryptionError;

use crate::args::{EncryptionArgs, Switch};
use crate::client::Client;
use crate::error::Error;
use crate::render;

const PATH: [&str; 2] = ["cluster", "encryption"];

/// The time between two requests for the progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A step that ends within this time has waited for nobody. A handshake that came before the peer was ready is repeated after five
/// seconds.
const USUAL_STEP: Duration = Duration::from_secs(8);

pub(super) fn change(
    client: &Client,
    args: &EncryptionArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let Some(on) = args.state.map(|state| state == Switch::On) else {
        return Ok(out.write_all(render::encryption(&client.get(&PATH)?).as_bytes())?);
    };
    let (changing, goal) = match on {
        true => (EncryptionState::TurningOn, EncryptionState::On),
        false => (EncryptionState::TurningOff, EncryptionState::Off),
    };
    let mut now: EncryptionProgress = client.post(&PATH, &EncryptionChange { on })?;
    if now.state == EncryptionState::TurningOff {
        writeln!(
            progress,
            "warning: all networks will travel in clear, also those created with --opt encrypted"
        )?;
    }
    let (mut step, mut began, mut awaited) = (None, Instant::now(), Vec::new());
    while now.state == changing && !args.detach {
        if step.replace(now.stage) != Some(now.stage) {
            writeln!(progress, "{}", render::encryption_step(&now))?;
            (began, awaited) = (Instant::now(), Vec::new());
        }
        if began.elapsed() > USUAL_STEP && now.waiting_for != awaited {
            progress.write_all(render::awaited_nodes(&now.waiting_for).as_bytes())?;
            awaited = now.waiting_for;
        }
        thread::sleep(POLL_INTERVAL);
        now = client.get(&PATH)?;
    }
    if now.state != goal && now.state != changing {
        let error = ApiError::new(ErrorCode::Conflict, "another command has called the change off");
        return Err(error.hint("`overlayctl cluster encryption` shows the state").into());
    }
    Ok(out.write_all(render::encryption(&now).as_bytes())?)
}

pub(super) fn rotate_key(client: &Client, out: &mut dyn Write) -> Result<(), Error> {
    let tunnel: Tunnel = client.post(&["local", "rotate-key"], &serde_json::Map::new())?;
    Ok(writeln!(out, "{}", tunnel.key)?)
}

/// Fails unless all nodes encrypt.
pub(super) fn check_is_on(client: &Client) -> Result<(), Error> {
    if client.get::<EncryptionProgress>(&PATH)?.state == EncryptionState::On {
        return Ok(());
    }
    let cause = "the cluster does not encrypt; Overlay encrypts all networks or none";
    Err(ApiError::new(ErrorCode::Conflict, cause).hint(EncryptionError::NotEncrypted.hint()).into())
}

/// Warns of a new cluster that would send in clear across the internet.
pub(super) fn warn_if_public(addr: IpAddr, progress: &mut dyn Write) -> Result<(), Error> {
    if is_public(addr) {
        writeln!(
            progress,
            "warning: {addr} is a public address, and whoever is between the nodes can read the containers' packets\n\
             hint: {}",
            EncryptionError::NotEncrypted.hint()
        )?;
    }
    Ok(())
}

/// Warns of a node that has joined across the internet from a private address: only the tunnel could reach it there.
pub(super) fn warn_if_behind_nat(
    own: IpAddr,
    manager: IpAddr,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if is_public(manager) && !is_public(own) {
        writeln!(
            progress,
            "warning: this node has the private address {own}, and if it is behind NAT, the other nodes cannot reach it\n\
             hint: then run `overlayctl cluster leave`, `overlayctl cluster encryption on` on a manager, and join again"
        )?;
    }
    Ok(())
}

fn is_public(addr: IpAddr) -> bool {
    match addr {
        IpAddr::V4(addr) => {
            // Tailscale's addresses are those for carriers' NAT (RFC 6598).
            let is_reserved =
                matches!(addr.octets(), [100, 64..128, ..] | [198, 18 | 19, ..] | [240..=255, ..]);
            !(addr.is_private() || addr.is_loopback() || addr.is_link_local() || is_reserved)
        }
        IpAddr::V6(addr) => addr.segments()[0] >> 13 == 1,
    }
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

    #[test]
    fn only_public_addresses_get_a_warning() {
        let warns = |addr: &str| {
            let mut said = Vec::new();
            warn_if_public(addr.parse().unwrap(), &mut said).unwrap();
            String::from_utf8(said).unwrap().contains("cluster encryption on")
        };
        assert!(["203.0.113.1", "100.128.0.1", "2001:db8::1"].into_iter().all(warns));
        assert!(
            !["10.0.0.1", "172.16.0.1", "192.168.1.1", "100.100.1.1", "fd00::1", "::1"]
                .into_iter()
                .any(warns)
        );
    }
}
