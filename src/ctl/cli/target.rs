//! The global options, which say which agent a command talks to.

use std::path::PathBuf;
use std::sync::Arc;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use overlay_api::text::Hinted;
use overlay_core::config::Config;

use crate::client::Client;
use crate::error::Error;
use crate::ssh::{Destination, Session};

#[derive(Debug, Args)]
struct Options {
    /// Host whose agent to use, as ssh://[USER@]HOST[:PORT]
    #[arg(
        id = "agent_host",
        short = 'H',
        long = "host",
        global = true,
        value_name = "URL",
        env = "OVERLAY_HOST",
        hide_env_values = true,
        value_parser = parse_url,
        help_heading = "Global options"
    )]
    host: Option<Target>,
    /// Unix socket of the agent, overlayd
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "OVERLAY_SOCKET",
        hide_env_values = true,
        default_value_os_t = Config::default().socket,
        help_heading = "Global options"
    )]
    socket: PathBuf,
}

/// An agent. By default, it is that of this host, at the socket that this host's `overlayctl` uses.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Target {
    pub(crate) host: Option<Destination>,
    pub(crate) socket: Option<PathBuf>,
}

impl Target {
    /// Makes the client. For another host, that logs in with these further options of `ssh`.
    pub(crate) fn connect(&self, ssh_options: &[String]) -> Result<Client, Error> {
        let session = self.host.as_ref().map(|host| Session::open(host, ssh_options)).transpose()?;
        let client = session.map_or_else(Client::default, |session| Client::over(Arc::new(session)));
        Ok(client.with_socket(self.socket.clone()))
    }
}

/// Reads the URLs that Docker takes, too. An empty one stands for this host, so that it can undo the variable.
fn parse_url(text: &str) -> Result<Target, String> {
    let refuse = |cause: &str, hint: &str| Err(format!("{:#}", Hinted::new(cause, hint)));
    match text.trim().split_once("://") {
        None if text.trim().is_empty() => Ok(Target::default()),
        Some(("unix", path)) => Ok(Target { host: None, socket: (!path.is_empty()).then(|| path.into()) }),
        Some(("ssh", rest)) => {
            let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
            let socket = (path.len() > 1).then(|| path.into());
            Ok(Target { host: Some(format!("ssh://{host}").parse()?), socket })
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

/// A flag beats a variable, and `OVERLAY_HOST` beats `OVERLAY_SOCKET`. Both flags together name a socket of that host.
impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Options { host, socket } = Options::from_arg_matches(matches)?;
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        match (host.filter(|host| *host != Self::default()), is_flag("agent_host"), is_flag("socket")) {
            (None, ..) | (_, false, true) => Ok(Self { host: None, socket: Some(socket) }),
            (Some(target), _, false) => Ok(target),
            (Some(Self { host, socket: None }), true, true) => Ok(Self { host, socket: Some(socket) }),
            (Some(_), true, true) => {
                let error = Hinted::new("both --host and --socket name a socket", "leave out --socket");
                Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{error:#}")))
            }
        }
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|target| *self = target)
    }
}

impl Args for Target {
    fn augment_args(command: Command) -> Command {
        Options::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Options::augment_args_for_update(command)
    }
}
