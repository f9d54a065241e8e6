//! The global options, which say which agent a command talks to.

use std::path::PathBuf;
use std::sync::Arc;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use overlay_api::text::Hinted;
use overlay_core::config::{AgentUrl, Config};

use crate::client::Client;
use crate::context::Contexts;
use crate::error::{Error, failure};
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

/// The commands that change the node on which they run. A remembered cluster would choose any node for them.
const FOR_ONE_NODE: [&str; 11] = [
    "cluster init",
    "cluster join",
    "cluster leave",
    "cluster restore",
    "cluster set-address",
    "dial-stdio",
    "endpoint attach",
    "endpoint detach",
    "flow flush",
    "node prepare-shutdown",
    "node rotate-key",
];

/// The agent that the options name together.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    url: AgentUrl,
    /// Whether a flag or a variable is set, if only to an empty text.
    is_named: bool,
    is_for_one_node: bool,
}

impl Target {
    /// Makes the client. For another host, that logs in with these further options of `ssh`.
    pub(crate) fn connect(&self, ssh_options: &[String]) -> Result<Client, Error> {
        if self.rival().is_none() {
            let mut contexts = Contexts::load()?;
            match contexts.current() {
                Some(_) if self.is_for_one_node => {
                    let cause = "this command acts on one node, and this machine has no agent";
                    return Err(failure(cause, "name the node's host with `-H ssh://USER@HOST`"));
                }
                Some(name) => return contexts.connect(&name, ssh_options),
                None if contexts.clusters.is_empty() => {}
                None => {
                    let hint = "run `overlayctl context use NAME`; `overlayctl context ls` lists the names";
                    return Err(failure("none of the remembered clusters is chosen", hint));
                }
            }
        }
        let session = self.url.host.as_ref().map(|host| Session::open(host, ssh_options)).transpose()?;
        let client = session.map_or_else(Client::default, |session| Client::over(Arc::new(session)));
        Ok(client.with_socket(self.url.socket.clone()))
    }

    /// What wins over a remembered cluster. An agent that is stopped counts, so that no command of a node goes to another cluster.
    pub(crate) fn rival(&self) -> Option<&'static str> {
        let Config { socket, state_dir, .. } = Config::default();
        if self.is_named {
            Some("--host, --socket or one of their variables")
        } else {
            (socket.exists() || state_dir.exists()).then_some("the agent of this machine")
        }
    }
}

fn is_for_one_node(mut matches: &ArgMatches) -> bool {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    let mut nodes = ["node", "nodes"].into_iter().filter_map(|id| matches.try_get_raw(id).ok()?).flatten();
    FOR_ONE_NODE.contains(&names.join(" ").as_str()) || nodes.any(|node| node == "self")
}

/// A flag beats a variable, and `OVERLAY_HOST` beats `OVERLAY_SOCKET`. Both flags together name a socket of that host.
impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Options { host, socket } = Options::from_arg_matches(matches)?;
        let is_named = host.is_some() || matches.value_source("socket") != Some(ValueSource::DefaultValue);
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let url = match (
            host.filter(|url| *url != AgentUrl::default()),
            is_flag("agent_host"),
            is_flag("socket"),
        ) {
            (None, ..) | (_, false, true) => AgentUrl { host: None, socket: Some(socket) },
            (Some(url), _, false) => url,
            (Some(AgentUrl { host, socket: None }), true, true) => AgentUrl { host, socket: Some(socket) },
            (Some(_), true, true) => {
                let error = Hinted::new("both --host and --socket name a socket", "leave out --socket");
                return Err(clap::Error::raw(ErrorKind::ArgumentConflict, format!("{error:#}")));
            }
        };
        Ok(Self { url, is_named, is_for_one_node: is_for_one_node(matches) })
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

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use clap::builder::Resettable;

    use super::*;
    use crate::cli::Cli;

    fn target(line: &str) -> Target {
        let command = Cli::command().mut_args(|argument| argument.env(Resettable::Reset));
        let words = ["overlayctl"].into_iter().chain(line.split(' '));
        Target::from_arg_matches(&command.try_get_matches_from(words).unwrap()).unwrap()
    }

    #[test]
    fn any_choice_of_an_agent_wins_over_a_remembered_cluster() {
        assert!(!target("node ls").is_named);
        for line in ["-H ssh://n1 node ls", "node ls --host=", "node ls --socket /run/overlay/overlayd.sock"]
        {
            assert!(target(line).rival().unwrap().contains("--host"), "{line}");
        }
    }

    #[test]
    fn a_remembered_cluster_never_chooses_the_node_that_is_changed() {
        for line in ["cluster leave --force", "node update self --availability drain", "node demote n1 self"]
        {
            assert!(target(line).is_for_one_node, "{line}");
        }
        for line in ["compose up", "node update n1 --availability drain", "status"] {
            assert!(!target(line).is_for_one_node, "{line}");
        }
        for line in FOR_ONE_NODE {
            let found =
                line.split(' ').try_fold(Cli::command(), |it, name| it.find_subcommand(name).cloned());
            assert!(found.is_some(), "{line}");
        }
    }
}
