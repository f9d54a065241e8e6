//! Lists what Overlay offers to other programs, one line for each thing, and compares it with the lists in `recorded`.
//!
//! Each file there has the lines that one release added. `make record-interface` adds new lines to `unreleased.txt`, and
//! never removes one. For a release, rename that file after its commit, add it to [`RELEASES`], and start an empty one.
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
use siphasher::sip::SipHasher;

use crate::fields::Direction;

type Lines = BTreeSet<String>;

/// The releases, and the checksums of their lists. Neither ever changes.
const RELEASES: &[(&str, u64)] = &[
    ("3b8f79e", 0xe7ee_1b61_d456_d170),
    ("98b5dfd", 0x57b5_f82b_b1d6_c95f),
    ("0b44f1c", 0xef7b_cfe9_2078_313b),
    ("173ed4e", 0xe816_c871_7321_48a9),
    ("173ed4e-names", 0xd337_ad6f_f9b0_1ea7),
    ("173ed4e-schemas", 0x234a_64fc_8105_fab1),
    ("9dd4d0e", 0xe617_0854_6128_25db),
    ("9dd4d0e-names", 0x879e_3eb8_8b91_66ad),
    ("7b6202d", 0x1baf_e56c_1416_5187),
    ("ce2c40d", 0xa7be_1361_0ebe_34a9),
    ("eb28f16", 0xd1f1_d2ed_c4a0_8cc8),
];

#[test]
fn the_interface_only_grows() -> Result<()> {
    let mut released = Lines::new();
    for (release, _) in RELEASES {
        released.extend(read(&list(release))?);
    }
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
fn the_lists_of_releases_never_change() -> Result<()> {
    for (release, checksum) in RELEASES {
        let found = SipHasher::new().hash(text(&read(&list(release))?).as_bytes());
        ensure!(
            found == *checksum,
            "the list of {release} has changed (checksum {found:#x})\nhint: restore it from git"
        );
    }
    Ok(())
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

/// Reads a list. Its comments have the lines that the next release contradicts.
fn read(file: &Path) -> Result<Lines> {
    let text = fs::read_to_string(file).with_context(|| file.display().to_string())?;
    Ok(text.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect())
}

fn text(lines: &Lines) -> String {
    lines.iter().flat_map(|line| [line, "\n"]).collect()
}
