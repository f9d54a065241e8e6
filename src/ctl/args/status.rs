//! `overlayctl status`

use std::time::Duration;

use clap::{Args, ValueEnum};

use super::parse;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct StatusArgs {
    /// Wait until the node is ready, and print on stderr what is missing
    #[arg(long)]
    pub(crate) wait: bool,
    /// Maximum time to wait; after that, the command prints what is missing and exits with 1
    #[arg(long, value_name = "TIME", default_value = "60", value_parser = parse::seconds, requires = "wait")]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: StatusFormat,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum StatusFormat {
    /// Text for humans
    #[default]
    Text,
    /// JSON object for programs
    Json,
}

const EXAMPLES: &str = "\
The exit code is 0 if the agent answers, even if the node is not ready. With --wait,
it is 0 only if the node is ready.

Examples:
  overlayctl status
  overlayctl status --wait --timeout 30 && echo ready
  overlayctl status -o json | jq .drops";
