//! One login for all commands on a host. OpenSSH calls that connection sharing (ssh_config(5), `ControlMaster`).

use std::ffi::OsString;
use std::fs::{self, DirBuilder};
use std::hash::{BuildHasher as _, RandomState};
use std::io::{self, Read};
use std::net::{IpAddr, ToSocketAddrs as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use overlay_deploy::quoted;
use parking_lot::Mutex;

use super::{Destination, Failure, Messages};
use crate::error::Error;
use crate::shell::process;

/// Settings for interactive logins would get in the way of a command.
const OVERRIDES: [&str; 3] = ["RemoteCommand=none", "ClearAllForwardings=yes", "PermitLocalCommand=no"];

/// Without these, a host that has vanished is awaited for minutes or for ever. Each applies only if `ssh -G` prints the
/// line before it, which says that the user has set nothing.
const DEFAULTS: [(&str, &str); 2] =
    [("connecttimeout none", "ConnectTimeout=20"), ("serveraliveinterval 0", "ServerAliveInterval=10")];

/// The command that keeps the login. It ends with its input, so the login also ends if this process is killed.
const HOLD: &str = "echo overlayctl: logged in && exec cat";
const LOGGED_IN: &str = "overlayctl: logged in";

/// How long a host may take to run that command, once `ssh` has no more questions for the user.
const SHELL_TIMEOUT: Duration = Duration::from_secs(20);

/// How many bytes a host's shell may print before it runs a command.
const MAX_NOISE: u64 = 64 << 10;

/// A login on a host. It ends when it is dropped.
pub(crate) struct Session {
    destination: Destination,
    /// The options of [`Session::open`], and all options.
    extra_options: Vec<String>,
    options: Vec<String>,
    holder: Child,
    messages: Messages,
    /// The socket through which commands share the login, unless the user's settings name one.
    own_control: Option<PathBuf>,
    /// Each local socket that leads to the host, and the socket there.
    forwards: Mutex<Vec<(PathBuf, PathBuf)>>,
    /// The login that has taken the place of this one.
    successor: OnceLock<Box<Self>>,
}

impl Session {
    /// Logs in. `ssh` may ask the user for a password on the terminal. `extra_options` are arguments for `ssh`, such as
    /// `-oBatchMode=yes`, and come before all others.
    ///
    /// # Errors
    /// `ssh` is missing, or the login fails.
    pub(crate) fn open(destination: &Destination, extra_options: &[String]) -> Result<Self, Error> {
        Self::log_in(destination, extra_options, true).map_err(|failure| failure.at(destination))
    }

    /// Logs in on the same host once more, because sshd limits the commands of one login (`MaxSessions`).
    pub(crate) fn another(&self) -> Result<Self, Failure> {
        Self::log_in(&self.destination, &self.extra_options, false)
    }

    /// Logs in again if the login has ended, as it does at Ctrl-C. Later commands share the new one.
    pub(crate) fn reconnect(&self) -> Result<(), Error> {
        if self.has_ended() {
            let successor = self.another().map_err(|failure| failure.at(&self.destination))?;
            self.latest().successor.get_or_init(|| Box::new(successor));
        }
        Ok(())
    }

    fn latest(&self) -> &Self {
        self.successor.get().map_or(self, |successor| successor.latest())
    }

    fn log_in(destination: &Destination, extra_options: &[String], may_share: bool) -> Result<Self, Failure> {
        let mut options = extra_options.to_vec();
        // If the settings are wrong, the login says so.
        let settings = process::ask(&mut ssh(&["-G"], &options, destination)).unwrap_or_default();
        let defaults = DEFAULTS.iter().filter(|(unset, _)| settings.lines().any(|line| line == *unset));
        options.extend(defaults.map(|(_, option)| option).chain(&OVERRIDES).map(|it| format!("-o{it}")));
        let user_shares = may_share && settings.lines().any(|line| line.starts_with("controlpath "));
        let own_control = (!user_shares).then(private_socket).transpose()?;
        if let Some(control) = &own_control {
            options.extend(["-oControlPersist=no".to_owned(), format!("-S{}", control.display())]);
        }
        let start = || -> io::Result<_> {
            let (mut output, stdout) = io::pipe()?;
            let (errors, stderr) = io::pipe()?;
            let messages = Messages::collect(errors)?;
            let holder = ssh(&["-T", "-oControlMaster=auto"], &options, destination)
                .arg(HOLD)
                .stdin(Stdio::piped())
                .stdout(stdout)
                .stderr(stderr)
                .spawn()?;
            let (sender, greeting) = mpsc::channel();
            thread::Builder::new()
                .spawn(move || read_marked_line(&mut output, LOGGED_IN).ok()?.map(|_| sender.send(())))?;
            Ok((holder, messages, greeting))
        };
        let (holder, messages, greeting) = start().map_err(Failure::Program)?;
        let destination = destination.clone();
        let extra_options = extra_options.to_vec();
        let forwards = Mutex::default();
        let mut session = Self {
            destination,
            extra_options,
            options,
            holder,
            messages,
            own_control,
            forwards,
            successor: OnceLock::new(),
        };
        session.await_greeting(&greeting).map(|()| session)
    }

    /// The user may take any time to answer a question of `ssh`. It makes the control socket after the last one.
    fn await_greeting(&mut self, greeting: &Receiver<()>) -> Result<(), Failure> {
        const STEP: Duration = Duration::from_secs(1);
        let never_asks = self.extra_options.iter().any(|option| option == "-oBatchMode=yes");
        let mut waited = Duration::ZERO;
        while waited < SHELL_TIMEOUT {
            match greeting.recv_timeout(STEP) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(Failure::Login(self.messages.last_words()));
                }
                Err(_) if never_asks || self.own_control.as_deref().is_some_and(Path::exists) => {
                    waited += STEP;
                }
                Err(_) => {}
            }
        }
        self.holder.kill().and_then(|()| self.holder.wait()).ok();
        Err(Failure::Login(format!("the host has run no command within {} s", SHELL_TIMEOUT.as_secs())))
    }

    /// Logs in again, because a login keeps the groups that its user had at its start. If the user's settings share logins,
    /// later commands get a new one too.
    pub(crate) fn renew(&self) -> Result<Self, Failure> {
        if self.own_control.is_none() {
            process::ask(&mut ssh(&["-O", "stop"], &self.options, &self.destination)).ok();
        }
        self.another()
    }

    /// The addresses of the host to which `ssh` connects, as far as this machine can look them up.
    pub(crate) fn addresses(&self) -> Vec<IpAddr> {
        let settings = process::ask(&mut ssh(&["-G"], &self.options, &self.destination)).unwrap_or_default();
        let host = settings.lines().find_map(|line| line.strip_prefix("hostname "));
        let found = host.and_then(|host| (host, 0).to_socket_addrs().ok());
        found.into_iter().flatten().map(|address| address.ip()).collect()
    }

    pub(crate) fn destination(&self) -> &Destination {
        &self.destination
    }

    /// A command that runs these words on the host. Its exit code is theirs, or 255 if SSH fails. Like any `ssh`, it reads
    /// its standard input whether or not the words do.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        let flags = ["-T", "-oControlMaster=no", "-oLogLevel=ERROR"];
        let mut command = ssh(&flags, &self.latest().options, &self.destination);
        command.arg(Vec::from_iter(words.iter().map(|word| quoted(word))).join(" "));
        command
    }

    /// Whether the login has ended. Each command then logs in by itself.
    pub(crate) fn has_ended(&self) -> bool {
        self.latest().messages.are_complete()
    }

    /// The error to report if the login has ended. It takes half a second to find that it has not.
    pub(crate) fn loss(&self) -> Option<Error> {
        let messages = &self.latest().messages;
        messages.have_ended().then(|| Failure::Lost(messages.last_words()).at(&self.destination))
    }

    /// The local socket that [`Session::forward`] has made for a socket of the host.
    pub(crate) fn forwarded(&self, remote: &Path) -> Option<PathBuf> {
        self.latest()
            .forwards
            .lock()
            .iter()
            .find(|(_, other)| other == remote)
            .map(|(local, _)| local.clone())
    }

    /// Makes a local socket whose connections sshd passes on to a socket of the host, if its settings allow that.
    pub(crate) fn forward(&self, remote: &Path) -> Option<PathBuf> {
        let local = private_socket().ok()?;
        let login = self.latest();
        login.control("forward", &local, remote).then(|| {
            login.forwards.lock().push((local.clone(), remote.to_owned()));
            local
        })
    }

    fn control(&self, request: &str, local: &Path, remote: &Path) -> bool {
        let forward = format!("-L{}:{}", local.display(), remote.display());
        let flags = ["-O", request, "-oClearAllForwardings=no", &forward];
        process::ask(&mut ssh(&flags, &self.options, &self.destination)).is_ok()
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        for (local, remote) in self.forwards.lock().iter() {
            if self.own_control.is_none() {
                self.control("cancel", local, remote);
            }
            fs::remove_file(local).ok();
        }
        // A login that the user's settings share may serve other programs, too. It ends by itself, after the last one.
        if let Some(control) = &self.own_control {
            self.holder.kill().and_then(|()| self.holder.wait()).ok();
            fs::remove_file(control).ok();
        }
    }
}

/// Of two values for an option, `ssh` takes the first.
fn ssh(flags: &[&str], options: &[String], destination: &Destination) -> Command {
    let mut command = Command::new("ssh");
    command.args(flags).args(options).args(destination.arguments());
    command
}

/// Skips what the host's shell prints when it starts, and returns what follows `mark` on its line. It reads no byte more.
pub(crate) fn read_marked_line(output: &mut impl Read, mark: &str) -> io::Result<Option<String>> {
    let mut line = Vec::new();
    #[expect(clippy::unbuffered_bytes, reason = "the bytes after the line are the caller's")]
    for byte in output.take(MAX_NOISE).bytes() {
        match byte? {
            b'\n' => match String::from_utf8_lossy(&line).split_once(mark) {
                Some((_, rest)) => return Ok(Some(rest.to_owned())),
                None => line.clear(),
            },
            byte => line.push(byte),
        }
    }
    Ok(None)
}

/// A new path for a socket, in a folder that no other user can enter. The folder stays, so that a command that is killed
/// leaves no new one behind.
pub(crate) fn private_socket() -> Result<PathBuf, Failure> {
    let user = rustix::process::geteuid().as_raw();
    let is_private = |path: &Path| {
        path.symlink_metadata().is_ok_and(|it| it.is_dir() && it.uid() == user && it.mode() & 0o077 == 0)
    };
    // `ssh` expands some characters in the path, and a socket's path has at most 107 bytes.
    let is_plain = |path: &OsString| {
        path.to_str().is_some_and(|it| it.len() < 50 && !it.contains('%') && quoted(it) == it)
    };
    let runtime = std::env::var_os("XDG_RUNTIME_DIR").filter(is_plain).map(PathBuf::from);
    let parent = runtime.filter(|path| is_private(path)).unwrap_or_else(|| "/tmp".into());
    let folder = parent.join(format!("overlayctl-{user}"));
    let source = match DirBuilder::new().mode(0o700).create(&folder) {
        _ if is_private(&folder) => {
            return Ok(folder.join(format!("{:016x}", RandomState::new().hash_one(std::process::id()))));
        }
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => error,
        _ => io::Error::other("other users have access to it"),
    };
    Err(Failure::Folder { folder: folder.display().to_string(), source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_each_quoted_word_as_it_was() {
        let words =
            ["plain", "", "a b", "it's", "$HOME `id` \"x\"", "back\\slash\\", "two\nlines", "*", "~", "a=b"];
        let line = format!("printf '%s|' {}", words.map(quoted).join(" "));
        let output = Command::new("sh").args(["-c", &line]).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap(), words.join("|") + "|");
    }

    #[test]
    fn the_greetings_of_a_shell_are_skipped() {
        let mut output = &b"Welcome!\nno newline>mark: rest\nHTTP"[..];
        assert_eq!(read_marked_line(&mut output, "mark: ").unwrap().unwrap(), "rest");
        assert_eq!(output, b"HTTP");
        assert_eq!(read_marked_line(&mut io::repeat(b'y'), "mark: ").unwrap(), None);
    }
}
