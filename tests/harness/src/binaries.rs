//! The programs under test. They are built before the first lab starts, so that no test runs an outdated binary.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use anyhow::{Context as _, Result, anyhow};

use crate::command;

const OVERLAYD_NEXT: &str = "overlayd-next";

/// Builds the agent if necessary, and returns the path of its binary.
///
/// # Errors
/// The build fails.
pub fn overlayd() -> Result<PathBuf> {
    Ok(directory()?.join("overlayd"))
}

/// Builds an agent that acts as the next release: its BPF maps have another layout. Only tests of upgrades build it.
///
/// # Errors
/// The build fails.
pub fn overlayd_next() -> Result<PathBuf> {
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        build(&["--features", "overlayd/next-abi", "--bin", OVERLAYD_NEXT])
            .map_err(|error| format!("{error:#}"))
    });
    match std::env::var_os("OVERLAY_BIN_DIR") {
        Some(directory) => Ok(Path::new(&directory).join(OVERLAYD_NEXT)),
        None => {
            BUILT.clone().map(|directory| directory.join(OVERLAYD_NEXT)).map_err(|error| anyhow!("{error}"))
        }
    }
}

/// Builds `overlayctl` if necessary, and returns the path of its binary.
///
/// # Errors
/// The build fails.
pub fn overlayctl() -> Result<PathBuf> {
    Ok(directory()?.join("overlayctl"))
}

/// Makes a Debian package of these binaries, and returns its path.
///
/// # Errors
/// The build fails.
pub fn package() -> Result<PathBuf> {
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        let build = || {
            directory()?;
            command::output(Command::new(workspace().join("packaging/build")).arg("debug"))?;
            Ok::<_, anyhow::Error>(target()?.join("debug/overlayd.deb"))
        };
        build().map_err(|error| format!("{error:#}"))
    });
    BUILT.clone().map_err(|error| anyhow!("{error}"))
}

/// The root folder of the checkout.
pub fn workspace() -> &'static Path {
    static ROOT: LazyLock<PathBuf> = LazyLock::new(|| {
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap_or(Path::new("/")).into()
    });
    &ROOT
}

/// Cargo's target folder, derived from the path of the running program: it lies below `TARGET/PROFILE`, at a depth that
/// depends on Cargo's version.
///
/// # Errors
/// The test is somewhere else.
pub fn target() -> Result<PathBuf> {
    let test = std::env::current_exe().context("cannot find the path of the test binary")?;
    let profile = test.ancestors().find(|folder| folder.ends_with("debug") || folder.ends_with("release"));
    Ok(profile.and_then(Path::parent).context("the test is not in a target folder")?.to_owned())
}

/// The folder that contains the binaries. If `OVERLAY_BIN_DIR` is set, the tests use the binaries in that folder and
/// build nothing.
fn directory() -> Result<PathBuf> {
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        build(&["--bin", "overlayd", "--bin", "overlayctl"]).map_err(|error| format!("{error:#}"))
    });
    match std::env::var_os("OVERLAY_BIN_DIR") {
        Some(directory) => Ok(directory.into()),
        None => {
            BUILT.clone().map_err(|error| anyhow!("{error}\nhint: fix the build, or set OVERLAY_BIN_DIR"))
        }
    }
}

fn build(arguments: &[&str]) -> Result<PathBuf> {
    let (profile, flags) =
        if cfg!(debug_assertions) { ("debug", None) } else { ("release", Some("--release")) };
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // The Makefile explains `--examples`.
    command::output(
        cargo.args(["build", "--quiet", "--examples"]).args(arguments).args(flags).current_dir(workspace()),
    )?;
    Ok(target()?.join(profile))
}
