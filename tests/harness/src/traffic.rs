//! One-off traffic by ping, UDP and TCP. Every transfer compares the received bytes with those that were sent.

use std::io::{ErrorKind, Read as _, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use rustix::process::setpriority_process;

use crate::netns::Netns;
use crate::socket::{self, retry_on_eintr};

/// How long one step, such as a connect or a read, may take on a busy machine.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// ICMP or ICMPv6 echo requests to one address.
#[derive(Debug, Clone, Copy)]
pub struct Ping {
    to: IpAddr,
    packet_size: Option<u16>,
    count: u32,
    interval: Duration,
}

impl Ping {
    /// Three small echo requests, 50 ms apart.
    pub fn to(to: IpAddr) -> Self {
        Self { to, packet_size: None, count: 3, interval: Duration::from_millis(50) }
    }

    /// Sets the size of the IP packets in bytes, and forbids fragmentation.
    #[must_use]
    pub fn packet_size(self, size: u16) -> Self {
        Self { packet_size: Some(size), ..self }
    }

    /// Sets the number of echo requests, and the time between two of them.
    #[must_use]
    pub fn count(self, count: u32, interval: Duration) -> Self {
        Self { count, interval, ..self }
    }

    /// Sends the echo requests, and returns the number of replies. There are none if no route leads to the address.
    ///
    /// # Errors
    /// `ping` does not run, or does not try to send.
    pub fn answered(self, from: &Netns) -> Result<u32> {
        let mut ping = Command::new("ping");
        ping.env("LC_ALL", "C").args(["-n", "-q", "-W", "1", "-c", &self.count.to_string()]);
        ping.args(["-i", &self.interval.as_secs_f64().to_string()]);
        if let Some(size) = self.packet_size {
            // ping wants the size without the IP header and the 8 bytes of the ICMP header.
            let headers = if self.to.is_ipv6() { 48 } else { 28 };
            ping.args(["-M", "do", "-s", &size.saturating_sub(headers).to_string()]);
        }
        ping.arg(self.to.to_string());
        let output = from.run(|| Ok(ping.output()?))?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
        // ping first looks up the route, by connect(2) on a UDP socket.
        if stderr.starts_with("ping: connect: ") {
            return Ok(0);
        }
        // The line looks like "3 packets transmitted, 2 received, …".
        let answered = stdout.split(", ").find_map(|part| part.strip_suffix(" received"));
        answered
            .and_then(|count| count.parse().ok())
            .with_context(|| format!("{from} cannot ping {}: {stdout}{stderr}", self.to))
    }

    /// Sends the echo requests, and checks that each one gets a reply.
    ///
    /// # Errors
    /// A reply is missing.
    pub fn all_answered(self, from: &Netns) -> Result<()> {
        let answered = self.answered(from)?;
        ensure!(
            answered == self.count,
            "{from}: {} of {} pings to {} were answered",
            answered,
            self.count,
            self.to
        );
        Ok(())
    }

    /// Sends the echo requests, and checks that none gets a reply.
    ///
    /// # Errors
    /// There is a reply, or `ping` does not run.
    pub fn none_answered(self, from: &Netns) -> Result<()> {
        let answered = self.answered(from)?;
        ensure!(answered == 0, "{from}: {answered} pings to {} were answered, but none should be", self.to);
        Ok(())
    }
}

/// Connects by TCP to `address` in the namespace `to`, sends this number of bytes in each direction, one after the
/// other, and compares them.
///
/// # Errors
/// The connection fails or is reset, or the received bytes differ from the sent ones.
pub fn tcp_transfer(from: &Netns, to: &Netns, address: IpAddr, bytes: usize) -> Result<()> {
    let listener =
        to.run(|| Ok(TcpListener::bind((address, 0))?)).with_context(|| format!("{to} has no {address}"))?;
    let target = listener.local_addr()?;
    transfer(from, target, listener, bytes).with_context(|| format!("TCP from {from} to {to} at {target}"))
}

/// Does the same as [`tcp_transfer`], but connects to `target`, for example a service's virtual address. The server
/// listens on a port in the namespace `to`.
///
/// # Errors
/// The port is in use, the connection fails or is reset, or the received bytes differ from the sent ones.
pub fn tcp_transfer_via(
    from: &Netns,
    target: SocketAddr,
    (to, port): (&Netns, u16),
    bytes: usize,
) -> Result<()> {
    let listener = to
        .run(|| socket::listen((Ipv6Addr::UNSPECIFIED, port)))
        .with_context(|| format!("port {port} in {to}"))?;
    transfer(from, target, listener, bytes).with_context(|| format!("TCP from {from} via {target} to {to}"))
}

fn transfer(from: &Netns, target: SocketAddr, listener: TcpListener, bytes: usize) -> Result<()> {
    // This limits accept(2), so that the thread ends if no connection arrives.
    setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::seconds(TIMEOUT.as_secs().cast_signed()))?;
    let receiver = std::thread::spawn(move || -> Result<()> {
        let (mut stream, _) = listener.accept().context("no connection arrived")?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let received = Pattern::default().check(&stream)?;
        ensure!(received == bytes, "{received} of {bytes} bytes arrived");
        stream.set_write_timeout(Some(TIMEOUT))?;
        Pattern::default().send(&mut stream, bytes)
    });
    let sent = from.run(|| {
        let mut stream = connect(target)?;
        Pattern::default().send(&mut stream, bytes)?;
        stream.shutdown(Shutdown::Write)?;
        let answered = Pattern::default().check(&stream)?;
        ensure!(answered == bytes, "{answered} of {bytes} bytes came back");
        Ok(())
    });
    let received = receiver.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    // If one end fails, the other one fails too. Either error may contain the cause, so both are reported.
    match (sent, received) {
        (Err(sent), Err(received)) => Err(sent.context(format!("the other end: {received:#}"))),
        (sent, received) => sent.and(received),
    }
}

pub(crate) fn connect(target: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&target, TIMEOUT).context("no connection")?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// A deterministic sequence of pseudo-random bytes (xorshift64). A lost, swapped or repeated TCP segment changes the
/// received sequence.
pub(crate) struct Pattern {
    state: u64,
}

impl Default for Pattern {
    fn default() -> Self {
        Self { state: 0x9e37_79b9_7f4a_7c15 }
    }
}

impl Pattern {
    /// The size of a chunk in bytes. Only the last chunk of a stream may be shorter.
    pub(crate) const CHUNK: usize = 64 * 1024;

    /// A sequence that differs from those of other numbers.
    pub(crate) fn with_seed(number: u64) -> Self {
        Self { state: Self::default().state ^ number }
    }

    pub(crate) fn send(&mut self, stream: &mut impl Write, bytes: usize) -> Result<()> {
        let mut left = bytes;
        while left > 0 {
            let length = left.min(Self::CHUNK);
            stream.write_all(&self.chunk()[..length]).context("sending")?;
            left -= length;
        }
        Ok(())
    }

    /// Reads a stream to its end, compares it with the pattern, and returns the number of bytes.
    fn check(&mut self, stream: &TcpStream) -> Result<usize> {
        let mut total = 0;
        let mut buffer = vec![0; Self::CHUNK];
        loop {
            let length = read_full(stream, &mut buffer)?;
            ensure!(buffer[..length] == self.chunk()[..length], "wrong bytes after {total} right ones");
            total += length;
            if length < buffer.len() {
                return Ok(total);
            }
        }
    }

    /// A piece of a table, from a random place. A debug build would need minutes to draw each byte of a gigabyte.
    pub(crate) fn chunk(&mut self) -> &'static [u8] {
        const PLACES: usize = 1 << 20;
        static TABLE: LazyLock<Vec<u8>> = LazyLock::new(|| Pattern::default().bytes(PLACES + Pattern::CHUNK));
        &TABLE[self.word() as usize % PLACES..][..Self::CHUNK]
    }

    const fn word(&mut self) -> u64 {
        self.state ^= self.state << 13;
        self.state ^= self.state >> 7;
        self.state ^= self.state << 17;
        self.state
    }

    /// The next bytes of the sequence. Each call starts with a new 8-byte word.
    pub(crate) fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut words = vec![[0; 8]; length.div_ceil(8)];
        for word in &mut words {
            *word = self.word().to_le_bytes();
        }
        let mut bytes = words.into_flattened();
        bytes.truncate(length);
        bytes
    }
}

/// Reads until the buffer is full or the stream ends.
pub(crate) fn read_full(mut stream: &TcpStream, buffer: &mut [u8]) -> Result<usize> {
    let mut length = 0;
    while length < buffer.len() {
        match retry_on_eintr(stream, || stream.read(&mut buffer[length..])).context("receiving")? {
            0 => break,
            more => length += more,
        }
    }
    Ok(length)
}

/// A UDP server that echoes each datagram with its name in front, so that a test can check who answers at an address.
pub struct Responder {
    done: Arc<AtomicBool>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Responder {
    /// The port that every responder listens on, for both families.
    pub const PORT: u16 = 7007;

    /// Starts a responder in a namespace.
    ///
    /// # Errors
    /// The port is in use in the namespace.
    pub fn start(netns: &Netns, name: &str) -> Result<Self> {
        let socket = netns.run(|| socket::bind_udp((Ipv6Addr::UNSPECIFIED, Self::PORT)))?;
        enlarge_receive_buffer(&socket)?;
        socket.set_read_timeout(Some(Duration::from_millis(100)))?;
        let (name, done) = (name.to_owned(), Arc::new(AtomicBool::new(false)));
        let stop = Arc::clone(&done);
        let thread = std::thread::spawn(move || {
            run_before_others();
            let mut buffer = [0; 9000];
            while !stop.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    let answer = [name.as_bytes(), b":", &buffer[..length]].concat();
                    // If the reply cannot be sent, the client reports the missing reply.
                    let _ = socket.send_to(&answer, from);
                }
            }
            Ok(())
        });
        Ok(Self { done, thread: Some(thread) })
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.done.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Sends a datagram with this number of bytes to the [`Responder`] at an address, compares the echo, and returns the
/// responder's name.
///
/// # Errors
/// There is no reply within a second, or the echo differs from the sent bytes.
pub fn who_answers(from: &Netns, address: IpAddr, bytes: usize) -> Result<String> {
    let request = Pattern::default().bytes(bytes);
    from.run(|| {
        let socket = connect_udp(SocketAddr::new(address, Responder::PORT))?;
        socket.set_read_timeout(Some(Duration::from_secs(1)))?;
        socket.send(&request).context("sending")?;
        let mut buffer = [0; 9000];
        let length = retry_on_eintr(&socket, || socket.recv(&mut buffer)).context("no answer")?;
        let answer = &buffer[..length];
        let Some(colon) = answer.iter().position(|byte| *byte == b':') else {
            bail!("the answer contains no name")
        };
        ensure!(answer[colon + 1..] == request, "the echo differs from what was sent");
        Ok(String::from_utf8_lossy(&answer[..colon]).into_owned())
    })
    .with_context(|| format!("UDP from {from} to {address}"))
}

/// Creates a UDP socket that is connected to `target`. The source port is one that this process has not used for a long
/// time. With a port that was used recently, the data path would treat the packets as part of the earlier flow.
pub(crate) fn connect_udp(target: SocketAddr) -> Result<UdpSocket> {
    /// The default of `net.ipv4.ip_local_port_range`.
    const PORTS: Range<u32> = 32_768..61_000;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let any: IpAddr =
        if target.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = loop {
        let port = PORTS.start + NEXT.fetch_add(1, Ordering::Relaxed) % (PORTS.end - PORTS.start);
        match UdpSocket::bind((any, u16::try_from(port)?)) {
            Err(error) if error.kind() == ErrorKind::AddrInUse => {}
            bound => break bound?,
        }
    };
    enlarge_receive_buffer(&socket)?;
    socket.connect(target).with_context(|| format!("no route to {target}"))?;
    Ok(socket)
}

/// Gives this thread the CPU before others, as far as that is allowed. A thread that receives must keep up with all those
/// that send to it, also on a busy machine: what its buffer can't hold would look like the network's loss.
pub(crate) fn run_before_others() {
    let _ = setpriority_process(None, -20);
}

/// Enlarges the socket's receive buffer to hold several seconds of probes. Otherwise a busy reader would lose packets,
/// and the test would blame the network.
pub(crate) fn enlarge_receive_buffer(socket: &UdpSocket) -> Result<()> {
    setsockopt(socket, sockopt::RcvBufForce, &(16 << 20)).context("SO_RCVBUFFORCE")
}
