//! Tells "nobody answers" from "the attempt went wrong". A test that expects silence must not pass because of a wrong reply, a
//! namespace that is gone, or a program that did not run.

use std::io::{self, ErrorKind};

use anyhow::Result;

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
