//! A client that attacks a node's ports from its own address.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result};
use overlay_harness::{Netns, Node};
use overlayd_cluster::identity::server_name;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use socket2::{Domain, Socket, Type};

/// The default ports of the manager API and of gossip.
pub(crate) const MANAGER_PORT: u16 = 2377;
pub(crate) const GOSSIP_PORT: u16 = 7946;
/// Longer than any timeout of the agent, so the agent always closes the connection first.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A client on the nodes' underlay link that connects to one port.
pub(crate) struct Attacker {
    netns: Netns,
    pub(crate) addr: IpAddr,
    target: SocketAddr,
}

pub(crate) type Tls = StreamOwned<ClientConnection, TcpStream>;

impl Attacker {
    /// Creates an attacker in the namespace of a node, with an additional address that no other client has.
    pub(crate) fn at(node: &Node, addr: IpAddr, target: SocketAddr) -> Result<Self> {
        node.netns().ip(&format!("address add {addr}/24 dev eth0"))?;
        Ok(Self { netns: node.netns().clone(), addr, target })
    }

    /// Opens a TCP connection without sending anything.
    pub(crate) fn connect(&self) -> Result<TcpStream> {
        self.netns.run(|| self.connect_here())
    }

    /// As [`Self::connect`], for a thread that is already in the namespace.
    fn connect_here(&self) -> Result<TcpStream> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.bind(&SocketAddr::new(self.addr, 0).into())?;
        socket.connect_timeout(&self.target.into(), TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        Ok(socket.into())
    }

    /// Holds this many idle connections open while `action` runs, and constantly replaces them with new ones.
    pub(crate) fn hold_connections<T>(&self, size: usize, action: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut connections =
            self.netns.run(|| (0..size).map(|_| self.connect_here()).collect::<Result<Vec<_>>>())?;
        let stop = AtomicBool::new(false);
        std::thread::scope(|scope| {
            let holder = scope.spawn(|| {
                self.netns.run(|| {
                    for number in (0..size).cycle() {
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        connections[number] = self.connect_here()?;
                        sleep(Duration::from_millis(1));
                    }
                    Ok(())
                })
            });
            let outcome = action();
            stop.store(true, Ordering::Relaxed);
            holder.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
            outcome
        })
    }

    /// Opens a TLS connection. If the server refuses the client's certificate, only a later read returns the error.
    pub(crate) fn tls(&self, config: &Arc<ClientConfig>) -> Result<Tls> {
        let connection = ClientConnection::new(Arc::clone(config), server_name())?;
        Ok(StreamOwned::new(connection, self.connect()?))
    }

    /// Sends a POST request whose header announces `length` bytes of body. Returns the status line of the response.
    pub(crate) fn post(
        &self,
        config: &Arc<ClientConfig>,
        path: &str,
        body: &[u8],
        length: usize,
    ) -> Result<String> {
        let mut stream = self.tls(config)?;
        let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all(head.as_bytes())?;
        stream.write_all(body)?;
        let mut response = [0; 256];
        let read = stream.read(&mut response)?;
        let response = String::from_utf8_lossy(&response[..read]);
        response.lines().next().map(str::to_owned).context("no response")
    }
}
