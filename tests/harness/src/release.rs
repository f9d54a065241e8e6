//! The programs of earlier releases. They are built from git's history, so only the long suites may use them.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::Result;

use crate::{binaries, command};

/// The commit of the last release, 0.6.0. It is the only one that shares a cluster with this build.
pub const LAST_RELEASE: &str = "eb28f16";

/// Builds the release with this commit if necessary, and returns its folder. It has `overlayd`, `overlayctl` and
/// `overlayd.deb`.
///
/// # Errors
/// The clone lacks the commit, or the build fails. The cause is on stderr, as the build's progress is.
pub fn release(commit: &str) -> Result<PathBuf> {
    let mut script = Command::new(binaries::workspace().join("scripts/build-old-release"));
    script.arg(commit).env("CARGO_TARGET_DIR", binaries::target()?).stderr(Stdio::inherit());
    Ok(command::output(&mut script)?.trim_end().into())
}
