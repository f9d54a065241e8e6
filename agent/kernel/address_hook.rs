//! Runs the program that moves a floating address to this host, as by a cloud's API.

use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use crate::process::host_program;

/// How long it may run.
pub const TIMEOUT: Duration = Duration::from_secs(60);
/// How much of its last line an error has.
const MAX_MESSAGE: usize = 300;

/// Runs `PROGRAM VERB ADDRESS`. This blocks.
///
/// # Errors
/// It cannot be started, fails, or takes too long.
pub fn run(program: &Path, verb: &str, address: IpAddr) -> Result<()> {
    let (program, seconds) = (program.to_string_lossy(), TIMEOUT.as_secs().to_string());
    // `timeout` also ends the program's children, and does so if the agent has gone.
    let output =
        host_program::run("timeout", &["-s", "KILL", &seconds, &program, verb, &address.to_string()], "");
    let output = output.context("cannot run `timeout`")?;
    let said = String::from_utf8_lossy(&output.stderr);
    let said = String::from_iter(said.trim().lines().last().unwrap_or_default().chars().take(MAX_MESSAGE));
    ensure!(output.status.success(), "`{program} {verb} {address}` has ended with {}: {said}", output.status);
    Ok(())
}
