//! The files of a machine that has not started yet.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// The environment variable with the path of a `dockerd` that the machines run in place of Debian's.
const OTHER_DOCKERD: &str = "OVERLAY_DOCKERD";

/// A machine's own files. They hide those that all machines share.
pub struct Disk(PathBuf);

impl Disk {
    pub(super) const fn at(folder: PathBuf) -> Self {
        Self(folder)
    }

    /// Writes a file. Its path must not lead through a symbolic link, such as /lib.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn write(&self, path: &str, text: &str) -> Result<()> {
        fs::write(self.place(path)?, text).with_context(|| path.to_owned())
    }

    /// Copies a file, with its permissions.
    ///
    /// # Errors
    /// One of the files cannot be opened.
    pub fn copy(&self, from: &Path, to: &str) -> Result<()> {
        fs::copy(from, self.place(to)?).map(drop).with_context(|| format!("{} to {to}", from.display()))
    }

    /// Lets a unit start at each boot.
    ///
    /// # Errors
    /// The link cannot be made.
    pub fn enable(&self, unit: &str) -> Result<()> {
        let link = self.place(&format!("/etc/systemd/system/multi-user.target.wants/{unit}"))?;
        Ok(std::os::unix::fs::symlink(format!("/usr/lib/systemd/system/{unit}"), link)?)
    }

    /// The other program stays when Debian's package is installed again. It is not in the search path, so a server without
    /// Debian's package has no Docker.
    pub(super) fn replace_dockerd(&self) -> Result<()> {
        let Some(dockerd) = std::env::var_os(OTHER_DOCKERD).filter(|path| !path.is_empty()) else {
            return Ok(());
        };
        self.copy(Path::new(&dockerd), "/usr/local/libexec/dockerd")?;
        self.write(
            "/etc/systemd/system/docker.service.d/other.conf",
            "[Service]\nExecStart=\nExecStart=/usr/local/libexec/dockerd -H fd:// --containerd=/run/containerd/containerd.sock\n",
        )
    }

    fn place(&self, path: &str) -> Result<PathBuf> {
        let place = self.0.join(path.trim_start_matches('/'));
        fs::create_dir_all(place.parent().context("a file has a folder")?)?;
        Ok(place)
    }
}
