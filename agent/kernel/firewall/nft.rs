//! Runs the program `nft`, in the calling thread's network namespace.
//!
//! Most of its commands that list anything first read the elements of all sets, also with `--terse`. That takes seconds on a host
//! with a block list. The commands here do not.

use std::io::{self, ErrorKind};

use anyhow::{Result, ensure};
use overlay_api::text::Hinted;

use crate::process::host_program;

/// Returns the text of all tables of a family, with handles and without the values of counters.
pub(super) fn ruleset(family: &str) -> Result<String> {
    run(&["--terse", "--stateless", "--handle", "list", "ruleset", family], "")
}

/// The lines of a table of the family `inet` that have a handle, if it exists. Others may change by themselves, such as the number
/// of elements of a set.
pub(super) fn table(name: &str) -> Result<Option<String>> {
    table_of("inet", name)
}

/// The same for any family.
pub(super) fn table_of(family: &str, name: &str) -> Result<Option<String>> {
    let (ruleset, start) = (ruleset(family)?, format!("table {family} {name} {{"));
    let lines = ruleset.lines().skip_while(|line| !line.starts_with(&start)).take_while(|line| *line != "}");
    Ok(Some(lines.filter(|line| line.contains("# handle ")).collect::<String>())
        .filter(|text| !text.is_empty()))
}

/// Returns all tables of a family as JSON.
pub(super) fn ruleset_json(family: &str) -> Result<String> {
    run(&["--terse", "--json", "list", "ruleset", family], "")
}

/// Lists all chains as JSON, without their rules.
pub(super) fn chains_json() -> Result<String> {
    run(&["--terse", "--json", "list", "chains"], "")
}

/// Returns the text of one set of a table of the family `inet`, with its elements.
pub(super) fn set(table: &str, name: &str) -> Result<String> {
    run(&["list", "set", "inet", table, name], "")
}

/// Returns one map as JSON, with its elements.
pub(super) fn map_json(family: &str, table: &str, name: &str) -> Result<String> {
    run(&["--json", "list", "map", family, table, name], "")
}

/// Applies a script: either all of it, or nothing.
///
/// # Errors
/// `nft` is not installed, or refuses the script.
pub(crate) fn apply(script: &str) -> Result<()> {
    run(&["-f", "-"], script).map(drop)
}

/// Whether the kernel would accept a script. Nothing changes.
pub(super) fn accepts(script: &str) -> bool {
    run(&["--check", "-f", "-"], script).is_ok()
}

fn run(arguments: &[&str], input: &str) -> Result<String> {
    let output = host_program::run("nft", arguments, input).map_err(explain)?;
    ensure!(output.status.success(), "nft: {}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn explain(error: io::Error) -> anyhow::Error {
    if error.kind() == ErrorKind::NotFound {
        return Hinted::new("nft is not installed", "install the package nftables").into();
    }
    anyhow::Error::new(error).context("nft")
}

/// The name of an address's header in a rule.
pub(super) const fn family(address: std::net::IpAddr) -> &'static str {
    if address.is_ipv4() { "ip" } else { "ip6" }
}
