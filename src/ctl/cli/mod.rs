//! The definition of the command line, for clap. The doc comments of commands and arguments are the help texts that
//! users read.

mod capture;
mod cluster;
mod dashboard;
mod doctor;
mod endpoint;
mod flow;
mod manifest;
mod network;
mod node;
mod parse;
mod service;
mod status;
mod support;
#[cfg(test)]
mod tests;
mod trace;

use std::path::PathBuf;
use std::sync::LazyLock;

use clap::{Args, Parser, Subcommand, ValueEnum};
use overlay_api::model::{Level, Name};
use overlay_core::config::Config;

pub(crate) use capture::CaptureArgs;
pub(crate) use cluster::{
    BackupArgs, CaCommand, ClusterCommand, ClusterUpdateArgs, EncryptionArgs, InitArgs, JoinArgs,
    JoinTokenArgs, KeyCommand, LeaveArgs, RestoreArgs, RotateArgs, SetAddressArgs, Switch,
};
pub(crate) use dashboard::DashboardArgs;
pub(crate) use doctor::DoctorArgs;
pub(crate) use endpoint::{AttachArgs, DetachArgs, EndpointCommand, EndpointInspectArgs, EndpointLsArgs};
pub(crate) use flow::{FlowCommand, FlowFlushArgs, FlowLsArgs};
pub(crate) use manifest::{ApplyArgs, ExportArgs};
pub(crate) use network::{CreateArgs, NetworkCommand, NetworkInspectArgs, RmArgs};
pub(crate) use node::{NodeCommand, NodeRmArgs, NodeUpdateArgs, NodesArgs};
pub(crate) use parse::NetworkOption;
pub(crate) use service::{
    DrainArgs, PsArgs, ServiceCommand, ServiceCreateArgs, ServiceUpdateArgs, ServicesArgs, StatsArgs,
    WaitArgs,
};
pub(crate) use status::{StatusArgs, StatusFormat};
pub(crate) use support::SupportArgs;
pub(crate) use trace::{MonitorArgs, MonitorFormat, TraceArgs};

/// Manage overlay networks, which connect containers on different Linux hosts
///
/// A network is available on every node of the cluster. Containers and other network namespaces that you attach to it
/// can communicate with each other, on whichever nodes they run.
#[derive(Debug, Parser)]
#[command(name = "overlayctl", version = VERSION.as_str(), max_term_width = 100, after_help = FIRST_STEPS)]
pub(crate) struct Cli {
    /// Unix socket of the local agent, overlayd
    #[arg(
        long,
        global = true,
        value_name = "PATH",
        env = "OVERLAY_SOCKET",
        hide_env_values = true,
        default_value_os_t = Config::default().socket,
        help_heading = "Global options"
    )]
    pub(crate) socket: PathBuf,
    #[command(subcommand)]
    pub(crate) command: Command,
}

static VERSION: LazyLock<String> = LazyLock::new(|| Level::version_of_build(build_id::build_id!()));

const FIRST_STEPS: &str = "\
First steps:
  overlayctl cluster init               on the first node; prints the command for the others
  overlayctl network create mynet       once, on a manager
  overlayctl endpoint attach --netns NETNS --network mynet --name web
  overlayctl doctor                     if something does not work

\"overlayctl COMMAND --help\" shows examples for each command.";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create, join and leave a cluster; manage its tokens, keys and backups
    #[command(subcommand, disable_help_subcommand = true, alias = "swarm")]
    Cluster(ClusterCommand),
    /// Show, change and remove the nodes of the cluster
    #[command(subcommand, disable_help_subcommand = true)]
    Node(NodeCommand),
    /// Create, show and remove networks
    #[command(subcommand, disable_help_subcommand = true)]
    Network(NetworkCommand),
    /// Attach containers and other network namespaces to networks
    #[command(subcommand, disable_help_subcommand = true)]
    Endpoint(EndpointCommand),
    /// Create, show, change and remove services, and drain their backends
    #[command(subcommand, disable_help_subcommand = true)]
    Service(ServiceCommand),
    /// Show and delete the flows of this node
    #[command(subcommand, disable_help_subcommand = true)]
    Flow(FlowCommand),
    /// Show the state of this node and its problems
    Status(StatusArgs),
    /// Follow one packet, and show why it does or does not arrive
    ///
    /// Sends a real packet from FROM, which needs no tools for that, and prints each step: the name, the service, the
    /// backend, the nodes, who listens there, and the reply. Only a manager can send from other nodes.
    Trace(TraceArgs),
    /// Show drops, new flows, DNS queries and changes of the cluster as they happen
    ///
    /// On a manager, it shows the packets of all nodes; on a worker, those of that node. Times are in UTC.
    Monitor(MonitorArgs),
    /// Write the packets that an endpoint sends and receives as pcap
    ///
    /// Run this on the endpoint's node. The packets are as the container sees them, and it needs no tools. The capture
    /// runs until Ctrl-C, or until the endpoint is detached. If packets come faster than they are written, the capture
    /// loses some and counts them. The endpoint loses none.
    Capture(CaptureArgs),
    /// Write an archive for a bug report
    ///
    /// It has the findings of "doctor", the lists of the cluster, and this node's settings, log, interfaces, routes and
    /// firewall rules. It has no keys, no join tokens and no values of labels. This also works while the agent is stopped
    /// or hangs. Run it as root, on each node that has the problem.
    Support(SupportArgs),
    /// Find out what is wrong in the cluster, and where
    ///
    /// Run this on any node. All nodes examine themselves and their paths to each other. Each fault is named once, with its
    /// evidence and its cure.
    Doctor(DoctorArgs),
    /// Print the address of a page that shows the cluster
    ///
    /// The page shows what is wrong, the nodes, the paths between them, and the services. It changes nothing. Metrics for
    /// Prometheus are at /metrics. The command serves both until you stop it, unless the agent's setting dashboard_listen
    /// keeps them open.
    Dashboard(DashboardArgs),
    /// Make networks and services as a file says
    ///
    /// Run this on a manager. It makes all changes or none, and prints for each network and service whether it was
    /// created, changed or unchanged. A setting that the file leaves out gets its default.
    Apply(ApplyArgs),
    /// Print the networks and services as a file for "apply"
    ///
    /// Services that the labels of containers describe completely are left out.
    Export(ExportArgs),
    /// Convert a stack file of Docker Swarm
    ///
    /// Prints a Compose file for containers in Overlay's networks. Its comments contain the commands that create the
    /// networks, and name each setting that works differently without Swarm. Set the environment variables that you
    /// have set for "docker stack deploy".
    #[command(after_help = CONVERT_STACK_EXAMPLES)]
    ConvertStack(ConvertStackArgs),
    /// Print a shell completion script
    #[command(after_help = COMPLETION_EXAMPLES)]
    Completion(CompletionArgs),
}

/// The output options of commands that list objects.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct ListArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t, conflicts_with = "quiet")]
    pub(crate) format: ListFormat,
    /// Print only ids
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Do not shorten ids
    #[arg(long)]
    pub(crate) no_trunc: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListFormat {
    /// Table for humans
    #[default]
    Table,
    /// JSON array for programs
    Json,
}

/// The output option of commands that create an object.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct NewArgs {
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: NewFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum NewFormat {
    /// Only the id
    #[default]
    Id,
    /// All details, as a JSON object
    Json,
}

#[derive(Debug, Args)]
pub(crate) struct ConvertStackArgs {
    /// Stack file, or "-" for the standard input
    #[arg(value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Name that the stack had in Swarm; its services, networks and volumes are named after it [default: the file's "name",
    /// or else its folder]
    #[arg(long, value_name = "STACK")]
    pub(crate) name: Option<Name>,
}

const CONVERT_STACK_EXAMPLES: &str = "\
Examples:
  overlayctl convert-stack --name shop stack.yml > compose.yaml";

#[derive(Debug, Args)]
pub(crate) struct CompletionArgs {
    /// Shell that the script is for
    #[arg(value_name = "SHELL")]
    pub(crate) shell: clap_complete::Shell,
}

const COMPLETION_EXAMPLES: &str = "\
Examples:
  overlayctl completion bash > /etc/bash_completion.d/overlayctl
  overlayctl completion zsh > /usr/local/share/zsh/site-functions/_overlayctl
  overlayctl completion fish > ~/.config/fish/completions/overlayctl.fish";
