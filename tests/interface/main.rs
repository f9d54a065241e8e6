//! Lists what Overlay offers to other programs, one line for each thing, and compares it with the lists in `recorded`.
//!
//! `released.txt` has what the last release offers. `make record-interface` adds new lines to `unreleased.txt`, and never removes
//! one. A release moves those lines into `released.txt`.
//!
//! Nothing here reads source code. The lines come from the compiled types, and from running the programs.

mod api;
mod cni;
mod command_line;
mod docker;
mod fields;
mod fixtures;
mod names;
mod openapi;
mod project;
mod schema;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context as _, Result, ensure};
use overlay_core::config::Config;
use overlay_harness::binaries;
use schemars::SchemaGenerator;

use crate::fields::Direction;

type Lines = BTreeSet<String>;

#[test]
fn the_interface_only_grows() -> Result<()> {
    let released = read(&list("released"))?;
    let mut offered = command_line::lines()?;
    offered.extend(fields::lines("setting", SchemaGenerator::subschema_for::<Config>, Direction::In));
    offered.extend(api::lines());
    offered.extend(openapi::lines());
    offered.extend(names::lines());
    offered.extend(docker::lines());
    offered.extend(cni::lines(&(&released | &read(&list("unreleased"))?))?);
    compare(&offered, &released, &list("unreleased"), env::var_os("OVERLAY_RECORD_INTERFACE").is_some())
}

#[test]
fn recording_accepts_an_addition_and_no_removal() -> Result<()> {
    let file = tempfile::NamedTempFile::new()?;
    let lines = |words: &str| words.split(' ').map(str::to_owned).collect::<Lines>();
    let passes = |offered, record| compare(&lines(offered), &lines("old"), file.path(), record).is_ok();
    assert!(!passes("old new", false) && passes("old new", true) && passes("old new", false));
    assert!(!passes("renamed new", true) && !passes("old renamed", true));
    assert_eq!(read(file.path())?, lines("new"));
    Ok(())
}

fn compare(offered: &Lines, released: &Lines, unreleased: &Path, record: bool) -> Result<()> {
    let recorded = released | &read(unreleased)?;
    let (removed, added) = (&recorded - offered, offered - &recorded);
    ensure!(
        removed.is_empty(),
        "no longer offered:\n{}hint: users' programs rely on it; keep the old form beside the new one",
        text(&removed)
    );
    if record {
        return Ok(fs::write(unreleased, text(&(offered - released)))?);
    }
    ensure!(
        added.is_empty(),
        "not recorded:\n{}hint: if it is to stay for good, run `make record-interface`",
        text(&added)
    );
    Ok(())
}

fn list(name: &str) -> PathBuf {
    binaries::workspace().join(format!("tests/interface/recorded/{name}.txt"))
}

fn read(file: &Path) -> Result<Lines> {
    let text = fs::read_to_string(file).with_context(|| file.display().to_string())?;
    Ok(text.lines().map(str::to_owned).collect())
}

fn text(lines: &Lines) -> String {
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}
