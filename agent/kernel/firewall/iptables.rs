//! Reads and changes the tables of iptables, through its programs. A host can have two sets of tables at once: those that iptables
//! keeps in nftables, and those of iptables-legacy. The program `iptables` shows only one of them.

use std::fmt::{self, Display};
use std::io::ErrorKind;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_core::datapath::firewall::{Family, OwnRules, Place, Table, TunnelChange, iptables};

use super::legacy::WRITES;
use crate::process::host_program;

/// Makes a program wait for others that change rules, for at most so many seconds.
const WAIT: [&str; 2] = ["-w", "5"];

/// The names that iptables gives to the base chains that matter here.
pub(super) const BASE_CHAINS: [&str; 3] = ["FORWARD", "INPUT", "PREROUTING"];

/// Where the kernel keeps the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Backend {
    Nftables,
    Legacy,
}

/// A table, and the program that can change it.
pub(super) struct Iptables {
    pub(super) program: String,
    pub(super) name: &'static str,
}

/// The outcome of [`read`].
pub(super) enum Listing {
    Read(Iptables, Table),
    /// The host has no program for this backend.
    NoProgram,
    /// The table has rules that were not made by iptables.
    Incompatible,
}

impl Display for Iptables {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}, table {}", self.program, self.name)
    }
}

/// Reads a table that exists.
///
/// # Errors
/// The program fails.
pub(super) fn read(backend: Backend, family: Family, name: &'static str, device: &str) -> Result<Listing> {
    let Some(program) = find_program(backend, family)? else { return Ok(Listing::NoProgram) };
    let list = |chain: Option<&str>| {
        let arguments: Vec<&str> = WAIT.into_iter().chain(["-t", name, "-S"]).chain(chain).collect();
        let output = host_program::run(&program, &arguments, "").with_context(|| program.clone())?;
        let [listing, error] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if output.status.success() && listing.lines().any(|line| line.starts_with("-P ")) {
            return Ok(listing.into_owned());
        }
        if chain.is_none() && !listing.contains("incompatible") && !error.contains("incompatible") {
            bail!("{program} -t {name} -S: {}", error.trim());
        }
        Ok(String::new())
    };
    let mut listing = list(None)?;
    if listing.is_empty() {
        // A foreign rule in another chain need not keep the program from showing these.
        listing = list(Some("FORWARD"))? + &list(Some("INPUT"))?;
    }
    if listing.is_empty() {
        return Ok(Listing::Incompatible);
    }
    Ok(Listing::Read(Iptables { program, name }, iptables::parse(&listing, device)))
}

impl Iptables {
    /// Moves the agent's rules to these places.
    ///
    /// # Errors
    /// The program refuses.
    pub(super) fn write(&self, table: &Table, own: OwnRules<'_>, places: &[Place]) -> Result<()> {
        self.restore(&iptables::script(self.name, table, own, places))
    }

    /// Changes the agent's rules for the tunnel.
    ///
    /// # Errors
    /// The program refuses.
    pub(super) fn change(&self, change: &TunnelChange) -> Result<()> {
        self.restore(&iptables::tunnel_script(self.name, change))
    }

    fn restore(&self, script: &str) -> Result<()> {
        WRITES.set(WRITES.get() + 1);
        let program = format!("{}-restore", self.program);
        let output = host_program::run(&program, &[WAIT[0], WAIT[1], "--noflush"], script);
        let output = output.with_context(|| program.clone())?;
        ensure!(output.status.success(), "{program}: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(())
    }
}

/// Some distributions have one backend only, under the plain name.
fn find_program(backend: Backend, family: Family) -> Result<Option<String>> {
    let plain = if family == Family::V4 { "iptables" } else { "ip6tables" };
    let suffix = if backend == Backend::Legacy { "legacy" } else { "nft" };
    for program in [format!("{plain}-{suffix}"), plain.to_owned()] {
        let version = match host_program::run(&program, &["--version"], "") {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            output => output.with_context(|| program.clone())?.stdout,
        };
        if String::from_utf8_lossy(&version).contains("nf_tables") == (backend == Backend::Nftables) {
            return Ok(Some(program));
        }
    }
    Ok(None)
}
