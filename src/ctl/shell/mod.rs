//! Starts programs on a host. Nothing here waits on a pipe of the program, because a frozen `ssh` may keep that open for ever.
//! Threads of their own pass the bytes on to a socket, which [`Job::give_up`] can shut down.

pub(crate) mod process;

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

use self::process::{Feed, last_words};
use crate::ssh::{Session, read_marked_line};
use crate::system;

/// What the host's shell prints when it starts comes before this mark, in both outputs. The id of the process follows.
const MARK: &str = "overlayctl runs: ";

/// How often a wait for a program checks that its job goes on.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// How long processes may take to end when they are killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(3);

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
        self.sockets.lock().iter().for_each(|socket| _ = socket.shutdown(Shutdown::Both));
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.verdict.get().cloned().map_or(Ok(()), Err)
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
    pub(crate) fn capture(&self, job: &Job, words: &[&str], feed: Feed<'_>) -> Result<String, String> {
        self.converse(job, words, |mut socket| {
            thread::scope(|scope| {
                let reader = scope.spawn(move || {
                    let output = process::read(Some(socket));
                    // A program that prints more than is read must not wait for room.
                    socket.shutdown(Shutdown::Read).ok();
                    output
                });
                let fed = feed(&mut socket);
                socket.shutdown(Shutdown::Write).ok();
                let output = reader.join().unwrap_or_default();
                match fed {
                    // A program need not read its input.
                    Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
                    _ => Ok(output),
                }
            })
        })
    }

    /// Runs a program to its end. `talk` gets a socket that is the program's standard input and output.
    pub(crate) fn converse<T>(
        &self,
        job: &Job,
        words: &[&str],
        talk: impl FnOnce(&UnixStream) -> io::Result<T>,
    ) -> Result<T, String> {
        let start = || -> io::Result<_> {
            let (ours, theirs) = UnixStream::pair()?;
            // If one end closed with unread bytes, the other would take that for a reset.
            job.own(&ours).and(job.own(&theirs))?;
            Ok((ours, self.start(job, words, theirs)?))
        };
        let (socket, mut program) = start().map_err(|error| format!("cannot run {}: {error}", words[0]))?;
        let talked = talk(&socket);
        socket.shutdown(Shutdown::Both).ok();
        match (program.wait(job)?, talked) {
            ((status, errors), Ok(_)) if !status.success() => Err(last_words(words[0], status, &errors)),
            ((_, errors), Err(error)) => {
                Err(errors.lines().next_back().map_or(error.to_string(), |last| format!("{error}: {last}")))
            }
            (_, Ok(result)) => Ok(result),
        }
    }

    /// Starts a program whose standard input and output are the socket.
    pub(crate) fn start(&self, job: &Job, words: &[&str], socket: UnixStream) -> io::Result<Program> {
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
            from.shutdown(Shutdown::Read).ok();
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
    pub(crate) fn wait(&mut self, job: &Job) -> Result<(ExitStatus, String), String> {
        let mut errors = String::new();
        loop {
            job.check()?;
            match self.ends.recv_timeout(CHECK_INTERVAL) {
                Ok(text) => errors = text,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => match self.child.try_wait() {
                    Ok(None) => thread::sleep(Duration::from_millis(2)),
                    Ok(Some(status)) => return job.check().map(|()| (status, errors)),
                    Err(error) => return Err(error.to_string()),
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

/// Unlike `io::copy`, this leaves no bytes in a buffer while it waits for more.
pub(crate) fn pass_on(from: &mut dyn Read, to: &mut dyn Write, signs: &Signs) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => to.write_all(&buffer[..length])?,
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
