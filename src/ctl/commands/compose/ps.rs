//! `compose ps`.

use std::io;

use clap::Args;
use overlay_api::{BackendState, ServiceDetail, routes};
use overlay_deploy::compose::{ComposeContainer, Failover, RequiredServices};
use serde::Serialize;

use super::Invocation;
use super::hosts::{Host, Logins, containers};
use super::outdated::is_outdated;
use crate::error::Error;
use crate::list::Comparison::{Part, Start, Whole};
use crate::list::{Filtered, Key, LsArgs, texts, unless_gone};
use crate::output::{Columns, Console, listing};

#[derive(Debug, Args)]
pub(super) struct PsArgs {
    /// Services of the Compose file [default: all]
    #[arg(value_name = "NAME")]
    services: Vec<String>,
    /// Has no effect, since stopped containers are always listed
    #[arg(short, long, hide = true)]
    all: bool,
    #[command(flatten)]
    ls: LsArgs<ContainerRow>,
}

#[derive(Debug, Serialize)]
struct ContainerRow {
    id: String,
    name: String,
    service: String,
    node: String,
    image: String,
    /// Docker's word.
    state: String,
    exit_code: Option<i32>,
    /// The result of the container's own check.
    health: Option<String>,
    /// Whether it gets the clients of a service of the cluster.
    backend: Option<BackendState>,
    /// Whether a newer release was deployed while its host was away.
    outdated: bool,
    /// Whether it is a spare.
    spare: bool,
    /// The nodes whose containers it stands in for.
    stands_in_for: Vec<String>,
    /// Whether its service and those that it needs would go on if its host failed. Nothing for a container that does not run.
    survives_host: Option<bool>,
    ports: Vec<String>,
}

impl Filtered for ContainerRow {
    const KEYS: &[Key<Self>] = &[
        Key("id", Start, |row| texts([&row.id])),
        Key("name", Part, |row| texts([&row.name])),
        Key("service", Whole, |row| texts([&row.service])),
        Key("node", Whole, |row| texts([&row.node])),
        Key("status", Whole, |row| texts([&row.state])),
        Key("health", Whole, |row| texts(&row.health)),
    ];
}

pub(super) fn run(invocation: Invocation<'_>, args: &PsArgs) -> Result<(), Error> {
    let Invocation { client, source, out, progress } = invocation;
    let project = &source.project_name()?;
    let logins = std::cell::RefCell::new(Logins::new(client)?);
    args.ls.show(client, &mut Console { out, progress }, || {
        let mut logins = logins.borrow_mut();
        logins.refresh()?;
        let hosts = logins.find(project)?;
        logins.warn_if_unknown(project, &hosts, &mut io::stderr())?;
        let placed = containers(&logins, &hosts, &args.services, &mut io::stderr())?;
        let needs = RequiredServices::read(project, &hosts);
        let mut rows = Vec::new();
        for same in placed
            .chunk_by(|(_, one), (_, other)| one.label("overlay.service") == other.label("overlay.service"))
        {
            let name = Some(same[0].1.label("overlay.service")).filter(|name| !name.is_empty());
            let service = match name {
                Some(name) => unless_gone(client.call(routes::INSPECT_SERVICE.request(name)))?,
                None => None,
            };
            for (host, container) in same {
                let outdated = is_outdated(host, &hosts, project, container)?;
                let failover = Failover::of(project, &hosts, &needs, container);
                rows.push(row(host, container, service.as_ref(), outdated, failover)?);
            }
        }
        let titles = ["ID", "NAME", "SERVICE", "NODE", "IMAGE", "STATE", "SURVIVES HOST", "PORTS"];
        let columns = Columns { titles, optional: &["ID", "SERVICE", "IMAGE", "SURVIVES HOST"] };
        Ok(listing(&args.ls.filters.select(rows), args.ls.list, columns, |row| row.id.clone(), cells)?)
    })
}

fn row(
    host: &Host,
    container: &ComposeContainer,
    service: Option<&ServiceDetail>,
    outdated: bool,
    Failover { stands_in_for, survives_host }: Failover,
) -> Result<ContainerRow, Error> {
    let endpoints = if service.is_some() { host.endpoints(&container.id)? } else { Vec::new() };
    let backend =
        service.and_then(|it| it.backends.iter().find(|row| endpoints.iter().any(|it| it.id == row.id)));
    let mut published = Vec::from_iter(container.published());
    // An operator may have added or removed ports.
    if let Some(ServiceDetail { service, .. }) = service.filter(|_| backend.is_some()) {
        let service = overlay_core::cluster::model::Service::from(service.clone());
        published.retain(|port| service.publish.contains(port) && service.leaves_to_labels(port));
        published.extend(service.publish.iter().filter(|port| !service.leaves_to_labels(port)));
    }
    let everywhere = published
        .iter()
        .map(|port| format!("*:{}->{}/{}", port.published(), port.targets(), port.protocol()));
    let own = container.host_ports().map(|(address, port, target)| {
        format!(
            "{}:{}->{target}",
            if address.is_empty() { &host.name } else { address },
            if port.is_empty() { "any" } else { port }
        )
    });
    Ok(ContainerRow {
        id: container.id.clone(),
        name: container.name().to_owned(),
        service: container.service().to_owned(),
        node: host.name.clone(),
        image: container.image_name().to_owned(),
        state: container.status().to_owned(),
        exit_code: (container.status() == "exited").then(|| container.exit_code()),
        health: container.health().filter(|_| container.runs()).map(str::to_owned),
        backend: backend.map(|row| row.state),
        outdated,
        spare: container.is_spare(),
        stands_in_for,
        survives_host,
        ports: everywhere.chain(own).collect(),
    })
}

fn cells(row: &ContainerRow, id: String) -> [String; 8] {
    let clients = row.backend.filter(|state| *state != BackendState::Active).map(|state| match state {
        BackendState::Starting => "starting",
        BackendState::Unhealthy => "unhealthy",
        _ => "drained",
    });
    let detail =
        row.exit_code.map(|code| code.to_string()).or(clients.map(str::to_owned)).or(row.health.clone());
    let spare = match &row.stands_in_for[..] {
        [] => row.spare.then(|| "spare".to_owned()),
        nodes => Some(format!("stands in for {}", nodes.join(", "))),
    };
    let details =
        Vec::from_iter(detail.into_iter().chain(row.outdated.then(|| "outdated".to_owned())).chain(spare));
    let state = if details.is_empty() {
        row.state.clone()
    } else {
        format!("{} ({})", row.state, details.join(", "))
    };
    [
        id,
        row.name.clone(),
        row.service.clone(),
        row.node.clone(),
        row.image.clone(),
        state,
        row.survives_host.map_or("", |survives| if survives { "yes" } else { "no" }).to_owned(),
        row.ports.join(", "),
    ]
}
