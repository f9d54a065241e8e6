//! The text protocol of WireGuard's implementations in user space (<https://www.wireguard.com/xplatform/>).

use std::time::Duration;

use overlay_api::hex;

use super::{Device, Peer, SecretKey, Step, allowed_addresses};

/// The request for a device's state.
pub const GET: &str = "get=1\n\n";

/// Why a response is of no use.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ResponseError {
    /// The program has refused the request, with this errno.
    #[error("it has refused the request with the error number {0}")]
    Refused(i32),
    /// The line with this key has no valid value. The value is left out, because it may be a secret.
    #[error("its response has an invalid value for {0:?}")]
    Invalid(String),
    /// The response ends before its result.
    #[error("its response is incomplete")]
    Incomplete,
}

/// The request that carries out these steps. The device's own settings must come first.
pub fn set(steps: &[Step]) -> String {
    let lines = steps.iter().map(|step| match step {
        Step::SetSecret(secret) => format!("private_key={}\n", hex::encode(&secret.0)),
        Step::SetPort(port) => format!("listen_port={port}\n"),
        Step::RemovePeer(key) => format!("public_key={key}\nremove=true\n"),
        Step::PutPeer { key, allowed, has_prefix, endpoint, keepalive } => format!(
            "public_key={key}\n{}persistent_keepalive_interval={keepalive}\nreplace_allowed_ips=true\n{}",
            endpoint.map(|endpoint| format!("endpoint={endpoint}\n")).unwrap_or_default(),
            Vec::from_iter(
                allowed_addresses(*allowed, *has_prefix).iter().map(|it| format!("allowed_ip={it}\n"))
            )
            .concat()
        ),
    });
    format!("set=1\n{}\n", lines.collect::<String>())
}

/// Reads a response. That to [`set`] describes an empty device.
///
/// # Errors
/// Every kind of [`ResponseError`].
pub fn parse(response: &str) -> Result<Device, ResponseError> {
    let mut device = Device::default();
    let mut peers = Vec::new();
    for (key, value) in response.lines().filter_map(|line| line.split_once('=')) {
        let read = match (key, peers.last_mut()) {
            ("errno", _) => match value.parse::<i32>() {
                Ok(0) => return Ok(Device { peers: peers.into_iter().collect(), ..device }),
                Ok(errno) => return Err(ResponseError::Refused(errno.saturating_abs())),
                Err(_) => None,
            },
            ("private_key", _) => hex::decode(value).map(|secret| device.secret = Some(SecretKey(secret))),
            ("listen_port", _) => value.parse().ok().map(|port| device.port = port),
            ("public_key", _) => value.parse().ok().map(|key| peers.push((key, Peer::default()))),
            (_, Some((_, peer))) => read_peer(peer, key, value),
            (_, None) => Some(()),
        };
        read.ok_or_else(|| ResponseError::Invalid(key.to_owned()))?;
    }
    Err(ResponseError::Incomplete)
}

fn read_peer(peer: &mut Peer, key: &str, value: &str) -> Option<()> {
    match key {
        "allowed_ip" => peer.allowed.push(value.parse().ok()?),
        // A link-local address has the name of an interface, which is no part of a socket's address here.
        "endpoint" => peer.endpoint = value.parse().ok(),
        "persistent_keepalive_interval" => peer.keepalive = value.parse().ok()?,
        "last_handshake_time_sec" => {
            peer.handshake = Some(Duration::from_secs(value.parse().ok()?)).filter(|time| !time.is_zero());
        }
        "rx_bytes" => peer.received = value.parse().ok()?,
        "tx_bytes" => peer.sent = value.parse().ok()?,
        _ => {}
    }
    Some(())
}
