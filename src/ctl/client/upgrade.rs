//! Connections to the agent that change to another protocol (RFC 9110, section 7.8).

use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use overlay_api::http::{Call, Upgrade};

use super::{Client, decode};
use crate::error::Error;

/// The most bytes of the response before the other protocol begins.
const MAX_HEAD: usize = 4096;

/// Longer than the agent keeps such a connection, so it only ends the wait for one that is frozen.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// Opens a connection on which the agent speaks `protocol`. It has the same errors as [`Client::call`].
    pub(crate) fn upgrade(&self, call: &Call<Upgrade>, protocol: &str) -> Result<UnixStream, Error> {
        let Call { method, target, .. } = call;
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: overlayd\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\n"
        );
        let (mut stream, mut head) = (self.send(request.as_bytes())?, Vec::new());
        let mut read_head = || -> io::Result<_> {
            // A larger read could take bytes of the other protocol.
            let mut byte = [0];
            while !head.ends_with(b"\r\n\r\n") && head.len() < MAX_HEAD {
                stream.read_exact(&mut byte)?;
                head.extend(byte);
            }
            stream.set_read_timeout(Some(IDLE_TIMEOUT))
        };
        read_head().map_err(|source| self.connection_error(source))?;
        match decode(&head)?.status {
            101 => Ok(stream),
            status => Err(call.error(status, &[]).into()),
        }
    }
}
