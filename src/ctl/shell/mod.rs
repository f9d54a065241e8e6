//! Starts programs on a host. Nothing here waits on a pipe of the program, because a frozen `ssh` may keep that open for ever.
//! Threads of their own pass the bytes on to a socket, which [`Job::give_up`] can shut down.
//!
//! A writer is always stopped by `shutdown(Write)` of its own socket. On macOS, `shutdown(Read)` of the other end does not wake it.

mod error;
pub(crate) mod process;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};

pub(crate) use self::error::RunError;
use self::process::Feed;
#[cfg(test)]
pub(crate) use self::tests::run_script_in;
use crate::ssh::{Session, read_marked_line};
use crate::system;

/// What the host's shell prints when it starts comes before this mark, in both outputs. The id of the process follows.
const MARK: &str = "overlayctl runs: ";

/// How often a wait for a program checks that its job goes on.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long processes may take to end when they are killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(3);

/// The command that runs a script. Users' text goes only into its `arguments`. A `.sh` file ends with `"$@"`, so its first
/// argument names one of its functions.
pub(crate) fn script_words<'a>(script: &'a str, arguments: &[&'a str]) -> Vec<&'a str> {
    [&["sh", "-ec", script, "sh"], arguments].concat()
}

/// One piece of work on a host, which another thread can end.
#[derive(Default)]
pub(crate) struct Job {
    pub(crate) signs: Arc<Signs>,
    sockets: Mutex<Vec<UnixStream>>,
    /// Why it was given up.
    verdict: OnceLock<String>,
}

/// What the threads that pass on the bytes of a job have seen.
#[derive(Default)]
pub(crate) struct Signs {
    /// Whether bytes have moved since this was last cleared.
    pub(crate) has_traffic: AtomicBool,
    /// The id of the process on another host, once it runs.
    pub(crate) process: OnceLock<u32>,
}

impl Job {
    /// Lets all that waits on this socket end when the job is given up.
    pub(crate) fn own(&self, socket: &UnixStream) -> io::Result<()> {
        self.sockets.lock().push(socket.try_clone()?);
        self.check().map_err(io::Error::other)
    }

    pub(crate) fn give_up(&self, cause: &str) {
        self.verdict.get_or_init(|| cause.to_owned());
        self.sockets.lock().iter().for_each(hang_up);
    }

    pub(crate) fn check(&self) -> Result<(), RunError> {
        self.verdict.get().cloned().map_or(Ok(()), |cause| Err(RunError::TimedOut(cause)))
    }
}

/// The shell of another host, or of this one. It does not keep the login.
#[derive(Clone)]
pub(crate) struct Shell(Option<Weak<Session>>);

impl Shell {
    pub(crate) fn of(session: Option<&Arc<Session>>) -> Self {
        Self(session.map(Arc::downgrade))
    }

    pub(crate) fn session(&self) -> io::Result<Option<Arc<Session>>> {
        self.0
            .as_ref()
            .map(|it| it.upgrade().ok_or_else(|| io::Error::other("the login has ended")))
            .transpose()
    }

    /// Returns what a program prints, or its last words if it fails.
    pub(crate) fn capture(&self, job: &Job, words: &[&str], feed: Feed<'_>) -> Result<String, RunError> {
        let mut printed = String::new();
        let result = self.converse(job, words, |mut socket| {
            thread::scope(|scope| {
                let reader = scope.spawn(move || {
                    let output = process::read(Some(socket));
                    if socket.read_exact(&mut [0]).is_ok() {
                        job.sockets.lock().iter().for_each(hang_up);
                        return Err(io::Error::other("its output is too long"));
                    }
                    Ok(output)
                });
                let fed = feed(&mut socket);
                socket.shutdown(Shutdown::Write).ok();
                printed = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
                match fed {
                    // A program need not read its input.
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
                    fed => fed,
                }
            })
        });
        match result {
            Err(RunError::Failed { code, cause, .. }) => {
                Err(RunError::Failed { code, output: printed, cause })
            }
            result => result.map(|()| printed),
        }
    }

    /// Runs a program to its end. `talk` gets a socket that is the program's standard input and output.
    pub(crate) fn converse<T>(
        &self,
        job: &Job,
        words: &[&str],
        talk: impl FnOnce(&UnixStream) -> io::Result<T>,
    ) -> Result<T, RunError> {
        let start = || -> io::Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            // If one end closed with unread bytes, the other would take that for a reset.
            job.own(&ours).and(job.own(&theirs))?;
            let writer = ours.try_clone()?;
            let stop_input = move || _ = writer.shutdown(Shutdown::Write);
            Ok((self.start(job, words, theirs.try_clone()?, stop_input)?, ours, theirs))
        };
        let (mut program, ours, theirs) = start().map_err(|error| RunError::not_started(words[0], &error))?;
        let talked = talk(&ours);
        ours.shutdown(Shutdown::Write).ok();
        theirs.shutdown(Shutdown::Write).ok();
        match (program.wait(job)?, talked) {
            ((status, errors), Ok(_)) if !status.success() => {
                Err(RunError::exited(words[0], status, String::new(), &errors))
            }
            ((_, errors), Err(error)) => Err(RunError::broken(&error, &errors)),
            (_, Ok(result)) => Ok(result),
        }
    }

    /// Starts a program whose standard input and output are the socket. `stop_input` is called when it takes no more input.
    pub(crate) fn start(
        &self,
        job: &Job,
        words: &[&str],
        socket: UnixStream,
        stop_input: impl FnOnce() + Send + 'static,
    ) -> io::Result<Program> {
        let mut command = self.command(words)?;
        let is_remote = self.0.is_some();
        let (stdin, mut input) = io::pipe()?;
        let (mut output, stdout) = io::pipe()?;
        let (errors, stderr) = io::pipe()?;
        let (sender, ends) = mpsc::channel();
        let program = Program { child: command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()?, ends };
        let from = socket.try_clone()?;
        let signs = Arc::clone(&job.signs);
        thread::Builder::new().spawn(move || {
            pass_on(&mut &from, &mut input, &signs).ok();
            stop_input();
        })?;
        let signs = Arc::clone(&job.signs);
        let until_printed = sender.clone();
        thread::Builder::new().spawn(move || {
            let process = is_remote.then(|| read_marked_line(&mut output, MARK).ok().flatten());
            if let Some(id) = process.iter().flatten().find_map(|id| id.parse().ok()) {
                signs.process.get_or_init(|| id);
            }
            if process != Some(None) {
                pass_on(&mut output, &mut &socket, &signs).ok();
            }
            socket.shutdown(Shutdown::Write).ok();
            drop(until_printed);
        })?;
        thread::Builder::new().spawn(move || {
            let errors = process::read(Some(errors));
            sender.send(errors.split_once(MARK).map_or(&*errors, |(_, own)| own).trim().to_owned())
        })?;
        Ok(program)
    }

    /// Ends programs on another host, with their children. sshd leaves them running when their connection closes, and they
    /// would do their work whenever Docker wakes up. Each leads a process group, because sshd gives it a session.
    pub(crate) fn kill(&self, processes: &[u32]) {
        let ids = Vec::from_iter(processes.iter().map(u32::to_string));
        let script = ["sh", "-c", r#"for id; do kill -s KILL -- "-$id"; done"#, "sh"];
        let words = Vec::from_iter(script.into_iter().chain(ids.iter().map(String::as_str)));
        if !ids.is_empty()
            && let Ok(mut command) = self.command(&words)
            && let Ok(mut child) =
                command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()
            && !await_end(&mut child)
        {
            kill_tree(&mut child);
        }
    }

    /// On this host, the user's choice of another Docker does not count.
    fn command(&self, words: &[&str]) -> io::Result<Command> {
        let Some(session) = self.session()? else {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).env_remove("DOCKER_HOST").env("DOCKER_CONTEXT", "default");
            return Ok(command);
        };
        let marks = format!(r#"echo "{MARK}$$"; echo "{MARK}" >&2; exec "$@""#);
        Ok(session.command(&[&["exec", "sh", "-c", &marks, "sh"], words].concat()))
    }
}

/// A process of this machine: the program, or the `ssh` that runs it. It is killed when this is dropped.
pub(crate) struct Program {
    child: Child,
    /// Gets the program's errors, and closes when its output has been passed on.
    ends: Receiver<String>,
}

impl Program {
    pub(crate) fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Returns how the program has ended, and what it has printed as errors.
    pub(crate) fn wait(&mut self, job: &Job) -> Result<(ExitStatus, String), RunError> {
        let mut errors = String::new();
        loop {
            job.check()?;
            match self.ends.recv_timeout(CHECK_INTERVAL) {
                Ok(text) => errors = text,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => match self.child.try_wait() {
                    Ok(None) => thread::sleep(Duration::from_millis(2)),
                    Ok(Some(status)) => return job.check().map(|()| (status, errors)),
                    Err(error) => return Err(RunError::broken(&error, &errors)),
                },
            }
        }
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        kill_tree(&mut self.child);
    }
}

/// Wakes all threads that wait on this socket. On macOS, `Shutdown::Both` does nothing once the other end has stopped writing.
pub(crate) fn hang_up(socket: &UnixStream) {
    socket.shutdown(Shutdown::Write).ok();
    socket.shutdown(Shutdown::Read).ok();
}

/// Unlike `io::copy`, this leaves no bytes in a buffer while it waits for more.
pub(crate) fn pass_on(from: &mut dyn Read, to: &mut dyn Write, signs: &Signs) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => to.write_all(&buffer[..length]).and_then(|()| to.flush())?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        }
        signs.has_traffic.store(true, Ordering::Relaxed);
    }
}

/// Kills a child with its descendants. They have no process group of their own, because Ctrl-C must reach them.
pub(crate) fn kill_tree(child: &mut Child) {
    // The id of a child that has ended may be another process's by now.
    if !matches!(child.try_wait(), Ok(None)) {
        return;
    }
    let parents = system::parents();
    let mut generation = BTreeSet::from([child.id()]);
    while !generation.is_empty() {
        for id in generation.iter().filter_map(|id| Pid::from_raw(i32::try_from(*id).ok()?)) {
            kill_process(id, Signal::KILL).ok();
        }
        generation =
            parents.iter().filter(|(_, parent)| generation.contains(parent)).map(|it| it.0).collect();
    }
    await_end(child);
}

/// A process that hangs in the kernel has no end.
fn await_end(child: &mut Child) -> bool {
    let deadline = Instant::now() + KILL_TIMEOUT;
    while matches!(child.try_wait(), Ok(None)) {
        if Instant::now() > deadline {
            return false;
        }
        thread::sleep(Duration::from_millis(5));
    }
    true
}
