//! Runs the program that moves a floating address to this host, as by a cloud's API.

use std::net::IpAddr;
use std::path::Path;

use overlay_core::addresses::{HOOK_TIMEOUT, HookVerb, TestResult};

use crate::process::host_program;

/// The exit code for "unknown": `EX_TEMPFAIL` of sysexits.h.
const UNKNOWN: i32 = 75;
/// That of `timeout` if it has killed the program, and not itself with it.
const KILLED: i32 = 128 + libc::SIGKILL;
/// How much of its last line an error has.
const MAX_MESSAGE: usize = 300;

/// Any other answer than yes.
#[derive(Debug)]
pub struct HookFailure {
    /// The answer.
    pub answer: TestResult,
    /// What has happened, for the log.
    pub message: String,
}

/// Runs `PROGRAM VERB ADDRESS`. This blocks.
///
/// # Errors
/// It cannot be started, fails, or takes too long.
pub fn run(program: &Path, verb: HookVerb, address: IpAddr) -> Result<(), HookFailure> {
    let program = program.to_string_lossy();
    let seconds = HOOK_TIMEOUT.as_secs().to_string();
    let verb = verb.as_str();
    // `timeout` also ends the program's children, and does so if the agent has gone.
    let output =
        host_program::run("timeout", &["-s", "KILL", &seconds, &program, verb, &address.to_string()], "")
            .map_err(|error| HookFailure {
                answer: TestResult::Unknown,
                message: format!("cannot run `timeout`: {error}"),
            })?;
    let answer = match output.status.code() {
        Some(0) => return Ok(()),
        Some(UNKNOWN | KILLED) | None => TestResult::Unknown,
        Some(_) => TestResult::No,
    };
    let said = String::from_utf8_lossy(&output.stderr);
    let said = String::from_iter(said.trim().lines().last().unwrap_or_default().chars().take(MAX_MESSAGE));
    Err(HookFailure {
        answer,
        message: format!("`{program} {verb} {address}` has failed with {}: {said}", output.status),
    })
}
