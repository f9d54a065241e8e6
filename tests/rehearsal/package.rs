//! Installs Overlay's Debian package with the commands of `docs/how-to/upgrade.md`.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Machine, binaries, release};

use crate::progress;

/// The release from which users upgrade.
const FORMER_RELEASE: &str = "eb28f16";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Build {
    Former,
    /// That of this checkout.
    Current,
}

impl Build {
    /// Builds the package if necessary.
    pub(crate) fn package(self) -> Result<PathBuf> {
        match self {
            Self::Former => Ok(release(FORMER_RELEASE)?.join("overlayd.deb")),
            Self::Current => binaries::package(),
        }
    }

    /// Installs this build, also over the other one. Nobody is there to answer a question of dpkg.
    pub(crate) fn install(self, host: &Machine) -> Result<()> {
        let file = self.file();
        let command = match self {
            Self::Former => format!("apt install --yes --allow-downgrades ./{file}"),
            Self::Current => format!("apt install --yes ./{file}"),
        };
        progress(&format!("  {}# {command}", host.name()));
        self.copy_to(host)?;
        host.run(&format!("cd /root; {command}"))?;
        self.expect_on(host)
    }

    /// Puts the package on a machine, and returns its path there.
    pub(crate) fn copy_to(self, machine: &Machine) -> Result<String> {
        let path = format!("/root/{}", self.file());
        machine.copy(&self.package()?, &path).map(|()| path)
    }

    /// Gives a laptop this build's `overlayctl`.
    pub(crate) fn install_client(self, laptop: &Machine) -> Result<()> {
        let program = match self {
            Self::Former => release(FORMER_RELEASE)?.join("overlayctl"),
            Self::Current => binaries::overlayctl()?,
        };
        laptop.copy(&program, "/usr/local/bin/overlayctl")
    }

    /// Checks that the processes of the agent and of Docker's driver run the program in this build's package.
    pub(crate) fn expect_on(self, host: &Machine) -> Result<()> {
        let file = self.file();
        let packaged =
            host.run(&format!("dpkg-deb --fsys-tarfile /root/{file} | tar -xO ./usr/bin/overlayd | cksum"))?;
        for unit in ["overlayd", "overlayd-docker"] {
            let running = host
                .run(&format!("cksum </proc/$(systemctl show --value --property MainPID {unit})/exe"))
                .with_context(|| format!("{unit} does not run"))?;
            ensure!(running == packaged, "{unit} on {} is not the program in {file}", host.name());
        }
        Ok(())
    }

    const fn file(self) -> &'static str {
        match self {
            Self::Former => "former.deb",
            Self::Current => "current.deb",
        }
    }
}
