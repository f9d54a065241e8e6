//! `overlayctl`, the command line tool. It sends requests to an agent and prints the responses. It stores
//! only which clusters it knows, and never changes the kernel's configuration itself.

mod cli;
mod client;
mod commands;
mod context;
mod error;
mod files;
mod http;
mod list;
mod membership;
mod node_login;
mod output;
mod parse;
mod plugin;
mod projects;
mod shell;
mod ssh;
mod steps;
mod system;
#[cfg(test)]
mod tests;

use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::CommandFactory;
use overlay_api::Severity;
use overlay_api::model::Level;

use crate::cli::Cli;
use crate::error::Error;

static VERSION: LazyLock<String> = LazyLock::new(|| Level::version_of_build(build_id::build_id!()));

fn main() -> ExitCode {
    if let Some(run_plugin) = plugin::for_program(std::env::args_os().next().as_deref()) {
        return run_plugin();
    }
    if let Some(code) = overlay_man::write_if_asked(Cli::command, "1") {
        return code;
    }
    let words = Vec::from_iter(std::env::args_os());
    let cli = Cli::from_words(&words).unwrap_or_else(|error| {
        if error.use_stderr() {
            commands::compose::after_usage_error(&words);
        }
        error.exit()
    });
    output::terminal::detect();
    let mut stdout = io::stdout().lock();
    let result = cli::run(&cli, &mut stdout, &mut io::stderr()).and_then(|()| Ok(stdout.flush()?));
    match result {
        Ok(()) => ExitCode::SUCCESS,
        // The reader of a pipe may exit early, as in `overlayctl endpoint ls | head`. That is not an error.
        Err(error) if error.is_closed_pipe() => ExitCode::SUCCESS,
        Err(Error::Unhealthy(Severity::Warning)) => ExitCode::from(3),
        Err(Error::Unhealthy(Severity::Error)) => ExitCode::from(4),
        Err(Error::Exit(code)) => ExitCode::from(code),
        Err(error) => {
            // The exit code must also be right if nobody reads the message.
            io::stderr().write_all(cli.report(&error).as_bytes()).ok();
            ExitCode::FAILURE
        }
    }
}
