//! A client for the agent's local API: HTTP/1.0 over a Unix socket, with one connection for each request.
//!
//! A full HTTP client library would need an asynchronous runtime, which is too much for a few sequential requests.

mod lines;
mod remote;
mod upgrade;

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use overlay_api::http::{Call, CallError, Json};
use overlay_api::{API_VERSION, RISE_HEADER, STALE_HEADER, routes};
use overlay_core::config::Config;
use overlay_core::diagnosis::stall;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

pub(crate) use self::remote::dial_stdio;
use crate::error::Error;
use crate::ssh::Session;
use crate::system;

/// The maximum length of a response in bytes. No agent sends more, so the limit protects from other servers on the
/// socket.
const MAX_RESPONSE: u64 = 64 << 20;

/// How long a read or write may take. The agent needs some seconds to join a cluster or to attach an endpoint.
const TIMEOUT: Duration = Duration::from_secs(60);

/// After this time without a response, a watchful client checks whether the agent is frozen. The check may take twice as long.
const WATCH_INTERVAL: Duration = Duration::from_millis(2500);

/// How the errors for an unknown route and for an unknown field begin.
const NOT_KNOWN: [&str; 2] =
    ["the local API has no path ", "the request's body is invalid for this path: unknown field "];
const UPGRADE_HINT: &str = "the agent is older than this overlayctl: upgrade it with `overlayctl node upgrade`, or use the overlayctl of its version";

/// Texts for users, by the header that has brought them.
type Warnings = BTreeMap<&'static str, String>;

static DEFAULT_SOCKET: LazyLock<PathBuf> = LazyLock::new(|| Config::default().socket);

/// A client of one agent, on this host or on another one. Each request opens its own connection.
pub(crate) struct Client {
    session: Option<Arc<Session>>,
    /// The agent's socket on its host, unless it is the usual one there.
    socket: Option<PathBuf>,
    timeout: Duration,
    /// After each such time without a response, the client checks whether the agent is frozen.
    watch_interval: Option<Duration>,
    warnings: Arc<Mutex<Warnings>>,
}

impl Default for Client {
    fn default() -> Self {
        Self { session: None, socket: None, timeout: TIMEOUT, watch_interval: None, warnings: Arc::default() }
    }
}

impl Client {
    /// Creates a client for the agent at `socket` of this host.
    pub(crate) fn new(socket: &Path) -> Self {
        Self::default().with_socket(Some(socket.to_owned()))
    }

    /// Creates a client for the agent of the session's host.
    pub(crate) fn over(session: Arc<Session>) -> Self {
        Self { session: Some(session), ..Self::default() }
    }

    /// Chooses the socket on the agent's host.
    pub(crate) fn with_socket(self, socket: Option<PathBuf>) -> Self {
        Self { socket, ..self }
    }

    /// Creates a client of the same agent with another timeout, which is at least one millisecond.
    pub(crate) fn with_timeout(&self, timeout: Duration) -> Self {
        let timeout = timeout.max(Duration::from_millis(1));
        Self { session: self.session(), socket: self.socket.clone(), timeout, ..Self::default() }
    }

    /// Creates another client of the same agent.
    pub(crate) fn same_agent(&self) -> Self {
        self.with_timeout(self.timeout)
    }

    /// The login on the agent's host, unless that is this host.
    pub(crate) fn session(&self) -> Option<Arc<Session>> {
        self.session.clone()
    }

    /// What the user calls the agent's host. This needs no agent.
    pub(crate) fn hostname(&self) -> String {
        match &self.session {
            Some(session) => session.destination().host.clone(),
            None => system::hostname(),
        }
    }

    /// The agent's socket on its host.
    pub(crate) fn socket(&self) -> &Path {
        self.socket.as_ref().unwrap_or(&DEFAULT_SOCKET)
    }

    /// A command that runs the `overlayctl` of the session's host, for this client's agent.
    pub(crate) fn overlayctl_on(&self, session: &Session, words: &[&str]) -> Command {
        let socket = self.socket.as_ref().map(|socket| format!("--socket={}", socket.display()));
        // The host's shell may set the variables, too.
        let start =
            ["env", "OVERLAY_HOST=", "OVERLAY_CONTEXT=", "overlayctl"].into_iter().chain(socket.as_deref());
        session.command(&Vec::from_iter(start.chain(words.iter().copied())))
    }

    /// Creates a client of the same agent that waits only as long as the agent shows signs of life.
    pub(crate) fn watchful(&self) -> Self {
        Self { watch_interval: Some(WATCH_INTERVAL), ..self.same_agent() }
    }

    /// As [`Client::watchful`], for an agent that may be silent for about so long. Its warnings are this client's.
    pub(crate) fn with_silence_limit(&self, limit: Duration) -> Self {
        Self { watch_interval: Some(limit / 3), warnings: Arc::clone(&self.warnings), ..self.same_agent() }
    }

    /// What the requests and their responses have warned of, since the last call of this.
    pub(crate) fn warnings(&self) -> Vec<String> {
        std::mem::take(&mut *self.warnings.lock()).into_values().collect()
    }

    /// Sends a request, and reads its response.
    ///
    /// # Errors
    /// The connection fails, the response is invalid, or the agent returns an error.
    #[expect(clippy::needless_pass_by_value, reason = "callers make the request in place")]
    pub(crate) fn call<T: DeserializeOwned, InAgent>(
        &self,
        call: Call<Json<T, InAgent>>,
    ) -> Result<T, Error> {
        let response = self.exchange(&encode(call.method.as_str(), &call.target, &call.body));
        let response = response.map_err(|error| self.explain_timeout(error, &call.target))?;
        let (status, body) = self.receive(&response)?;
        call.read(status, body).map_err(|error| self.explain_refusal(error))
    }

    /// Sends a request whose response streams, and returns the connection at the start of the response's body. It has the same
    /// errors as [`Client::call`].
    pub(crate) fn stream<Response>(&self, call: &Call<Response>) -> Result<BufReader<UnixStream>, Error> {
        let request = encode(call.method.as_str(), &call.target, &call.body);
        let failed = |source| self.connection_error(source);
        let mut stream = BufReader::new(self.send(&request)?);
        let mut response = Vec::new();
        let mut head = (&mut stream).take(MAX_RESPONSE);
        while !response.ends_with(b"\r\n\r\n") && head.read_until(b'\n', &mut response).map_err(failed)? > 0 {
        }
        if response.split(|byte| *byte == b' ').nth(1) != Some(b"200") {
            head.read_to_end(&mut response).map_err(failed)?;
        }
        let (status, body) = self.receive(&response)?;
        call.check(status, body).map_err(|error| self.explain_refusal(error))?;
        Ok(stream)
    }

    /// An agent refuses a route or a field that it does not know, and so ignores no part of a request. The cure is its upgrade.
    fn explain_refusal(&self, error: CallError) -> Error {
        match error {
            CallError::Refused(refusal) if NOT_KNOWN.iter().any(|start| refusal.error.starts_with(start)) => {
                Error::Api(refusal.hint(UPGRADE_HINT))
            }
            error => self.locate(error.into()),
        }
    }

    /// Returns the status and the body of a response, and keeps its warnings.
    fn receive<'a>(&self, response: &'a [u8]) -> Result<(u16, &'a [u8]), Error> {
        let HttpResponse { status, body, warnings } = decode(response).map_err(|error| self.locate(error))?;
        self.warnings.lock().extend(warnings);
        Ok((status, body))
    }

    fn send(&self, request: &[u8]) -> Result<UnixStream, Error> {
        let failed = |source| self.connection_error(source);
        let mut stream = match &self.session {
            Some(session) => self.dial(session)?,
            None => UnixStream::connect(self.socket()).map_err(failed)?,
        };
        stream.set_read_timeout(Some(self.timeout)).map_err(failed)?;
        stream.set_write_timeout(Some(self.timeout)).map_err(failed)?;
        match stream.write_all(request) {
            // The agent refuses a request that is too large without reading it, and its response says so.
            Err(error) if !is_closed(&error) => Err(failed(error)),
            _ => Ok(stream),
        }
    }

    fn exchange(&self, request: &[u8]) -> Result<Vec<u8>, Error> {
        let interval = self.watch_interval.unwrap_or(self.timeout);
        let stream = self.send(request)?;
        system::set_read_timeout(&stream, Some(interval)).map_err(|source| self.connection_error(source))?;
        let mut stream = stream.take(MAX_RESPONSE + 1);
        let mut response = Vec::new();
        let mut waited = interval;
        loop {
            match stream.read_to_end(&mut response) {
                Ok(_) if response.len() as u64 > MAX_RESPONSE => {
                    return Err(self.locate(Error::TooLong { limit: MAX_RESPONSE }));
                }
                Ok(_) => return Ok(response),
                Err(error) if is_closed(&error) && !response.is_empty() => return Ok(response),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock && waited < self.timeout => {
                    self.check_not_frozen(interval * 2)?;
                }
                Err(error) => return Err(self.connection_error(error)),
            }
            waited += interval;
        }
    }

    /// Replaces a timeout by an error that says which part is late, if the agent still gives its status.
    fn explain_timeout(&self, error: Error, target: &str) -> Error {
        let call = routes::STATUS.request();
        if !matches!(error.on_any_host(), Error::TimedOut { .. }) || target == call.target {
            return error;
        }
        match self.with_timeout(self.timeout.min(WATCH_INTERVAL * 2)).call(call) {
            Ok(status) => Error::Stalled(stall::explain(self.timeout, status.manager.as_ref())),
            Err(_) => error,
        }
    }

    /// Asks for a path that does not exist. An agent that is only busy refuses that at once.
    fn check_not_frozen(&self, timeout: Duration) -> Result<(), Error> {
        match self.with_timeout(timeout).exchange(&encode("GET", &format!("/{API_VERSION}"), &[])) {
            Err(error) if matches!(error.on_any_host(), Error::TimedOut { .. }) => {
                Err(self.locate(Error::Frozen { socket: self.socket().to_owned() }))
            }
            Err(error @ Error::Ssh { .. }) => Err(error),
            _ => Ok(()),
        }
    }

    fn connection_error(&self, source: io::Error) -> Error {
        self.socket_error(self.socket().to_owned(), source)
    }

    fn socket_error(&self, socket: PathBuf, source: io::Error) -> Error {
        self.locate(match source.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused => {
                Error::NotRunning { socket, source }
            }
            io::ErrorKind::PermissionDenied => Error::PermissionDenied { socket },
            io::ErrorKind::InvalidInput | io::ErrorKind::NotADirectory => {
                Error::InvalidSocket { socket, source }
            }
            // After a socket's timeout, the error is EAGAIN (socket(7), SO_RCVTIMEO).
            io::ErrorKind::WouldBlock => Error::TimedOut { timeout: self.timeout },
            _ => Error::Connection { socket, source },
        })
    }

    /// Says where the conversation with the agent of another host has failed: in SSH, or on that host.
    pub(crate) fn locate(&self, error: Error) -> Error {
        let Some(session) = &self.session else { return error };
        let loss = match error {
            Error::Api(_) | Error::Ssh { .. } | Error::OnHost { .. } => return error,
            Error::NotRunning { .. } | Error::PermissionDenied { .. } | Error::InvalidSocket { .. } => None,
            _ => session.loss(),
        };
        loss.unwrap_or_else(|| Error::OnHost {
            destination: session.destination().clone(),
            error: error.into(),
        })
    }
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

fn encode(method: &str, target: &str, body: &[u8]) -> Vec<u8> {
    let mut request = format!(
        "{method} {target} HTTP/1.0\r\nHost: overlayd\r\nUser-Agent: overlayctl\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        body.len()
    )
    .into_bytes();
    request.extend_from_slice(body);
    request
}

/// A complete HTTP response.
struct HttpResponse<'a> {
    status: u16,
    body: &'a [u8],
    warnings: Warnings,
}

fn decode(response: &[u8]) -> Result<HttpResponse<'_>, Error> {
    let mut headers = [httparse::EMPTY_HEADER; 64];
    let mut head = httparse::Response::new(&mut headers);
    let parsed = head
        .parse(response)
        .map_err(|error| Error::InvalidResponse { cause: format!("not HTTP: {error}") })?;
    let truncated = Error::Truncated { received: response.len() };
    let httparse::Status::Complete(length) = parsed else {
        return Err(truncated);
    };
    let Some(status) = head.code else {
        return Err(truncated);
    };
    let body = response.get(length..).unwrap_or_default();
    let header = |name: &str| {
        let header = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        Some(String::from_utf8_lossy(header.value).trim().to_owned())
    };
    let content_length = header("content-length").and_then(|length| length.parse::<usize>().ok());
    if content_length.is_some_and(|expected| body.len() < expected) {
        return Err(truncated);
    }
    let warnings = [(STALE_HEADER, "this data may be outdated: "), (RISE_HEADER, "")]
        .into_iter()
        .filter_map(|(name, start)| Some((name, format!("{start}{}", header(name)?))));
    Ok(HttpResponse { status, body, warnings: warnings.collect() })
}

#[cfg(test)]
pub(crate) mod tests;
