//! Continuous traffic that runs while a test causes a failure: a UDP datagram every millisecond, and a TCP stream. When
//! a probe is stopped, it reports what was lost.

use std::collections::HashSet;
use std::io::Write;
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::socket::{MsgFlags, recv};

use crate::netns::Netns;
use crate::traffic::{Pattern, Responder, TIMEOUT, connect, connect_udp, read_full};
use crate::wait::eventually;

/// How many bytes of a stream are written at a time.
const WRITE_SIZE: usize = 8 * 1024;

/// The time between two datagrams of a UDP probe.
const SEND_INTERVAL: Duration = Duration::from_millis(1);

/// A stopped probe counts missing replies as lost after this time without any reply. Replies may be late on a busy
/// machine.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a request every millisecond to the [`Responder`] at an address.
pub struct UdpProbe {
    done: Arc<AtomicBool>,
    answered: Arc<AtomicU64>,
    thread: JoinHandle<Result<u64>>,
}

/// The result of a UDP probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProbeReport {
    /// The number of requests.
    pub sent: u64,
    /// The number of requests without a reply.
    pub lost: u64,
}

impl UdpProbe {
    /// Starts a probe, and waits for its first reply.
    ///
    /// # Errors
    /// There is no reply.
    pub fn start(from: &Netns, address: IpAddr) -> Result<Self> {
        let socket = from.run(|| connect_udp(SocketAddr::new(address, Responder::PORT)))?;
        let (done, answered) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let thread = {
            let (done, answered) = (Arc::clone(&done), Arc::clone(&answered));
            std::thread::spawn(move || send_and_count(&socket, &done, &answered))
        };
        let probe = Self { done, answered, thread };
        eventually("the probe's first reply", TIMEOUT, || {
            ensure!(probe.answered() > 0, "no reply yet");
            Ok(())
        })?;
        Ok(probe)
    }

    /// The number of requests that have got a reply.
    pub fn answered(&self) -> u64 {
        self.answered.load(Ordering::Relaxed)
    }

    /// Waits for this number of further replies.
    ///
    /// # Errors
    /// The replies do not arrive in time.
    pub fn wait_for_more(&self, replies: u64) -> Result<()> {
        self.wait_for(self.answered() + replies)
    }

    /// Waits until the number of replies since the start reaches `goal`.
    ///
    /// # Errors
    /// The replies do not arrive in time.
    pub fn wait_for(&self, goal: u64) -> Result<()> {
        eventually("more replies", TIMEOUT * 2, || {
            ensure!(self.answered() >= goal, "{} of {goal} replies arrived", self.answered());
            Ok(())
        })
    }

    /// Stops the probe, and waits for replies that are still in flight.
    ///
    /// # Errors
    /// The probe could not send, or a reply was too short.
    pub fn stop(self) -> Result<ProbeReport> {
        self.done.store(true, Ordering::Relaxed);
        let sent = join(self.thread)?;
        Ok(ProbeReport { sent, lost: sent.saturating_sub(self.answered.load(Ordering::Relaxed)) })
    }
}

/// Sends requests until `done`, and returns their number as soon as all replies have arrived, or after
/// [`REPLY_TIMEOUT`] without one. It reads replies between requests: waking another thread costs more than the packet.
fn send_and_count(socket: &UdpSocket, done: &AtomicBool, answered: &AtomicU64) -> Result<u64> {
    let (mut sent, mut seen, mut last_reply, mut buffer) = (0_u64, HashSet::new(), Instant::now(), [0; 128]);
    loop {
        while let Ok(length) = recv(socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
            last_reply = Instant::now();
            if seen.insert(*buffer[..length].last_chunk::<8>().context("a reply is too short")?) {
                answered.fetch_add(1, Ordering::Relaxed);
            }
        }
        if !done.load(Ordering::Relaxed) {
            socket.send(&sent.to_be_bytes()).context("the probe cannot send")?;
            sent += 1;
        } else if seen.len() as u64 >= sent || last_reply.elapsed() >= REPLY_TIMEOUT {
            return Ok(sent);
        }
        std::thread::sleep(SEND_INTERVAL);
    }
}

/// A TCP stream that runs until it is stopped, and compares every byte.
pub struct TcpProbe {
    done: Arc<AtomicBool>,
    received: Arc<AtomicU64>,
    sender: JoinHandle<Result<u64>>,
    receiver: JoinHandle<Result<()>>,
}

impl TcpProbe {
    /// Starts a stream, and waits until the first bytes arrive.
    ///
    /// # Errors
    /// The connection fails, or no bytes arrive.
    pub fn start(from: &Netns, to: &Netns, address: IpAddr) -> Result<Self> {
        let listener = to.run(|| Ok(TcpListener::bind((address, 0))?))?;
        let target = listener.local_addr()?;
        let stream = from.run(|| connect(target))?;
        let (incoming, _) = listener.accept()?;
        let (done, received) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let stop = Arc::clone(&done);
        let sender = std::thread::spawn(move || send_stream(stream, &stop));
        let count = Arc::clone(&received);
        let receiver = std::thread::spawn(move || {
            let (mut pattern, mut buffer) = (Pattern::default(), vec![0; Pattern::CHUNK]);
            loop {
                let length = read_full(&incoming, &mut buffer)?;
                ensure!(
                    buffer[..length] == pattern.chunk()[..length],
                    "the received bytes differ from the sent ones"
                );
                count.fetch_add(length as u64, Ordering::Relaxed);
                if length < buffer.len() {
                    return Ok(());
                }
            }
        });
        let probe = Self { done, received, sender, receiver };
        probe.wait_for_more(Pattern::CHUNK as u64)?;
        Ok(probe)
    }

    /// Waits for this number of further bytes.
    ///
    /// # Errors
    /// The bytes do not arrive in time, or the stream is broken.
    pub fn wait_for_more(&self, bytes: u64) -> Result<()> {
        self.wait_for(self.received() + bytes)
    }

    /// The number of bytes that have arrived.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Waits until the number of bytes since the start reaches `goal`.
    ///
    /// # Errors
    /// The bytes do not arrive in time, or the stream is broken.
    pub fn wait_for(&self, goal: u64) -> Result<()> {
        eventually("more bytes of the stream", TIMEOUT * 2, || {
            let received = self.received();
            ensure!(received >= goal, "{received} of {goal} bytes arrived");
            Ok(())
        })
    }

    /// Ends the stream, and returns the number of bytes that it carried.
    ///
    /// # Errors
    /// The stream was reset, or bytes are missing or wrong.
    pub fn stop(self) -> Result<u64> {
        self.done.store(true, Ordering::Relaxed);
        let sent = join(self.sender).context("the stream's sender")?;
        join(self.receiver).context("the stream's receiver")?;
        let received = self.received.load(Ordering::Relaxed);
        ensure!(received == sent, "{received} of {sent} bytes arrived");
        Ok(received)
    }
}

/// Writes 8 KiB every two milliseconds. So there are always bytes in flight, and other tests still get CPU time.
fn send_stream(mut stream: std::net::TcpStream, done: &AtomicBool) -> Result<u64> {
    let (mut pattern, mut sent) = (Pattern::default(), 0);
    while !done.load(Ordering::Relaxed) {
        for bytes in pattern.chunk().chunks(WRITE_SIZE) {
            stream.write_all(bytes).context("the stream broke")?;
            std::thread::sleep(SEND_INTERVAL * 2);
        }
        sent += Pattern::CHUNK as u64;
    }
    stream.shutdown(Shutdown::Write)?;
    Ok(sent)
}

fn join<T>(thread: JoinHandle<Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
