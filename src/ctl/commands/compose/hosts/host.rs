//! One host: its shell, its Docker and its agent.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use overlay_api::http::{Call, Json};
use overlay_api::model::{CONTAINER_LABEL, Endpoint};
use overlay_api::{EndpointSockets, routes};
use overlay_deploy::compose::{ComposeContainer, Image, PROJECT_LABEL};
use parking_lot::{Condvar, Mutex};
use serde::de::DeserializeOwned;

use super::process::{Feed, capture};
use crate::client::Client;
use crate::commands::compose::failure;
use crate::error::Error;
use crate::ssh::{self, Session};

/// How many commands run on a host at once. sshd allows ten sessions for a login, and Compose needs some of them.
const MAX_COMMANDS: usize = 5;

pub(in crate::commands::compose) struct Host {
    pub(in crate::commands::compose) name: String,
    agent: Client,
    /// The number of commands that run.
    running: Mutex<usize>,
    has_room: Condvar,
    /// A socket of this machine that leads to the host's Docker, once one was needed.
    docker_socket: Mutex<Option<PathBuf>>,
    /// Held while Compose works on the host. Two of them would both create a volume.
    pub(in crate::commands::compose) compose: Mutex<()>,
}

impl Host {
    pub(super) fn new(name: &str, agent: Client) -> Self {
        let (running, has_room, docker_socket, compose) = Default::default();
        Self { name: name.to_owned(), agent, running, has_room, docker_socket, compose }
    }

    pub(crate) fn agent(&self) -> &Client {
        &self.agent
    }

    /// Sends a request to the host's agent.
    pub(crate) fn call<T: DeserializeOwned, InAgent>(
        &self,
        call: Call<Json<T, InAgent>>,
    ) -> Result<T, Error> {
        self.in_turn(|| self.agent.call(call))
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        command(self.agent.session().as_deref(), words)
    }

    /// Runs a command, and returns what it prints. `doing` completes the words "cannot …".
    pub(crate) fn run(&self, doing: &str, words: &[&str]) -> Result<String, Error> {
        self.feed(doing, words, &mut |_| Ok(()))
    }

    /// Runs a script. Users' text goes only into its `arguments`.
    pub(crate) fn script(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        self.run(doing, &[&["sh", "-ec", script, "sh"], arguments].concat())
    }

    /// As [`Host::run`], with a standard input.
    pub(crate) fn feed(&self, doing: &str, words: &[&str], feed: Feed<'_>) -> Result<String, Error> {
        self.in_turn(|| capture(&mut self.command(words), feed)).map_err(|cause| self.error(doing, &cause))
    }

    /// The error of a command, or that of SSH if the login has ended.
    pub(crate) fn error(&self, doing: &str, cause: &str) -> Error {
        let session = self.agent.session();
        session.as_ref().and_then(|session| session.loss()).unwrap_or_else(|| {
            let hint = match &session {
                Some(session) if cause.contains("docker.sock") || cause.contains("not found") => {
                    format!("check that `{} docker ps` works", session.destination().login_command())
                }
                _ => "mend that, and run the command again; it goes on where it has stopped".to_owned(),
            };
            failure(format!("{}: cannot {doing}: {cause}", self.name), hint)
        })
    }

    /// Reads the JSON that Docker has printed.
    pub(crate) fn parse<T: DeserializeOwned>(&self, json: &str) -> Result<T, Error> {
        serde_json::from_str(json).map_err(|error| self.error("read Docker's answer", &error.to_string()))
    }

    /// The project's containers, or those of one service.
    pub(crate) fn containers(
        &self,
        project: &str,
        service: Option<&str>,
    ) -> Result<Vec<ComposeContainer>, Error> {
        // A container may go between the two commands.
        const SCRIPT: &str = r#"
            list() { ids=$(docker ps -aq --no-trunc -f "label=$1" -f label=com.docker.compose.oneoff=False) || exit
                if [ -z "$ids" ]; then json=[]; else json=$(docker container inspect $ids); fi; }
            list "$1" 2>/dev/null || list "$1"; printf %s "$json""#;
        let json = self.script("list the containers", SCRIPT, &[&format!("{PROJECT_LABEL}={project}")])?;
        let mut containers: Vec<ComposeContainer> = self.parse(&json)?;
        containers.retain(|container| service.is_none_or(|service| container.service() == service));
        containers.sort_by_key(|it| (it.service().to_owned(), it.name().len(), it.name().to_owned()));
        Ok(containers)
    }

    /// A container, and how long ago it has started by the host's own clock.
    pub(crate) fn inspect(&self, id: &str) -> Result<(ComposeContainer, Duration), Error> {
        let script = r#"docker container inspect -f '{{json .}}' "$1"; date +%s"#;
        let output = self.script("inspect a container", script, &[id])?;
        let (json, now) = output.trim().rsplit_once('\n').unwrap_or_default();
        let container: ComposeContainer = self.parse(json)?;
        let age = now.parse::<i64>().ok().zip(container.started()).map(|(now, started)| now * 1000 - started);
        Ok((container, Duration::from_millis(age.and_then(|age| age.try_into().ok()).unwrap_or_default())))
    }

    pub(crate) fn image(&self, name: &str) -> Result<Option<Image>, Error> {
        let script = r#"docker image inspect -f '{{json .}}' -- "$1" 2>/dev/null || { docker version >/dev/null; echo null; }"#;
        self.parse(&self.script("inspect an image", script, &[name])?)
    }

    /// The endpoints of a container that runs.
    pub(crate) fn endpoints(&self, container: &str) -> Result<Vec<Endpoint>, Error> {
        let rows =
            self.call(routes::LIST_LOCAL_ENDPOINTS.request())?.into_iter().filter(|row| !row.is_missing());
        let is_its = |it: &Endpoint| it.labels.get(CONTAINER_LABEL).is_some_and(|id| id == container);
        Ok(rows.map(|row| row.endpoint).filter(is_its).collect())
    }

    /// The sockets of the container with these endpoints. A container that has just ended has none.
    pub(crate) fn sockets(&self, endpoints: &[Endpoint]) -> Result<EndpointSockets, Error> {
        match endpoints.first().map(|it| self.call(routes::ENDPOINT_SOCKETS.request(&it.id.to_string()))) {
            None | Some(Err(Error::Api(_))) => Ok(EndpointSockets::default()),
            Some(sockets) => sockets,
        }
    }

    /// Makes a command of this machine's Docker or Compose work on the host. As with `docker -H ssh://…`, each of its
    /// connections runs `docker system dial-stdio` there, but all of them share one login.
    pub(crate) fn lend_docker<'a>(&self, command: &'a mut Command) -> Result<&'a mut Command, Error> {
        let mut socket = self.docker_socket.lock();
        let path = match &*socket {
            Some(path) => path,
            None => socket
                .insert(self.listen().map_err(|cause| self.error("make a socket for its Docker", &cause))?),
        };
        for variable in ["DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"] {
            command.env_remove(variable);
        }
        Ok(command.env("DOCKER_HOST", format!("unix://{}", path.display())))
    }

    fn listen(&self) -> Result<PathBuf, String> {
        let path = ssh::private_socket().map_err(|error| error.to_string())?;
        let listener = UnixListener::bind(&path).map_err(|error| error.to_string())?;
        // The thread never ends, and must not keep the login.
        let session = self.agent.session().as_ref().map(Arc::downgrade);
        thread::spawn(move || -> Option<()> {
            loop {
                let (stream, _) = listener.accept().ok()?;
                let session = if let Some(session) = &session { Some(session.upgrade()?) } else { None };
                let mut relay = command(session.as_deref(), &["docker", "system", "dial-stdio"]);
                thread::spawn(move || -> io::Result<_> {
                    relay.stdin(OwnedFd::from(stream.try_clone()?)).stdout(OwnedFd::from(stream));
                    let mut child = relay.stderr(Stdio::null()).spawn()?;
                    drop(relay);
                    child.wait()
                });
            }
        });
        Ok(path)
    }

    fn in_turn<T>(&self, work: impl FnOnce() -> T) -> T {
        let mut running = self.running.lock();
        self.has_room.wait_while(&mut running, |running| *running >= MAX_COMMANDS);
        *running += 1;
        drop(running);
        let result = work();
        *self.running.lock() -= 1;
        self.has_room.notify_one();
        result
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.docker_socket.get_mut().take().map(fs::remove_file);
    }
}

/// A command on the session's host, or on this one. There, the user's choice of another Docker does not count.
fn command(session: Option<&Session>, words: &[&str]) -> Command {
    session.map_or_else(
        || {
            let mut command = Command::new(words[0]);
            command.args(&words[1..]).env_remove("DOCKER_HOST").env("DOCKER_CONTEXT", "default");
            command
        },
        |session| session.command(words),
    )
}
