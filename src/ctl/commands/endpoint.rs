//! `overlayctl endpoint …`

use std::io::Write;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::{
    BackendRow, BackendState, BackendUpdate, EndpointAttach, EndpointRow, ErrorCode, IntentVersion,
    NetworkDetail, ServiceDetail,
};

use super::for_each;
use crate::args::{AttachArgs, DetachArgs, EndpointInspectArgs, EndpointLsArgs, NewFormat};
use crate::client::Client;
use crate::error::Error;
use crate::render;

/// The time between two requests while waiting for a backend.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The time within which all nodes know that a backend is healthy.
const SPREAD_TIME: Duration = Duration::from_secs(1);

pub(super) fn attach(
    client: &Client,
    args: &AttachArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let name = args.name.as_ref().or(args.container.as_ref()).expect("one of them is required");
    let request = EndpointAttach {
        container: args.container.as_ref().map(ToString::to_string),
        ip: args.ip,
        ip6: args.ip6,
        mac: args.mac,
        ifname: args.ifname.clone(),
        aliases: args.aliases.clone(),
        labels: args.labels.iter().cloned().collect(),
        forward: args.forward,
        service: args.service.clone(),
        weight: args.weight,
        publish: args.publish.clone(),
        ..EndpointAttach::new(args.netns.clone().unwrap_or_default(), &*args.network, name.clone())
    };
    let row: EndpointRow = client.post(&["endpoints"], &request)?;
    let text = match args.shown.format {
        NewFormat::Id => format!("{}\n", row.endpoint.id),
        NewFormat::Json => render::json(&row)?,
    };
    out.write_all(text.as_bytes())?;
    match &args.service {
        Some(service) if args.wait_healthy => {
            wait_until_healthy(client, service, &row, args.timeout, progress)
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
    loop {
        let endpoint = row.endpoint.name.to_string();
        let Some(backend) = find_backend(client, service, row)? else {
            let cause =
                "it is not a backend any more, because its container or its service is gone".to_owned();
            return Err(Error::NotHealthy { endpoint, cause });
        };
        // An active backend has an error while one of its ports is closed.
        let error = backend.health.and_then(|health| health.error);
        if backend.state == BackendState::Active && error.is_none() {
            thread::sleep(SPREAD_TIME);
            return Ok(());
        }
        let cause = error.unwrap_or_else(|| "it has not been checked yet".to_owned());
        if start.elapsed() >= timeout {
            let cause = format!("{cause} (after {} s)", timeout.as_secs());
            return Err(Error::NotHealthy { endpoint, cause });
        }
        if cause != reported {
            writeln!(progress, "waiting for {endpoint}: {cause}")?;
            reported = cause;
        }
        thread::sleep(POLL_INTERVAL.min(timeout.saturating_sub(start.elapsed())));
    }
}

/// Returns the endpoint as a backend. There is none if the endpoint or its service is gone.
fn find_backend(client: &Client, service: &str, row: &EndpointRow) -> Result<Option<BackendRow>, Error> {
    match client.get::<ServiceDetail>(&["services", service]) {
        Ok(service) => Ok(service
            .backends
            .into_iter()
            .find(|backend| backend.endpoint_ids().any(|id| id == row.endpoint.id))),
        Err(Error::Api(error)) if error.code == ErrorCode::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn detach(
    client: &Client,
    args: &DetachArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    if args.drain {
        drain(client, &args.endpoints, progress)?;
    }
    let (_, result) = for_each(&args.endpoints, |endpoint| {
        client.delete::<EndpointRow>(&["endpoints", endpoint])?;
        Ok(writeln!(out, "{endpoint}")?)
    });
    result
}

/// Drains those of the endpoints that are backends, and waits for the end of their grace periods.
fn drain(client: &Client, endpoints: &[String], progress: &mut dyn Write) -> Result<(), Error> {
    let rows = endpoints.iter().map(|endpoint| client.get::<EndpointRow>(&["endpoints", endpoint]));
    // If one does not exist, nothing is drained.
    let rows = rows.collect::<Result<Vec<_>, _>>()?;
    let mut draining = Vec::new();
    // Only endpoints on this node can be detached.
    for row in rows.into_iter().filter(|row| row.local.is_some()) {
        let Some(membership) = &row.endpoint.service else { continue };
        let service = membership.service.to_string();
        if find_backend(client, &service, &row)?.is_some() {
            let backend = format!("{service}.{}", row.endpoint.id);
            client.post::<IntentVersion>(&["backends", &backend], &BackendUpdate { drained: true })?;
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

pub(super) fn ls(client: &Client, args: &EndpointLsArgs, out: &mut dyn Write) -> Result<(), Error> {
    let mut rows: Vec<EndpointRow> = match &args.network {
        // A request for the network fails if it does not exist. A filter on all endpoints would just return nothing.
        Some(network) => client.get::<NetworkDetail>(&["networks", network])?.endpoints,
        None => client.get(&["endpoints"])?,
    };
    if args.local {
        rows.retain(|row| row.local.is_some());
    }
    Ok(out.write_all(render::endpoints(&rows, args.list)?.as_bytes())?)
}

pub(super) fn inspect(client: &Client, args: &EndpointInspectArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (rows, result) =
        for_each(&args.endpoints, |endpoint| client.get::<EndpointRow>(&["endpoints", endpoint]));
    out.write_all(render::json(&rows)?.as_bytes())?;
    result
}
