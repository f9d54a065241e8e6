//! `overlayctl address …`

use std::cell::Cell;
use std::net::IpAddr;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::{Announcement, Constraint, FloatingAddress, Name};
use overlay_api::{FloatingMove, FloatingRow, FloatingUpdate, routes};

use super::remove_each;
use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Address, Label, Part, Whole, Word};
use crate::list::{Filtered, Filters, InspectArgs, Inspected, Key, LsArgs, labels, texts};
use crate::output::{Console, ListArgs, StatusFormat, ago, listing, printable};
use crate::parse::{self, words};

#[derive(Debug, Subcommand)]
pub(crate) enum AddressCommand {
    /// Create a floating IP
    ///
    /// All published ports answer there. If the node that announces it fails, another one takes over.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArgs),
    /// List floating IPs, with who has each and why it last moved
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(LsArgs<FloatingRow>),
    /// Show the details of floating IPs, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(InspectArgs<FloatingRow>),
    /// Change a floating IP
    ///
    /// It stays on its node, as long as that node can have it.
    #[command(after_help = UPDATE_EXAMPLES)]
    Update(UpdateArgs),
    /// Move a floating IP to a node, and wait until that node has it
    ///
    /// This works on any node, and without a manager. The address stays there until that node fails, is drained, or can do less than
    /// another. To keep it on certain nodes, give it constraints.
    #[command(after_help = MOVE_EXAMPLES)]
    Move(MoveArgs),
    /// Remove floating IPs
    #[command(visible_alias = "remove", after_help = RM_EXAMPLES)]
    Rm {
        /// Floating IP: its name, or one of its IP addresses
        #[arg(required = true, value_name = "FLOATING", value_parser = NonEmptyStringValueParser::new())]
        addresses: Vec<String>,
    },
}

pub(crate) fn run(client: &Client, command: &AddressCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        AddressCommand::Create(args) => create(client, args, console),
        AddressCommand::Ls(args) => ls(client, args, console),
        AddressCommand::Update(args) => update(client, args, console),
        AddressCommand::Move(args) => {
            let row =
                client.call(routes::MOVE_FLOATING.request(&args.address, &FloatingMove::to(&args.node)))?;
            report(&row, args.format, console)
        }
        AddressCommand::Inspect(args) => args.show(client, console),
        AddressCommand::Rm { addresses } => {
            remove_each(client, routes::REMOVE_FLOATING, addresses, console.out)
        }
    }
}

pub(super) fn all(client: &Client) -> Result<Vec<FloatingRow>, Error> {
    client.call(routes::LIST_FLOATING.request())
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the address: letters, digits, "_", "." and "-"
    name: Name,
    /// An IPv4 address, an IPv6 address, or one of each
    #[arg(required = true, value_name = "IP")]
    ips: Vec<IpAddr>,
    /// How the network learns where it is: by ARP and Neighbour Discovery on a LAN, by the program in the nodes' setting
    /// address_hook in a cloud, or by the hosts' BGP daemons
    #[arg(long, default_value = "arp", value_parser = words::<Announcement>(Announcement::VALUES))]
    announce: Announcement,
    /// Condition that a node must meet to announce it, such as node.labels.edge==1; may be repeated, and all must hold
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    constraints: Vec<Constraint>,
    /// Label for your own use; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    /// Output format; the text is the name
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const CREATE_EXAMPLES: &str = "\
Examples:
  overlayctl address create front 192.0.2.50
  overlayctl address create front 192.0.2.50 2001:db8::50 --constraint node.labels.edge==1
  overlayctl address create front 203.0.113.7 --announce hook";

fn create(client: &Client, args: &CreateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let mut address = FloatingAddress::new(args.name.clone(), args.ips.iter().copied(), args.announce);
    address.constraints = args.constraints.iter().cloned().collect();
    address.labels = args.labels.iter().cloned().collect();
    let row = client.call(routes::CREATE_FLOATING.request(&address))?;
    report(&row, args.format, console)
}

/// Prints an address that a command has changed.
fn report(row: &FloatingRow, format: StatusFormat, console: &mut Console<'_>) -> Result<(), Error> {
    console.warn(&warnings(row))?;
    console.print(&format.render(row, || format!("{}\n", row.address.name))?)
}

fn warnings(row: &FloatingRow) -> Vec<String> {
    row.warnings.iter().map(|warning| printable(warning)).collect()
}

#[derive(Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Floating IP: its name, or one of its IP addresses
    #[arg(value_name = "FLOATING", value_parser = NonEmptyStringValueParser::new())]
    address: String,
    #[command(flatten)]
    change: AddressChangeArgs,
    /// Output format; the text is the name
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct AddressChangeArgs {
    /// IP address to add; a floating IP has at most one of each family
    #[arg(long = "ip-add", value_name = "IP")]
    ips_add: Vec<IpAddr>,
    /// IP address to remove; its connections end
    #[arg(long = "ip-rm", value_name = "IP")]
    ips_rm: Vec<IpAddr>,
    /// How the network learns where it is, as for "address create"
    #[arg(long, value_parser = words::<Announcement>(Announcement::VALUES))]
    announce: Option<Announcement>,
    /// Constraint to add, written as for "address create"; may be repeated
    #[arg(long = "constraint-add", value_name = "CONSTRAINT")]
    constraints_add: Vec<Constraint>,
    /// Constraint to remove; may be repeated
    #[arg(long = "constraint-rm", value_name = "CONSTRAINT")]
    constraints_rm: Vec<Constraint>,
    /// Label to add or replace, for your own use; may be repeated
    #[arg(long = "label-add", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels_add: Vec<(String, String)>,
    /// Key of a label to remove; may be repeated
    #[arg(long = "label-rm", value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    labels_rm: Vec<String>,
}

const UPDATE_EXAMPLES: &str = "\
Examples:
  overlayctl address update front --constraint-add node.labels.edge==1
  overlayctl address update front --ip-add 2001:db8::50
  overlayctl address update front --ip-rm 192.0.2.50 --ip-add 203.0.113.7 --announce hook";

fn update(client: &Client, args: &UpdateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let change = &args.change;
    let mut request = FloatingUpdate::default();
    request.ips_add.extend(&change.ips_add);
    request.ips_rm.extend(&change.ips_rm);
    request.announce = change.announce;
    request.constraints_add.clone_from(&change.constraints_add);
    request.constraints_rm.clone_from(&change.constraints_rm);
    request.labels_add.extend(change.labels_add.iter().cloned());
    request.labels_rm.clone_from(&change.labels_rm);
    let row = client.call(routes::UPDATE_FLOATING.request(&args.address, &request))?;
    report(&row, args.format, console)
}

#[derive(Debug, Args)]
pub(crate) struct MoveArgs {
    /// Floating IP: its name, or one of its IP addresses
    #[arg(value_name = "FLOATING", value_parser = NonEmptyStringValueParser::new())]
    address: String,
    /// Node: a host name, an id, an id prefix, or "self"
    #[arg(value_name = "NODE", value_parser = NonEmptyStringValueParser::new())]
    node: String,
    /// Output format; the text is the name
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const MOVE_EXAMPLES: &str = "\
Examples:
  overlayctl address move front n2";

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl address ls
  overlayctl address ls --filter node=n1 --watch";

fn ls(client: &Client, args: &LsArgs<FloatingRow>, console: &mut Console<'_>) -> Result<(), Error> {
    let all_warnings = Cell::new(Vec::new());
    args.show(client, console, || {
        let rows = args.filters.select(all(client)?);
        all_warnings.set(rows.iter().flat_map(warnings).collect());
        let titles = ["NAME", "ADDRESSES", "ANNOUNCE", "NODES", "LAST MOVE"];
        // A name is not shortened as an id is.
        let list = ListArgs { no_trunc: args.list.no_trunc || args.list.quiet, ..args.list };
        Ok(listing(&rows, list, titles, |row| row.address.name.to_string(), |row, _| cells(row))?)
    })?;
    console.warn(&all_warnings.take())
}

impl Filtered for FloatingRow {
    const KEYS: &[Key<Self>] = &[
        Key("name", Part, |row| texts([&row.address.name])),
        Key("address", Address, |row| texts(&row.address.ips)),
        Key("announce", Word(&["arp", "hook", "bgp"]), |row| texts([row.address.announce])),
        Key("node", Whole, |row| texts(&row.nodes)),
        Key("label", Label, |row| labels(&row.address.labels)),
    ];
}

fn cells(FloatingRow { address, nodes, reason, moved_at, .. }: &FloatingRow) -> [String; 5] {
    [
        address.name.to_string(),
        texts(&address.ips).join(", "),
        address.announce.to_string(),
        if nodes.is_empty() { "(none)".to_owned() } else { printable(&nodes.join(", ")) },
        reason.zip(*moved_at).map_or_else(|| "-".to_owned(), |(reason, at)| format!("{reason}, {}", ago(at))),
    ]
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl address inspect front
  overlayctl address inspect front | jq '.[].obstacles'";

impl Inspected for FloatingRow {
    type Detail = Self;

    const VALUE_NAME: &str = "FLOATING";
    const HELP: &str = "Floating IP: its name, or one of its IP addresses";
    const ROUTE: Route<true, Empty, Json<Self>> = routes::INSPECT_FLOATING;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(filters.select(all(client)?).iter().map(|row| &row.address.name)))
    }

    fn id(row: &Self) -> String {
        row.address.name.to_string()
    }
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl address rm front";
