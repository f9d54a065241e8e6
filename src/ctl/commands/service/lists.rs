//! `overlayctl service ls`, `ps` and `inspect`

use std::io::{self, Write};
use std::iter;
use std::net::IpAddr;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use overlay_api::http::{Empty, Json, Route};
use overlay_api::model::{EndpointMode, Name, Publish, PublishMode, Seconds};
use overlay_api::{BackendRow, BackendState, EgressAddress, ListedService, ServiceDetail, routes};

use crate::client::Client;
use crate::error::Error;
use crate::list::Comparison::{Address, Label, Part, Start, Whole, Word};
use crate::list::{Filtered, Filters, Inspected, Key, LsArgs, labels, texts};
use crate::output::{Columns, Console, ListArgs, listing};

pub(super) const LS_EXAMPLES: &str = "\
Examples:
  overlayctl service ls
  overlayctl service ls --filter network=mynet --filter port=8080
  overlayctl service ls --format json";

/// A service as filters see it.
#[derive(Debug)]
pub(crate) struct ServiceInNetworks {
    listed: ListedService,
    network_names: Vec<Name>,
}

impl Filtered for ServiceInNetworks {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |it| texts([it.listed.row.service.id])),
        Key("name", Part, |it| texts([&it.listed.row.service.name])),
        Key("network", Whole, |service| {
            let ids = service.listed.row.service.networks.iter().flat_map(|id| [id.to_string(), id.short()]);
            ids.chain(texts(&service.network_names)).collect()
        }),
        Key("mode", Word(EndpointMode::VALUES), |it| texts([it.listed.row.service.options.endpoint_mode])),
        Key("port", Whole, |service| {
            let ranges = service.listed.row.service.publish.iter().map(Publish::published);
            texts(ranges.flat_map(|range| range.first()..=range.last()))
        }),
        Key("label", Label, |it| labels(&it.listed.row.service.labels)),
    ];
}

fn select(client: &Client, filters: &Filters<ServiceInNetworks>) -> Result<Vec<ListedService>, Error> {
    let rows = client.call(routes::LIST_SERVICES.request().in_full())?;
    // The list has only the ids of the networks.
    let networks =
        filters.have("network").then(|| client.call(routes::LIST_NETWORKS.request())).transpose()?;
    let services = rows.into_iter().map(|listed| {
        let own = networks.iter().flatten().filter(|it| listed.row.service.networks.contains(&it.id));
        ServiceInNetworks { network_names: own.map(|network| network.name.clone()).collect(), listed }
    });
    Ok(filters.select(services).into_iter().map(|service| service.listed).collect())
}

pub(super) fn ls(
    client: &Client,
    args: &LsArgs<ServiceInNetworks>,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    args.show(client, &mut Console { out, progress }, || {
        Ok(services(&select(client, &args.filters)?, args.list)?)
    })
}

/// `service ls`. The column of the egress addresses is there only if a service has one.
pub(in crate::commands) fn services(services: &[ListedService], list: ListArgs) -> io::Result<String> {
    let id = |it: &ListedService| it.row.service.id.to_string();
    if services.iter().all(|it| it.egress.is_none()) {
        return listing(services, list, ["ID", "NAME", "MODE", "BACKENDS", "PORTS"], id, service_cells);
    }
    listing(services, list, ["ID", "NAME", "MODE", "BACKENDS", "PORTS", "EGRESS"], id, |service, id| {
        let [id, name, mode, backends, ports] = service_cells(service, id);
        [
            id,
            name,
            mode,
            backends,
            ports,
            service.egress.as_ref().map(EgressAddress::to_string).unwrap_or_default(),
        ]
    })
}

fn service_cells(ListedService { row, backends_wanted, .. }: &ListedService, id: String) -> [String; 5] {
    let ports: Vec<String> = row.service.publish.iter().map(ports).collect();
    [
        id,
        row.service.name.to_string(),
        row.service.options.endpoint_mode.to_string(),
        format!("{}/{}", row.backends_active, row.backends.max(backends_wanted.unwrap_or_default())),
        ports.join(", "),
    ]
}

/// A published port in Docker's format. In host mode, `host` takes the place of `*`, as the port is not open on every
/// node.
fn ports(publish: &Publish) -> String {
    let scope = match (publish.address(), publish.mode()) {
        (Some(IpAddr::V4(address)), _) => address.to_string(),
        (Some(IpAddr::V6(address)), _) => format!("[{address}]"),
        (None, PublishMode::Ingress) => "*".to_owned(),
        (None, PublishMode::Host) => "host".to_owned(),
    };
    format!("{scope}:{}->{}/{}", publish.published(), publish.targets(), publish.protocol())
}

#[derive(Debug, Args)]
pub(crate) struct PsArgs {
    /// Service: a name, an id, or an id prefix
    #[arg(value_name = "SERVICE", value_parser = NonEmptyStringValueParser::new())]
    service: String,
    #[command(flatten)]
    shown: LsArgs<BackendRow>,
}

pub(super) const PS_EXAMPLES: &str = "\
Examples:
  overlayctl service ps web
  overlayctl service ps web --filter state!=active --watch
  overlayctl service ps web --format json";

impl Filtered for BackendRow {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |row| texts(row.endpoint_ids())),
        Key("name", Part, |row| texts([&row.name])),
        Key("node", Whole, |row| texts([row.hostname.clone(), row.node.to_string(), row.node.short()])),
        Key("network", Whole, networks),
        Key("address", Address, addresses),
        Key("state", Word(STATES), |row| texts([state(row).replace(' ', "-")])),
    ];
}

const STATES: &[&str] = &[
    "active",
    "starting",
    "unhealthy",
    "standby",
    "draining",
    "drained",
    "node-draining",
    "node-drained",
    "ignored",
];

pub(super) fn ps(client: &Client, args: &PsArgs, console: &mut Console<'_>) -> Result<(), Error> {
    args.shown.show(client, console, || {
        let service = client.call(routes::INSPECT_SERVICE.request(&args.service))?;
        Ok(backends(&args.shown.filters.select(service.backends), args.shown.list)?)
    })
}

/// `service ps`.
pub(in crate::commands) fn backends(backends: &[BackendRow], list: ListArgs) -> io::Result<String> {
    let titles = ["ENDPOINT ID", "NAME", "NODE", "NETWORK", "ADDRESSES", "WEIGHT", "STATE", "ERROR"];
    listing(
        backends,
        list,
        Columns { titles, optional: &["WEIGHT", "ENDPOINT ID", "NETWORK"] },
        |row| row.id.to_string(),
        |row, id| {
            [
                id,
                row.name.to_string(),
                row.hostname.clone(),
                networks(row).join(", "),
                addresses(row).join(", "),
                row.weight.to_string(),
                state_and_age(row),
                row.ignored
                    .clone()
                    .or_else(|| row.standby.clone())
                    .or_else(|| row.health.as_ref()?.error.clone())
                    .unwrap_or_default(),
            ]
        },
    )
}

fn networks(row: &BackendRow) -> Vec<String> {
    texts(iter::once(&row.network_name).chain(row.other_endpoints.iter().map(|other| &other.network_name)))
}

fn addresses(row: &BackendRow) -> Vec<String> {
    texts(row.addresses.iter().chain(row.other_endpoints.iter().flat_map(|other| &other.addresses)))
}

const fn state(row: &BackendRow) -> &'static str {
    match row.state {
        _ if row.standby.is_some() => "Standby",
        _ if row.ignored.is_some() => "Ignored",
        BackendState::Active => "Active",
        BackendState::Starting => "Starting",
        BackendState::Unhealthy => "Unhealthy",
        BackendState::Draining => "Draining",
        BackendState::Drained => "Drained",
        BackendState::NodeDraining => "Node draining",
        BackendState::NodeDrained => "Node drained",
    }
}

/// The state, and how long the backend has been in it, if that is known.
fn state_and_age(row: &BackendRow) -> String {
    let state = state(row);
    match (row.health.as_ref().filter(|_| row.standby.is_none()), row.state) {
        (Some(health), BackendState::Active | BackendState::Starting | BackendState::Unhealthy) => {
            let seconds = Seconds(u32::try_from(health.seconds).unwrap_or(u32::MAX));
            format!("{state} for {seconds}")
        }
        _ => state.to_owned(),
    }
}

pub(super) const INSPECT_EXAMPLES: &str = "\
Examples:
  overlayctl service inspect web
  overlayctl service inspect web | jq '.[].vips'
  overlayctl service inspect --filter label=team=web";

impl Inspected for ServiceInNetworks {
    type Detail = ServiceDetail;

    const VALUE_NAME: &str = "SERVICE";
    const HELP: &str = "Service: a name, an id, or an id prefix";
    const ROUTE: Route<true, Empty, Json<ServiceDetail>> = routes::INSPECT_SERVICE;

    fn ids(client: &Client, filters: &Filters<Self>) -> Result<Vec<String>, Error> {
        Ok(texts(select(client, filters)?.iter().map(|it| it.row.service.id)))
    }

    fn id(detail: &ServiceDetail) -> String {
        detail.service.id.to_string()
    }
}
