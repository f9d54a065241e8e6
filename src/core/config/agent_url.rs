//! The value of `overlayctl --host`.

use std::path::PathBuf;
use std::str::FromStr;

use overlay_api::text::Hinted;

use super::Destination;

/// Names an agent, as Docker's URLs name a daemon: `ssh://[USER@]HOST[:PORT][/SOCKET]` or `unix://SOCKET`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AgentUrl {
    /// The agent's host, unless that is this one.
    pub host: Option<Destination>,
    /// The agent's socket, unless it is the usual one of its host.
    pub socket: Option<PathBuf>,
}

impl FromStr for AgentUrl {
    type Err = String;

    /// An empty text stands for this host, so that a flag can undo a variable.
    fn from_str(text: &str) -> Result<Self, String> {
        let refuse = |cause: &str, hint: &str| Err(format!("{:#}", Hinted::new(cause, hint)));
        let text = text.trim();
        match text.split_once("://") {
            None if text.is_empty() => Ok(Self::default()),
            Some(("unix", path)) => Ok(Self { host: None, socket: (!path.is_empty()).then(|| path.into()) }),
            Some(("ssh", rest)) => {
                let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
                let socket = (path.len() > 1).then(|| path.into());
                Ok(Self { host: Some(format!("ssh://{host}").parse()?), socket })
            }
            None if format!("ssh://{text}").parse::<Destination>().is_ok() => {
                refuse("it does not say how to reach the host", &format!("write ssh://{text}"))
            }
            _ => refuse(
                "an agent is reached only through SSH or its Unix socket",
                "write ssh://[USER@]HOST[:PORT], or unix://PATH for a socket of this host",
            ),
        }
    }
}
