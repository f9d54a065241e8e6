//! One round of each measurement.
//!
//! Client and server run on the same core, and so does the whole data path, because a veth pair delivers packets on the
//! core that sent them. A wake-up of another core would cost more than the data path itself, and how often it happens
//! depends on which side happens to wait. So the results show the work that each packet causes.

use std::ffi::OsString;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::ScopedJoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sched::{CpuSet, sched_setaffinity};
use nix::sys::socket::{setsockopt, sockopt};
use nix::sys::time::{TimeVal, TimeValLike as _};
use nix::unistd::Pid;
use overlay_harness::Netns;
use overlay_harness::socket::{self, retry_on_eintr};
use socket2::{Domain, Socket, Type};

use crate::report::percentile;

/// A packet without a reply after this time counts as lost.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// The payload of a small packet in bytes.
pub(crate) const SMALL: usize = 64;

/// A client and a server.
pub(crate) struct ClientServer {
    pub(crate) client: Netns,
    pub(crate) server: Netns,
    /// The address on which the server listens. Port 0 means any free port.
    pub(crate) server_address: SocketAddr,
    /// The address to which the client connects, if it differs from the server's.
    pub(crate) published_address: Option<SocketAddr>,
}

impl ClientServer {
    /// The address to which the client connects when the server listens on `server_address`.
    fn target(&self, server_address: SocketAddr) -> SocketAddr {
        self.published_address.unwrap_or(server_address)
    }
}

/// Returns the throughput of `streams` parallel TCP streams in Gbit/s.
pub(crate) fn streams(ends: &ClientServer, streams: usize, duration: Duration) -> Result<Vec<f64>> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let senders: Vec<_> =
            (0..streams).map(|_| scope.spawn(|| ends.client.run(|| send(target, &stop)))).collect();
        let receivers = (0..streams).map(|_| {
            let (stream, _) = listener.accept()?;
            Ok(scope.spawn(move || receive(&stream)))
        });
        let receivers = receivers.collect::<Result<Vec<_>>>()?;
        let started = Instant::now();
        std::thread::sleep(duration);
        stop.store(true, Ordering::Relaxed);
        let bytes: u64 = receivers.into_iter().map(join).sum::<Result<_>>()?;
        let seconds = started.elapsed().as_secs_f64();
        senders.into_iter().try_for_each(join)?;
        Ok(vec![bytes as f64 * 8.0 / seconds / 1e9])
    })
}

fn send(target: SocketAddr, stop: &AtomicBool) -> Result<()> {
    pin_to_first_core()?;
    let mut stream = connect(target)?;
    let chunk = [0x5a; 128 * 1024];
    while !stop.load(Ordering::Relaxed) {
        stream.write_all(&chunk)?;
    }
    Ok(())
}

fn receive(mut stream: &TcpStream) -> Result<u64> {
    pin_to_first_core()?;
    let mut buffer = vec![0; 256 * 1024];
    let mut total = 0;
    loop {
        match retry_on_eintr(stream, || stream.read(&mut buffer))? {
            0 => return Ok(total),
            length => total += length as u64,
        }
    }
}

/// Returns how many TCP connections per second the client can make one after the other. Each one is opened, carries a
/// small request and its response, and is closed.
pub(crate) fn connections(ends: &ClientServer, duration: Duration) -> Result<Vec<f64>> {
    const LAST: u8 = 1;
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    std::thread::scope(|scope| {
        let responder = scope.spawn(move || {
            pin_to_first_core()?;
            let mut buffer = [0; SMALL];
            while buffer[0] != LAST {
                let mut stream = without_delay(listener.accept().context("no more connections")?.0)?;
                stream.read_exact(&mut buffer).context("no request")?;
                stream.write_all(&buffer)?;
            }
            Ok(())
        });
        let rate = ends.client.run(|| {
            pin_to_first_core()?;
            let exchange = |mark| {
                let mut stream = without_delay(connect(target)?)?;
                let mut buffer = [mark; SMALL];
                stream.write_all(&buffer)?;
                stream.read_exact(&mut buffer).context("no response")
            };
            let (started, mut count) = (Instant::now(), 0);
            while started.elapsed() < duration {
                exchange(0)?;
                count += 1;
            }
            let seconds = started.elapsed().as_secs_f64();
            exchange(LAST)?;
            Ok(f64::from(count) / seconds)
        });
        let server_result = join(responder);
        let rate = rate?;
        server_result.map(|()| vec![rate])
    })
}

/// Returns how many million small UDP packets per second arrive. One thread sends and receives them in batches, so that
/// no packet is lost and nobody has to wait.
pub(crate) fn flood(ends: &ClientServer, duration: Duration) -> Result<Vec<f64>> {
    const BATCH: usize = 64;
    let receiver = ends.server.run(|| socket::bind_udp(ends.server_address))?;
    receiver.set_read_timeout(Some(TIMEOUT))?;
    let target = ends.target(receiver.local_addr()?);
    ends.client.run(|| {
        pin_to_first_core()?;
        let sender = UdpSocket::bind(unspecified_address(target))?;
        sender.connect(target)?;
        let started = Instant::now();
        let mut count = 0;
        while started.elapsed() < duration {
            for _ in 0..BATCH {
                sender.send(&[0; SMALL])?;
            }
            for _ in 0..BATCH {
                retry_on_eintr(&receiver, || receiver.recv(&mut [0; SMALL])).context("a packet is lost")?;
            }
            count += BATCH;
        }
        Ok(vec![count as f64 / started.elapsed().as_secs_f64() / 1e6])
    })
}

/// Returns the round-trip time over UDP in microseconds: the median and the 99th percentile.
pub(crate) fn udp_round_trips(ends: &ClientServer, count: usize) -> Result<Vec<f64>> {
    let echo = ends.server.run(|| socket::bind_udp(ends.server_address))?;
    echo.set_read_timeout(Some(TIMEOUT))?;
    let target = ends.target(echo.local_addr()?);
    std::thread::scope(|scope| {
        let responder = scope.spawn(move || {
            pin_to_first_core()?;
            let mut buffer = [0; SMALL];
            for _ in 0..count {
                let request = retry_on_eintr(&echo, || echo.recv_from(&mut buffer));
                let (length, from) = request.context("no more requests")?;
                echo.send_to(&buffer[..length], from)?;
            }
            Ok(())
        });
        let times = ends.client.run(|| {
            pin_to_first_core()?;
            let socket = UdpSocket::bind(unspecified_address(target))?;
            socket.connect(target)?;
            socket.set_read_timeout(Some(TIMEOUT))?;
            let mut buffer = [0; SMALL];
            time_each(count, || {
                socket.send(&buffer)?;
                let length = retry_on_eintr(&socket, || socket.recv(&mut buffer)).context("no response")?;
                ensure!(length == SMALL, "the response has {length} bytes");
                Ok(())
            })
        });
        join(responder)?;
        Ok(median_and_p99(&times?))
    })
}

/// Returns the same values as [`udp_round_trips`], but measured over one TCP connection.
pub(crate) fn tcp_round_trips(ends: &ClientServer, count: usize) -> Result<Vec<f64>> {
    let listener = listen_on_server(ends)?;
    let target = ends.target(listener.local_addr()?);
    std::thread::scope(|scope| {
        let responder = scope.spawn(move || {
            pin_to_first_core()?;
            let mut stream = without_delay(listener.accept()?.0)?;
            let mut buffer = [0; SMALL];
            for _ in 0..count {
                stream.read_exact(&mut buffer).context("no more requests")?;
                stream.write_all(&buffer)?;
            }
            Ok(())
        });
        let times = ends.client.run(|| {
            pin_to_first_core()?;
            let mut stream = without_delay(connect(target)?)?;
            let mut buffer = [0; SMALL];
            time_each(count, || {
                stream.write_all(&buffer)?;
                stream.read_exact(&mut buffer).context("no response")
            })
        });
        join(responder)?;
        Ok(median_and_p99(&times?))
    })
}

fn listen_on_server(ends: &ClientServer) -> Result<TcpListener> {
    ends.server.run(|| {
        let listener = socket::listen(ends.server_address)?;
        disable_pacing(&listener)?;
        // The timeout also applies to accept(2), see socket(7). So the server does not wait forever if the client has
        // failed.
        setsockopt(&listener, sockopt::ReceiveTimeout, &TimeVal::seconds(TIMEOUT.as_secs().cast_signed()))?;
        Ok(listener)
    })
}

fn connect(target: SocketAddr) -> Result<TcpStream> {
    let socket = Socket::new(Domain::for_address(target), Type::STREAM, None)?;
    disable_pacing(&socket)?;
    socket.connect_timeout(&target.into(), TIMEOUT).context("no connection")?;
    Ok(socket.into())
}

/// Lets the socket send as fast as the path allows, whatever the system's default is. Otherwise, the result would
/// depend on BBR's pacing timers. A socket that has connected with BBR keeps them.
fn disable_pacing(socket: &impl AsFd) -> Result<()> {
    Ok(setsockopt(socket, sockopt::TcpCongestion, &OsString::from("reno"))?)
}

/// Makes small messages leave at once, and sets a timeout for reading.
fn without_delay(stream: TcpStream) -> Result<TcpStream> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Runs `exchange` `count` times and returns how long each run took, in microseconds.
fn time_each(count: usize, mut exchange: impl FnMut() -> Result<()>) -> Result<Vec<f64>> {
    (0..count)
        .map(|_| {
            let started = Instant::now();
            exchange()?;
            Ok(started.elapsed().as_nanos() as f64 / 1e3)
        })
        .collect()
}

fn median_and_p99(times: &[f64]) -> Vec<f64> {
    vec![percentile(times, 50), percentile(times, 99)]
}

fn unspecified_address(target: SocketAddr) -> SocketAddr {
    let unspecified: std::net::IpAddr = if target.is_ipv4() { [0u8; 4].into() } else { [0u8; 16].into() };
    (unspecified, 0).into()
}

fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Pins this thread to the first core.
pub(crate) fn pin_to_first_core() -> Result<()> {
    let mut cores = CpuSet::new();
    cores.set(0)?;
    Ok(sched_setaffinity(Pid::from_raw(0), &cores)?)
}
