//! A socket of this machine that leads to the Docker of a host. Each connection is a job of the host's watch.
//!
//! sshd passes any number of connections on to Docker's socket, within one login. If it forbids that, each connection runs
//! `docker system dial-stdio` there, as with `docker -H ssh://…`. Those count as sessions, so many of them need further logins.

use std::io::{self, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, thread};

use parking_lot::Mutex;

use super::watch::{LIMITS, Watch};
use crate::error::Error;
use crate::http::{self, Response};
use crate::shell::{Job, RunError, Shell, hang_up, pass_on};
use crate::ssh::{self, Session};

/// Docker's command line. It is the user's own, and tests find it only on their machines, so `scripts/programs` does not list it.
pub(in crate::commands::compose) const DOCKER: &str = "docker";

/// How many connections run `dial-stdio` in the login that the host's other commands use, and in each further one. sshd's
/// default for `MaxSessions` is ten.
const IN_FIRST_LOGIN: usize = 2;
const IN_FURTHER_LOGIN: usize = 8;

/// A local socket that leads to a host's Docker. It ends on drop, with its further logins.
pub(super) struct DockerSocket {
    pub(super) path: PathBuf,
    route: Arc<Route>,
}

/// The way to a host's Docker.
struct Route {
    shell: Shell,
    watch: Arc<Watch>,
    /// Docker's own socket, or the one that `ssh` connects to it.
    direct: Option<PathBuf>,
    logins: Mutex<Vec<Login>>,
}

/// A login for `dial-stdio`.
struct Login {
    /// The shell, to which each connection holds a reference.
    shell: Arc<Shell>,
    capacity: usize,
    own: Option<Arc<Session>>,
}

impl DockerSocket {
    pub(super) fn open(shell: &Shell, watch: &Arc<Watch>) -> Result<Self, RunError> {
        let direct = find_direct(shell, &*watch.begin(Some(LIMITS.question))?)?;
        let first = Login { shell: Arc::new(shell.clone()), capacity: IN_FIRST_LOGIN, own: None };
        let logins = Mutex::new(vec![first]);
        let route = Arc::new(Route { shell: shell.clone(), watch: Arc::clone(watch), direct, logins });
        let path = ssh::private_socket().map_err(|error| RunError::NotStarted(io::Error::other(error)))?;
        let listener = UnixListener::bind(&path).map_err(RunError::NotStarted)?;
        let weak = Arc::downgrade(&route);
        thread::spawn(move || -> Option<()> {
            loop {
                let (client, _) = listener.accept().ok()?;
                let route = weak.upgrade()?;
                thread::spawn(move || route.serve(&client));
            }
        });
        Ok(Self { path, route })
    }
}

impl Drop for DockerSocket {
    fn drop(&mut self) {
        fs::remove_file(&self.path).ok();
        self.route.logins.lock().clear();
    }
}

/// Asks the Docker behind a socket for a path of its API. Returns `None` only if Docker says that there is no such thing.
pub(super) fn get(socket: &Path, path: &str, job: &Job) -> io::Result<Option<String>> {
    let mut stream = UnixStream::connect(socket)?;
    job.own(&stream)?;
    stream.write_all(&http::request("GET", path, &[]))?;
    let response =
        Response::read(stream, None, |source| Err(Error::Connection { socket: socket.into(), source }));
    job.check().map_err(io::Error::other)?;
    let response = response.map_err(|error| match error {
        Error::Connection { source, .. } => source,
        _ => io::Error::other("docker.sock has given no response"),
    })?;
    let body = String::from_utf8_lossy(&response.body);
    let body = body.trim();
    match response.status {
        200 => Ok(Some(body.to_owned())),
        404 => Ok(None),
        _ => Err(io::Error::other(format!("Docker has answered {body}"))),
    }
}

/// A socket of this machine on which the host's Docker answers, if there can be one. Fails only if the job is given up.
fn find_direct(shell: &Shell, job: &Job) -> Result<Option<PathBuf>, RunError> {
    let find = || {
        let words = [DOCKER, "context", "inspect", "--format={{.Endpoints.docker.Host}}"];
        let address = shell.capture(job, &words, &mut |_| Ok(())).ok()?;
        let there = Path::new(address.trim().strip_prefix("unix://")?);
        let here = shell.session().ok()?.map_or(Some(there.to_owned()), |session| session.forward(there))?;
        // sshd refuses only when a connection comes.
        get(&here, "/_ping", job).is_ok().then_some(here)
    };
    let direct = find();
    job.check().map(|()| direct)
}

impl Route {
    fn serve(&self, client: &UnixStream) -> io::Result<()> {
        let job = self.watch.begin(None).map_err(io::Error::other)?;
        job.own(client)?;
        // The direct socket ends with the login.
        let result = match self.direct.as_ref().and_then(|path| UnixStream::connect(path).ok()) {
            Some(docker) => job.own(&docker).and_then(|()| splice(client, &docker, &job)),
            None => self.dial(client, &job),
        };
        hang_up(client);
        result
    }

    fn dial(&self, client: &UnixStream, job: &Job) -> io::Result<()> {
        let shell = self.shell_with_room()?;
        let mut relay = shell.start(job, &[DOCKER, "system", "dial-stdio"], client.try_clone()?, || ())?;
        relay.wait(job).map(drop).map_err(io::Error::other)
    }

    /// Returns a login with a free session. New logins are made one at a time, because of sshd's `MaxStartups`.
    fn shell_with_room(&self) -> io::Result<Arc<Shell>> {
        let Some(first) = self.shell.session()? else { return Ok(Arc::new(self.shell.clone())) };
        let mut logins = self.logins.lock();
        logins.retain(|login| !login.own.as_ref().unwrap_or(&first).has_ended());
        if let Some(login) = logins.iter().find(|it| Arc::strong_count(&it.shell) <= it.capacity) {
            return Ok(Arc::clone(&login.shell));
        }
        if let Some(cause) = self.watch.silence() {
            return Err(io::Error::other(cause));
        }
        let own = Arc::new(first.another().map_err(io::Error::other)?);
        let shell = Arc::new(Shell::of(Some(&own)));
        logins.push(Login { shell: Arc::clone(&shell), capacity: IN_FURTHER_LOGIN, own: Some(own) });
        Ok(shell)
    }
}

/// Passes bytes both ways until Docker closes the connection. A client may close its own direction earlier, as `docker exec`
/// does at the end of its input.
fn splice(mut client: &UnixStream, mut docker: &UnixStream, job: &Job) -> io::Result<()> {
    thread::scope(|scope| {
        scope.spawn(move || {
            pass_on(&mut client, &mut docker, &job.signs).ok();
            docker.shutdown(Shutdown::Write).ok();
        });
        let result = pass_on(&mut docker, &mut client, &job.signs);
        hang_up(client);
        hang_up(docker);
        result
    })
}
