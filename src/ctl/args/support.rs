//! `overlayctl support`

use std::path::PathBuf;

use clap::Args;

#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SupportArgs {
    /// New file to write, or "-" for the standard output [default: overlay-support-HOST-TIME.tar.gz]
    #[arg(value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
    /// The agent's configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/overlay/overlayd.toml")]
    pub(crate) config: PathBuf,
    /// File with the agent's log, if it is not in the journal
    #[arg(long, value_name = "FILE")]
    pub(crate) log: Option<PathBuf>,
}

const EXAMPLES: &str = "\
Examples:
  overlayctl support
  ssh node2 overlayctl support - > node2.tar.gz
  docker logs overlayd > overlayd.log 2>&1; overlayctl support --log overlayd.log";
