//! `overlayctl apply` and `overlayctl export`

use std::io::Write;

use overlay::api::{Applied, Apply, ApplyResult, ObjectKind, ServiceRow};
use overlay::intent::Intent;
use overlay::manifest;
use overlay::model::Network;
use overlay::yaml::MAX_FILE_BYTES;

use super::{input, network, service};
use crate::args::{ApplyArgs, ExportArgs, StatusFormat};
use crate::client::Client;
use crate::error::Error;
use crate::render;

pub(super) fn apply(
    client: &Client,
    args: &ApplyArgs,
    out: &mut dyn Write,
    progress: &mut dyn Write,
) -> Result<(), Error> {
    let file = input::name(&args.file);
    let content = manifest::decode(&file, &input::read(&args.file, MAX_FILE_BYTES)?)?;
    // Mistakes in the file show without an agent too.
    manifest::read(&file, &content)?;
    let request = Apply { file, content, name: args.name.clone(), prune: args.prune, dry_run: args.dry_run };
    let applied: Applied = client.post(&["apply"], &request)?;
    service::warn(&applied.warnings, progress)?;
    for object in &applied.objects {
        if (object.kind, object.result) == (ObjectKind::Network, ApplyResult::Created) {
            network::warn_if_reserved(&object.name, progress)?;
        }
    }
    let text = match args.format {
        StatusFormat::Text => render::applied(&applied),
        StatusFormat::Json => render::json(&applied)?,
    };
    Ok(out.write_all(text.as_bytes())?)
}

pub(super) fn export(client: &Client, args: &ExportArgs, out: &mut dyn Write) -> Result<(), Error> {
    Ok(out.write_all(manifest::export(&objects(client)?, args.name.as_ref()).as_bytes())?)
}

/// An intent that has only the cluster's networks and services.
pub(super) fn objects(client: &Client) -> Result<Intent, Error> {
    // A network is older than its services, so this order finds the networks of all of them.
    let services: Vec<ServiceRow> = client.get(&["services"])?;
    let networks: Vec<Network> = client.get(&["networks"])?;
    Ok(Intent {
        networks: networks.into_iter().map(|network| (network.id, network)).collect(),
        services: services.into_iter().map(|row| (row.service.id, row.service)).collect(),
        ..Intent::default()
    })
}
