//! The command line: its global options, and the list of its nouns and verbs. The doc comments are the help texts that
//! users read.

mod completion;
mod from_docker;
mod target;
#[cfg(test)]
mod tests;

use std::ffi::OsString;
use std::io::Write;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, Parser, Subcommand};
use overlay_api::text::shorten;

use self::target::Target;
use crate::VERSION;
use crate::client::{Client, dial_stdio};
use crate::commands::{
    address, ban, capture, cluster, compose, context, convert_stack, dashboard, doctor, endpoint, flow,
    manifest, monitor, network, node, policy, proxy, service, status, support, trace, version,
};
use crate::error::{Error, failure};
use crate::output::{Console, warn};

/// Manage overlay networks, which connect containers on different Linux hosts
///
/// A network is available on every node of the cluster. Containers and other network namespaces that you attach to it
/// can communicate with each other, on whichever nodes they run.
#[derive(Debug, Parser)]
#[command(name = "overlayctl", version = VERSION.as_str(), max_term_width = 100, after_help = FIRST_STEPS)]
pub(crate) struct Cli {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    command: Command,
}

impl Cli {
    /// Parses a command line, which starts with the program's name.
    pub(crate) fn from_words(words: &[OsString]) -> Result<Self, clap::Error> {
        Self::try_parse_from(words).map_err(|mut error| {
            // The error repeats the value, which may be a list of thousands of subnets.
            if let Some(ContextValue::String(value)) = error.get(ContextKind::InvalidValue) {
                error.insert(ContextKind::InvalidValue, ContextValue::String(shorten(value, 200)));
            }
            from_docker::explain(Self::command(), words, error)
        })
    }

    /// The text of an error for stderr. The commands in its hints must not go to another cluster.
    pub(crate) fn report(&self, error: &Error) -> String {
        let report = error.report();
        let has_command = report.split("`overlayctl ").skip(1).any(|it| !it.starts_with("context "));
        match self.target.context_flag.as_ref().filter(|_| has_command) {
            Some(name) => {
                format!("{report}note: on this machine, run those commands with --context {name} too\n")
            }
            None => report,
        }
    }
}

const FIRST_STEPS: &str = "\
First steps:
  overlayctl cluster create SERVER...   installs Overlay on servers, and forms a cluster
  overlayctl compose up                 runs a Compose file on all hosts
  overlayctl network create mynet       gives the Docker of each host a network
  overlayctl doctor                     if something does not work

\"overlayctl COMMAND --help\" shows examples for each command.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Create, join and leave a cluster; manage its tokens, keys and backups
    #[command(subcommand, disable_help_subcommand = true, alias = "swarm")]
    Cluster(cluster::ClusterCommand),
    /// Show, add, change, upgrade and remove the nodes of the cluster
    #[command(subcommand, disable_help_subcommand = true)]
    Node(node::NodeCommand),
    /// Create, show and remove networks
    #[command(subcommand, disable_help_subcommand = true)]
    Network(network::NetworkCommand),
    /// Attach containers and other network namespaces to networks
    #[command(subcommand, disable_help_subcommand = true)]
    Endpoint(endpoint::EndpointCommand),
    /// Create, show, change and remove services, and drain their backends
    #[command(subcommand, disable_help_subcommand = true)]
    Service(Box<service::ServiceCommand>),
    /// Run a Compose file on all hosts
    ///
    /// The file stays as it is. This machine needs Docker's command line with Compose, and a login by SSH on each host.
    #[command(disable_help_subcommand = true)]
    Compose(compose::ComposeArgs),
    /// Create, show, move and remove addresses that survive a node
    #[command(subcommand, disable_help_subcommand = true)]
    Address(address::AddressCommand),
    /// Learn, set and check who may talk to whom
    #[command(subcommand, disable_help_subcommand = true)]
    Policy(policy::PolicyCommand),
    /// Keep clients from the published ports
    #[command(subcommand, disable_help_subcommand = true)]
    Ban(ban::BanCommand),
    /// Show who talks to whom, and what policies deny
    ///
    /// It shows the containers that policies select; "policy learn" makes one that only watches. Replicas count as one. On
    /// a manager, it shows the containers of all nodes; on a worker, those of that node.
    Connections(policy::connections::ConnectionsArgs),
    /// Open a port on this machine that leads to a container or a service
    ///
    /// It goes through the agent of a manager, so with --host it needs nothing but SSH. Policies see the connections as those of
    /// "host".
    Proxy(proxy::ProxyArgs),
    /// Show and delete the flows of this node
    #[command(subcommand, disable_help_subcommand = true)]
    Flow(flow::FlowCommand),
    /// Show the state of this node and its problems
    Status(status::StatusArgs),
    /// Follow one packet, and show why it does or does not arrive
    ///
    /// Sends a real packet from FROM, which needs no tools for that, and prints each step: the name, the service, the
    /// backend, the nodes, who listens there, and the reply. Only a manager can send from other nodes.
    Trace(trace::TraceArgs),
    /// Show drops, new flows, DNS queries and changes of the cluster as they happen
    ///
    /// On a manager, it shows the packets of all nodes; on a worker, those of that node. Times are in UTC.
    Monitor(monitor::MonitorArgs),
    /// Write the packets that an endpoint sends and receives as pcap
    ///
    /// Run this on the endpoint's node. The packets are as the container sees them, and it needs no tools. The capture
    /// runs until Ctrl-C, or until the endpoint is detached. If packets come faster than they are written, the capture
    /// loses some and counts them. The endpoint loses none.
    Capture(capture::CaptureArgs),
    /// Write an archive for a bug report
    ///
    /// It has the findings of "doctor", the lists of the cluster, and this node's settings, log, interfaces, routes and
    /// firewall rules. It has no keys, no join tokens and no values of labels. This also works while the agent is stopped
    /// or hangs. Run it as root, on each node that has the problem.
    Support(support::SupportArgs),
    /// Find out what is wrong in the cluster, and where
    ///
    /// Run this on any node. All nodes examine themselves and their paths to each other. Each fault is named once, with its
    /// evidence and its fix.
    Doctor(doctor::DoctorArgs),
    /// Print the address of a page that shows the cluster
    ///
    /// The page shows what is wrong, the nodes, the paths between them, and the services. It changes nothing. Metrics for
    /// Prometheus are at ADDRESS/metrics. The command serves both until you stop it, unless the agent's setting dashboard_listen
    /// keeps them open.
    Dashboard(dashboard::DashboardArgs),
    /// Make networks, services, policies and floating IPs as a file says
    ///
    /// Run this on a manager. It makes all changes or none, and prints for each of them whether it was
    /// created, changed or unchanged. A setting that the file leaves out gets its default.
    Apply(manifest::ApplyArgs),
    /// Print the networks, services, policies and floating IPs as a file for "apply"
    ///
    /// Services that the labels of containers describe completely are left out.
    Export(manifest::ExportArgs),
    /// Convert a stack file of Docker Swarm
    ///
    /// Prints a Compose file for containers in Overlay's networks. Its comments contain the commands that create the
    /// networks, and name each setting that works differently without Swarm. Set the environment variables that you
    /// have set for "docker stack deploy".
    ConvertStack(convert_stack::ConvertStackArgs),
    /// Add, show, choose and forget the clusters that this machine remembers
    ///
    /// "cluster create" remembers its cluster. Commands go there unless --context, --host, --socket, one of their variables
    /// or an agent on this machine says otherwise.
    #[command(subcommand, disable_help_subcommand = true)]
    Context(context::ContextCommand),
    /// Show the versions of overlayctl and of the agent
    Version(version::VersionArgs),
    /// Print a shell completion script
    ///
    /// In Bash, fish and Zsh, it also completes the names of nodes, networks, services, policies and endpoints.
    Completion(completion::CompletionArgs),
    /// Print what the last word of a command line can become; the completion scripts run this
    #[command(hide = true)]
    Complete(completion::CompleteArgs),
    /// Pass the standard input and output on to the agent; "overlayctl --host" runs this on the other host
    #[command(hide = true)]
    DialStdio,
}

/// Runs a command. It writes the result to `out`, and warnings and progress messages to `progress`.
///
/// # Errors
/// The command fails, completely or for some of its arguments.
pub(crate) fn run(cli: &Cli, out: &mut dyn Write, progress: &mut dyn Write) -> Result<(), Error> {
    let client = match &cli.command {
        // These need no agent, or have something to say without one.
        Command::Cluster(cluster::ClusterCommand::Create(_))
        | Command::Context(_)
        | Command::ConvertStack(_)
        | Command::Version(_)
        | Command::Completion(_)
        | Command::Complete(_) => Client::default(),
        command => {
            let target = cli.target.settled();
            if let Command::Compose(args) = command {
                args.before_login(target.as_ref().ok().and_then(Target::known_node));
            }
            let target = target?;
            target.announce(progress)?;
            target.connect(&[])?
        }
    };
    let result = dispatch(&client, cli, &mut Console { out, progress });
    let warned = warn(&client.warnings(), progress);
    result.and(warned)
}

fn dispatch(client: &Client, cli: &Cli, console: &mut Console<'_>) -> Result<(), Error> {
    match &cli.command {
        Command::Cluster(cluster::ClusterCommand::Create(_)) if cli.target.context_flag.is_some() => {
            Err(failure(
                "`cluster create` acts on the servers that it names, and takes no --context",
                "leave the flag out; --name names the context",
            ))
        }
        Command::Cluster(args) => cluster::run(client, args, cli.target.rival(), console),
        Command::Node(args) => node::run(client, args, console),
        Command::Network(args) => network::run(client, args, console),
        Command::Endpoint(args) => endpoint::run(client, args, console),
        Command::Service(args) => service::run(client, args, console),
        Command::Compose(args) => compose::run(client, args, console.out, console.progress),
        Command::Address(args) => address::run(client, args, console),
        Command::Policy(args) => policy::run(client, args, console),
        Command::Ban(args) => ban::run(client, args, console.out, console.progress),
        Command::Connections(args) => policy::connections::run(client, args, console),
        Command::Proxy(args) => proxy::run(client, args, console),
        Command::Flow(args) => flow::run(client, args, console),
        Command::Status(args) => status::run(client, args, console),
        Command::Trace(args) => trace::run(client, args, console.out),
        Command::Monitor(args) => monitor::run(client, args, console),
        Command::Capture(args) => capture::run(client, args, console),
        Command::Support(args) => support::run(client, args, console),
        Command::Doctor(args) => doctor::run(client, args, console.out),
        Command::Dashboard(args) => dashboard::run(client, args, console),
        Command::Apply(args) => manifest::apply(client, args, console),
        Command::Export(args) => manifest::export(client, args, console.out),
        Command::ConvertStack(args) => convert_stack::run(args, console.out, console.progress),
        Command::Context(args) => context::run(args, cli.target.rival(), console),
        Command::Version(args) => version::run(cli.target.connect(&[]), args, console.out),
        Command::Completion(args) => completion::script(Cli::command(), args, console.out),
        Command::Complete(args) => completion::complete(Cli::command(), args, console.out),
        Command::DialStdio => dial_stdio(client.socket(), console.out),
    }
}
