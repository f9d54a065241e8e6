//! `overlayctl endpoint …`

use std::net::{Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use overlay_api::model::{MacAddr, Name, Publish, Weight};

use super::{ListArgs, NewArgs, parse};

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Attach a container or a network namespace on this node to a network
    ///
    /// Creates an interface with the endpoint's addresses in the namespace, and prints the endpoint's id. The namespace
    /// can be that of a container, whichever runtime runs the container.
    #[command(after_help = ATTACH_EXAMPLES)]
    Attach(Box<AttachArgs>),
    /// Detach endpoints on this node
    ///
    /// Removes the interfaces of the endpoints, and prints each endpoint that was detached. If one endpoint cannot be
    /// detached, the command continues with the others.
    #[command(after_help = DETACH_EXAMPLES)]
    Detach(DetachArgs),
    /// List the endpoints on all nodes
    #[command(visible_alias = "list", after_help = LS_EXAMPLES)]
    Ls(EndpointLsArgs),
    /// Show the details of endpoints, as a JSON array
    #[command(after_help = INSPECT_EXAMPLES)]
    Inspect(EndpointInspectArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("place").args(["container", "netns"]).required(true))]
pub(crate) struct AttachArgs {
    /// Docker container: a name or an id; it is attached again whenever it starts
    #[arg(long, value_name = "NAME|ID", value_parser = parse::container)]
    pub(crate) container: Option<Name>,
    /// Network namespace: a name as in "ip netns", a path, or a process id
    #[arg(long, value_name = "NAME|PATH|PID", value_parser = parse::netns)]
    pub(crate) netns: Option<String>,
    /// Network: a name, an id, or an id prefix
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network: String,
    /// Name of the endpoint, unique in the network [default: that of --container]
    #[arg(long, required_unless_present = "container")]
    pub(crate) name: Option<Name>,
    /// IPv4 address [default: a free address]
    #[arg(long)]
    pub(crate) ip: Option<Ipv4Addr>,
    /// IPv6 address [default: a free address]
    #[arg(long)]
    pub(crate) ip6: Option<Ipv6Addr>,
    /// MAC address [default: derived from the IP address]
    #[arg(long)]
    pub(crate) mac: Option<MacAddr>,
    /// Name of the interface in the namespace [default: the first free name of eth0, eth1, …; with --container ovl0, ovl1, …]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) ifname: Option<String>,
    /// Additional name, which other endpoints may have as well; may be repeated
    #[arg(long = "alias", value_name = "NAME")]
    pub(crate) aliases: Vec<Name>,
    /// Label for your own use; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Allow the endpoint to forward packets like a router: it may send from any source address
    #[arg(long)]
    pub(crate) forward: bool,
    /// Make the endpoint a backend of this service
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) service: Option<String>,
    /// Share of the service's new flows, relative to other backends, from 1 to 1000 [default: 1]
    #[arg(long, requires = "service")]
    pub(crate) weight: Option<Weight>,
    /// Port of this host that leads to the endpoint, such as 8080:80 or 53:53/udp; may be repeated
    #[arg(short, long, value_name = "PORT:TARGET", conflicts_with = "service")]
    pub(crate) publish: Vec<Publish>,
    /// Wait until the endpoint is healthy and gets the service's clients
    #[arg(long, requires = "service")]
    pub(crate) wait_healthy: bool,
    /// Maximum time to wait; after that, the command exits with 1, and the endpoint stays attached
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = parse::seconds, requires = "wait_healthy")]
    pub(crate) timeout: Duration,
    #[command(flatten)]
    pub(crate) shown: NewArgs,
}

const ATTACH_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint attach --netns blue --network mynet --name web
  overlayctl endpoint attach --netns blue --network mynet --name web --ip 10.1.0.10
  overlayctl endpoint attach --netns blue --network mynet --name web1 --service web --wait-healthy

  For a Docker container that stays on its own networks:
  overlayctl endpoint attach --container web --network mynet";

#[derive(Debug, Args)]
pub(crate) struct DetachArgs {
    /// Endpoint: a name, NETWORK/NAME, an id, or an id prefix
    #[arg(required = true, value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) endpoints: Vec<String>,
    /// First send no new clients to the endpoints, and wait for the grace period of their services
    #[arg(long)]
    pub(crate) drain: bool,
}

const DETACH_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint detach web
  overlayctl endpoint detach web1 --drain
  overlayctl endpoint detach mynet/web mynet/db";

#[derive(Debug, Args)]
pub(crate) struct EndpointLsArgs {
    /// List only endpoints in this network
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    pub(crate) network: Option<String>,
    /// List only endpoints on this node
    #[arg(long)]
    pub(crate) local: bool,
    #[command(flatten)]
    pub(crate) list: ListArgs,
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint ls
  overlayctl endpoint ls --network mynet --local
  overlayctl endpoint detach $(overlayctl endpoint ls --local -q)";

#[derive(Debug, Args)]
pub(crate) struct EndpointInspectArgs {
    /// Endpoint: a name, NETWORK/NAME, an id, or an id prefix
    #[arg(required = true, value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    pub(crate) endpoints: Vec<String>,
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint inspect web
  overlayctl endpoint inspect mynet/web | jq -r '.[].ip4'";
