//! Shows a plan or the refusals, and asks.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use overlay_api::text::Hinted;

use crate::commands::consent;
use crate::error::Error;
use crate::output::{list, printable};

/// The flags of all commands that change servers.
#[derive(Debug, Args)]
pub(super) struct PlanArgs {
    /// Package of Overlay, or a directory with packages; may be repeated [default: a released overlayctl fetches its own version;
    /// one from a clone looks in the current directory, its target/package and target/package-ARCH, and its own directory]
    #[arg(long = "package", value_name = "PATH")]
    pub(super) packages: Vec<PathBuf>,
    /// Address of a copy of this version's release files, from which to fetch the packages unless --package names them
    #[arg(long, value_name = "URL", env = "OVERLAY_MIRROR", hide_env_values = true, value_parser = crate::parse::mirror)]
    pub(super) mirror: Option<String>,
    /// Do not ask
    #[arg(short, long)]
    pub(super) yes: bool,
    /// Only check the servers, and print the plan
    #[arg(long)]
    dry_run: bool,
}

impl PlanArgs {
    /// Prints what is to be done on each host, and returns whether to go on.
    pub(super) fn propose(
        &self,
        hosts: &[(&str, Vec<String>)],
        out: &mut dyn Write,
        progress: &mut dyn Write,
    ) -> Result<bool, Error> {
        let changed = Vec::from_iter(hosts.iter().filter(|(_, lines)| !lines.is_empty()));
        if changed.is_empty() {
            writeln!(out, "No server needs a change.")?;
            return Ok(!self.dry_run);
        }
        for (hostname, lines) in changed {
            let lines = Vec::from_iter(lines.iter().map(|line| printable(line)));
            out.write_all(list(&printable(hostname), &lines).as_bytes())?;
        }
        out.flush()?;
        if self.dry_run || self.yes {
            return Ok(!self.dry_run);
        }
        consent::ask("no server was changed", out, progress).map(|()| true)
    }
}

/// The error for checks that servers have failed.
pub(super) fn refused(refusals: Vec<Hinted>, progress: &mut dyn Write) -> Error {
    writeln!(progress, "No server was changed.").ok();
    Error::Several(refusals.into_iter().map(Error::Step).collect())
}
