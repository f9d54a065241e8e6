//! Measures how much one TCP stream carries.

use std::ffi::OsString;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, Shutdown, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use nix::sys::socket::{setsockopt, sockopt};

use crate::netns::Netns;
use crate::traffic::connect;

/// How long a read waits before the receiver looks at the clock again.
const READ_TIMEOUT: Duration = Duration::from_millis(20);

/// Sends to `address` in the namespace `to` as fast as this congestion control allows. Returns the bits of payload per second that
/// have arrived, from the start of the stream on.
///
/// # Errors
/// The connection fails, or the kernel lacks the congestion control.
pub fn goodput(
    from: &Netns,
    (to, address): (&Netns, IpAddr),
    congestion: &str,
    time: Duration,
) -> Result<f64> {
    let listener = to.run(|| Ok(TcpListener::bind((address, 0))?))?;
    let target = listener.local_addr()?;
    let sender = from.run(|| connect(target))?;
    setsockopt(&sender, sockopt::TcpCongestion, &OsString::from(congestion))
        .with_context(|| format!("choosing the congestion control {congestion}"))?;
    let (receiver, _) = listener.accept()?;
    receiver.set_read_timeout(Some(READ_TIMEOUT))?;
    // What is still queued in the end must not use up the bandwidth of a later stream.
    setsockopt(&sender, sockopt::Linger, &nix::libc::linger { l_onoff: 1, l_linger: 0 })?;
    sender.set_write_timeout(None)?;
    let start = Instant::now();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let chunk = vec![0x5a; 1 << 17];
            while (&sender).write_all(&chunk).is_ok() {}
        });
        let rate = receive(&receiver, start + time).map(|it| it as f64 * 8.0 / start.elapsed().as_secs_f64());
        // This fails if the connection has ended already.
        let _ = sender.shutdown(Shutdown::Both);
        rate
    })
}

fn receive(mut stream: &TcpStream, deadline: Instant) -> Result<usize> {
    let (mut buffer, mut bytes) = (vec![0; 1 << 18], 0);
    while Instant::now() < deadline {
        match stream.read(&mut buffer) {
            Ok(length) => bytes += length,
            Err(error) if [ErrorKind::WouldBlock, ErrorKind::Interrupted].contains(&error.kind()) => {}
            Err(error) => return Err(error).context("the stream has failed"),
        }
    }
    Ok(bytes)
}
