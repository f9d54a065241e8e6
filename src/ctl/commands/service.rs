//! `overlayctl service …`

use std::io::Write;

use overlay_api::former::ServiceBody;
use overlay_api::model::{Service, ServiceOptions};
use overlay_api::{
    BackendUpdate, IntentVersion, ServiceChanged, ServiceCreate, ServiceDetail, ServiceRow, ServiceUpdate,
    Status,
};
use overlay_core::services::manifest;

use super::existing::{create_or_find, objects};
use super::{confirm, for_each, warn};
use crate::args::{
    DrainArgs, ListArgs, NewFormat, PsArgs, ServiceCreateArgs, ServiceUpdateArgs, ServicesArgs,
};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn create(
    client: &Client,
    args: &ServiceCreateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let request = ServiceCreate {
        name: args.name(),
        networks: args.networks.clone(),
        publish: args.publish.clone(),
        options: ServiceOptions {
            constraints: args.constraints.iter().cloned().collect(),
            ..ServiceOptions::default().with(args.options.change())
        },
        labels: args.labels.iter().cloned().collect(),
    };
    let find = || {
        let intent = objects(client)?;
        let Some(service) = intent.service_named(&request.name) else { return Ok(None) };
        manifest::check_service(&intent, service, &request)?;
        Ok(Some(ServiceChanged { service: service.clone(), warnings: Vec::new() }))
    };
    let ServiceChanged { service, warnings } =
        create_or_find(args.if_not_exists, || client.post(&["services"], &request), find)?
            .report(&format!("the service {} exists already", request.name), progress)?;
    warn(&warnings, progress)?;
    let text = match args.shown.format {
        NewFormat::Id => format!("{}\n", service.id),
        NewFormat::Json => render::json(&ServiceBody::from(service))?,
    };
    Ok(out.write_all(text.as_bytes())?)
}

pub(super) fn ls(client: &Client, list: ListArgs, out: &mut dyn Write) -> Result<(), Error> {
    let services: Vec<ServiceRow> = client.get(&["services"])?;
    Ok(out.write_all(render::services(&services, list)?.as_bytes())?)
}

pub(super) fn ps(client: &Client, args: &PsArgs, out: &mut dyn Write) -> Result<(), Error> {
    let service: ServiceDetail = client.get(&["services", &args.service])?;
    Ok(out.write_all(render::backends(&service.backends, args.list)?.as_bytes())?)
}

pub(super) fn inspect(client: &Client, args: &ServicesArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (services, result) =
        for_each(&args.services, |service| client.get::<ServiceDetail>(&["services", service]));
    out.write_all(render::json(&services)?.as_bytes())?;
    result
}

pub(super) fn update(
    client: &Client,
    args: &ServiceUpdateArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let request = ServiceUpdate {
        networks_add: args.network_add.clone(),
        networks_rm: args.network_rm.clone(),
        publish_add: args.publish_add.clone(),
        publish_rm: args.publish_rm.clone(),
        options: args.options.change(),
        constraints_add: args.constraints_add.clone(),
        constraints_rm: args.constraints_rm.clone(),
        labels_add: args.labels_add.iter().cloned().collect(),
        labels_rm: args.labels_rm.clone(),
    };
    let changed: ServiceChanged = client.post(&["services", &args.service], &request)?;
    warn(&changed.warnings, progress)?;
    if !request.constraints_add.is_empty() {
        warn_of_ignored(client, progress)?;
    }
    Ok(writeln!(out, "{}", args.service)?)
}

pub(super) fn rm(client: &Client, args: &ServicesArgs, out: &mut dyn Write) -> Result<(), Error> {
    let (_, result) = for_each(&args.services, |service| {
        client.delete::<Service>(&["services", service])?;
        Ok(writeln!(out, "{service}")?)
    });
    result
}

pub(super) fn drain(
    client: &Client,
    args: &DrainArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let request = BackendUpdate { drained: !args.undo };
    let changed: IntentVersion = client.post(&["backends", &args.backend], &request)?;
    confirm::wait(client, changed, args.wait, progress)?;
    Ok(writeln!(out, "{}", args.backend)?)
}

/// After a change of constraints or of nodes' labels: warns of the endpoints that the nodes ignore now.
pub(super) fn warn_of_ignored(client: &Client, progress: &mut dyn Write) -> Result<(), Error> {
    // The change has been made, whatever happens here.
    let findings = client.get::<Status>(&["status"]).map(|status| status.findings).unwrap_or_default();
    let unmet = findings.iter().filter(|finding| finding.kind == "constraint_unmet");
    warn(&Vec::from_iter(unmet.map(|finding| format!("{}; {}", finding.summary, finding.affected))), progress)
}
