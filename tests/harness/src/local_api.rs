//! Asks an agent through its socket. Tests poll twenty times a second, and starting `overlayctl` costs more than the answer.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use overlay_api::http::{Call, Json};
use serde::de::DeserializeOwned;

/// How long an agent may take to answer, as for `overlayctl`.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a request, and returns the response.
pub(crate) fn ask<T: DeserializeOwned, InAgent>(socket: &Path, call: &Call<Json<T, InAgent>>) -> Result<T> {
    let mut stream = UnixStream::connect(socket).context("the agent's socket is closed")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // With HTTP/1.0, the response has no chunks and ends with the connection.
    let headers = format!("User-Agent: overlay-harness\r\nContent-Length: {}\r\n", call.body.len());
    let request = format!("{} {} HTTP/1.0\r\n{headers}\r\n", call.method, call.target);
    stream.write_all(&[request.as_bytes(), &call.body].concat())?;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).context("the agent does not answer")?;
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut head = httparse::Response::new(&mut headers);
    let (httparse::Status::Complete(length), Some(status)) = (head.parse(&response)?, head.code) else {
        bail!("the agent's response is incomplete")
    };
    Ok(call.read(status, &response[length..])?)
}
