//! `overlayctl apply` and `overlayctl export`

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use overlay_api::model::Name;
use overlay_api::{AppliedManifest, Apply, ApplyResult, Difference, ObjectKind, routes};
use overlay_core::services::manifest;
use overlay_core::services::yaml::MAX_FILE_BYTES;

use super::existing::objects;
use super::wait::{WaitArgs, wait_for_latest};
use super::{address, network, policy, warn_of_ignored};
use crate::client::Client;
use crate::error::Error;
use crate::files;
use crate::output::{Console, StatusFormat};

#[derive(Debug, Args)]
#[command(after_help = APPLY_EXAMPLES)]
pub(crate) struct ApplyArgs {
    /// Manifest in YAML or JSON, or "-" for the standard input
    #[arg(short, long, value_name = "FILE")]
    file: PathBuf,
    /// Name of the manifest, which marks what it creates [default: the file's "name"]
    #[arg(long)]
    name: Option<Name>,
    /// Remove what a manifest of this name has created, if the file no longer has it
    #[arg(long)]
    prune: bool,
    /// Show the differences, and what they do to connections; change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    wait: WaitArgs,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    format: StatusFormat,
}

const APPLY_EXAMPLES: &str = "\
A manifest:
  name: shop
  networks:
    front:
      subnets: [10.1.0.0/16]
  services:
    web:
      networks: [front]
      publish: [\"8080:80\"]
      stop_grace_period: 30s
  policies:
    web:
      for: service=web
      in: [{from: outside, ports: [80]}]

Examples:
  overlayctl apply -f cluster.yaml --dry-run
  overlayctl apply -f cluster.yaml --prune
  overlayctl apply -f cluster.yaml -o json | jq .changed";

pub(crate) fn apply(client: &Client, args: &ApplyArgs, console: &mut Console<'_>) -> Result<(), Error> {
    let file = files::name(&args.file);
    let content = manifest::decode(&file, &files::read(&args.file, MAX_FILE_BYTES)?)?;
    // Mistakes in the file show without an agent too.
    manifest::read(&file, &content)?;
    let request = Apply { file, content, name: args.name.clone(), prune: args.prune, dry_run: args.dry_run };
    let mut all = client.call(routes::APPLY.request(&request))?;
    let applied = &all.applied;
    console.warn(&applied.warnings)?;
    if let Some(impact) = &mut all.impact {
        policy::impact::show(client, impact, args.dry_run, console.progress)?;
    }
    if !args.dry_run && applied.objects.iter().any(|object| object.result == ApplyResult::Changed) {
        warn_of_ignored(client, console.progress)?;
    }
    for object in &applied.objects {
        if (object.kind, object.result) == (ObjectKind::Network, ApplyResult::Created) {
            network::warn_if_reserved(&object.name, console.progress)?;
        }
    }
    wait_for_latest(client, args.wait, console.progress)?;
    console.print(&args.format.render(&all, || report(&all))?)
}

/// One line for each object, and below it the settings that change. Those of a new object are shown only in a dry run.
fn report(AppliedManifest { applied, policies, addresses, .. }: &AppliedManifest) -> String {
    let objects =
        applied.objects.iter().map(|it| (it.kind.to_string(), &it.name, &it.result, &it.differences));
    let policies = policies.iter().map(|it| ("policy".to_owned(), &it.name, &it.result, &it.differences));
    let addresses = addresses.iter().map(|it| ("address".to_owned(), &it.name, &it.result, &it.differences));
    let mut text = String::new();
    for (kind, name, result, differences) in objects.chain(policies).chain(addresses) {
        text += &format!("{kind} {name}: {result}\n");
        if *result == ApplyResult::Created && !applied.dry_run {
            continue;
        }
        for Difference { key, from, to } in differences {
            for (sign, value) in [('-', from), ('+', to)] {
                text.extend(
                    value
                        .iter()
                        .map(|value| format!("  {sign} {}: {}\n", key.escape_debug(), value.escape_debug())),
                );
            }
        }
    }
    if applied.dry_run {
        text += "This was a dry run: the cluster stays as it is.\n";
    }
    text
}

#[derive(Debug, Args)]
#[command(after_help = EXPORT_EXAMPLES)]
pub(crate) struct ExportArgs {
    /// Print only what the manifest of this name has created
    #[arg(long)]
    name: Option<Name>,
}

const EXPORT_EXAMPLES: &str = "\
Examples:
  overlayctl export > cluster.yaml
  overlayctl export --name shop";

pub(crate) fn export(client: &Client, args: &ExportArgs, out: &mut dyn Write) -> Result<(), Error> {
    let mut intent = objects(client)?;
    intent.policies.extend(policy::all(client)?.into_iter().map(|row| (row.policy.name.clone(), row.policy)));
    intent
        .floating
        .extend(address::all(client)?.into_iter().map(|row| (row.address.name.clone(), row.address)));
    Ok(out.write_all(manifest::export(&intent, args.name.as_ref()).as_bytes())?)
}
