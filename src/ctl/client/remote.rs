//! Connections to the agent of another host. Each runs `overlayctl dial-stdio` there, which passes its standard input and
//! output on to the agent's socket. Both ends are in this file, and they may be of different releases.
//!
//! The other end first prints one line: the mark, the `errno` of connecting or 0, and the socket's path.

use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::thread;
use std::time::Duration;

use super::{Client, TIMEOUT};
use crate::error::Error;
use crate::shell::{Signs, pass_on};
use crate::ssh::{Failure, Messages, Session, read_marked_line};
use crate::{http, system};

const MARK: &str = "overlayctl dial-stdio: ";

/// How long the host may take to start a command. SSH notices a dead connection sooner.
const START_TIMEOUT: Duration = Duration::from_secs(45);

/// The exit codes of a shell that finds no `overlayctl`, and of `ssh`.
const NOT_FOUND: i32 = 127;
const SSH_FAILED: i32 = 255;

impl Client {
    /// Opens a connection to the agent of the session's host.
    pub(super) fn dial(&self, session: &Session) -> Result<UnixStream, Error> {
        let failed = |failure: Failure| failure.at(session.destination());
        if let Some(local) = session.forwarded(self.socket()) {
            return UnixStream::connect(local).map_err(|error| failed(Failure::Lost(error.to_string())));
        }
        let start = || -> io::Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            let (errors, stderr) = io::pipe()?;
            ours.set_read_timeout(Some(START_TIMEOUT))?;
            let mut command = self.overlayctl_on(session, &["dial-stdio"]);
            command.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs)).stderr(stderr);
            Ok((ours, Messages::collect(errors)?, command.spawn()?))
        };
        let (mut stream, messages, mut ssh) = start().map_err(|error| failed(Failure::Program(error)))?;
        let greeting = read_marked_line(&mut stream, MARK);
        if let Ok(Some(greeting)) = &greeting {
            thread::Builder::new()
                .spawn(move || ssh.wait())
                .map_err(|error| failed(Failure::Program(error)))?;
            return match greeting.split_once(' ').map(|(errno, socket)| (errno.parse(), socket)) {
                Some((Ok(0), _)) => Ok(stream),
                Some((Ok(errno), socket)) => {
                    Err(self.socket_error(socket.into(), system::error_from_linux(errno)))
                }
                _ => Err(failed(Failure::NoRelay(format!("it has answered {greeting:?}")))),
            };
        }
        let last_words = messages.last_words();
        let code = ssh.kill().and_then(|()| ssh.wait()).ok().and_then(|status| status.code());
        match code {
            Some(NOT_FOUND) => self.forward(session).ok_or_else(|| {
                let socket = self.socket().display();
                failed(Failure::NoRelay(format!(
                    "it is not installed, and sshd does not connect to {socket} in its place"
                )))
            }),
            None if greeting.is_err() => Err(failed(Failure::Lost("the host does not answer".to_owned()))),
            Some(SSH_FAILED) | None => Err(failed(Failure::Lost(last_words))),
            Some(_) => Err(failed(Failure::NoRelay(last_words))),
        }
    }

    /// Lets sshd connect to the socket. That is the second choice, because sshd may forbid it, and never says why it fails.
    fn forward(&self, session: &Session) -> Option<UnixStream> {
        let local = session.forward(self.socket())?;
        let mut probe = UnixStream::connect(&local).ok()?;
        probe.set_read_timeout(Some(START_TIMEOUT)).ok()?;
        probe.write_all(&http::request("GET", "/", &[])).and_then(|()| probe.read_exact(&mut [0])).ok()?;
        UnixStream::connect(local).ok()
    }
}

/// The other end: passes the standard input on to the agent, and the agent's bytes to `out`, until the agent closes the
/// connection.
pub(crate) fn dial_stdio(socket: &Path, out: &mut dyn Write) -> Result<(), Error> {
    let agent = UnixStream::connect(socket);
    let errno = agent.as_ref().err().map(|error| error.raw_os_error());
    let errno = errno.map_or(0, |errno| errno.unwrap_or(rustix::io::Errno::INVAL.raw_os_error()));
    writeln!(out, "{MARK}{errno} {}", socket.display())?;
    out.flush()?;
    let Ok(mut agent) = agent else { return Ok(()) };
    let mut requests = agent.try_clone()?;
    thread::Builder::new().spawn(move || {
        pass_on(&mut io::stdin(), &mut requests, &Signs::default())
            .and(requests.shutdown(Shutdown::Write))
            .ok();
        // A frozen agent never closes the connection, and this process must not stay for ever.
        thread::sleep(TIMEOUT);
        requests.shutdown(Shutdown::Both).ok();
    })?;
    Ok(pass_on(&mut agent, out, &Signs::default())?)
}
