//! The newest Docker Compose of conda-forge, in place of Debian's.

use std::path::PathBuf;

use anyhow::{Result, ensure};

use super::{Disk, Machine};
use crate::binaries;

/// If this environment variable is not empty, all machines have the newest Compose.
const EVERYWHERE: &str = "OVERLAY_NEWEST_COMPOSE";

/// Docker's command line looks there before it looks at Debian's plugins, for all users.
const PLUGIN: &str = "/usr/local/lib/docker/cli-plugins/docker-compose";

impl Machine {
    /// Lets `docker compose` run the newest Compose on this machine.
    ///
    /// # Errors
    /// That Compose is not installed, or the machine is off.
    pub fn use_newest_compose(&self) -> Result<()> {
        Disk::at(self.path("/")?).copy(&Self::newest_compose()?, PLUGIN)
    }

    /// The path of that program on the machine that runs the tests.
    ///
    /// # Errors
    /// It is not installed.
    pub fn newest_compose() -> Result<PathBuf> {
        let program = binaries::target()?.join("machines/docker-compose/bin/docker-compose");
        ensure!(program.exists(), "{} does not exist\nhint: run `scripts/setup compose`", program.display());
        Ok(program)
    }
}

impl Disk {
    pub(super) fn replace_compose(&self) -> Result<()> {
        if std::env::var_os(EVERYWHERE).is_none_or(|value| value.is_empty()) {
            return Ok(());
        }
        self.copy(&Machine::newest_compose()?, PLUGIN)
    }
}
