//! `overlayctl endpoint …`

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::thread;
use std::time::{Duration, Instant};

use clap::builder::NonEmptyStringValueParser;
use clap::{ArgGroup, Args, Subcommand};
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::{MacAddr, Name, Publish, WILDCARDS_LABEL, Weight};
use overlay_api::{BackendRow, BackendState, BackendUpdate, EndpointAttach, EndpointRow, routes};

use super::remove_each;
use crate::client::Client;
use crate::error::{Error, failure};
use crate::list::Comparison::{Address, Label, Part, Start, Whole, Word};
use crate::list::{Filtered, Filters, InspectArgs, Inspected, Key, LsArgs, labels, texts, unless_gone};
use crate::output::{Columns, Console, ListArgs, ListFormat, NewFormat, json, listing};
use crate::parse;

/// The time between two requests while waiting for a backend.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time within which all nodes know that a backend is healthy.
const SPREAD_TIME: Duration = Duration::from_secs(1);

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
    Inspect(InspectArgs<EndpointRow>),
}

pub(crate) fn run(client: &Client, args: &EndpointCommand, console: &mut Console<'_>) -> Result<(), Error> {
    match args {
        EndpointCommand::Attach(args) => attach(client, args, console),
        EndpointCommand::Detach(args) => detach(client, args, console),
        EndpointCommand::Ls(args) => args.shown.show(client, console, || ls(client, args)),
        EndpointCommand::Inspect(args) => args.show(client, console),
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("place").args(["container", "netns"]).required(true))]
pub(crate) struct AttachArgs {
    /// Docker container: a name or an id; it is attached again whenever it starts
    #[arg(long, value_name = "NAME|ID", value_parser = parse::container)]
    container: Option<Name>,
    /// Network namespace: a name as in "ip netns", a path, or a process id
    #[arg(long, value_name = "NAME|PATH|PID", value_parser = parse::netns)]
    netns: Option<String>,
    /// Network: a name, an id, or an id prefix
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    network: String,
    /// Name of the endpoint, unique in the network [default: that of --container]
    #[arg(long, required_unless_present = "container")]
    name: Option<Name>,
    /// IPv4 address [default: a free address]
    #[arg(long)]
    ip: Option<Ipv4Addr>,
    /// IPv6 address [default: a free address]
    #[arg(long)]
    ip6: Option<Ipv6Addr>,
    /// MAC address [default: derived from the IP address]
    #[arg(long)]
    mac: Option<MacAddr>,
    /// Name of the interface in the namespace [default: the first free name of eth0, eth1, …; with --container ovl0, ovl1, …]
    #[arg(long, value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    ifname: Option<String>,
    /// Additional name, which other endpoints may have as well, or a wildcard such as '*.app.test'; may be repeated
    #[arg(long = "alias", value_name = "NAME", value_parser = parse::alias)]
    aliases: Vec<String>,
    /// Label for your own use; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse::label)]
    labels: Vec<(String, String)>,
    /// Allow the endpoint to forward packets like a router: it may send from any source address
    #[arg(long)]
    forward: bool,
    /// Make the endpoint a backend of this service
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    service: Option<String>,
    /// Share of the service's new flows, relative to other backends, from 1 to 1000 [default: 1]
    #[arg(long, requires = "service")]
    weight: Option<Weight>,
    /// Port of this host that leads to the endpoint, such as 8080:80 or 53:53/udp; may be repeated
    #[arg(short, long, value_name = "PORT:TARGET", conflicts_with = "service")]
    publish: Vec<Publish>,
    /// Wait until the endpoint is healthy and gets the service's clients
    #[arg(long, requires = "service")]
    wait_healthy: bool,
    /// Maximum time to wait; after that, the command exits with 1, and the endpoint stays attached
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = parse::seconds, requires = "wait_healthy")]
    timeout: Duration,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: NewFormat,
}

const ATTACH_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint attach --netns blue --network mynet --name web
  overlayctl endpoint attach --netns blue --network mynet --name web --ip 10.1.0.10
  overlayctl endpoint attach --netns blue --network mynet --name web1 --service web --wait-healthy

  For a Docker container that stays on its own networks:
  overlayctl endpoint attach --container web --network mynet";

fn attach(client: &Client, args: &AttachArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let name = args.name.as_ref().or(args.container.as_ref()).expect("one of them is required");
    let wildcards =
        Vec::from_iter(args.aliases.iter().map(String::as_str).filter(|it| it.starts_with('*'))).join(",");
    let wildcards = (!wildcards.is_empty()).then(|| (WILDCARDS_LABEL.to_owned(), wildcards));
    let request = EndpointAttach {
        container: args.container.as_ref().map(ToString::to_string),
        ip: args.ip,
        ip6: args.ip6,
        mac: args.mac,
        ifname: args.ifname.clone(),
        aliases: args.aliases.iter().filter_map(|alias| alias.parse().ok()).collect(),
        labels: args.labels.iter().cloned().chain(wildcards).collect(),
        forward: args.forward,
        service: args.service.clone(),
        weight: args.weight,
        publish: args.publish.clone(),
        ..EndpointAttach::new(args.netns.clone().unwrap_or_default(), &*args.network, name.clone())
    };
    let row = client.call(routes::ATTACH_ENDPOINT.request(&request))?;
    let text = match args.format {
        NewFormat::Id => format!("{}\n", row.endpoint.id),
        NewFormat::Json => json(&row)?,
    };
    console.print(&text)?;
    match &args.service {
        Some(service) if args.wait_healthy => {
            wait_until_healthy(client, service, &row, args.timeout, console.progress)
        }
        _ => Ok(()),
    }
}

/// Waits until the backend gets clients from all nodes, and prints why it does not whenever that changes.
fn wait_until_healthy(
    client: &Client,
    service: &str,
    row: &EndpointRow,
    timeout: Duration,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let (start, mut reported) = (Instant::now(), String::new());
    let endpoint = &row.endpoint.name;
    let hint = "the service's option --health says what is checked; `overlayctl service ps` shows the state of its backends";
    let not_healthy = |cause: &str| Err(failure(format!("{endpoint} is not healthy: {cause}"), hint));
    loop {
        let Some(backend) = find_backend(client, service, row)? else {
            return not_healthy("it is not a backend any more, because its container or its service is gone");
        };
        // An active backend has an error while one of its ports is closed.
        let error = backend.health.and_then(|health| health.error);
        if backend.state == BackendState::Active && error.is_none() {
            thread::sleep(SPREAD_TIME);
            return Ok(());
        }
        let cause = why_no_clients(backend.state, error);
        if start.elapsed() >= timeout {
            return not_healthy(&format!("{cause} (after {} s)", timeout.as_secs()));
        }
        if cause != reported {
            writeln!(progress, "waiting for {endpoint}: {cause}")?;
            reported = cause;
        }
        thread::sleep(POLL_INTERVAL.min(timeout.saturating_sub(start.elapsed())));
    }
}

/// Says why a backend gets no clients. A drain comes before the last check's error, because no check ends it.
fn why_no_clients(state: BackendState, error: Option<String>) -> String {
    match state {
        BackendState::Draining | BackendState::Drained => "it is drained".to_owned(),
        BackendState::NodeDraining | BackendState::NodeDrained => "its node is drained".to_owned(),
        BackendState::Active | BackendState::Starting | BackendState::Unhealthy => {
            error.unwrap_or_else(|| "it has not been checked yet".to_owned())
        }
    }
}

/// Returns the endpoint as a backend. There is none if the endpoint or its service is gone.
fn find_backend(client: &Client, service: &str, row: &EndpointRow) -> Result<Option<BackendRow>, Error> {
    let service = unless_gone(client.call(routes::INSPECT_SERVICE.request(service)))?;
    let mut backends = service.into_iter().flat_map(|service| service.backends);
    Ok(backends.find(|backend| backend.endpoint_ids().any(|id| id == row.endpoint.id)))
}

#[derive(Debug, Args)]
pub(crate) struct DetachArgs {
    /// Endpoint: a name, NETWORK/NAME, an id, or an id prefix
    #[arg(required = true, value_name = "ENDPOINT", value_parser = NonEmptyStringValueParser::new())]
    endpoints: Vec<String>,
    /// First send no new clients to the endpoints, and wait for the grace period of their services
    #[arg(long)]
    drain: bool,
}

const DETACH_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint detach web
  overlayctl endpoint detach web1 --drain
  overlayctl endpoint detach mynet/web mynet/db";

fn detach(client: &Client, args: &DetachArgs, console: &mut Console<'_>) -> Result<(), Error> {
    if args.drain {
        drain(client, &args.endpoints, console.progress)?;
    }
    remove_each(client, routes::DETACH_ENDPOINT, &args.endpoints, console.out)
}

/// Drains those of the endpoints that are backends, and waits for the end of their grace periods.
fn drain(client: &Client, endpoints: &[String], progress: &mut dyn Write) -> Result<(), Error> {
    let rows = endpoints.iter().map(|endpoint| client.call(routes::INSPECT_ENDPOINT.request(endpoint)));
    // If one does not exist, nothing is drained.
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    let mut draining = Vec::new();
    // Only endpoints on this node can be detached.
    for row in rows.into_iter().filter(|row| row.local.is_some()) {
        let Some(membership) = &row.endpoint.service else { continue };
        let service = membership.service.to_string();
        if find_backend(client, &service, &row)?.is_some() {
            let backend = format!("{service}.{}", row.endpoint.id);
            client.call(routes::UPDATE_BACKEND.request(&backend, &BackendUpdate { drained: true }))?;
            draining.push((service, row));
        }
    }
    // All grace periods run at the same time.
    for (service, row) in draining {
        writeln!(progress, "waiting for the clients of {}", row.endpoint.name)?;
        let is_draining = |backend: BackendRow| {
            matches!(backend.state, BackendState::Draining | BackendState::NodeDraining)
        };
        while find_backend(client, &service, &row)?.is_some_and(is_draining) {
            thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

#[derive(Debug, Args)]
pub(crate) struct EndpointLsArgs {
    /// List only endpoints in this network
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    network: Option<String>,
    /// List only endpoints on this node
    #[arg(long)]
    local: bool,
    #[command(flatten)]
    shown: LsArgs<EndpointRow>,
}

const LS_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint ls
  overlayctl endpoint ls --network mynet --local
  overlayctl endpoint ls --filter node=web-2 --filter status!=attached
  overlayctl endpoint detach $(overlayctl endpoint ls --local -q)";

impl Filtered for EndpointRow {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |row| texts([row.endpoint.id])),
        Key("name", Part, |row| texts([&row.endpoint.name])),
        Key("network", Whole, |row| {
            texts([
                row.network_name.to_string(),
                row.endpoint.network.to_string(),
                row.endpoint.network.short(),
            ])
        }),
        Key("node", Whole, |row| texts([row.hostname.clone(), row.node.to_string(), row.node.short()])),
        Key("service", Whole, |row| texts(row.endpoint.service.iter().map(|membership| &membership.service))),
        Key("status", Word(&["attached", "reserved", "missing", "ignored"]), |row| texts([status(row)])),
        Key("address", Address, |row| texts(row.endpoint.addresses())),
        Key("label", Label, |row| {
            let of_container = row.endpoint.container_info.iter().map(|container| &container.labels);
            of_container.chain([&row.endpoint.labels]).flat_map(labels).collect()
        }),
    ];
}

fn ls(client: &Client, args: &EndpointLsArgs) -> Result<String, Error> {
    let mut rows: Vec<EndpointRow> = match &args.network {
        // A request for the network fails if it does not exist. A filter on all endpoints would just return nothing.
        Some(network) => client.call(routes::INSPECT_NETWORK.request(network))?.endpoints,
        None => client.call(routes::LIST_ENDPOINTS.request())?,
    };
    if args.local {
        rows.retain(|row| row.local.is_some());
    }
    Ok(endpoints(&args.shown.filters.select(rows), args.shown.list)?)
}

/// `endpoint ls`.
pub(super) fn endpoints(rows: &[EndpointRow], list: ListArgs) -> io::Result<String> {
    let titles =
        ["ENDPOINT ID", "NAME", "NETWORK", "NODE", "STATUS", "MAC ADDRESS", "ADDRESSES", "FROM HOST"];
    let mut text = listing(
        rows,
        list,
        Columns { titles, optional: &["MAC ADDRESS", "FROM HOST", "ENDPOINT ID"] },
        |row| row.endpoint.id.to_string(),
        |row, id| {
            let addresses: Vec<_> = row.endpoint.addresses().map(|address| address.to_string()).collect();
            let from_host = row.local.as_ref().and_then(|local| local.host_addresses.first());
            [
                id,
                row.endpoint.name.to_string(),
                row.network_name.to_string(),
                row.hostname.clone(),
                status(row).to_owned(),
                row.endpoint.mac.to_string(),
                addresses.join(", "),
                from_host.map(ToString::to_string).unwrap_or_default(),
            ]
        },
    )?;
    if !list.quiet && matches!(list.format, ListFormat::Table) {
        let causes: BTreeSet<&String> = rows.iter().filter_map(|row| row.ignored.as_ref()).collect();
        text.extend(
            causes.iter().map(|cause| format!("Ignored: {}\n", cause.replace(char::is_control, " "))),
        );
    }
    Ok(text)
}

fn status(row: &EndpointRow) -> &'static str {
    match row {
        row if row.is_reserved() => "Reserved",
        row if row.is_missing() => "Missing",
        row if row.ignored.is_some() => "Ignored",
        _ => "Attached",
    }
}

const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl endpoint inspect web
  overlayctl endpoint inspect mynet/web | jq -r '.[].ip4'";

impl Inspected for EndpointRow {
    type Detail = Self;

    const VALUE_NAME: &str = "ENDPOINT";
    const HELP: &str = "Endpoint: a name, NETWORK/NAME, an id, or an id prefix";
    const ROUTE: Route<true, Empty, Json<Self>> = routes::INSPECT_ENDPOINT;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(
            filters.select(client.call(routes::LIST_ENDPOINTS.request())?).iter().map(|row| row.endpoint.id),
        ))
    }

    fn id(row: &Self) -> String {
        row.endpoint.id.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drained_backend_is_not_called_unchecked() {
        let refused = || Some("connection refused".to_owned());
        assert_eq!(why_no_clients(BackendState::Drained, None), "it is drained");
        assert_eq!(why_no_clients(BackendState::NodeDraining, refused()), "its node is drained");
        assert_eq!(why_no_clients(BackendState::Unhealthy, refused()), "connection refused");
        assert_eq!(why_no_clients(BackendState::Starting, None), "it has not been checked yet");
    }
}
