//! `overlayctl apply` and `overlayctl export`

use std::path::PathBuf;

use clap::Args;
use overlay_api::model::Name;

use super::StatusFormat;

#[derive(Debug, Args)]
#[command(after_help = APPLY_EXAMPLES)]
pub(crate) struct ApplyArgs {
    /// Manifest in YAML or JSON, or "-" for the standard input
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: PathBuf,
    /// Name of the manifest, which marks what it creates [default: the file's "name"]
    #[arg(long)]
    pub(crate) name: Option<Name>,
    /// Remove what a manifest of this name has created, if the file no longer has it
    #[arg(long)]
    pub(crate) prune: bool,
    /// Show the differences, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: StatusFormat,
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

Examples:
  overlayctl apply -f cluster.yaml --dry-run
  overlayctl apply -f cluster.yaml --prune
  overlayctl apply -f cluster.yaml -o json | jq .changed";

#[derive(Debug, Args)]
#[command(after_help = EXPORT_EXAMPLES)]
pub(crate) struct ExportArgs {
    /// Print only what the manifest of this name has created
    #[arg(long)]
    pub(crate) name: Option<Name>,
}

const EXPORT_EXAMPLES: &str = "\
Examples:
  overlayctl export > cluster.yaml
  overlayctl export --name shop";
