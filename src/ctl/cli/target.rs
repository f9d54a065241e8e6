//! The global options, which say which agent a command talks to.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args, Command, FromArgMatches};
use overlay_api::model::NodeId;
use overlay_core::config::{AgentUrl, Config};

use crate::client::Client;
use crate::context::Contexts;
use crate::error::{Error, failure};
use crate::membership;
use crate::output::printable;
use crate::parse::with_hint;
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
    /// Remembered cluster to use, whichever "context use" has chosen
    #[arg(
        long,
        global = true,
        value_name = "NAME",
        env = "OVERLAY_CONTEXT",
        hide_env_values = true,
        help_heading = "Global options"
    )]
    context: Option<String>,
}

/// The commands that change the node on which they run. A remembered cluster would choose any node for them.
const FOR_ONE_NODE: [&str; 13] = [
    "cluster init",
    "cluster join",
    "cluster leave",
    "cluster recover",
    "cluster restore",
    "cluster set-address",
    "cluster trust",
    "dial-stdio",
    "endpoint attach",
    "endpoint detach",
    "flow flush",
    "node prepare-shutdown",
    "node rotate-key",
];

/// The last words of the commands that change nothing by themselves. All others name their cluster.
const READING: &str = "backup capture check connections dashboard dial-stdio doctor exec export inspect logs ls monitor proxy ps \
                       stats status suggest support trace";

/// The agent that the options name together.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    url: AgentUrl,
    /// Whether a flag or a variable is set, if only to an empty text.
    is_named: bool,
    /// The remembered cluster that is named in place of an agent.
    context: Option<String>,
    is_for_one_node: bool,
    is_reading: bool,
    /// The value of `--context`. Unlike a variable, it does not reach the command that the user copies from a hint.
    pub(super) context_flag: Option<String>,
}

impl Target {
    /// Makes the client. For another host, that logs in with these further options of `ssh`.
    pub(crate) fn connect(&self, ssh_options: &[String]) -> Result<Client, Error> {
        if let Some((contexts, name)) = self.remembered()? {
            if self.is_for_one_node {
                let cause = format!("this command acts on one node, and {name} is a whole cluster");
                return Err(failure(cause, "name the node's host with `-H ssh://USER@HOST`"));
            }
            return membership::connect(&name, contexts.nodes(&name)?, ssh_options);
        }
        let session = self.url.host.as_ref().map(|host| Session::open(host, ssh_options)).transpose()?;
        let client = session.map_or_else(Client::default, |session| Client::over(Arc::new(session)));
        Ok(client.with_socket(self.url.socket.clone()))
    }

    /// Names the cluster if the command may change it from another machine, or if it is one of several remembered ones.
    pub(crate) fn announce(&self, progress: &mut dyn Write) -> Result<(), Error> {
        let cluster = match (self.remembered()?, &self.url.host) {
            (Some((contexts, name)), _) if !self.is_reading || contexts.clusters.len() > 1 => name,
            (None, Some(host)) if !self.is_reading => format!("of {host}"),
            _ => return Ok(()),
        };
        writeln!(progress, "Using the cluster {}.", printable(&cluster)).ok();
        Ok(())
    }

    /// A node of the cluster, if one is known without a login.
    pub(crate) fn known_node(&self) -> Option<NodeId> {
        let (contexts, name) = self.remembered().ok()??;
        Some(contexts.nodes(&name).ok()?.first()?.id)
    }

    /// Settles on the current context, so that a `context use` in another terminal cannot come between the steps of a command.
    pub(crate) fn settled(&self) -> Result<Self, Error> {
        Ok(Self { context: self.remembered()?.map(|(_, name)| name), ..self.clone() })
    }

    /// The remembered clusters and the name of the command's, if it goes to one.
    fn remembered(&self) -> Result<Option<(Contexts, String)>, Error> {
        if self.context.is_none() && self.rival().is_some() {
            return Ok(None);
        }
        let contexts = Contexts::load()?;
        match self.context.clone().or_else(|| contexts.current()) {
            Some(name) => {
                contexts.nodes(&name)?;
                Ok(Some((contexts, name)))
            }
            None if contexts.clusters.is_empty() => Ok(None),
            None => {
                let hint = "run `overlayctl context use NAME`; `overlayctl context ls` lists the names";
                Err(failure("none of the remembered clusters is chosen", hint))
            }
        }
    }

    /// What wins over a remembered cluster. An agent that is stopped counts, so that no command of a node goes to another cluster.
    pub(crate) fn rival(&self) -> Option<&'static str> {
        let Config { socket, state_dir, .. } = Config::default();
        if self.context.is_some() {
            Some("--context or OVERLAY_CONTEXT")
        } else if self.is_named {
            Some("--host, --socket or one of their variables")
        } else {
            (socket.exists() || state_dir.exists()).then_some("the agent of this machine")
        }
    }
}

/// The words of the command, and the arguments after the last one.
pub(super) fn subcommand(mut matches: &ArgMatches) -> (Vec<&str>, &ArgMatches) {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }
    (names, matches)
}

fn is_for_one_node(matches: &ArgMatches) -> bool {
    let (names, matches) = subcommand(matches);
    let mut nodes =
        ["node", "nodes", "NODE"].into_iter().filter_map(|id| matches.try_get_raw(id).ok()?).flatten();
    FOR_ONE_NODE.contains(&names.join(" ").as_str()) || nodes.any(|node| node == "self")
}

/// A flag beats a variable, and `OVERLAY_HOST` beats `OVERLAY_SOCKET`. Both flags together name a socket of that host. A context
/// and a host of the same rank may be two clusters, so neither wins.
impl FromArgMatches for Target {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let Options { host, socket, context } = Options::from_arg_matches(matches)?;
        let conflict = |cause: &str, hint: &str| {
            Err(clap::Error::raw(ErrorKind::ArgumentConflict, with_hint(cause, hint)))
        };
        let is_named = host.is_some() || matches.value_source("socket") != Some(ValueSource::DefaultValue);
        let is_flag = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        let host = host.filter(|url| *url != AgentUrl::default());
        let has_agent_flag = is_flag("agent_host") || is_flag("socket");
        // An empty flag is a script's unset variable, which must not stand for the current context.
        let context = context.filter(|name| is_flag("context") || !(name.is_empty() || has_agent_flag));
        if context.is_some() && (has_agent_flag || host.is_some() && !is_flag("context")) {
            return match has_agent_flag {
                true => conflict("--context cannot be used with --host or --socket", "leave out one of them"),
                false => conflict("both OVERLAY_CONTEXT and OVERLAY_HOST are set", "unset one of them"),
            };
        }
        let url = match (host, is_flag("agent_host"), is_flag("socket")) {
            (None, ..) | (_, false, true) => AgentUrl { host: None, socket: Some(socket) },
            (Some(url), _, false) => url,
            (Some(AgentUrl { host, socket: None }), true, true) => AgentUrl { host, socket: Some(socket) },
            (Some(_), true, true) => {
                return conflict("both --host and --socket name a socket", "leave out --socket");
            }
        };
        let context_flag = context.clone().filter(|_| is_flag("context"));
        let verb = subcommand(matches).0.pop();
        let is_reading = READING.split(' ').any(|it| Some(it) == verb);
        Ok(Self {
            url,
            is_named,
            context,
            is_for_one_node: is_for_one_node(matches),
            is_reading,
            context_flag,
        })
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
    fn a_change_on_another_machine_names_its_cluster() {
        let said = |line: &str| {
            let mut said = Vec::new();
            target(line).announce(&mut said).unwrap();
            String::from_utf8(said).unwrap()
        };
        for line in ["compose down --volumes", "network rm blue", "apply -f a", "cluster key rotate"] {
            assert_eq!(said(&format!("-H ssh://n1 {line}")), "Using the cluster of ssh://n1.\n");
            assert_eq!(said(&format!("--host= {line}")), "");
        }
        for line in ["compose ps", "node list", "service stats"] {
            assert_eq!(said(&format!("-H ssh://n1 {line}")), "");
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
