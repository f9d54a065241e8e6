//! Runs work on many hosts at once, and shows its progress.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::text::list;
use parking_lot::Mutex;

use crate::error::Error;
use crate::output::printable;

/// How many hosts are worked on at once.
const MAX_THREADS: usize = 32;

/// After this time without news, the waits are named again, or else the latest line is repeated.
const SILENCE: Duration = Duration::from_secs(15);

/// The name of a host for each piece of work that is under way there.
static AWAITED: Mutex<Vec<Weak<str>>> = Mutex::new(Vec::new());

/// Makes the progress name a host, for as long as the result is kept.
pub(crate) fn awaiting(host: &str) -> Arc<str> {
    let name = Arc::from(host);
    let mut awaited = AWAITED.lock();
    awaited.retain(|other| other.strong_count() > 0);
    awaited.push(Arc::downgrade(&name));
    name
}

fn awaited_hosts() -> Option<String> {
    let names = BTreeSet::from_iter(AWAITED.lock().iter().filter_map(Weak::upgrade));
    (!names.is_empty()).then(|| format!("waiting for {}", printable(&list(&Vec::from_iter(names), 5))))
}

/// Says that a host is late with its first answer. That concerns all commands, also those that show no progress.
pub(crate) fn tell_of_wait(host: &str, for_what: &str) {
    writeln!(io::stderr(), "{}: waiting for {for_what}", printable(host)).ok();
}

/// Lets any thread tell the user what happens.
pub(crate) struct Reporter {
    lines: Sender<String>,
    warnings: Mutex<BTreeSet<String>>,
    waits: Arc<Mutex<Vec<Weak<str>>>>,
}

/// One wait. The progress names its latest reason again and again, until it ends or is dropped.
pub(crate) struct Waiting<'a> {
    reporter: &'a Reporter,
    host: &'a str,
    told: BTreeSet<String>,
    reminder: Option<Arc<str>>,
}

impl Waiting<'_> {
    /// Sets what is waited for, and reports each reason once.
    pub(crate) fn tell(&mut self, reason: String) {
        self.remind(&reason);
        if !self.told.contains(&reason) {
            self.reporter.say(self.host, format!("waiting for {reason}"));
            self.told.insert(reason);
        }
    }

    /// Sets what is waited for. It is reported only after a silence.
    pub(crate) fn remind(&mut self, reason: &str) {
        let reminder = self.reminder.insert(format!("{}: still waiting for {reason}", self.host).into());
        let mut waits = self.reporter.waits.lock();
        waits.retain(|other| other.strong_count() > 0);
        waits.push(Arc::downgrade(reminder));
    }

    pub(crate) fn end(&mut self) {
        self.reminder = None;
    }
}

impl Reporter {
    /// Does the work, and writes its reports meanwhile. A reader that has gone must not end a deployment halfway.
    pub(crate) fn show<T: Send>(progress: &mut dyn Write, work: impl FnOnce(&Self) -> T + Send) -> T {
        Self::show_with(SILENCE, progress, work)
    }

    fn show_with<T: Send>(
        silence: Duration,
        progress: &mut dyn Write,
        work: impl FnOnce(&Self) -> T + Send,
    ) -> T {
        let (sender, lines) = mpsc::channel();
        thread::scope(|scope| {
            let reporter = Self { lines: sender, warnings: Mutex::default(), waits: Arc::default() };
            let waits = Arc::clone(&reporter.waits);
            let worker = scope.spawn(move || work(&reporter));
            let mut latest: Option<(String, Instant)> = None;
            loop {
                let news = lines.recv_timeout(silence);
                let reminders = BTreeSet::from_iter(
                    waits.lock().iter().filter_map(Weak::upgrade).map(|it| printable(&it)),
                );
                let line = match (news, &latest) {
                    (Ok(line), _) => latest.insert((printable(&line), Instant::now())).0.clone(),
                    (Err(RecvTimeoutError::Disconnected), _) => break,
                    (Err(_), _) if !reminders.is_empty() => Vec::from_iter(reminders).join("\n"),
                    (Err(_), Some((line, since))) => {
                        let hosts = awaited_hosts().map(|hosts| format!("; {hosts}")).unwrap_or_default();
                        format!("{line} ({} s ago{hosts})", since.elapsed().as_secs())
                    }
                    (Err(_), None) => awaited_hosts().unwrap_or_else(|| "waiting for the hosts".to_owned()),
                };
                writeln!(progress, "{line}").ok();
            }
            worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        })
    }

    /// Reports a step on a host.
    pub(crate) fn say(&self, host: &str, text: impl AsRef<str>) {
        self.lines.send(format!("{host}: {}", text.as_ref())).ok();
    }

    /// Begins a wait on a host.
    pub(crate) const fn waiting<'a>(&'a self, host: &'a str) -> Waiting<'a> {
        Waiting { reporter: self, host, told: BTreeSet::new(), reminder: None }
    }

    /// Gives each warning once.
    pub(crate) fn warn(&self, text: impl AsRef<str>) {
        if self.warnings.lock().insert(text.as_ref().to_owned()) {
            self.say("warning", text);
        }
    }
}

/// Calls `work` for all items, for many at once. The results have the order of the items.
pub(crate) fn map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let results = Mutex::new(Vec::new());
    thread::scope(|scope| {
        for _ in 0..items.len().min(MAX_THREADS) {
            scope.spawn(|| {
                loop {
                    let place = next.fetch_add(1, Ordering::Relaxed);
                    let Some(item) = items.get(place) else { break };
                    let result = work(item);
                    results.lock().push((place, result));
                }
            });
        }
    });
    let mut results = results.into_inner();
    results.sort_by_key(|(place, _)| *place);
    results.into_iter().map(|(_, result)| result).collect()
}

/// As [`map`]. All items get their turn, and the first error is returned.
pub(crate) fn try_map<T: Sync, R: Send>(
    items: &[T],
    work: impl Fn(&T) -> Result<R, Error> + Sync,
) -> Result<Vec<R>, Error> {
    map(items, work).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_silence_names_the_open_wait_and_not_the_latest_line() {
        let (output, mut progress) = io::pipe().unwrap();
        // The pipe stays open until the last line is written.
        let output = &output;
        let reminder = Reporter::show_with(Duration::from_millis(10), &mut progress, |reporter| {
            let mut waiting = reporter.waiting("n1");
            waiting.tell("db: it listens on no port".to_owned());
            reporter.waiting("n2").tell("web: it listens on no port".to_owned());
            reporter.say("n2", "web serves");
            let lines = BufReader::new(output).lines().map(Result::unwrap);
            Vec::from_iter(lines.skip_while(|line| line != "n2: web serves").skip(1).take(2))
        });
        assert_eq!(reminder, ["n1: still waiting for db: it listens on no port"; 2]);
    }
}
