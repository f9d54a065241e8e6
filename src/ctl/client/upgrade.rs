//! Connections to the agent that change to another protocol (RFC 9110, section 7.8).

use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use overlay_api::http::{Call, Upgrade};

use super::{Client, HttpResponse, decode};
use crate::error::Error;
use crate::system;

/// The most bytes of the response before the other protocol begins.
const MAX_RESPONSE: usize = 8192;

/// Longer than the agent keeps such a connection, so it only ends the wait for one that is frozen.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

impl Client {
    /// Opens a connection on which the agent speaks `protocol`. It has the same errors as [`Client::call`].
    pub(crate) fn upgrade(&self, call: &Call<Upgrade>, protocol: &str) -> Result<UnixStream, Error> {
        let Call { method, target, .. } = call;
        let request = format!(
            "{method} {target} HTTP/1.1\r\nHost: overlayd\r\nConnection: upgrade\r\nUpgrade: {protocol}\r\n\r\n"
        );
        let mut stream = self.send(request.as_bytes())?;
        let mut response = Vec::new();
        let mut read = || -> io::Result<_> {
            // A larger read could take bytes of the other protocol. A refusal has a body.
            let mut byte = [0];
            while matches!(decode(&response), Err(Error::Truncated { .. })) && response.len() < MAX_RESPONSE {
                stream.read_exact(&mut byte)?;
                response.extend(byte);
            }
            system::set_read_timeout(&stream, Some(IDLE_TIMEOUT))
        };
        read().map_err(|source| self.connection_error(source))?;
        let HttpResponse { status, body, .. } = decode(&response)?;
        if status == 101 { Ok(stream) } else { Err(self.explain_refusal(call.error(status, body))) }
    }
}
