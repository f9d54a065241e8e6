//! The global options, which say which agent a command talks to.

use std::path::PathBuf;
use std::sync::Arc;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use overlay_api::text::Hinted;
use overlay_core::config::{AgentUrl, Config};

use crate::client::Client;
use crate::error::Error;
use crate::ssh::Session;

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
        help_heading = "Global options"
    )]
    host: Option<AgentUrl>,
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

/// The agent that the options name together.
#[derive(Debug, Clone)]
pub(crate) struct Target(AgentUrl);

impl Target {
    /// Makes the client. For another host, that logs in with these further options of `ssh`.
    pub(crate) fn connect(&self, ssh_options: &[String]) -> Result<Client, Error> {
        let session = self.0.host.as_ref().map(|host| Session::open(host, ssh_options)).transpose()?;
        let client = session.map_or_else(Client::default, |session| Client::over(Arc::new(session)));
        Ok(client.with_socket(self.0.socket.clone()))
    }
}

/// A flag beats a variable, and `OVERLAY_HOST` beats `OVERLAY_SOCKET`. Both flags together name a socket of that host.
impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Options { host, socket } = Options::from_arg_matches(matches)?;
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        match (host.filter(|url| *url != AgentUrl::default()), is_flag("agent_host"), is_flag("socket")) {
            (None, ..) | (_, false, true) => Ok(Self(AgentUrl { host: None, socket: Some(socket) })),
            (Some(url), _, false) => Ok(Self(url)),
            (Some(AgentUrl { host, socket: None }), true, true) => {
                Ok(Self(AgentUrl { host, socket: Some(socket) }))
            }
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
