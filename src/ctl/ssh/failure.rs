//! What can go wrong between this machine and a program on another host.

use std::io::{self, BufRead as _, BufReader, Read};
use std::process::ExitStatus;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::Destination;
use crate::error::Error;
use crate::output::printable;

/// How many of the last lines of `ssh` an error quotes, and how long each is at most.
const KEPT_LINES: usize = 3;
const MAX_LINE: u64 = 500;

/// How long after the end of its output `ssh` may take to say why.
const LAST_WORDS_TIMEOUT: Duration = Duration::from_millis(500);

const UNKNOWN_HOST: &str = "Host key verification failed";

/// A failure of SSH, which says nothing about the agent behind it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("cannot run ssh: {0}")]
    Program(io::Error),
    #[error("cannot use the directory {folder}: {source}")]
    Folder { folder: String, source: io::Error },
    #[error("the login has failed: {0}")]
    Login(String),
    #[error("the SSH connection is lost: {0}")]
    Lost(String),
    /// The login works, but nothing there leads to the agent.
    #[error("overlayctl on that host cannot pass on requests: {0}")]
    NoRelay(String),
    #[error("`{line}` has failed on that host, with {status}")]
    Command { line: &'static str, status: ExitStatus },
}

impl Failure {
    pub(crate) fn at(self, destination: &Destination) -> Error {
        Error::Ssh { destination: destination.clone(), failure: self }
    }

    pub(crate) fn hint(&self, destination: &Destination) -> String {
        let login = destination.login_command();
        match self {
            Self::Program(_) => {
                "install the client of OpenSSH; Debian's package is openssh-client".to_owned()
            }
            Self::Folder { .. } => "remove it, or set XDG_RUNTIME_DIR to a directory of your own".to_owned(),
            Self::Login(said) | Self::Lost(said) => {
                refusal_hint(said, destination, &[]).unwrap_or_else(|| {
                    format!("check that `{login} true` works; overlayctl uses the same keys and settings")
                })
            }
            Self::Command { line, .. } => format!("log in with `{login}`, and run `{line}` there"),
            Self::NoRelay(_) => {
                format!("install Overlay there, and check that `{login} overlayctl version` works")
            }
        }
    }
}

/// Whether `ssh` has reached a host, and one side has not accepted the other's key.
pub(crate) fn is_refusal(said: &str) -> bool {
    said.contains(UNKNOWN_HOST) || said.contains("Permission denied")
}

/// What to do if a login with these options was refused.
pub(crate) fn refusal_hint(said: &str, destination: &Destination, options: &[String]) -> Option<String> {
    let login = [&[destination.login_command()], options].concat().join(" ");
    if said.contains(UNKNOWN_HOST) {
        Some(format!(
            "put the host's key into ~/.ssh/known_hosts; `{login} -oStrictHostKeyChecking=accept-new true` trusts the key \
             that it shows now, or tells how to remove a former one"
        ))
    } else {
        is_refusal(said).then(|| {
            format!("add your public key to ~/.ssh/authorized_keys of that user on the host, so that `{login} true` works")
        })
    }
}

/// The last lines that a program has written to its standard error.
pub(crate) struct Messages {
    lines: Arc<Mutex<Vec<String>>>,
    /// Its sender is dropped when the program closes the pipe.
    is_open: Mutex<Receiver<()>>,
}

impl Messages {
    /// Reads the pipe in a thread of its own, so that the program never waits for room in it.
    pub(crate) fn collect(pipe: impl Read + Send + 'static) -> io::Result<Self> {
        let lines = Arc::new(Mutex::new(Vec::new()));
        let (sender, is_open) = mpsc::channel();
        let kept = Arc::clone(&lines);
        thread::Builder::new().spawn(move || {
            let mut pipe = BufReader::new(pipe);
            let mut line = Vec::new();
            while (&mut pipe).take(MAX_LINE).read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
                let text = printable(String::from_utf8_lossy(&line).trim());
                let mut kept = kept.lock();
                kept.extend((!text.is_empty()).then_some(text));
                if kept.len() > KEPT_LINES {
                    kept.remove(0);
                }
                line.clear();
            }
            drop(sender);
        })?;
        Ok(Self { lines, is_open: Mutex::new(is_open) })
    }

    /// Waits a moment for the end of the program, and tells whether it has come.
    pub(crate) fn have_ended(&self) -> bool {
        self.is_open.lock().recv_timeout(LAST_WORDS_TIMEOUT) == Err(RecvTimeoutError::Disconnected)
    }

    /// Whether the program has ended by now.
    pub(crate) fn are_complete(&self) -> bool {
        self.is_open.lock().try_recv() == Err(TryRecvError::Disconnected)
    }

    /// The last words of a program that ends, on one line.
    pub(crate) fn last_words(&self) -> String {
        self.have_ended();
        let lines = self.lines.lock();
        if lines.is_empty() { "ssh has exited without a message".to_owned() } else { lines.join(" ") }
    }
}
