//! `overlayctl network …`

mod exposure;
mod update;

use std::ffi::OsStr;
use std::io::{self, Write};
use std::net::IpAddr;

use clap::builder::{EnumValueParser, NonEmptyStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Args, Command, Subcommand, ValueEnum};
use ipnet::IpNet;
use overlay_api::former::NetworkBody;
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::{
    Constraint, IFNAME_PREFIX_OPTION, Labels, Multicast, Name, Network, NetworkOptions, SharedAddress,
};
use overlay_api::text::Hinted;
use overlay_api::{NetworkCreate, NetworkDetail, routes};
use overlay_core::cluster::intent::warning_of_docker_pool;
use overlay_core::services::manifest;
use overlay_deploy::stack::RESERVED_NETWORKS;

use super::cluster::encryption;
use super::existing::create_or_find;
use super::remove_each;
use crate::client::Client;
use crate::error::{Error, failure};
use crate::list::Comparison::{Address, Label, Part, Start, Word};
use crate::list::{Filtered, Filters, InspectArgs, Inspected, Key, LsArgs, labels, texts};
use crate::output::{Columns, Console, ListArgs, NewFormat, json, listing};
use crate::parse::{self, NetworkOption};

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create a network, which is available on every node
    ///
    /// Prints the network's id. If you give no IPv4 subnet, the network gets a free one from the cluster's default
    /// pool. The network has IPv6 only if you give an IPv6 subnet.
    #[command(after_help = CREATE_EXAMPLES)]
    Create(CreateArgs),
    /// List networks
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(LsArgs<Network>),
    /// Show the details of networks, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(InspectArgs<Network>),
    /// Change a network, which keeps its containers
    #[command(after_help = update::EXAMPLES)]
    Update(update::UpdateArgs),
    /// Remove networks
    ///
    /// Detach the endpoints of a network before you remove it, and remove its Docker containers, also those that do not
    /// run. Prints each network that was removed. If one network cannot be removed, the command continues with the others.
    #[command(visible_alias = "remove", after_help = RM_EXAMPLES)]
    Rm {
        /// Network: a name, an id, or an id prefix
        #[arg(required = true, value_name = "NETWORK", value_parser = NonEmptyStringValueParser::new())]
        networks: Vec<String>,
    },
    /// Let this host reach a network's containers, and find their names
    ///
    /// The host gets an address in the network, also after a reboot. Containers cannot open connections to it, and their policies see
    /// it as "host". Run the command again to change --allow-from.
    Expose(exposure::ExposeArgs),
    /// Take this host out of networks that it has exposed
    Unexpose(exposure::UnexposeArgs),
}

pub(crate) fn run(client: &Client, command: &NetworkCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match command {
        NetworkCommand::Create(args) => create(client, args, console),
        NetworkCommand::Ls(args) => {
            args.show(client, console, || Ok(networks(&select(client, &args.filters)?, args.list)?))
        }
        NetworkCommand::Inspect(args) => args.show(client, console),
        NetworkCommand::Update(args) => update::run(client, args, console),
        NetworkCommand::Rm { networks } => remove_each(client, routes::REMOVE_NETWORK, networks, console.out),
        NetworkCommand::Expose(args) => exposure::expose(client, args, console.out),
        NetworkCommand::Unexpose(args) => exposure::unexpose(client, args, console.out),
    }
}

#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the network: letters, digits, "_", "." and "-"
    name: Name,
    /// Subnet of the network; may be given twice, for IPv4 and IPv6
    #[arg(long = "subnet", value_name = "CIDR", value_parser = parse::subnet)]
    subnets: Vec<IpNet>,
    /// Address of the gateway, at most one for each subnet [default: first address of the subnet]
    #[arg(long = "gateway", value_name = "IP")]
    gateways: Vec<IpAddr>,
    /// Network option: mtu=BYTES sets the MTU of the endpoints [default: depends on the underlay]; "encrypted" checks
    /// that the cluster encrypts; com.docker.network.container_iface_prefix=eth names the interfaces in Docker's containers
    /// eth0, eth1, … [default: ovl]
    #[arg(long = "opt", value_name = "KEY=VALUE", value_parser = parse::network_option)]
    options: Vec<NetworkOption>,
    /// Label for your own use, which Docker's network gets too; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    /// Isolate the network: its endpoints reach nothing outside of it
    #[arg(long)]
    internal: bool,
    /// Let endpoints ask the cloud's metadata service, which hands out the credentials of their host
    #[arg(long, conflicts_with = "internal")]
    metadata: bool,
    /// Carry broadcasts and multicasts, as programs need that find each other by mDNS, SSDP or DDS
    #[arg(long)]
    multicast: bool,
    /// Address that the backends of a service may pass among themselves, as keepalived does; may be repeated
    #[arg(long = "shared-address", value_name = "IP=SERVICE", requires = "multicast")]
    shared_addresses: Vec<SharedAddress>,
    /// Allow the subnets to overlap with those of other networks
    #[arg(long)]
    allow_overlap: bool,
    /// Condition that a node must meet to have endpoints in the network: node.labels.KEY, node.role, node.id or node.hostname,
    /// then == or !=, and a value; may be repeated, and all must hold
    #[arg(long = "constraint", value_name = "CONSTRAINT")]
    constraints: Vec<Constraint>,
    /// Succeed if the network exists already, with these settings
    #[arg(long)]
    if_not_exists: bool,
    /// Output format [default: id]; as in Docker, "-o KEY=VALUE" means --opt
    #[arg(short = 'o', long = "format", alias = "output", value_name = "FORMAT", value_parser = FormatOrOptionParser)]
    formats_and_options: Vec<FormatOrOption>,
    /// Has no effect: there is one kind of network
    #[arg(short, long, value_parser = ["overlay", "overlayd"], help_heading = DOCKER)]
    driver: Option<String>,
    /// Has no effect: containers can be attached to every network
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", help_heading = DOCKER)]
    attachable: Option<bool>,
    /// Has no effect: every network is on all nodes
    #[arg(long, value_parser = ["swarm", "global"], help_heading = DOCKER)]
    scope: Option<String>,
    /// Check that you give an IPv6 subnet
    #[arg(long, help_heading = DOCKER)]
    ipv6: bool,
}

const DOCKER: &str = "Options of \"docker network create\"";

impl CreateArgs {
    fn options(&self) -> impl Iterator<Item = NetworkOption> {
        let short = self.formats_and_options.iter().filter_map(|given| match given {
            FormatOrOption::Option(option) => Some(option),
            FormatOrOption::Format(_) => None,
        });
        self.options.iter().chain(short).cloned()
    }

    fn format(&self) -> NewFormat {
        let format = self.formats_and_options.iter().rev().find_map(|given| match given {
            FormatOrOption::Format(format) => Some(*format),
            FormatOrOption::Option(_) => None,
        });
        format.unwrap_or_default()
    }
}

/// A value of `-o`, which stands for `--format` in all commands, and for `--opt` in Docker.
#[derive(Debug, Clone)]
enum FormatOrOption {
    Format(NewFormat),
    Option(NetworkOption),
}

#[derive(Clone)]
struct FormatOrOptionParser;

impl TypedValueParser for FormatOrOptionParser {
    type Value = FormatOrOption;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<FormatOrOption, clap::Error> {
        if value.to_str().is_some_and(|text| text.contains('=') || text == "encrypted") {
            parse::network_option.parse_ref(command, arg, value).map(FormatOrOption::Option)
        } else {
            EnumValueParser::<NewFormat>::new().parse_ref(command, arg, value).map(FormatOrOption::Format)
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(NewFormat::value_variants().iter().filter_map(NewFormat::to_possible_value)))
    }
}

const CREATE_EXAMPLES: &str = "\
Examples:
  overlayctl network create mynet
  overlayctl network create mynet --subnet 10.1.0.0/16 --gateway 10.1.0.254
  overlayctl network create mynet --subnet 10.1.0.0/16 --subnet fd00:1::/64
  overlayctl network create mynet --opt mtu=1400 --label team=web
  overlayctl network create mynet --multicast
  overlayctl network create mynet --constraint node.labels.zone==a";

fn create(client: &Client, args: &CreateArgs, console: &mut Console<'_>) -> Result<(), Error> {
    if args.ipv6 && !args.subnets.iter().any(|net| net.addr().is_ipv6()) {
        return Err(failure("--ipv6 needs an IPv6 subnet", "add one, such as --subnet fd00:1::/64"));
    }
    let mut options = NetworkOptions {
        internal: args.internal,
        metadata: args.metadata,
        allow_overlap: args.allow_overlap,
        constraints: args.constraints.iter().cloned().collect(),
        ..NetworkOptions::default()
    };
    let mut labels: Labels = args.labels.iter().cloned().collect();
    Multicast::add_labels(&mut labels, args.multicast, args.shared_addresses.iter().cloned());
    for option in args.options() {
        match option {
            NetworkOption::Mtu(bytes) => options.mtu = Some(bytes),
            NetworkOption::Encrypted(true) => encryption::check_is_on(client)?,
            NetworkOption::Encrypted(false) => {}
            NetworkOption::IfnamePrefix(prefix) => {
                labels.insert(IFNAME_PREFIX_OPTION.to_owned(), prefix);
            }
        }
    }
    let request = NetworkCreate {
        name: args.name.clone(),
        subnets: args.subnets.clone(),
        gateways: args.gateways.clone(),
        options,
        labels,
    };
    let find = || {
        let found = client.call(routes::LIST_NETWORKS.request())?.into_iter().find(|it| it.name == args.name);
        let Some(network) = found else { return Ok(None) };
        manifest::check_network(&network.clone().into(), &request)?;
        Ok(Some(network))
    };
    let network =
        create_or_find(args.if_not_exists, || client.call(routes::CREATE_NETWORK.request(&request)), find)?
            .report(&format!("the network {} exists already", args.name), console.progress)?;
    warn_if_reserved(&args.name, console.progress)?;
    if let Some(warning) = warning_of_docker_pool(&args.subnets) {
        writeln!(console.progress, "warning: {warning:#}")?;
    }
    let text = match args.format() {
        NewFormat::Id => format!("{}\n", network.id),
        NewFormat::Json => json(&NetworkBody::from(network))?,
    };
    console.print(&text)
}

pub(super) fn warn_if_reserved(name: &Name, progress: &mut dyn Write) -> Result<(), Error> {
    if RESERVED_NETWORKS.contains(&name.as_str()) {
        let cause = format!("Docker reserves the name {name}, so its containers cannot use this network");
        let hint =
            format!("for them, remove it with `overlayctl network rm {name}`, and choose another name");
        writeln!(progress, "warning: {:#}", Hinted::new(cause, hint))?;
    }
    Ok(())
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl network ls
  overlayctl network ls --filter label=team=web --quiet
  overlayctl network ls --format json";

impl Filtered for Network {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |network| texts([network.id])),
        Key("name", Part, |network| texts([&network.name])),
        Key("subnet", Address, |network| texts(network.subnets.iter().map(|subnet| subnet.net))),
        Key("internal", Word(&["true", "false"]), |network| texts([network.options.internal])),
        Key("label", Label, |network| labels(&network.labels)),
        // Scripts for Swarm select its networks by these.
        Key("driver", Word(DRIVERS), |_| texts(DRIVERS)),
        Key("scope", Word(SCOPES), |_| texts(SCOPES)),
    ];
}

const DRIVERS: &[&str] = &["overlay", "overlayd"];
const SCOPES: &[&str] = &["cluster", "swarm", "global"];

fn select(client: &Client, filters: &Filters<Network>) -> Result<Vec<Network>, Error> {
    Ok(filters.select(client.call(routes::LIST_NETWORKS.request())?))
}

/// `network ls`.
pub(super) fn networks(networks: &[Network], list: ListArgs) -> io::Result<String> {
    let titles = ["NETWORK ID", "NAME", "DRIVER", "SCOPE", "SUBNETS", "OPTIONS"];
    let networks: Vec<_> = networks.iter().cloned().map(NetworkBody::from).collect();
    listing(
        &networks,
        list,
        Columns { titles, optional: &["SCOPE", "DRIVER"] },
        |body| body.network.id.to_string(),
        |NetworkBody { network, .. }, id| {
            let subnets: Vec<_> = network.subnets.iter().map(|subnet| subnet.net.to_string()).collect();
            let driver = "overlay".to_owned();
            let scope = "cluster".to_owned();
            [id, network.name.to_string(), driver, scope, subnets.join(", "), options(network)]
        },
    )
}

/// The options that decide what a network carries.
fn options(network: &Network) -> String {
    let has_multicast = matches!(Multicast::of_labels(&network.labels), Ok(Some(_)));
    let names = [network.options.internal.then_some("internal"), has_multicast.then_some("multicast")];
    Vec::from_iter(names.into_iter().flatten()).join(", ")
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl network inspect mynet
  overlayctl network inspect mynet | jq '.[].subnets'";

impl Inspected for Network {
    type Detail = NetworkDetail;

    const VALUE_NAME: &str = "NETWORK";
    const HELP: &str = "Network: a name, an id, or an id prefix";
    const ROUTE: Route<true, Empty, Json<NetworkDetail>> = routes::INSPECT_NETWORK;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(select(client, filters)?.iter().map(|network| network.id)))
    }

    fn id(detail: &NetworkDetail) -> String {
        detail.network.id.to_string()
    }
}

const RM_EXAMPLES: &str = "\
Examples:
  overlayctl network rm mynet
  overlayctl network rm mynet othernet";
