//! `overlayctl apply` and `overlayctl export`

use std::io::Write;

use overlay_api::{Applied, Apply, ApplyResult, ObjectKind};
use overlay_core::services::manifest;
use overlay_core::services::yaml::MAX_FILE_BYTES;

use super::existing::objects;
use super::{input, network, service, warn};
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
    warn(&applied.warnings, progress)?;
    if !args.dry_run && applied.objects.iter().any(|object| object.result == ApplyResult::Changed) {
        service::warn_of_ignored(client, progress)?;
    }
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
