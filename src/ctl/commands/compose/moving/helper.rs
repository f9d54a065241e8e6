//! A container through which a host's own `tar` and `find` reach the data. It works the same for each login that may use Docker,
//! for each kind of volume, and for images without a shell. It ends with its standard input, so also if this command is killed.
//! It also ends at a deferred signal, which so cuts a copy short.

use std::io::{self, Read, Write};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use overlay_deploy::compose::MovePlan;

use crate::commands::compose::hosts::Host;
use crate::commands::compose::interrupt;
use crate::error::Error;
use crate::shell::script_words;

const SCRIPT: &str = include_str!("helper.sh");

/// The time between two looks at whether the container runs.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A running container. Its scripts start in a directory in which each mount has its number as its name.
pub(super) struct Helper {
    pub(super) host: Arc<Host>,
    name: String,
    options: Vec<String>,
    /// What keeps its standard input open, and the thread that waits for its end.
    life: Option<(Sender<()>, JoinHandle<Option<Error>>)>,
}

impl Helper {
    /// Starts a helper with these options of `docker run`.
    pub(super) fn start(host: &Arc<Host>, project: &str, options: Vec<String>) -> Result<Self, Error> {
        const DOING: &str = "start a container that reaches the data";
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let name = format!("overlay-move-{project}-{:x}", now.as_nanos());
        let words = [vec!["run".to_owned(), name.clone(), label(project)], options.clone()].concat();
        let earlier_signal = interrupt::signal();
        let (running, stop) = mpsc::channel();
        let its_host = Arc::clone(host);
        let waiter = thread::spawn(move || {
            let mut keep_open = |input: &mut dyn Write| {
                // A write fails once the container has ended by itself.
                while stop.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout)
                    && interrupt::signal() == earlier_signal
                {
                    input.write_all(b"\n")?;
                }
                Ok(())
            };
            let words = Vec::from_iter(words.iter().map(String::as_str));
            its_host.feed(DOING, &script_words(SCRIPT, &words), &mut keep_open).err()
        });
        while host.run(DOING, &["docker", "exec", &name, "true"]).is_err() {
            if waiter.is_finished() {
                let error = waiter.join().ok().flatten();
                return Err(error.unwrap_or_else(|| host.error(DOING, "it has exited at once")));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(Self { host: Arc::clone(host), name, options, life: Some((running, waiter)) })
    }

    /// Starts another container with the same mounts, if this one has ended.
    pub(super) fn revive(&mut self, project: &str) -> Result<(), Error> {
        if interrupt::signal().is_some() || self.life.as_ref().is_none_or(|(_, waiter)| waiter.is_finished())
        {
            Self::end_others(&self.host, project)?;
            *self = Self::start(&self.host, project, self.options.clone())?;
        }
        Ok(())
    }

    /// Ends the containers of earlier runs, whose logins the host may not know to be dead.
    pub(super) fn end_others(host: &Host, project: &str) -> Result<(), Error> {
        host.script("end an earlier copy", SCRIPT, &["end_all", &label(project)]).map(drop)
    }

    /// The option that mounts a volume, or a path that exists.
    pub(super) fn mount(number: usize, place: &str, is_writable: bool) -> String {
        let kind = if place.starts_with('/') { "bind" } else { "volume,volume-nocopy" };
        // Docker reads the option as a line of CSV.
        let source = place.replace('"', "\"\"");
        format!("--mount=type={kind},\"source={source}\",target=/data/{number},readonly={}", !is_writable)
    }

    pub(super) fn script(
        &self,
        doing: &str,
        script: &str,
        arguments: &[impl AsRef<str>],
    ) -> Result<String, Error> {
        self.host.run(doing, &self.words(script, arguments))
    }

    /// Runs a script here and in another helper, which gets the output as its input. Returns what that one prints. `progress`
    /// gets the number of bytes so far.
    pub(super) fn pipe(
        &self,
        other: &Self,
        script: &str,
        [send, receive]: [&[String]; 2],
        progress: &mut dyn FnMut(u64),
    ) -> Result<String, Error> {
        let mut received = Ok(String::new());
        let sent = self.host.stream("read the data", &self.words(script, send), &mut |output| {
            received = other.host.feed("write the data", &other.words(script, receive), &mut |input| {
                relay(output, input, progress)
            });
            Ok(())
        });
        match (sent, received) {
            // Each side fails if the other has, so either error may have the cause.
            (Err(one), Err(other)) => Err(Error::Several(vec![other, one])),
            (sent, received) => sent.and(received),
        }
    }

    fn words<'a>(&'a self, script: &'a str, arguments: &'a [impl AsRef<str>]) -> Vec<&'a str> {
        let arguments = Vec::from_iter(arguments.iter().map(AsRef::as_ref));
        [vec!["docker", "exec", "--interactive", &self.name], script_words(script, &arguments)].concat()
    }
}

impl Drop for Helper {
    fn drop(&mut self) {
        if let Some((running, waiter)) = self.life.take() {
            drop(running);
            waiter.join().ok();
        }
    }
}

fn label(project: &str) -> String {
    format!("{}={project}", MovePlan::HELPER_LABEL)
}

fn relay(from: &mut dyn Read, to: &mut dyn Write, progress: &mut dyn FnMut(u64)) -> io::Result<()> {
    let mut buffer = vec![0; 256 << 10];
    let mut bytes = 0;
    while let length @ 1.. = from.read(&mut buffer)? {
        to.write_all(&buffer[..length])?;
        bytes += length as u64;
        progress(bytes);
    }
    Ok(())
}
