//! `overlayctl node …`

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::model::Availability;

use super::service::{WaitArgs, words};
use super::{ListArgs, parse};

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes
    ///
    /// The local node is marked with "*". A node is "Down" if its agent does not respond to the other nodes. It keeps its
    /// endpoints while it still forwards packets.
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(ListArgs),
    /// Show the details of nodes, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(NodesArgs),
    /// Change the availability and the labels of a node
    ///
    /// An active node accepts new endpoints. A paused node does not. A drained node does not either, and its backends
    /// get no new flows. Existing flows continue for the grace period of their service, and then end. A worker can change
    /// only its own availability.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(NodeUpdateArgs),
    /// Drain this node because its host is about to shut down, and wait until that is safe
    ///
    /// The package runs this at each shutdown and reboot. It needs no manager. Other backends get the new clients, and the
    /// health check for load balancers fails, until the agent starts again.
    #[command(after_help = PREPARE_SHUTDOWN_EXAMPLES)]
    PrepareShutdown,
    /// Replace the key with which this node encrypts its packets
    ///
    /// Prints the new public key, in hexadecimal digits. The node's traffic pauses until the other nodes have it, and for up to
    /// 15 seconds more.
    #[command(after_help = ROTATE_KEY_EXAMPLES)]
    RotateKey,
    /// Promote workers to managers
    ///
    /// A cluster should have 1, 3 or 5 managers. It works as long as more than half of them are available.
    #[command(after_help = PROMOTE_EXAMPLES)]
    Promote(NodesArgs),
    /// Demote managers to workers
    #[command(after_help = DEMOTE_EXAMPLES)]
    Demote(NodesArgs),
    /// Remove nodes from the cluster
    ///
    /// The other nodes reject the certificate of a removed node, and the gossip key is replaced. For a node that is
    /// alive, run "overlayctl cluster leave" on it instead.
    #[command(after_help = RM_EXAMPLES)]
    Rm(NodeRmArgs),
}

const ROTATE_KEY_EXAMPLES: &str = "\
Examples:
  overlayctl node rotate-key";

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl node ls
  overlayctl node ls --format json";

#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) nodes: Vec<String>,
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl node inspect web-2 | jq -r '.[].labels'";

#[derive(Debug, Args)]
pub(crate) struct NodeUpdateArgs {
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) node: String,
    #[command(flatten)]
    pub(crate) change: NodeChangeArgs,
    #[command(flatten)]
    pub(crate) wait: WaitArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct NodeChangeArgs {
    /// New availability of the node
    #[arg(long, ignore_case = true, value_parser = words::<Availability>(Availability::VALUES))]
    pub(crate) availability: Option<Availability>,
    /// Label to add or replace, for your own use; may be repeated
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse::label)]
    pub(crate) label_add: Vec<(String, String)>,
    /// Key of a label to remove; may be repeated
    #[arg(long = "label-rm", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) label_rm: Vec<String>,
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl node update web-2 --availability drain --wait
  overlayctl node update self --availability active
  overlayctl node update web-2 --label-add rack=b4";

const PREPARE_SHUTDOWN_EXAMPLES: &str = "\
Examples:
  overlayctl node prepare-shutdown && poweroff";

const PROMOTE_EXAMPLES: &str = "\
Examples:
  overlayctl node promote web-2 web-3";

const DEMOTE_EXAMPLES: &str = "\
Examples:
  overlayctl node demote web-3";

#[derive(Debug, Args)]
pub(crate) struct NodeRmArgs {
    /// Remove a node even if it is alive or a manager
    #[arg(short, long)]
    pub(crate) force: bool,
    #[command(flatten)]
    pub(crate) nodes: NodesArgs,
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl node rm web-3
  overlayctl node rm --force web-3";
