//! A DNS client that asks one server over UDP, and a real server.

use std::cell::Cell;
use std::ffi::OsStr;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::process::{Child, Command};
use std::str::FromStr as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::netns::Netns;
use crate::socket::retry_on_eintr;
use crate::traffic::connect_udp;

/// A client of one server.
pub struct DnsClient {
    socket: UdpSocket,
    last_id: Cell<u16>,
}

impl DnsClient {
    /// Opens a socket in a namespace. A query is lost if there is no response for this time.
    ///
    /// # Errors
    /// There is no route to the server.
    pub fn new(from: &Netns, server: SocketAddr, timeout: Duration) -> Result<Self> {
        let socket = from.run(|| connect_udp(server))?;
        socket.set_read_timeout(Some(timeout))?;
        Ok(Self { socket, last_id: Cell::default() })
    }

    /// Returns the IPv4 addresses of a name. There are none if the name does not exist.
    ///
    /// # Errors
    /// There is no response, or it says that the server failed.
    pub fn addresses(&self, name: &str) -> Result<Vec<Ipv4Addr>> {
        let id = self.last_id.get().wrapping_add(1);
        self.last_id.set(id);
        self.send(name, id)?;
        let response = loop {
            let response = self.receive()?;
            // Otherwise, it is the late response to an earlier query.
            if response.id == id {
                break response;
            }
        };
        let code = response.response_code;
        ensure!(matches!(code, ResponseCode::NoError | ResponseCode::NXDomain), "{name}: {code}");
        let address = |data: &RData| match data {
            RData::A(address) => Some(address.0),
            _ => None,
        };
        Ok(response.answers.iter().filter_map(|record| address(&record.data)).collect())
    }

    /// Sends a query with this id.
    ///
    /// # Errors
    /// The name is not valid, or the socket fails.
    pub fn send(&self, name: &str, id: u16) -> Result<()> {
        let mut query = Message::query();
        query.metadata.id = id;
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(Name::from_str(name)?, RecordType::A));
        self.socket.send(&query.to_vec()?)?;
        Ok(())
    }

    /// Whether a response has arrived that was not received yet.
    ///
    /// # Errors
    /// The socket fails.
    pub fn has_response(&self) -> Result<bool> {
        let mut sockets = [PollFd::new(self.socket.as_fd(), PollFlags::POLLIN)];
        Ok(poll(&mut sockets, PollTimeout::ZERO)? > 0)
    }

    /// Waits for the next response.
    ///
    /// # Errors
    /// None arrives in time, or it is malformed.
    pub fn receive(&self) -> Result<Message> {
        let mut buffer = [0; 1500];
        let length = retry_on_eintr(&self.socket, || self.socket.recv(&mut buffer)).context("no response")?;
        Ok(Message::from_vec(&buffer[..length])?)
    }
}

/// A resolver that has only the names in its options, and asks nobody else. It ends when it is dropped.
pub struct Dnsmasq(Child);

impl Dnsmasq {
    /// Starts it in a namespace.
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn start(netns: &Netns, options: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Result<Self> {
        let mut dnsmasq = Command::new("dnsmasq");
        dnsmasq.args([
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--user=root",
            "--pid-file=",
            "--bind-interfaces",
        ]);
        Ok(Self(netns.start(dnsmasq.args(options))?))
    }

    /// Stops or continues the process. Queries wait meanwhile.
    ///
    /// # Errors
    /// It has ended.
    pub fn freeze(&self, frozen: bool) -> Result<()> {
        let signal = if frozen { Signal::SIGSTOP } else { Signal::SIGCONT };
        Ok(kill(Pid::from_raw(self.0.id().try_into()?), signal)?)
    }
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
