//! `overlayctl node …`

mod prune;

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::thread;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::{Availability, Role};
use overlay_api::text::Hinted;
use overlay_api::{
    ManagerState, NodeDetail, NodeRemove, NodeRole, NodeRow, NodeStatus, NodeUpdate, Severity,
    ShutdownPrepared, routes,
};
use overlay_core::cluster::model::Node;
use overlay_core::projects::data_on;

use super::wait::{WaitArgs, wait_for_handover, wait_for_nodes};
use super::{for_each, servers, warn_of_ignored};
use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Address, Label, Part, Start, Word};
use crate::list::{Filtered, Filters, InspectArgs, Inspected, Key, LsArgs, labels, texts};
use crate::output::{Columns, Console, ListArgs, listing, warn, word};
use crate::parse::{self, words};
use crate::projects::Members;

#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List nodes
    ///
    /// The local node is marked with "*". A node is "Down" if its agent does not respond to the other nodes. It keeps its
    /// endpoints while it still forwards packets.
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(LsArgs<NodeDetail>),
    /// Show the details of nodes, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(InspectArgs<NodeDetail>),
    /// Install Docker and Overlay on further servers, and let them join
    ///
    /// It works as "cluster create" does, and also opens the firewalls of the other nodes for the new ones. It promotes
    /// nodes if that gives the cluster three managers.
    #[command(after_help = servers::ADD_EXAMPLES)]
    Add(servers::AddArgs),
    /// Install a newer package on one node after the other
    ///
    /// Containers keep running. After each node, the command watches the cluster, and stops if "doctor" finds a new fault. You
    /// can interrupt it, and run it again.
    #[command(after_help = servers::UPGRADE_EXAMPLES)]
    Upgrade(servers::UpgradeArgs),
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
    /// Remove the workers that are down, after showing a plan
    ///
    /// That frees their addresses, and nothing waits for them any longer. A node stays if it is a manager, has a project's data,
    /// or still forwards packets. A removed node that comes back must leave and join again.
    #[command(after_help = prune::EXAMPLES)]
    Prune(prune::PruneArgs),
}

pub(crate) fn run(client: &Client, command: &NodeCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        NodeCommand::Ls(args) => {
            args.show(client, console, || Ok(nodes(&select(client, &args.filters)?, args.list)?))
        }
        NodeCommand::Inspect(args) => args.show(client, console),
        NodeCommand::Add(args) => servers::add(client, args, console.out, console.progress),
        NodeCommand::Upgrade(args) => servers::upgrade(client, args, console.out, console.progress),
        NodeCommand::Update(args) => update(client, args, console),
        NodeCommand::PrepareShutdown => prepare_shutdown(client, console),
        NodeCommand::RotateKey => rotate_key(client, console.out),
        NodeCommand::Promote(args) => set_role(client, args, Role::Manager, console.out),
        NodeCommand::Demote(args) => set_role(client, args, Role::Worker, console.out),
        NodeCommand::Rm(args) => rm(client, args, console),
        NodeCommand::Prune(args) => prune::run(client, args, console),
    }
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl node ls
  overlayctl node ls --filter role=manager --watch
  overlayctl node ls --format json";

impl Filtered for NodeDetail {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |node| texts([node.row.id])),
        Key("name", Part, |node| texts([&node.row.hostname])),
        Key("address", Address, |node| texts([node.row.addr])),
        Key("role", Word(&["manager", "worker"]), |node| {
            texts([if node.row.manager.is_some() { Role::Manager } else { Role::Worker }])
        }),
        Key("status", Word(&["ready", "restarting", "down"]), |node| vec![word(node.row.status)]),
        Key("availability", Word(Availability::VALUES), |node| {
            texts([if node.row.shuts_down { Availability::Drain } else { node.row.availability }])
        }),
        Key("label", Label, |node| labels(&node.labels)),
        // That is Docker's key for the labels that `node update` sets.
        Key("node.label", Label, |node| labels(&node.labels)),
    ];
}

fn select(client: &Client, filters: &Filters<NodeDetail>) -> Result<Vec<NodeRow>, Error> {
    let mut rows = client.call(routes::LIST_NODES.request())?;
    if !filters.is_empty() {
        // The list has no labels.
        let passing = filters.select(client.call(routes::LIST_NODE_DETAILS.request())?);
        let passing = BTreeSet::from_iter(passing.iter().map(|node| node.row.id));
        rows.retain(|row| passing.contains(&row.id));
    }
    Ok(rows)
}

/// `node ls`.
pub(super) fn nodes(nodes: &[NodeRow], list: ListArgs) -> io::Result<String> {
    let titles = ["ID", "HOSTNAME", "ADDRESS", "STATUS", "AVAILABILITY", "MANAGER STATUS", "MTU", "VERSION"];
    listing(
        nodes,
        list,
        Columns { titles, optional: &["VERSION", "MTU"] },
        |node| node.id.to_string(),
        |node, id| {
            let mark = if node.this { " *" } else { "" };
            let manager = match node.manager {
                Some(ManagerState::Leader) => "Leader",
                Some(ManagerState::Reachable) => "Reachable",
                Some(ManagerState::Unreachable) => "Unreachable",
                None => "",
            };
            [
                format!("{id}{mark}"),
                node.hostname.clone(),
                node.addr.to_string(),
                node_status(node),
                if node.shuts_down { "Drain (shutdown)" } else { availability(node.availability) }.to_owned(),
                manager.to_owned(),
                node.mtu.map_or_else(|| "unknown".to_owned(), |mtu| mtu.to_string()),
                node.version.clone(),
            ]
        },
    )
}

fn node_status(node: &NodeRow) -> String {
    match (node.status, node.answers, node.findings.first()) {
        (NodeStatus::Ready, Some(false), _) => "Ready (no packets pass)".to_owned(),
        (NodeStatus::Ready, _, Some(worst)) => {
            let state = if worst.severity == Severity::Error { "Faulty" } else { "Ready" };
            format!("{state} ({})", worst.kind.replace('_', " "))
        }
        (NodeStatus::Ready, _, None) => "Ready".to_owned(),
        (NodeStatus::Restarting, ..) => "Restarting".to_owned(),
        (NodeStatus::Down, Some(true), _) => "Down (still forwards)".to_owned(),
        (NodeStatus::Down, ..) => "Down".to_owned(),
    }
}

/// The words that Docker uses, too.
const fn availability(availability: Availability) -> &'static str {
    match availability {
        Availability::Active => "Active",
        Availability::Pause => "Pause",
        Availability::Drain => "Drain",
    }
}

#[derive(Debug, Args)]
pub(crate) struct NodesArgs {
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(required = true, value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    nodes: Vec<String>,
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl node inspect web-2 | jq -r '.[].labels'";

impl Inspected for NodeDetail {
    type Detail = Self;

    const VALUE_NAME: &str = "NODE";
    const HELP: &str = r#"Node: a host name, an id, an id prefix, or "self""#;
    const ROUTE: Route<true, Empty, Json<Self>> = routes::INSPECT_NODE;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(select(client, filters)?.iter().map(|row| row.id)))
    }

    fn id(detail: &Self) -> String {
        detail.row.id.to_string()
    }
}

#[derive(Debug, Args)]
pub(crate) struct NodeUpdateArgs {
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: String,
    #[command(flatten)]
    change: NodeChangeArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
pub(crate) struct NodeChangeArgs {
    /// New availability of the node
    #[arg(long, ignore_case = true, value_parser = words::<Availability>(Availability::VALUES))]
    availability: Option<Availability>,
    /// Label to add or replace, for your own use; may be repeated
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse::label)]
    label_add: Vec<(String, String)>,
    /// Key of a label to remove; may be repeated
    #[arg(long = "label-rm", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    label_rm: Vec<String>,
    /// Confirm that an unknown node has the right labels, so that it can meet constraints again
    #[arg(long)]
    confirm: bool,
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl node update web-2 --availability drain --wait
  overlayctl node update self --availability active
  overlayctl node update web-2 --label-add rack=b4
  overlayctl node update web-2 --label-add zone=dmz --confirm";

fn update(client: &Client, args: &NodeUpdateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let confirmation = args.change.confirm.then(|| Node::UNKNOWN_LABEL.to_owned());
    let request = NodeUpdate {
        availability: args.change.availability,
        labels_rm: args.change.label_rm.iter().cloned().chain(confirmation).collect(),
        labels_add: args.change.label_add.iter().cloned().collect(),
    };
    let changed = client.call(routes::UPDATE_NODE.request(&args.node, &request))?;
    if !request.labels_add.is_empty() || !request.labels_rm.is_empty() {
        warn_of_ignored(client, console.progress)?;
    }
    wait_for_nodes(client, changed, args.wait, console.progress)?;
    if request.availability == Some(Availability::Drain) {
        warn_of_data(client, &args.node, console.progress)?;
        wait_for_handover(client, &args.node, args.wait, console.progress)?;
    }
    Ok(writeln!(console.out, "{}", args.node)?)
}

/// A drain is often the first step of a removal.
fn warn_of_data(client: &Client, node: &str, progress: &mut dyn Write) -> Result<(), Error> {
    // The change has been made, whatever happens here.
    let Ok(node) = client.call(routes::INSPECT_NODE.request(node)) else { return Ok(()) };
    let Some(data) = Members::ask(client).ok().and_then(|it| data_on(&it.projects(), node.row.id)) else {
        return Ok(());
    };
    warn(
        &[format!("{}, and a drain moves no data. Before you remove the node, {}", data.cause, data.hint)],
        progress,
    )
}

const PREPARE_SHUTDOWN_EXAMPLES: &str = "\
Examples:
  overlayctl node prepare-shutdown && poweroff";

fn prepare_shutdown(client: &Client, console: &mut Console<'_>) -> Result<(), Error> {
    let ShutdownPrepared { wait } = client.call(routes::PREPARE_SHUTDOWN.request())?;
    if wait.0 > 0 {
        writeln!(console.progress, "waiting {} s for open connections and load balancers", wait.0)?;
    }
    thread::sleep(wait.duration());
    Ok(writeln!(console.out, "This host can shut down now.")?)
}

const ROTATE_KEY_EXAMPLES: &str = "\
Examples:
  overlayctl node rotate-key";

fn rotate_key(client: &Client, out: &mut dyn Write) -> Result<(), Error> {
    let tunnel = client.call(routes::ROTATE_TUNNEL_KEY.request())?;
    Ok(writeln!(out, "{}", tunnel.key)?)
}

const PROMOTE_EXAMPLES: &str = "\
Examples:
  overlayctl node promote web-2 web-3";

const DEMOTE_EXAMPLES: &str = "\
Examples:
  overlayctl node demote web-3";

/// Promotes or demotes nodes.
fn set_role(client: &Client, args: &NodesArgs, role: Role, out: &mut dyn Write) -> Result<(), Error> {
    let mut nodes = args.nodes.clone();
    if role == Role::Worker {
        // The node that takes the requests comes last: as a worker, it could demote no other.
        nodes.sort_by_cached_key(|node| {
            client.call(routes::INSPECT_NODE.request(node)).is_ok_and(|it| it.row.this)
        });
    }
    let (_, result) = for_each(&nodes, |node| {
        client.call(routes::SET_NODE_ROLE.request(node, &NodeRole { role }))?;
        Ok(writeln!(out, "{node} is now a {role}")?)
    });
    result
}

#[derive(Debug, Args)]
pub(crate) struct NodeRmArgs {
    /// Remove a node even if it is alive, is a manager, or has a project's data
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    nodes: NodesArgs,
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl node rm web-3
  overlayctl node rm --force web-3";

fn rm(client: &Client, args: &NodeRmArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let request = NodeRemove { force: args.force };
    let (_, result) = for_each(&args.nodes.nodes, |node| {
        if client.call(routes::REMOVE_NODE.request(node, &request))?.manager.is_some() {
            let cause =
                "the node was a manager, so both join tokens are new; its disk still has the CA's key";
            let hint = "give the new token to the hosts that join by themselves; wipe that disk, or run `overlayctl cluster ca rotate`";
            writeln!(console.progress, "note: {:#}", Hinted::new(cause, hint))?;
        }
        Ok(writeln!(console.out, "{node}")?)
    });
    result
}
