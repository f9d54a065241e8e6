//! Handles Ctrl-C, SIGTERM and a terminal that closes, so that no service is left stopped without a word.

use std::io::{self, Write as _};
use std::process::Command;
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;
use signal_hook::low_level::emulate_default_handler;

use crate::error::Error;
use crate::output::printable;
use crate::shell::process;

/// The time within which signals count as one. `timeout` signals both its child and its process group.
const ECHO_TIME: Duration = Duration::from_millis(500);

static PAUSES: Mutex<Vec<Weak<Pause>>> = Mutex::new(Vec::new());
static DEFERRED: OnceLock<(i32, Instant)> = OnceLock::new();

/// A time in which services are stopped. It lasts until it is dropped.
pub(super) struct Pause {
    services: String,
    on_signal: OnSignal,
}

/// What the first signal does during a pause.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnSignal {
    /// It ends the command, with a warning.
    Warn,
    /// It sets [`signal`], and the command ends the pause first.
    Defer,
}

impl Pause {
    pub(super) fn begin(services: &str, on_signal: OnSignal) -> Arc<Self> {
        let pause = Arc::new(Self { services: printable(services), on_signal });
        PAUSES.lock().push(Arc::downgrade(&pause));
        pause
    }
}

/// The signal that was deferred.
pub(super) fn signal() -> Option<i32> {
    DEFERRED.get().map(|(signal, _)| *signal)
}

/// Runs a command that has pauses. If it fails after a signal, it has the exit code that a shell gives for that signal.
pub(super) fn guard(command: impl FnOnce() -> Result<(), Error>) -> Result<(), Error> {
    let mut signals = Signals::new([SIGHUP, SIGINT, SIGTERM].into_iter().filter(|it| !is_ignored(*it)))?;
    thread::spawn(move || signals.forever().for_each(handle));
    command().map_err(|error| {
        let Some(signal) = signal() else { return error };
        io::stderr().write_all(error.report().as_bytes()).ok();
        Error::Exit(u8::try_from(128 + signal).unwrap_or(1))
    })
}

fn handle(signal: i32) {
    let pauses = Vec::from_iter(PAUSES.lock().iter().filter_map(Weak::upgrade));
    let tell = |text: String| _ = writeln!(io::stderr(), "{text}");
    match (DEFERRED.get(), pauses.iter().find(|pause| pause.on_signal == OnSignal::Defer)) {
        (None, Some(pause)) => {
            DEFERRED.get_or_init(|| (signal, Instant::now()));
            tell(format!(
                "interrupted: ending the pause of {} first; press Ctrl-C again to quit at once",
                pause.services
            ));
        }
        (Some((_, since)), _) if signal == SIGHUP || since.elapsed() < ECHO_TIME => {}
        _ => {
            for pause in &pauses {
                tell(format!(
                    "warning: {} may stay stopped until you run this command again",
                    pause.services
                ));
            }
            emulate_default_handler(signal).ok();
        }
    }
}

/// Whether the caller has turned the signal off, as `nohup` does. A child inherits that, and asking the kernel needs `unsafe`.
fn is_ignored(signal: i32) -> bool {
    process::ask(Command::new("sh").args(["-c", &format!("kill -{signal} $$")])).is_ok()
}
