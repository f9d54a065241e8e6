//! A client for the agent's local API: HTTP over a Unix socket, with one connection for each request.

mod lines;
mod remote;

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use overlay_api::http::{Call, CallError, Json, Upgrade};
use overlay_api::{API_VERSION, RISE_HEADER, STALE_HEADER, routes};
use overlay_core::config::Config;
use overlay_core::diagnosis::stall;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;

pub(crate) use self::remote::dial_stdio;
use crate::error::Error;
use crate::http::{self, Response};
use crate::ssh::Session;
use crate::system;

/// How long a read or write may take. The agent needs some seconds to join a cluster or to attach an endpoint.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Longer than the agent keeps an idle connection of another protocol, so it only ends the wait for one that is frozen.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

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
        let response = self.exchange(&http::request(call.method.as_str(), &call.target, &call.body), None);
        let (Response { status, body, .. }, _) =
            response.map_err(|error| self.explain_timeout(error, &call.target))?;
        call.read(status, &body).map_err(|error| self.explain_refusal(error))
    }

    /// Sends a request whose response streams, and returns the connection at the start of the response's body. It has the same
    /// errors as [`Client::call`].
    pub(crate) fn stream<T>(&self, call: &Call<T>) -> Result<BufReader<UnixStream>, Error> {
        let request = http::request(call.method.as_str(), &call.target, &call.body);
        let (Response { status, body, .. }, stream) = self.exchange(&request, Some(200))?;
        call.check(status, &body).map_err(|error| self.explain_refusal(error))?;
        Ok(BufReader::new(stream))
    }

    /// Opens a connection on which the agent speaks `protocol`. It has the same errors as [`Client::call`].
    pub(crate) fn upgrade(&self, call: &Call<Upgrade>, protocol: &str) -> Result<UnixStream, Error> {
        let request = http::upgrade_request(call.method.as_str(), &call.target, protocol);
        let (Response { status, body, .. }, stream) = self.exchange(&request, Some(101))?;
        system::set_read_timeout(&stream, Some(IDLE_TIMEOUT))
            .map_err(|source| self.connection_error(source))?;
        if status == 101 { Ok(stream) } else { Err(self.explain_refusal(call.error(status, &body))) }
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
            Err(error) if !http::is_closed(&error) => Err(failed(error)),
            _ => Ok(stream),
        }
    }

    /// Sends a request, reads its response as [`Response::read`] does, and keeps the warnings in it.
    fn exchange(&self, request: &[u8], streaming: Option<u16>) -> Result<(Response, UnixStream), Error> {
        let interval = self.watch_interval.filter(|_| streaming.is_none()).unwrap_or(self.timeout);
        let stream = self.send(request)?;
        system::set_read_timeout(&stream, Some(interval)).map_err(|source| self.connection_error(source))?;
        let mut waited = Duration::ZERO;
        let failed = |error: io::Error| {
            waited += interval;
            if error.kind() == io::ErrorKind::WouldBlock && waited < self.timeout {
                self.check_not_frozen(interval * 2)
            } else {
                Err(self.connection_error(error))
            }
        };
        let response = Response::read(&stream, streaming, failed).map_err(|error| self.locate(error))?;
        for (name, start) in [(STALE_HEADER, "this data may be outdated: "), (RISE_HEADER, "")] {
            self.warnings.lock().extend(response.header(name).map(|text| (name, format!("{start}{text}"))));
        }
        Ok((response, stream))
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
        match self
            .with_timeout(timeout)
            .exchange(&http::request("GET", &format!("/{API_VERSION}"), &[]), None)
        {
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

#[cfg(test)]
pub(crate) mod tests;
