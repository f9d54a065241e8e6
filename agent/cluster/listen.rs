//! Sockets at the address that the node advertises. After a boot, the agent may start before any interface has that
//! address. The sockets are bound anyway, and receive packets as soon as the address exists.
//!
//! A Unix socket that an agent has left behind is removed, but never another file at its path.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use overlay_api::text::Hinted;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream, UdpSocket};

/// The maximum number of connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// The largest TCP segment between nodes. It fits every path that IPv6 can use: some drop larger packets in silence, and a node
/// that joins has not measured any yet. A listening socket's limit holds for both directions.
const MAX_SEGMENT: u32 = 1220;
/// The pause after a connection could not be accepted.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Listens on a TCP port.
///
/// # Errors
/// The port is in use.
pub fn tcp(addr: SocketAddr) -> io::Result<TcpListener> {
    let socket = socket(addr, Type::STREAM)?;
    // Old connections of the previous agent process must not keep the port busy.
    socket.set_reuse_address(true)?;
    socket.set_tcp_mss(MAX_SEGMENT)?;
    socket.bind(&addr.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Listens at the address of a setting, if it has one. `purpose` says what the agent does there.
pub fn of_setting(
    setting: &str,
    addr: Option<SocketAddr>,
    purpose: &str,
) -> anyhow::Result<Option<TcpListener>> {
    let Some(addr) = addr else { return Ok(None) };
    let explain = |error| {
        Hinted::new(format!("cannot {purpose} on {addr}: {error}"), format!("set {setting} to a free port"))
    };
    Ok(Some(tcp(addr).map_err(explain)?))
}

/// Accepts the next connection. `listener` names the port in the log.
pub async fn accept(tcp: &TcpListener, listener: &str) -> (TcpStream, SocketAddr) {
    retry_accept(listener, || tcp.accept()).await
}

/// Accepting mostly fails when the process has no file descriptor left, so this tries again after a pause.
pub(crate) async fn retry_accept<T, F: Future<Output = io::Result<T>>>(
    listener: &str,
    accept: impl Fn() -> F,
) -> T {
    loop {
        match accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, listener, "cannot accept a connection"),
        }
        tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
    }
}

/// Binds a UDP port.
///
/// # Errors
/// The port is in use.
pub fn udp(addr: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket(addr, Type::DGRAM)?;
    socket.bind(&addr.into())?;
    UdpSocket::from_std(socket.into())
}

/// Makes a socket that can be bound to an address that no interface has yet (`IP_FREEBIND`, ip(7)).
fn socket(addr: SocketAddr, kind: Type) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(addr), kind, None)?;
    match addr {
        SocketAddr::V4(_) => socket.set_freebind_v4(true)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(true)?,
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

/// Removes the socket at `path` if no process uses it. Returns whether the path is free now.
pub fn remove_unused_socket(path: &Path) -> io::Result<bool> {
    let kind = match path.symlink_metadata() {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(true);
        }
        metadata => metadata?.file_type(),
    };
    // A socket of another type that is in use gives EPROTOTYPE (unix(7)).
    let is_unused = kind.is_socket()
        && UnixStream::connect(path).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused);
    if is_unused {
        std::fs::remove_file(path)?;
    }
    Ok(is_unused)
}
