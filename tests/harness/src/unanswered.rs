//! Tells "nobody answers" from "the attempt went wrong". A test that expects silence must not pass because of a wrong reply, a
//! namespace that is gone, or a program that did not run.

use std::io::{self, ErrorKind};

use anyhow::{Result, bail};

/// Checks that an attempt on a socket has failed in this way. A dropped SYN gives `TimedOut`, and a dropped datagram `WouldBlock`.
///
/// # Errors
/// The attempt succeeded, or failed for another reason.
pub fn fails_with<T>(kind: ErrorKind, attempt: Result<T, impl Into<anyhow::Error>>) -> Result<()> {
    let Err(error) = attempt else { bail!("the attempt has succeeded, but should fail with {kind:?}") };
    let error: anyhow::Error = error.into();
    if error.downcast_ref().map(io::Error::kind) == Some(kind) {
        return Ok(());
    }
    Err(error.context(format!("the attempt should fail with {kind:?}")))
}

/// Whether an attempt on a socket timed out, or was refused by the peer, a router or a firewall.
///
/// # Errors
/// The attempt failed for another reason.
pub fn is_unanswered<T>(attempt: Result<T>) -> Result<bool> {
    let Err(error) = attempt else { return Ok(false) };
    match error.downcast_ref().map(io::Error::kind) {
        Some(
            ErrorKind::TimedOut
            | ErrorKind::WouldBlock
            | ErrorKind::ConnectionRefused
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            // This is how Linux reports ICMPv6's "administratively prohibited".
            | ErrorKind::PermissionDenied,
        ) => Ok(true),
        _ => Err(error),
    }
}
