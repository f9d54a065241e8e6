//! The errors of `overlayctl`, and hints about what the user can do.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use overlay_api::http::CallError;
use overlay_api::text::{Hinted, for_terminal};
use overlay_api::{ApiError, ErrorCode, Severity};
use overlay_deploy::stack::StackError;

use crate::ssh::{self, Destination};
use crate::system;

/// The reason why a command failed. `Display` prints the cause without the hint.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// SSH has failed, so nothing is known of the agent behind it.
    #[error("{destination}: {failure}")]
    Ssh { destination: Destination, failure: ssh::Failure },
    /// SSH works, and the error has happened on the other host.
    #[error("{destination}: {error}")]
    OnHost { destination: Destination, error: Box<Error> },
    /// The socket does not exist, or no process listens on it.
    #[error("overlayd is not running: {}", why_not_running(.socket, .source))]
    NotRunning { socket: PathBuf, source: io::Error },
    /// This user may not use the socket.
    #[error("permission denied for overlayd's socket {}", .socket.display())]
    PermissionDenied { socket: PathBuf },
    /// No socket can have this path.
    #[error("{} cannot be the path of a socket: {source}", .socket.display())]
    InvalidSocket { socket: PathBuf, source: io::Error },
    /// The agent runs, but what it needs for the request does not answer.
    #[error("{}", .0.cause)]
    Stalled(Hinted),
    /// The connection to the agent failed.
    #[error("cannot communicate with overlayd at {}: {source}", .socket.display())]
    Connection { socket: PathBuf, source: io::Error },
    /// The agent did not respond in time.
    #[error("overlayd did not respond within {timeout:.0?}")]
    TimedOut { timeout: Duration },
    /// The agent's socket accepts connections, but not even the simplest request gets a response.
    #[error("overlayd is frozen: {} accepts connections, but nothing responds", .socket.display())]
    Frozen { socket: PathBuf },
    /// `doctor` has printed findings, and this is the worst severity.
    #[error("the cluster is not known to be healthy")]
    Unhealthy(Severity),
    /// The connection ended before the response was complete.
    #[error("the response from overlayd is incomplete: the connection ended after {received} bytes")]
    Truncated { received: usize },
    /// The response is longer than any response of an agent.
    #[error("the response from overlayd is longer than {limit} bytes")]
    TooLong { limit: u64 },
    /// The response is not valid in this version of the API.
    #[error("the response from overlayd is invalid: {cause}")]
    InvalidResponse { cause: String },
    /// The agent rejected the request, or could not carry it out.
    #[error(transparent)]
    Api(#[from] ApiError),
    /// The node was not ready before the timeout of `status --wait`.
    #[error("the node is not ready after {} s, and is still waiting for {}", .waited.as_secs(), .missing.join("; "))]
    NotReady { waited: Duration, missing: Vec<String> },
    /// Not every node has applied a change before the timeout of `--wait`.
    #[error(
        "the change is saved, but some nodes did not apply it within {} s: {}",
        .waited.as_secs(),
        .missing.join("; ")
    )]
    Unconfirmed { waited: Duration, missing: Vec<String> },
    /// A command failed for some of its arguments. Each error is printed separately.
    #[error("the command failed for {} of the arguments", .0.len())]
    Several(Vec<Error>),
    /// A file cannot be read or written.
    #[error("{file}: {source}")]
    File { file: String, source: io::Error },
    /// The content of a file is not a backup.
    #[error("{file} is not a valid backup: {cause}")]
    InvalidBackup { file: String, cause: String },
    /// A stack file cannot be converted.
    #[error("cannot convert {file}: {cause}")]
    InvalidStack { file: String, cause: StackError },
    /// A command has failed for a reason that only the user needs to know.
    #[error("{}", .0.cause)]
    Step(Hinted),
    /// The command of `compose exec` or `compose run` has ended with this code.
    #[error("the command has exited with code {0}")]
    Exit(u8),
    /// The agent has closed the connection of a capture, or has sent nothing for too long.
    #[error("the capture has ended, because overlayd has stopped or hangs")]
    CaptureEnded,
    /// The output would go to a terminal, for which it is not fit.
    #[error("{0}")]
    Terminal(&'static str),
    /// The output could not be written.
    #[error("cannot write the output: {0}")]
    Output(#[from] io::Error),
}

pub(crate) fn failure(cause: impl Into<String>, hint: impl Into<String>) -> Error {
    Error::Step(Hinted::new(cause, hint))
}

impl From<CallError> for Error {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(error) => Self::Api(error),
            CallError::Invalid(cause) => Self::InvalidResponse { cause },
        }
    }
}

impl Error {
    /// The text for stderr: the cause, then the hint.
    pub(crate) fn report(&self) -> String {
        match (self, self.hint_in_pod().or_else(|| self.hint())) {
            (Self::Several(errors), _) => errors.iter().map(Self::report).collect(),
            (_, Some(hint)) => format!("error: {:#}\n", Hinted::new(for_terminal(&self.to_string()), hint)),
            (_, None) => format!("error: {}\n", for_terminal(&self.to_string())),
        }
    }

    /// The cause of each error that this one stands for.
    pub(crate) fn causes(&self) -> Vec<String> {
        match self {
            Self::Several(errors) => errors.iter().flat_map(Self::causes).collect(),
            error => vec![error.to_string()],
        }
    }

    /// Returns the hint for a command that runs in the agent's pod, where there is no systemd. The DaemonSet sets the variable.
    fn hint_in_pod(&self) -> Option<String> {
        let pod = std::env::var("OVERLAY_POD").ok()?;
        let log = format!("`kubectl -n kube-system logs {pod}` shows the agent's log");
        match self {
            Self::Frozen { .. } => Some(format!("run `kubectl -n kube-system delete pod {pod}`")),
            Self::NotReady { .. } => Some(format!("`overlayctl doctor` looks for the cause, and {log}")),
            Self::NotRunning { .. }
            | Self::Connection { .. }
            | Self::TimedOut { .. }
            | Self::Truncated { .. }
            | Self::CaptureEnded => Some(log),
            _ => None,
        }
    }

    /// What the user can do about the error, if there is anything.
    pub(crate) fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Ssh { destination, failure } => return Some(failure.hint(destination)),
            Self::OnHost { destination: Destination { host, user, .. }, error } => {
                return match **error {
                    Self::PermissionDenied { .. } => Some(format!(
                        "run `usermod -aG docker {}` as root on {host}, also with the group of `socket_group` if overlayd.toml sets one. \
                         An agent that has started before Docker was installed needs `socket_group = \"docker\"` \
                         in /etc/overlay/overlayd.toml and `systemctl restart overlayd`",
                        user.as_deref().unwrap_or("USER")
                    )),
                    Self::NotRunning { .. } => Some(format!(
                        "start it on {host} with `systemctl start overlayd`; if it uses another socket, add its path to the URL"
                    )),
                    _ => error.hint().map(|hint| format!("on {host}, {hint}")),
                };
            }
            Self::NotRunning { .. } if !system::IS_LINUX => {
                "the agent runs only on Linux; name a server with `-H ssh://USER@HOST`, or run `overlayctl cluster create`"
            }
            Self::NotRunning { .. } => {
                "start it with `systemctl start overlayd`; if it uses another socket, set --socket or OVERLAY_SOCKET; on a laptop, \
                 name a server with `-H ssh://USER@HOST`, or run `overlayctl cluster create`"
            }
            Self::PermissionDenied { .. } => {
                "run overlayctl as root, for example with `sudo`, or as a member of the group that `socket_group` sets in overlayd.toml"
            }
            Self::Connection { .. } | Self::TimedOut { .. } | Self::Truncated { .. } | Self::CaptureEnded => {
                "look at overlayd's log with `journalctl -u overlayd`, then try again"
            }
            Self::Frozen { .. } => {
                "run `systemctl restart overlayd`; look for a lack of memory or a disk that hangs"
            }
            Self::TooLong { .. } | Self::InvalidResponse { .. } => {
                "check that overlayd listens on this socket, and that `overlayd --version` and `overlayctl --version` are the same"
            }
            Self::InvalidSocket { .. } => {
                "name the socket that overlayd.toml sets; the default is /run/overlay/overlayd.sock"
            }
            Self::Stalled(error) | Self::Step(error) => &error.hint,
            Self::Api(error) => return error.hint.clone(),
            Self::NotReady { .. } => {
                "`overlayctl doctor` looks for the cause, and `journalctl -u overlayd` shows the agent's log"
            }
            Self::Unconfirmed { .. } => {
                "check with `overlayctl status` that overlayd runs on these nodes, and that the port of the manager API (TCP 2377) is open between all nodes; `overlayctl node prune` removes the workers that are gone for good"
            }
            Self::File { source, .. } => match source.kind() {
                io::ErrorKind::AlreadyExists => {
                    "this command never overwrites a file: choose another name, or move the existing file away"
                }
                io::ErrorKind::NotFound => "check the path",
                io::ErrorKind::FileTooLarge | io::ErrorKind::IsADirectory => {
                    "check that this is the right file"
                }
                io::ErrorKind::StorageFull => "make room, or choose a file on another disk",
                io::ErrorKind::BrokenPipe => {
                    "the next program in the pipe has exited before it had read everything; look at its error"
                }
                _ => return None,
            },
            Self::Terminal(_) => "name a file, or send the output through a pipe",
            Self::InvalidBackup { .. } => "use a file that `overlayctl cluster backup` wrote",
            Self::InvalidStack { cause, .. } => cause.hint(),
            Self::Several(_) | Self::Unhealthy(_) | Self::Exit(_) | Self::Output(_) => return None,
        };
        Some(hint.to_owned())
    }

    /// The error without the host on which it has happened.
    pub(crate) fn on_any_host(&self) -> &Self {
        if let Self::OnHost { error, .. } = self { error } else { self }
    }

    /// Whether the same request may succeed soon, for example because the agent is still starting.
    pub(crate) fn is_transient(&self) -> bool {
        match self.on_any_host() {
            Self::NotRunning { .. }
            | Self::Connection { .. }
            | Self::TimedOut { .. }
            | Self::Frozen { .. }
            | Self::Stalled(_)
            | Self::Truncated { .. } => true,
            Self::Api(error) => error.code == ErrorCode::Unavailable,
            Self::Several(errors) => !errors.is_empty() && errors.iter().all(Self::is_transient),
            _ => false,
        }
    }

    /// Whether the request conflicts with something that exists.
    pub(crate) fn is_conflict(&self) -> bool {
        matches!(self, Self::Api(error) if error.code == ErrorCode::Conflict)
    }

    /// Whether the output could not be written because the reader closed the pipe.
    pub(crate) fn is_closed_pipe(&self) -> bool {
        matches!(self, Self::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

fn why_not_running(socket: &Path, source: &io::Error) -> String {
    let socket = socket.display();
    match source.kind() {
        io::ErrorKind::NotFound => format!("the socket {socket} does not exist"),
        _ => format!("no process listens on {socket}"),
    }
}
