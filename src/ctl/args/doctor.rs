//! `overlayctl doctor`

use std::path::PathBuf;

use clap::Args;

use super::StatusFormat;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct DoctorArgs {
    /// First put back what the kernel lacks, also interfaces, addresses and routes in containers: on all nodes if this one
    /// is a manager, otherwise on this one
    #[arg(long)]
    pub(crate) repair: bool,
    /// The agent's configuration file. While the agent is stopped or frozen, it leads to the credentials with which the
    /// other nodes are asked [default: /etc/overlay/overlayd.toml, if it exists]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Output format
    #[arg(short = 'o', long, alias = "output", value_enum, default_value_t)]
    pub(crate) format: StatusFormat,
}

const EXAMPLES: &str = "\
Exit codes:
  0   all nodes were examined, and nothing was found
  1   the command itself has failed
  3   there are warnings, or some nodes could not be examined
  4   there are errors

Examples:
  overlayctl doctor
  overlayctl doctor -o json | jq -r '.findings[].summary'";
