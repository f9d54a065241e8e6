//! Runs a program that may hang, for a limited time and with limited output.

use std::io::Read;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

/// How long a program may take.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);
/// How many bytes of its output are read.
const MAX_OUTPUT: u64 = 64 << 20;
/// The interval at which a program is checked for its end, once it has closed its output.
const EXIT_INTERVAL: Duration = Duration::from_millis(10);

/// Returns what the program has printed, and why it has failed, if it has.
pub(crate) fn run(command: &mut Command) -> (String, Option<String>) {
    let deadline = Instant::now() + TIMEOUT;
    let mut child = match command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn() {
        Ok(child) => child,
        Err(error) => return (String::new(), Some(format!("cannot be run: {error}"))),
    };
    let outputs = [read(child.stdout.take()), read(child.stderr.take())];
    let [stdout, stderr] = outputs.map(|output| {
        output.recv_timeout(deadline.saturating_duration_since(Instant::now())).unwrap_or_default()
    });
    loop {
        match child.try_wait() {
            Ok(Some(status)) if status.success() => return (stdout, None),
            Ok(Some(status)) => return (stdout, Some(format!("{stderr}{status}"))),
            Ok(None) if Instant::now() < deadline => thread::sleep(EXIT_INTERVAL),
            // Nothing waits for its end: a process that hangs in the kernel has none.
            _ => {
                child.kill().ok();
                return (stdout, Some(format!("did not answer within {} s", TIMEOUT.as_secs())));
            }
        }
    }
}

fn read(pipe: Option<impl Read + Send + 'static>) -> mpsc::Receiver<String> {
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        let mut bytes = Vec::new();
        pipe?.take(MAX_OUTPUT).read_to_end(&mut bytes).ok()?;
        sender.send(String::from_utf8_lossy(&bytes).into_owned()).ok()
    });
    receiver
}
