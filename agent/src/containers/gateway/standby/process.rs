//! The standby's side. It reads the device while it has no agent, or one that does not answer.

use std::ffi::CString;
use std::io::ErrorKind;
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use overlay_core::config::Config;
use overlay_core::containers::names::Knowledge;
use overlayd_kernel::process::descriptors;
use overlayd_kernel::tap::Tap;
use sd_notify::NotifyState;
use tokio::net::UnixStream;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::link::{self, Hello, ToAgent, ToStandby};
use super::replies;
use crate::containers::gateway::resolver::{Resolver, Settings, Source};
use crate::containers::gateway::server::{MAX_FRAME, Server};

/// The standby's process name. Whoever kills the agent by its name spares the standby.
pub(super) const PROCESS_NAME: &str = "overlay-dns";

/// How often the standby tries to connect: while it has the device, and otherwise.
const CONNECT_INTERVAL: Duration = Duration::from_millis(40);
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
/// The number of attempts in a row that must agree, because an agent does not open or close its sockets at once.
const CONFIRMATIONS: u32 = 3;
/// The pause after a dismissal.
const DISMISSED_PAUSE: Duration = Duration::from_secs(5);
/// How long it waits for other resolvers before it lets the device go. Further queries wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long the standby waits for the agent to answer a ping before it takes over. That and the pause between two pings is the longest
/// that a query waits.
const PING_TIMEOUT: Duration = Duration::from_millis(80);
const PING_INTERVAL: Duration = Duration::from_millis(50);
/// The number of frames that may wait for the agent.
const QUEUE_SIZE: usize = 256;

struct Standby {
    config: Config,
    is_spawned: bool,
    /// The file that this program was started from.
    program: PathBuf,
    names: watch::Sender<Option<Knowledge>>,
    server: Option<Server>,
    frame: Vec<u8>,
}

/// Why the standby lets the device go.
enum Release {
    /// The agent has said why.
    Dismissed(String),
    /// No agent has left its socket, as after `overlayd cleanup`.
    NoAgent,
}

/// Who reads the device while there is a link.
#[derive(Clone, Copy)]
enum Duty {
    Standby,
    /// The agent. The next ping may go at this time.
    Agent(Instant),
    /// The agent, if it answers until this time.
    Pinged(Instant),
}

/// Runs the standby until SIGTERM. One that an agent has started ends when it is of no more use; any other waits for the next agent.
///
/// # Errors
/// The process cannot find its own program.
pub async fn run(config: Config, is_spawned: bool) -> Result<()> {
    if is_spawned {
        nix::sys::prctl::set_name(&CString::new(PROCESS_NAME)?)?;
    }
    let program = std::env::current_exe().context("cannot find this program's file")?;
    let mut standby = Standby {
        config,
        is_spawned,
        program,
        names: watch::Sender::new(None),
        server: None,
        frame: vec![0; MAX_FRAME],
    };
    // The first process of a container has no default action for a signal.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ended = standby.run() => ended,
        _ = terminate.recv() => Ok(()),
    }
}

impl Standby {
    async fn run(&mut self) -> Result<()> {
        sd_notify::notify(&[NotifyState::Ready])?;
        loop {
            let release = self.stand_by().await;
            if let Some(mut server) = self.server.take() {
                drop(timeout(DRAIN_TIMEOUT, server.finish()).await);
            }
            self.names.send_replace(None);
            if self.is_spawned {
                return Ok(());
            }
            if let Release::Dismissed(why) = release {
                warn!(
                    why,
                    hint = "run one standby, in the host's network",
                    "the agent has dismissed this standby"
                );
                sleep(DISMISSED_PAUSE).await;
            }
        }
    }

    /// Serves one agent after the other.
    async fn stand_by(&mut self) -> Release {
        loop {
            let config = self.config.clone();
            let device = self.server.as_ref().map(|server| Arc::clone(&server.tap));
            let hello = Hello::of_this_process(self.is_spawned);
            let veths = self.names.borrow().as_ref().map(|names| replies::veths(&config, names));
            let welcome = async {
                tokio::select! {
                    welcome = connect(&config, device.as_ref(), &hello) => welcome,
                    never = replies::keep_routed(veths.unwrap_or_default()) => match never {},
                }
            };
            let (socket, tap, settings) = match self.serve_alone(welcome).await {
                Ok(welcome) => welcome,
                Err(release) => return release,
            };
            drop(device);
            info!("standing by for the agent");
            match self.serve_beside(socket, tap, settings).await {
                Ok(release) => return release,
                Err(error) => {
                    info!(cause = format!("{error:#}"), "the agent has gone; answering in its place");
                }
            }
            self.serve_alone(sleep(CONNECT_INTERVAL)).await;
        }
    }

    /// Answers all queries until `end` completes.
    async fn serve_alone<T>(&mut self, end: impl Future<Output = T>) -> T {
        let mut end = pin!(end);
        while let Some(server) = &mut self.server {
            tokio::select! {
                ended = &mut end => return ended,
                received = server.tap.receive(&mut self.frame) => match received {
                    Ok(length) => server.handle(&self.frame[..length]),
                    Err(_) => self.server = None,
                },
            }
        }
        end.await
    }

    /// Follows one agent, and answers while it does not.
    async fn serve_beside(&mut self, socket: UnixStream, tap: Tap, settings: Settings) -> Result<Release> {
        let resolver = Arc::new(Resolver::new(settings, Source::Copy(self.names.subscribe()))?);
        let server = match &mut self.server {
            Some(server) => server.continue_with(Arc::new(tap), resolver),
            none => none.insert(Server::new(Arc::new(tap), resolver)),
        };
        let (reader, mut writer) = socket.into_split();
        let (outbox, mut queue) = mpsc::channel::<ToAgent>(QUEUE_SIZE);
        // An agent that hangs reads nothing, and must not hold the answers up.
        let mut write = pin!(async {
            while let Some(message) = queue.recv().await {
                link::send(&mut writer, &message).await?;
            }
            anyhow::Ok(())
        });
        let mut messages = pin!(link::messages(reader));
        let mut duty = Duty::Standby;
        let mut has_names = false;
        loop {
            let tap = Arc::clone(&server.tap);
            tokio::select! {
                biased;
                message = messages.next() => match message.context("the link has ended")?? {
                    ToStandby::Serving => {
                        if matches!(duty, Duty::Standby) && is_replaced(&self.program) && !self.is_spawned {
                            server.finish().await;
                            restart(&self.program);
                        }
                        duty = Duty::Agent(Instant::now() + PING_INTERVAL);
                    }
                    ToStandby::Names(update) => self.names.send_modify(|names| {
                        *names = Some(update.apply(names.take().filter(|_| has_names)));
                        has_names = true;
                    }),
                    ToStandby::Dismissed(why) => {
                        server.finish().await;
                        return Ok(Release::Dismissed(why));
                    }
                    ToStandby::Welcome(_) => bail!("the agent has sent a second welcome"),
                },
                written = &mut write => written?,
                received = tap.receive(&mut self.frame), if matches!(duty, Duty::Standby) => {
                    let frame = &self.frame[..received.context("the gateway device is gone")?];
                    if server.can_answer(frame) {
                        server.handle(frame);
                    } else {
                        drop(outbox.try_send(ToAgent::Frame(frame.to_vec())));
                    }
                }
                next = duty.watch(&tap) => {
                    if matches!(next, Duty::Pinged(_)) {
                        drop(outbox.try_send(ToAgent::Ping));
                    }
                    duty = next;
                }
            }
        }
    }
}

impl Duty {
    /// Waits until the duty changes without a word of the agent. While no frames wait, that costs nothing.
    async fn watch(self, tap: &Tap) -> Self {
        match self {
            Self::Standby => std::future::pending().await,
            Self::Agent(next_ping) => {
                sleep_until(next_ping).await;
                tap.has_frame().await;
                Self::Pinged(Instant::now() + PING_TIMEOUT)
            }
            Self::Pinged(deadline) => {
                sleep_until(deadline).await;
                Self::Standby
            }
        }
    }
}

/// Waits until an agent welcomes the standby, and returns the link, the device and the agent's settings.
async fn connect(
    config: &Config,
    device: Option<&Arc<Tap>>,
    hello: &Hello,
) -> Result<(UnixStream, Tap, Settings), Release> {
    let mut without_socket = 0;
    loop {
        match UnixStream::connect(config.standby_path()).await {
            Ok(socket) => match greet(socket, device, hello).await {
                Ok(answer) => return answer,
                Err(_) => without_socket = 0,
            },
            Err(error) => {
                without_socket = if error.kind() == ErrorKind::NotFound { without_socket + 1 } else { 0 };
            }
        }
        if without_socket == CONFIRMATIONS && hello.is_spawned {
            return Err(Release::NoAgent);
        }
        sleep(if device.is_some() { CONNECT_INTERVAL } else { IDLE_INTERVAL }).await;
    }
}

async fn greet(
    mut socket: UnixStream,
    device: Option<&Arc<Tap>>,
    hello: &Hello,
) -> Result<Result<(UnixStream, Tap, Settings), Release>> {
    descriptors::send(&socket, device.map(|tap| tap.as_fd())).await?;
    link::send(&mut socket, hello).await?;
    let descriptor = descriptors::receive(&socket).await?;
    match (link::receive(&mut socket).await?, descriptor) {
        (ToStandby::Welcome(settings), Some(descriptor)) => {
            Ok(Ok((socket, Tap::shared(descriptor)?, settings)))
        }
        (ToStandby::Dismissed(why), _) => Ok(Err(Release::Dismissed(why))),
        _ => bail!("the agent has sent no welcome"),
    }
}

/// Whether an upgrade has put another program in the place of this one.
fn is_replaced(program: &Path) -> bool {
    program.exists() && std::env::current_exe().is_ok_and(|running| running != program)
}

/// Becomes the new program. The agent has the device meanwhile.
fn restart(program: &Path) {
    info!("starting again, because the program was replaced");
    let error = std::process::Command::new(program).args(std::env::args_os().skip(1)).exec();
    warn!(%error, "cannot start the new program");
}
