//! Runs a program of this machine.

use std::io::{self, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use super::RunError;

/// The most output of a program that is read.
const MAX_OUTPUT: u64 = 64 << 20;

/// How long [`ask`] waits for a program.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The interval at which a program is checked for its end, once it has closed its output.
const EXIT_INTERVAL: Duration = Duration::from_millis(10);

/// Writes the standard input of a program.
pub(crate) type Feed<'a> = &'a mut dyn FnMut(&mut dyn Write) -> io::Result<()>;

/// Returns what a program prints that should answer at once, but may hang. The cause of a failure has all its errors.
pub(crate) fn ask(command: &mut Command) -> Result<String, RunError> {
    let deadline = Instant::now() + TIMEOUT;
    let (program, mut child) =
        spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()))?;
    let [output, errors] = [read_aside(child.stdout.take()), read_aside(child.stderr.take())]
        .map(|text| text.recv_timeout(deadline.saturating_duration_since(Instant::now())));
    while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
        thread::sleep(EXIT_INTERVAL);
    }
    let (Ok(Some(status)), Ok(output)) = (child.try_wait(), output) else {
        // Nothing waits for its end: a process that hangs in the kernel has none.
        child.kill().ok();
        return Err(RunError::TimedOut(format!("{program} did not answer within {} s", TIMEOUT.as_secs())));
    };
    match errors.unwrap_or_default().trim() {
        _ if status.success() => Ok(output),
        "" => Err(RunError::exited(&program, status, output, "")),
        errors => Err(RunError::Failed { code: status.code(), output, cause: errors.to_owned() }),
    }
}

/// Returns what a program prints, however long it takes.
pub(crate) fn capture(command: &mut Command, feed: Feed<'_>) -> Result<String, RunError> {
    capture_both(command, feed).map(|[output, _]| output)
}

/// Runs a program, and returns its output and what it prints as errors although it succeeds.
pub(crate) fn capture_both(command: &mut Command, feed: Feed<'_>) -> Result<[String; 2], RunError> {
    run(command.stdout(Stdio::piped()).stderr(Stdio::piped()), feed)
}

/// Lets the user see all that a program prints, as progress.
pub(crate) fn pass_through(command: &mut Command, feed: Feed<'_>) -> Result<(), RunError> {
    run(command.stdout(io::stderr()), feed).map(drop)
}

fn run(command: &mut Command, feed: Feed<'_>) -> Result<[String; 2], RunError> {
    let (program, mut child) = spawn(command.stdin(Stdio::piped()))?;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let (fed, [output, errors]) = thread::scope(|scope| {
        let readers = [scope.spawn(|| read(stdout)), scope.spawn(|| read(stderr))];
        (stdin.map_or(Ok(()), |mut stdin| feed(&mut stdin)), readers.map(|it| it.join().unwrap_or_default()))
    });
    match (child.wait().map_err(|error| RunError::broken(&error, ""))?, fed) {
        // A program need not read its input.
        (_, Err(error)) if error.kind() != io::ErrorKind::BrokenPipe => Err(RunError::broken(&error, "")),
        (status, _) if status.success() => Ok([output, errors]),
        (status, _) => Err(RunError::exited(&program, status, output, &errors)),
    }
}

fn spawn(command: &mut Command) -> Result<(String, Child), RunError> {
    let program = command.get_program().to_string_lossy().into_owned();
    let child = command.spawn().map_err(|error| RunError::not_started(&program, &error))?;
    Ok((program, child))
}

fn read_aside(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(read(pipe)));
    receiver
}

pub(super) fn read(pipe: Option<impl Read>) -> String {
    let mut bytes = Vec::new();
    pipe.and_then(|pipe| pipe.take(MAX_OUTPUT).read_to_end(&mut bytes).ok());
    String::from_utf8_lossy(&bytes).into_owned()
}
