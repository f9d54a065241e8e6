//! Runs programs, captures their output, and reports failures with the whole output.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail};

/// Runs a command without input, waits for its end, and returns its stdout.
///
/// # Errors
/// The command cannot be started, or it fails. The error contains everything that the command printed.
pub fn output(command: &mut Command) -> Result<String> {
    finish(command.stdin(Stdio::null()))
}

/// Does the same as [`output`], with an input that fits the buffer of a pipe.
pub(crate) fn output_for(command: &mut Command, input: &str) -> Result<String> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(input.as_bytes())?;
    drop(writer);
    finish(command.stdin(reader))
}

fn finish(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {}", command_line(command)))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr);
        bail!("{}: {}\n{}{}", command_line(command), output.status, stderr.trim_end(), stdout.trim_end());
    }
    Ok(stdout)
}

/// Runs one `ip` command. The arguments are written as on the command line.
///
/// # Errors
/// `ip` fails; the error contains its output.
pub fn ip(arguments: &str) -> Result<String> {
    output(Command::new("ip").args(arguments.split_whitespace()))
}

/// The command as one would type it.
pub(crate) fn command_line(command: &Command) -> String {
    std::iter::once(command.get_program())
        .chain(command.get_args())
        .map(|word| word.to_string_lossy())
        .collect::<Vec<_>>()
        .join(" ")
}
