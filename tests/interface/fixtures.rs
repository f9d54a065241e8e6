//! The fixtures of releases stay as those releases wrote them. `tests/fixtures/released.sha256` lists them.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{binaries, command};

const RELEASED: &str = "released.sha256";

fn folder() -> PathBuf {
    binaries::workspace().join("tests/fixtures")
}

#[test]
fn the_fixtures_of_releases_never_change() -> Result<()> {
    let mut check = Command::new("sha256sum");
    check.args(["--check", "--strict", RELEASED]).current_dir(folder());
    command::output(&mut check).context("a fixture has changed\nhint: restore it from git").map(drop)
}

#[test]
fn the_script_overwrites_no_fixture_of_a_release() -> Result<()> {
    for line in fs::read_to_string(folder().join(RELEASED))?.lines() {
        let (_, file) = line.split_once("  ").context("a line names no file")?;
        let output = Command::new(folder().join("make")).arg(file.trim_end_matches(".tar.gz")).output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(!output.status.success() && said.contains("belongs to a release"), "{file}: {said}");
    }
    Ok(())
}
