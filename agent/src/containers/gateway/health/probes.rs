//! Makes single checks of a backend.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::Protocol;
use overlay_core::cluster::model::NetnsRef;
use overlay_core::services::health::{AcceptQueue, Checks, Failure, Knock, PortLoad, Probe};
use overlayd_kernel::{backend_sockets, clock, netns};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::containers::gateway::stack::{Stack, TcpConnection};
use crate::containers::gateway::upstream::root_query;

/// How much of a response is read, so that the backend can send it without an error.
const MAX_RESPONSE: u64 = 1 << 20;

/// An agent that notices the end of a timeout so much later has not been running. The answer may wait to be read.
const MAX_LATENESS: Duration = Duration::from_millis(500);

/// How long the answer to a knock at a UDP port may take. A kernel refuses at once.
const UDP_TIMEOUT: Duration = Duration::from_millis(500);

/// The way to a backend.
#[derive(Clone)]
pub(super) struct Target {
    pub(super) netns: NetnsRef,
    pub(super) address: IpAddr,
    pub(super) stack: Arc<Stack>,
}

/// What the check of a published port keeps for the next one.
#[derive(Default)]
pub(super) struct PortState {
    load: PortLoad,
    /// Waits until the program has closed the latest connection, and returns how long that took.
    closing: JoinSet<Duration>,
}

impl Target {
    pub(super) async fn check(
        &self,
        probe: &Probe,
        checks: &Checks,
        state: &mut PortState,
    ) -> Result<(), Failure> {
        let seconds = checks.timeout.as_secs();
        match probe {
            Probe::Published(port) => self.check_published(*port, checks, state).await,
            Probe::Connect(port) => self.connect_in_time(*port, checks).await.map(drop),
            Probe::Http { port, path } => {
                let mut connection = self.connect_in_time(*port, checks).await?;
                let failure = |cause: &str| Failure::Failed(format!("GET {path} on port {port}: {cause}"));
                let status =
                    self.within(checks.timeout, self.http_status(&mut connection, *port, path)).await?;
                drop(timeout(checks.timeout, read_to_end(connection)).await);
                match status {
                    Some(Some(200..400)) => Ok(()),
                    Some(Some(status)) => Err(failure(&format!("status {status}"))),
                    Some(None) => Err(failure("the answer is not HTTP")),
                    None => Err(failure(&format!("no answer in {seconds} s"))),
                }
            }
            Probe::Dns(port) => {
                let query = root_query();
                let message = query.to_vec().map_err(|_| Failure::Unknown)?;
                let failure = |cause: &str| Failure::Failed(format!("UDP port {port}: {cause}"));
                let ask = self.stack.ask(self.socket(*port), &message);
                match self.within(checks.timeout, ask).await? {
                    Some(Ok(reply)) if reply.starts_with(&query.id.to_be_bytes()) => Ok(()),
                    Some(Ok(_)) => Err(failure("the answer is not DNS")),
                    Some(Err(_)) => Err(Failure::Unknown),
                    None => Err(failure(&format!("no answer to a DNS query in {seconds} s"))),
                }
            }
        }
    }

    /// Knocks at a UDP port. Returns `None` if that was not possible.
    pub(super) async fn knock_udp(&self, port: u16) -> Option<Knock> {
        let knock = self.stack.knock(Protocol::Udp, self.socket(port));
        self.within(UDP_TIMEOUT, knock).await.ok()?.unwrap_or(Some(Knock::Unanswered))
    }

    async fn check_published(
        &self,
        port: u16,
        checks: &Checks,
        state: &mut PortState,
    ) -> Result<(), Failure> {
        let PortState { load, closing } = state;
        let mut latest = std::mem::take(closing);
        match latest.try_join_next() {
            Some(Ok(took)) => load.closed(took, clock::since_boot()),
            None if !latest.is_empty() => load.lingers(self.accept_queue(port).await, clock::since_boot()),
            _ => {}
        }
        let result = if load.is_spared(clock::since_boot()) {
            self.knock_tcp(port, checks).await
        } else {
            self.connect(port, checks)
                .await
                .map(|connection| connection.map(|connection| drop(closing.spawn(time_to_close(connection)))))
        };
        match result {
            Ok(None) => load.timed_out(self.accept_queue(port).await, checks.retries, clock::since_boot()),
            Ok(Some(())) if !closing.is_empty() => Ok(()),
            answer => {
                load.answered();
                answer.map(drop)
            }
        }
    }

    /// Makes a half-open check. Returns `None` after the timeout.
    async fn knock_tcp(&self, port: u16, checks: &Checks) -> Result<Option<()>, Failure> {
        let knock = self.stack.knock(Protocol::Tcp, self.socket(port));
        match self.within(checks.timeout, knock).await? {
            Some(Some(Knock::Answered)) => Ok(Some(())),
            Some(Some(Knock::Refused)) => Err(refusal(port)),
            Some(Some(Knock::Unanswered)) | None => Ok(None),
            Some(None) => Err(Failure::Unknown),
        }
    }

    /// Returns `None` after the timeout.
    async fn connect(&self, port: u16, checks: &Checks) -> Result<Option<TcpConnection>, Failure> {
        let connect = self.stack.connect(self.socket(port));
        self.within(checks.timeout, connect).await?.transpose().map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => refusal(port),
            _ => Failure::Unknown,
        })
    }

    /// Connects for a check that the user has chosen. It fails if it times out, however busy the backend is.
    async fn connect_in_time(&self, port: u16, checks: &Checks) -> Result<TcpConnection, Failure> {
        let too_late = || {
            Failure::Failed(format!(
                "TCP port {port} accepts no connection in {} s",
                checks.timeout.as_secs()
            ))
        };
        self.connect(port, checks).await?.ok_or_else(too_late)
    }

    /// Waits for the backend, and returns `None` if it takes longer than `limit`.
    ///
    /// # Errors
    /// The time has passed by a fault of this node.
    async fn within<T>(
        &self,
        limit: Duration,
        answer: impl Future<Output = T>,
    ) -> Result<Option<T>, Failure> {
        let start = Instant::now();
        let failed_sends = self.stack.failed_sends();
        match timeout(limit, answer).await {
            Ok(answer) => Ok(Some(answer)),
            Err(_) if start.elapsed() > limit + MAX_LATENESS => Err(Failure::Unknown),
            Err(_) if self.stack.failed_sends() != failed_sends => Err(Failure::Unknown),
            Err(_) => Ok(None),
        }
    }

    async fn accept_queue(&self, port: u16) -> Option<AcceptQueue> {
        netns::run_in(&self.netns, move || Ok(backend_sockets::accept_queue(port)?)).await.ok()
    }

    /// Asks for a path, and returns the status code.
    async fn http_status(&self, connection: &mut TcpConnection, port: u16, path: &str) -> Option<u16> {
        let host = self.socket(port);
        let request = format!(
            "GET {path} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: overlay-health\r\nConnection: close\r\n\r\n"
        );
        connection.write_all(request.as_bytes()).await.ok()?;
        // A response begins like "HTTP/1.1 200 OK".
        let mut start = [0; 12];
        connection.read_exact(&mut start).await.ok()?;
        str::from_utf8(&start).ok()?.strip_prefix("HTTP/1.")?.get(2..)?.parse().ok()
    }

    const fn socket(&self, port: u16) -> SocketAddr {
        SocketAddr::new(self.address, port)
    }
}

fn refusal(port: u16) -> Failure {
    Failure::Refused(format!("TCP port {port} refuses connections"))
}

/// Closes this end of a connection, and measures how long the program takes to close the other.
async fn time_to_close(mut connection: TcpConnection) -> Duration {
    let start = Instant::now();
    drop(connection.shutdown().await);
    read_to_end(connection).await;
    start.elapsed()
}

async fn read_to_end(connection: TcpConnection) {
    drop(tokio::io::copy(&mut connection.take(MAX_RESPONSE), &mut tokio::io::sink()).await);
}
