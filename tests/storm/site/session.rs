//! A TCP connection or a UDP socket that keeps asking its server during a burst.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::task::AbortHandle;
use tokio::time::{interval, sleep};

use super::traffic::{
    Arrival, BULK, ClientSocket, MESSAGE_INTERVAL, Record, Records, Route, Traffic, receive,
};
use crate::model::Probe;

/// An open session. It ends when it is dropped.
pub(crate) struct Session {
    pub(crate) probe: Probe,
    number: u64,
    records: Records,
    progress: Arc<Mutex<Progress>>,
    task: AbortHandle,
}

/// What the client of a session has experienced.
#[derive(Default)]
struct Progress {
    last_answer: Option<Instant>,
    longest_gap: Duration,
    error: Option<(io::ErrorKind, Instant)>,
}

impl Session {
    /// Starts a session, and does not wait for its first answer. If it `is_lively`, a UDP server also sends unasked, and a TCP client
    /// sends in bulk.
    pub(crate) fn start(traffic: &Traffic, route: &Route, is_lively: bool) -> Result<Self> {
        let socket = traffic.open_sockets(std::slice::from_ref(route))?.pop().context("no socket")?;
        let is_busy = is_lively && matches!(socket, ClientSocket::Tcp(_));
        let number =
            traffic.register(Record { is_two_way: is_lively && !is_busy, is_busy, ..Record::default() });
        let message = [&number.to_be_bytes()[..], if is_busy { &BULK[..] } else { &[] }].concat();
        let (progress, destination) = (Arc::<Mutex<Progress>>::default(), route.destination);
        let shared = progress.clone();
        let task = traffic.runtime.spawn(async move {
            let ended =
                converse(socket, destination, (number, &message), || shared.lock().note_answer()).await;
            shared.lock().error = ended.err().map(|error| (error.kind(), Instant::now()));
        });
        Ok(Self {
            probe: route.probe,
            number,
            records: traffic.records.clone(),
            progress,
            task: task.abort_handle(),
        })
    }

    /// The latest message that a server has received.
    pub(crate) fn arrival(&self) -> Option<Arrival> {
        self.records.lock().get(&self.number)?.arrival
    }

    /// The time since the latest answer, if there has been one.
    pub(crate) fn silence(&self) -> Option<Duration> {
        self.progress.lock().last_answer.map(|answer| answer.elapsed())
    }

    /// The longest time without an answer, after the first one.
    pub(crate) fn longest_gap(&self) -> Duration {
        self.silence().unwrap_or_default().max(self.progress.lock().longest_gap)
    }

    /// How and when the session has lost its first server.
    pub(crate) fn end(&self) -> Option<(String, Instant)> {
        if let Some((error, at)) = self.progress.lock().error {
            return Some((format!("has ended: {error}"), at));
        }
        let moved_at = self.records.lock().get(&self.number)?.moved_at;
        moved_at.map(|at| ("has moved to another server".to_owned(), at))
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.task.abort();
        self.records.lock().remove(&self.number);
    }
}

impl Progress {
    fn note_answer(&mut self) {
        if let Some(former) = self.last_answer.replace(Instant::now()) {
            self.longest_gap = self.longest_gap.max(former.elapsed());
        }
    }
}

async fn converse(
    socket: ClientSocket,
    destination: SocketAddr,
    (number, message): (u64, &[u8]),
    answered: impl Fn(),
) -> io::Result<()> {
    match socket {
        ClientSocket::Tcp(socket) => {
            let mut stream = socket.connect(destination).await?;
            loop {
                stream.write_all(message).await?;
                stream.read_u64().await?;
                answered();
                sleep(MESSAGE_INTERVAL).await;
            }
        }
        ClientSocket::Udp(socket) => {
            socket.connect(destination).await?;
            let mut ticks = interval(MESSAGE_INTERVAL);
            // An ICMP error fails one call, and does not end the session.
            loop {
                tokio::select! {
                    _ = ticks.tick() => drop(socket.send(&number.to_be_bytes()).await),
                    received = receive(&socket) => if received.is_ok_and(|received| received == number) {
                        answered();
                    },
                }
            }
        }
    }
}
