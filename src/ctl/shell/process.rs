//! Runs a program of this machine for as long as it takes.

use std::io::{self, Read, Write};
use std::process::{Command, ExitStatus, Stdio};
use std::thread;

/// The most output of a program that is read.
const MAX_OUTPUT: u64 = 64 << 20;

/// How many of its last lines say why a program has failed.
const LAST_LINES: usize = 5;

/// Writes the standard input of a program.
pub(crate) type Feed<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;

/// Returns what a program prints, or its last words if it fails.
pub(crate) fn capture(command: &mut Command, feed: Feed<'_>) -> Result<String, String> {
    capture_both(command, feed).map(|[output, _]| output)
}

/// Runs a program, and returns its output and what it prints as errors although it succeeds.
pub(crate) fn capture_both(command: &mut Command, feed: Feed<'_>) -> Result<[String; 2], String> {
    run(command.stdout(Stdio::piped()).stderr(Stdio::piped()), feed)
}

/// Lets the user see all that a program prints, as progress.
pub(crate) fn pass_through(command: &mut Command, feed: Feed<'_>) -> Result<(), String> {
    run(command.stdout(io::stderr()), feed).map(drop)
}

fn run(command: &mut Command, feed: Feed<'_>) -> Result<[String; 2], String> {
    let program = command.get_program().to_string_lossy().into_owned();
    let mut child =
        command.stdin(Stdio::piped()).spawn().map_err(|error| format!("cannot run {program}: {error}"))?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (fed, [output, errors]) = thread::scope(|scope| {
        let readers = [scope.spawn(|| read(stdout)), scope.spawn(|| read(stderr))];
        (stdin.map_or(Ok(()), |mut stdin| feed(&mut stdin)), readers.map(|it| it.join().unwrap_or_default()))
    });
    match (child.wait().map_err(|error| error.to_string())?, fed) {
        // A program need not read its input.
        (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(error.to_string()),
        (status, _) if status.success() => Ok([output, errors]),
        (status, _) => Err(last_words(&program, status, &errors)),
    }
}

/// Why a program has failed, by what it has printed as errors.
pub(super) fn last_words(program: &str, status: ExitStatus, errors: &str) -> String {
    let lines = Vec::from_iter(errors.lines().map(str::trim).filter(|line| !line.is_empty()));
    let last = lines[lines.len().saturating_sub(LAST_LINES)..].join("\n");
    if last.is_empty() { format!("{program} has ended with {status}") } else { last }
}

pub(super) fn read(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    pipe.and_then(|pipe| pipe.take(MAX_OUTPUT).read_to_end(&mut bytes).ok());
    String::from_utf8_lossy(&bytes).into_owned()
}
