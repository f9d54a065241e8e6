//! The agent's side: a task that keeps one standby informed, and starts one if nobody else does.

use std::fs;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use overlay_core::config::Config;
use overlay_core::containers::names::Knowledge;
use overlayd_cluster::listen;
use overlayd_kernel::process::descriptors;
use overlayd_kernel::process::tasks;
use overlayd_kernel::tap::Tap;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::net::{UnixListener, UnixStream};
use tokio::process::Command;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, info, warn};

use super::link::{self, Hello, ToAgent, ToStandby};
use super::process::PROCESS_NAME;
use crate::containers::gateway::resolver::{Live, Settings};

/// A standby that runs connects within this time. Otherwise the agent starts one.
const ARRIVAL_TIME: Duration = Duration::from_millis(500);
/// The pause before the agent starts another one, if its own has not connected.
const RESPAWN_INTERVAL: Duration = Duration::from_secs(10);
/// How long the standby may take to say who it is, or to take the last update.
const TIMEOUT: Duration = Duration::from_secs(1);
/// The pause after an update is so many times as long as the update has taken.
const REST: u32 = 20;
/// The number of frames that may wait for the gateway.
const QUEUE_SIZE: usize = 256;

/// The socket on which the agent waits for the standby.
#[derive(Clone)]
pub struct Port(Option<Arc<UnixListener>>);

/// What the gateway hears from the standby.
pub(in crate::containers::gateway) enum News {
    /// One has come or gone.
    Link,
    /// See [`ToAgent`].
    Ping,
    Frame(Vec<u8>),
}

/// The gateway's handle to the task.
pub(in crate::containers::gateway) struct Keeper {
    news: mpsc::Receiver<News>,
    visitor: watch::Receiver<Option<Visitor>>,
    device: watch::Sender<Option<Arc<Tap>>>,
    /// Whether the agent is informed. Each change of the channel is one [`ToStandby::Serving`].
    serving: watch::Sender<bool>,
    task: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    started: Instant,
}

/// The standby that is connected.
struct Visitor {
    descriptor: Option<OwnedFd>,
}

struct Candidate {
    socket: UnixStream,
    descriptor: Option<OwnedFd>,
    hello: Hello,
}

struct Task {
    api_socket: PathBuf,
    settings: Settings,
    live: Live,
    news: mpsc::Sender<News>,
    visitor: watch::Sender<Option<Visitor>>,
    device: watch::Receiver<Option<Arc<Tap>>>,
    serving: watch::Receiver<bool>,
}

impl Port {
    /// Opens the socket, for root alone. Without it, the agent works all the same.
    pub fn open(config: &Config) -> Self {
        let path = config.standby_path();
        let listener = bind(&path).inspect_err(|error| {
            warn!(socket = %path.display(), error = format!("{error:#}"), "containers will find no names while the agent is away");
        });
        Self(listener.ok().map(Arc::new))
    }
}

fn bind(path: &Path) -> Result<UnixListener> {
    fs::create_dir_all(path.parent().context("it is in no directory")?)?;
    ensure!(listen::remove_unused_socket(path)?, "the path is in use");
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

impl Keeper {
    pub(in crate::containers::gateway) fn start(config: &Config, Port(listener): Port, live: Live) -> Self {
        let ((to_gateway, news), (stop, stopped)) = (mpsc::channel(QUEUE_SIZE), oneshot::channel());
        let (visitor, device, serving) =
            (watch::Sender::new(None), watch::Sender::new(None), watch::Sender::new(false));
        let mut keeper =
            Self { news, visitor: visitor.subscribe(), device, serving, task: None, started: Instant::now() };
        let task = Task {
            api_socket: config.socket.clone(),
            settings: live.settings(config),
            live,
            news: to_gateway,
            visitor,
            device: keeper.device.subscribe(),
            serving: keeper.serving.subscribe(),
        };
        keeper.task =
            listener.map(|listener| (stop, tasks::spawn_finite("standby", task.run(listener, stopped))));
        keeper
    }

    pub(in crate::containers::gateway) async fn news(&mut self) -> News {
        match self.news.recv().await {
            Some(news) => news,
            None => std::future::pending().await,
        }
    }

    pub(in crate::containers::gateway) fn is_linked(&self) -> bool {
        self.visitor.borrow().is_some()
    }

    /// Whether a standby may still be about to connect.
    pub(in crate::containers::gateway) fn is_awaited(&self) -> bool {
        self.started.elapsed() < ARRIVAL_TIME
    }

    /// The device as the standby has brought it.
    pub(in crate::containers::gateway) fn offered_device(&self) -> Option<Tap> {
        Tap::shared(self.visitor.borrow().as_ref()?.descriptor.as_ref()?.try_clone().ok()?).ok()
    }

    /// Says which device the agent has.
    pub(in crate::containers::gateway) fn share(&self, device: Option<Arc<Tap>>) {
        self.device.send_replace(device);
    }

    /// Says that the agent knows all names, and reads the device.
    pub(in crate::containers::gateway) fn say_serving(&self) {
        self.serving.send_replace(true);
    }

    /// Sends the last update, and ends the link.
    pub(in crate::containers::gateway) async fn hand_over(&mut self) {
        let Some((stop, mut task)) = self.task.take() else { return };
        drop(stop);
        if timeout(TIMEOUT, &mut task).await.is_err() {
            task.abort();
        }
    }
}

impl Task {
    async fn run(self, listener: Arc<UnixListener>, stop: oneshot::Receiver<()>) {
        let (stop, mut next) = (futures_util::FutureExt::shared(stop), None);
        loop {
            let Candidate { mut socket, descriptor, hello } = match next.take() {
                Some(candidate) => candidate,
                None => tokio::select! {
                    candidate = accept(&listener) => candidate,
                    never = self.spawn_standbys() => never,
                    _ = stop.clone() => return,
                },
            };
            self.set_visitor(Some(Visitor { descriptor })).await;
            tokio::select! {
                ended = self.serve(&mut socket, &hello, stop.clone()) => match ended {
                    Ok(()) => return,
                    Err(error) => info!(cause = format!("{error:#}"), "the standby for DNS has gone"),
                },
                // The one that is replaced connects again, and is dismissed then.
                successor = successor(&listener, &hello) => next = Some(successor),
            }
            self.set_visitor(None).await;
        }
    }

    async fn set_visitor(&self, visitor: Option<Visitor>) {
        self.visitor.send_replace(visitor);
        drop(self.news.send(News::Link).await);
    }

    /// Starts a standby once there are containers, and again until one connects.
    async fn spawn_standbys(&self) -> Candidate {
        let (mut state, mut device) = (self.live.state.clone(), self.device.clone());
        sleep(ARRIVAL_TIME).await;
        loop {
            let has_containers = state.wait_for(|state| !state.attachments.is_empty()).await.is_ok();
            if has_containers
                && device.wait_for(Option::is_some).await.is_ok()
                && let Err(error) = spawn(&self.api_socket)
            {
                warn!(%error, "cannot start the standby for DNS");
            }
            sleep(RESPAWN_INTERVAL).await;
        }
    }

    /// Keeps a standby informed. Succeeds when the agent stops.
    async fn serve(&self, socket: &mut UnixStream, hello: &Hello, stop: impl Future + Clone) -> Result<()> {
        let mut device = self.device.clone();
        let tap = tokio::select! {
            tap = async { anyhow::Ok(device.wait_for(Option::is_some).await?.clone()) } => tap?,
            ended = link::receive::<ToAgent>(socket) => return ended.and_then(|_| bail!("it has not waited for its welcome")),
            _ = stop.clone() => return Ok(()),
        };
        descriptors::send(socket, tap.as_deref().map(Tap::as_fd)).await?;
        link::send(socket, &ToStandby::Welcome(self.settings.clone())).await?;
        let (reader, writer) = socket.split();
        tokio::select! {
            ended = self.listen(reader) => ended,
            ended = self.inform(writer, hello, stop) => ended,
            _ = device.changed() => bail!("the gateway device has changed"),
        }
    }

    async fn listen(&self, mut reader: ReadHalf<'_>) -> Result<()> {
        loop {
            // What finds no room is lost, as at the device.
            drop(self.news.try_send(match link::receive(&mut reader).await? {
                ToAgent::Ping => News::Ping,
                ToAgent::Frame(frame) => News::Frame(frame),
            }));
        }
    }

    /// Until the agent is informed, the standby has the better names, and gets none.
    async fn inform(
        &self,
        mut writer: WriteHalf<'_>,
        hello: &Hello,
        stop: impl Future + Clone,
    ) -> Result<()> {
        let (mut serving, mut live) = (self.serving.clone(), self.live.clone());
        tokio::select! {
            informed = async { serving.wait_for(|is_informed| *is_informed).await.map(drop) } => informed?,
            _ = stop.clone() => return Ok(()),
        }
        if hello.is_spawned && hello.version != overlayd_cluster::version::current() {
            link::send(&mut writer, &ToStandby::Dismissed("the agent has another version".to_owned()))
                .await?;
            bail!("it has another version");
        }
        let mut sent = None;
        self.update(&mut writer, &mut sent).await?;
        info!(version = hello.version, "a standby for DNS has the names");
        serving.mark_changed();
        let mut due = Instant::now();
        loop {
            tokio::select! {
                Ok(()) = serving.changed() => link::send(&mut writer, &ToStandby::Serving).await?,
                () = async { sleep_until(due).await; live.changed().await } => {
                    let start = Instant::now();
                    self.update(&mut writer, &mut sent).await?;
                    due = start + (start.elapsed() * REST).min(TIMEOUT);
                }
                _ = stop.clone() => return self.update(&mut writer, &mut sent).await,
            }
        }
    }

    async fn update(&self, writer: &mut WriteHalf<'_>, sent: &mut Option<Knowledge>) -> Result<()> {
        let Some(now) = self.live.knowledge().filter(|it| !it.lacks_facts) else { return Ok(()) };
        if let Some(update) = now.update_since(sent.as_ref()) {
            link::send(writer, &ToStandby::Names(Box::new(update))).await?;
        }
        *sent = Some(now);
        Ok(())
    }
}

/// Waits for a standby that can stand in for this agent.
async fn accept(listener: &UnixListener) -> Candidate {
    loop {
        let greeted = match listener.accept().await {
            Ok((socket, _)) => timeout(TIMEOUT, greet(socket)).await.map_err(Into::into).flatten(),
            Err(error) => {
                sleep(TIMEOUT).await;
                Err(error.into())
            }
        };
        match greeted {
            Ok(candidate) if candidate.hello.netns == Hello::of_this_process(false).netns => {
                return candidate;
            }
            Ok(candidate) => dismiss(candidate, "it is not in the agent's network namespace").await,
            Err(error) => debug!("no standby for DNS has connected: {error:#}"),
        }
    }
}

async fn greet(mut socket: UnixStream) -> Result<Candidate> {
    ensure!(socket.peer_cred()?.uid() == nix::unistd::geteuid().as_raw(), "it runs as another user");
    let descriptor = descriptors::receive(&socket).await?;
    let hello = link::receive(&mut socket).await?;
    Ok(Candidate { socket, descriptor, hello })
}

/// Waits for a standby that is better than the current one: only one with a supervisor of its own is sure to outlive the agent.
async fn successor(listener: &UnixListener, current: &Hello) -> Candidate {
    loop {
        let candidate = accept(listener).await;
        if current.is_spawned && !candidate.hello.is_spawned {
            return candidate;
        }
        dismiss(candidate, "the agent has another standby").await;
    }
}

async fn dismiss(Candidate { mut socket, .. }: Candidate, why: &str) {
    if descriptors::send(&socket, None).await.is_ok() {
        drop(link::send(&mut socket, &ToStandby::Dismissed(why.to_owned())).await);
    }
}

/// Starts a standby that neither the agent's terminal nor its log keeps from outliving it. The runtime reaps it.
fn spawn(api_socket: &Path) -> std::io::Result<()> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(PROCESS_NAME)
        .args(["dns-standby", "--spawned", "--config", "/dev/null", "--socket"])
        .arg(api_socket);
    command
        .env_clear()
        .process_group(0)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .map(drop)
}
