//! One host: its shell, its Docker and its agent.

use std::fmt::Display;
use std::io::{self, Read};
use std::net::Shutdown;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use overlay_api::http::{Call, Json};
use overlay_api::model::{CONTAINER_LABEL, Endpoint};
use overlay_api::text::Hinted;
use overlay_api::{EndpointSockets, routes};
use overlay_core::cluster::model::Service;
use overlay_deploy::compose::{ComposeContainer, HOOK_LABEL, Image, PROJECT_LABEL};
use parking_lot::{Condvar, Mutex};
use serde::de::DeserializeOwned;

use super::docker::{self, DOCKER, DockerSocket};
use super::watch::{LIMITS, Watch};
use crate::client::Client;
use crate::error::{Error, failure};
use crate::list::unless_gone;
use crate::shell::process::Feed;
use crate::shell::{Shell, script_words};
use crate::steps;

const SCRIPT: &str = include_str!("host.sh");

/// How many commands run on a host at once. sshd allows ten sessions for a login. The login itself, the probe of Docker, the
/// project's lock and Compose need the others.
const MAX_COMMANDS: usize = 5;

/// How long the agent may keep the endpoint of a container that has exited. It cannot read the sockets meanwhile.
const DETACH_TIME: Duration = Duration::from_secs(5);

/// A command that needs both Docker's daemon and containerd.
const PROBE: &[&str] = &[DOCKER, "version", "--format={{.Server.Version}}"];

pub(in crate::commands::compose) struct Host {
    pub(in crate::commands::compose) name: String,
    /// The version of its agent.
    pub(super) version: String,
    agent: Client,
    /// When and how the agent has last kept a request waiting in vain.
    agent_silence: Mutex<Option<(Instant, Hinted)>>,
    shell: Shell,
    watch: Arc<Watch>,
    /// The number of commands that run.
    running: Mutex<usize>,
    has_room: Condvar,
    /// A socket of this machine that leads to the host's Docker, once one was needed.
    docker_socket: Mutex<Option<DockerSocket>>,
}

impl Host {
    pub(super) fn new(name: &str, version: &str, agent: &Client) -> Self {
        let shell = Shell::of(agent.session().as_ref());
        let agent = agent.with_silence_limit(LIMITS.later_answer);
        let watch = Watch::start(name, shell.clone(), PROBE, LIMITS);
        Self {
            name: name.to_owned(),
            version: version.to_owned(),
            agent,
            agent_silence: Mutex::default(),
            shell,
            watch,
            running: Mutex::default(),
            has_room: Condvar::default(),
            docker_socket: Mutex::default(),
        }
    }

    pub(crate) fn agent(&self) -> &Client {
        &self.agent
    }

    /// Whether this is the machine on which the command runs.
    pub(crate) fn is_local(&self) -> bool {
        self.agent.session().is_none()
    }

    /// Sends a request to the host's agent. If that hangs, the requests that queue behind this one fail with it.
    pub(crate) fn call<T: DeserializeOwned, InAgent>(
        &self,
        call: Call<Json<T, InAgent>>,
    ) -> Result<T, Error> {
        self.in_turn(|| {
            if let Some((when, error)) = &*self.agent_silence.lock()
                && when.elapsed() < LIMITS.retry_after
            {
                return Err(Error::Stalled(error.clone()));
            }
            let _awaited = steps::awaiting(&self.name);
            let start = Instant::now();
            self.agent.call(call).inspect_err(|error| {
                let is_silence = matches!(error.on_any_host(), Error::Frozen { .. } | Error::Ssh { .. });
                if is_silence && start.elapsed() > LIMITS.first_answer {
                    let error = Hinted::new(error.to_string(), error.hint().unwrap_or_default());
                    *self.agent_silence.lock() = Some((Instant::now(), error));
                }
            })
        })
    }

    /// Runs a command, and returns what it prints. `doing` completes the words "cannot …". The command may take any time
    /// while the host's Docker shows life.
    pub(crate) fn run(&self, doing: &str, words: &[&str]) -> Result<String, Error> {
        self.feed(doing, words, &mut |_| Ok(()))
    }

    /// Runs a script. Users' text goes only into its `arguments`.
    pub(crate) fn script(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        self.run(doing, &script_words(script, arguments))
    }

    /// As [`Host::script`], for a question that Docker answers at once. It has a time limit, because a Docker may hang on only
    /// one container.
    pub(crate) fn ask(&self, doing: &str, script: &str, arguments: &[&str]) -> Result<String, Error> {
        let words = script_words(script, arguments);
        let answer = self.capture(doing, &words, Some(LIMITS.question), &mut |_| Ok(()))?;
        self.watch.note_answer();
        Ok(answer)
    }

    /// As [`Host::run`], with a standard input.
    pub(crate) fn feed(&self, doing: &str, words: &[&str], feed: Feed<'_>) -> Result<String, Error> {
        self.capture(doing, words, None, feed)
    }

    /// As [`Host::run`], for an output of any length. `drain` must read all of it.
    pub(crate) fn stream(
        &self,
        doing: &str,
        words: &[&str],
        drain: &mut dyn FnMut(&mut dyn Read) -> io::Result<()>,
    ) -> Result<(), Error> {
        let result = self.in_turn(|| {
            self.shell.converse(&*self.watch.begin(None)?, words, |mut socket| {
                socket.shutdown(Shutdown::Write)?;
                drain(&mut socket)
            })
        });
        result.map_err(|cause| self.error(doing, &cause))
    }

    fn capture(
        &self,
        doing: &str,
        words: &[&str],
        limit: Option<Duration>,
        feed: Feed<'_>,
    ) -> Result<String, Error> {
        let result = self.in_turn(|| self.shell.capture(&*self.watch.begin(limit)?, words, feed));
        result.map_err(|cause| self.error(doing, &cause))
    }

    /// The error of all work on the host, if it has just been given up.
    pub(crate) fn silence(&self) -> Option<Error> {
        self.watch.silence().map(|cause| failure(format!("{}: {cause}", self.name), self.silence_hint()))
    }

    /// Whether the login has ended, or the host was given up.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.watch.silence().is_some() || self.agent.session().is_some_and(|session| session.has_ended())
    }

    /// Logs in again if need be, and checks that Docker answers.
    pub(crate) fn reconnect(&self) -> Result<(), Error> {
        self.agent.session().map_or(Ok(()), |session| session.reconnect())?;
        self.run("reach its Docker", PROBE)?;
        self.agent_silence.lock().take();
        Ok(())
    }

    /// Whether Docker answers, if only to say that this user may not use it.
    pub(super) fn has_docker(&self) -> bool {
        let answer = self.ask("reach its Docker", "docker ps -ql", &[]);
        answer.err().is_none_or(|error| is_docker_forbidden(&error.to_string()))
    }

    fn silence_hint(&self) -> String {
        let login = self.agent.session().map(|it| format!("{} ", it.destination().login_command()));
        format!(
            "check that `{}docker ps` answers; if the host or its Docker hangs, restart it, and run the command again",
            login.unwrap_or_default()
        )
    }

    /// The error of a command, or that of the host if it is silent, or that of SSH if the login has ended.
    pub(crate) fn error(&self, doing: &str, cause: &(impl Display + ?Sized)) -> Error {
        let cause = cause.to_string();
        if let Some(silence) = self.watch.silence() {
            return failure(format!("{}: cannot {doing}: {silence}", self.name), self.silence_hint());
        }
        let session = self.agent.session();
        session.as_ref().and_then(|session| session.loss()).unwrap_or_else(|| {
            let hint = match &session {
                _ if is_docker_forbidden(&cause) => {
                    let user = session.as_ref().and_then(|it| it.destination().user.as_deref());
                    format!("run `usermod -aG docker {}` as root on {}", user.unwrap_or("USER"), self.name)
                }
_ if cause.to_lowercase().contains("no space left on device") => format!(
"free 20 MB on {}, plus the size of what it is to receive, and run the command again. `df -h` shows the full disk; \
                     `docker builder prune` and `journalctl --vacuum-size=20M` touch no container's data",
self.name),
                Some(session) if cause.contains("docker.sock") || cause.contains("not found") => {
                    format!("check that `{} docker ps` works", session.destination().login_command())
                }
                _ => "fix that, and run the command again; it goes on where it has stopped".to_owned(),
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
        let mut containers = self.list(project, "False")?;
        containers.retain(|container| service.is_none_or(|service| container.service() == service));
        Ok(containers)
    }

    /// The containers that `run` has made for a project, also that of plain Compose.
    pub(crate) fn one_offs(&self, project: &str) -> Result<Vec<ComposeContainer>, Error> {
        self.list(project, "True")
    }

    /// The containers of the `pre_start` hooks of these services, or of all.
    pub(crate) fn hooks(&self, project: &str, services: &[String]) -> Result<Vec<ComposeContainer>, Error> {
        let is_meant = |it: &str| services.is_empty() || services.iter().any(|service| service == it);
        let containers = self.one_offs(project)?.into_iter();
        Ok(containers.filter(|it| !it.label(HOOK_LABEL).is_empty() && is_meant(it.service())).collect())
    }

    fn list(&self, project: &str, one_off: &str) -> Result<Vec<ComposeContainer>, Error> {
        let json = self.ask(
            "list the containers",
            SCRIPT,
            &["containers", &format!("{PROJECT_LABEL}={project}"), one_off],
        )?;
        let mut containers: Vec<ComposeContainer> = self.parse(&json)?;
        containers.sort_by_key(|it| (it.service().to_owned(), it.name().len(), it.name().to_owned()));
        Ok(containers)
    }

    /// A container, and how long ago it has started by the host's own clock.
    pub(crate) fn inspect(&self, id: &str) -> Result<(ComposeContainer, Duration), Error> {
        let output = self.ask("inspect a container", SCRIPT, &["container", id])?;
        let (json, now) = output.trim().rsplit_once('\n').unwrap_or_default();
        let container: ComposeContainer = self.parse(json)?;
        let age = now.parse::<i64>().ok().zip(container.started()).map(|(now, started)| now * 1000 - started);
        Ok((container, Duration::from_millis(age.and_then(|age| age.try_into().ok()).unwrap_or_default())))
    }

    /// The last lines that a container has printed, each after its time.
    pub(crate) fn log(&self, id: &str, lines: &str) -> Result<String, Error> {
        self.ask("read the container's log", SCRIPT, &["log", id, lines])
    }

    pub(crate) fn image(&self, name: &str) -> Result<Option<Image>, Error> {
        self.parse(&self.ask("inspect an image", SCRIPT, &["image", name])?)
    }

    /// The endpoints of a container that runs.
    pub(crate) fn endpoints(&self, container: &str) -> Result<Vec<Endpoint>, Error> {
        let rows =
            self.call(routes::LIST_LOCAL_ENDPOINTS.request())?.into_iter().filter(|row| !row.is_missing());
        let is_its = |it: &Endpoint| it.labels.get(CONTAINER_LABEL).is_some_and(|id| id == container);
        Ok(rows.map(|row| row.endpoint).filter(is_its).collect())
    }

    /// All services of the cluster.
    pub(crate) fn services(&self) -> Result<Vec<Service>, Error> {
        Ok(self.call(routes::LIST_SERVICES.request())?.into_iter().map(|row| row.service.into()).collect())
    }

    /// The sockets of the container with these endpoints. A container that has just ended has none.
    pub(crate) fn sockets(&self, endpoints: &[Endpoint]) -> Result<EndpointSockets, Error> {
        let Some(endpoint) = endpoints.first() else { return Ok(EndpointSockets::default()) };
        let ask = || unless_gone(self.call(routes::ENDPOINT_SOCKETS.request(&endpoint.id.to_string())));
        let deadline = Instant::now() + DETACH_TIME;
        loop {
            match ask() {
                Err(Error::Api(_)) if Instant::now() < deadline => thread::sleep(DETACH_TIME / 25),
                sockets => return sockets.map(Option::unwrap_or_default),
            }
        }
    }

    /// Makes a command of this machine's Docker or Compose work on the host. If the host falls silent, the command loses its
    /// connections and fails, and [`Host::error`] tells why.
    pub(crate) fn lend_docker<'a>(&self, command: &'a mut Command) -> Result<&'a mut Command, Error> {
        for variable in ["DOCKER_CONTEXT", "DOCKER_TLS", "DOCKER_TLS_VERIFY", "DOCKER_CERT_PATH"] {
            command.env_remove(variable);
        }
        Ok(command.env("DOCKER_HOST", format!("unix://{}", self.docker_socket()?.display())))
    }

    /// A command of this machine's Docker that works on the host.
    pub(crate) fn docker(&self, words: &[&str]) -> Result<Command, Error> {
        let mut command = Command::new(DOCKER);
        self.lend_docker(command.args(words))?;
        Ok(command)
    }

    /// Asks for a path of Docker's API. Returns `None` only if Docker says that there is no such thing.
    pub(crate) fn docker_get<T: DeserializeOwned>(
        &self,
        doing: &str,
        path: &str,
    ) -> Result<Option<T>, Error> {
        let socket = self.docker_socket()?;
        let job = self.watch.begin(Some(LIMITS.question)).map_err(|cause| self.error(doing, &cause))?;
        let json = docker::get(&socket, path, &job).map_err(|cause| self.error(doing, &cause))?;
        json.map(|json| self.parse(&json)).transpose()
    }

    fn docker_socket(&self) -> Result<PathBuf, Error> {
        let mut kept = self.docker_socket.lock();
        if let Some(socket) = &*kept {
            return Ok(socket.path.clone());
        }
        let opened = self.in_turn(|| DockerSocket::open(&self.shell, &self.watch));
        Ok(kept.insert(opened.map_err(|cause| self.error("reach its Docker", &cause))?).path.clone())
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

fn is_docker_forbidden(cause: &str) -> bool {
    cause.contains("permission denied while trying to connect")
}

impl Drop for Host {
    fn drop(&mut self) {
        self.watch.close();
    }
}
