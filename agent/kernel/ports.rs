//! Finds the processes that use ports, in the calling thread's network namespace.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufRead, BufReader, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::path::Path;

use netlink_packet_sock_diag::{TCP_ESTABLISHED, TCP_LISTEN, TCP_SYN_SENT, TCP_TIME_WAIT};
use overlay_abi::policies::FIRST_CLIENT_PORT;
use overlay_api::EndpointSockets;
use overlay_api::model::{Direction, Ports, Protocol, Publish};
use overlay_core::diagnosis::doctor::Listener;
use socket2::{Domain, Socket, Type};

use crate::sock_diag::{self, Row, Sums};

/// The process that uses a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortHolder {
    /// The process with this ID.
    Process(i32),
    /// `/proc` shows no process for the socket. The process may be in another PID namespace, or the socket may belong
    /// to the kernel, as those of tunnels do.
    Unknown,
}

/// Finds the process that uses a port, on any local address.
pub(super) fn find_holder(protocol: Protocol, port: u16) -> Option<PortHolder> {
    let sockets = sockets(protocol).ok()?.into_iter().filter(|socket| socket.port == port);
    let inodes: BTreeSet<u64> = sockets.map(|socket| socket.inode).collect();
    let process = || processes_with(&inodes).into_values().next();
    (!inodes.is_empty()).then(|| process().map_or(PortHolder::Unknown, PortHolder::Process))
}

/// Finds the lowest port of each published range that a socket uses, and the process behind it.
pub fn lowest_ports_in_use(publish: &[Publish]) -> Vec<(Protocol, u16, PortHolder)> {
    // Reading the sockets takes milliseconds, and most endpoints have no ports.
    if publish.is_empty() {
        return Vec::new();
    }
    let all =
        [Protocol::Tcp, Protocol::Udp].map(|protocol| (protocol, sockets(protocol).unwrap_or_default()));
    let lowest = |publish: &Publish| {
        let protocol = publish.protocol();
        let of_protocol = all.iter().filter(|(of, _)| *of == protocol).flat_map(|(_, sockets)| sockets);
        let held = of_protocol.filter(|socket| socket.conflicts_with(publish));
        held.min_by_key(|socket| socket.port).map(|socket| (protocol, *socket))
    };
    let held: Vec<(Protocol, Row)> = publish.iter().filter_map(lowest).collect();
    let processes = processes_with(&held.iter().map(|(_, socket)| socket.inode).collect());
    let holder =
        |inode| processes.get(&inode).map_or(PortHolder::Unknown, |process| PortHolder::Process(*process));
    held.into_iter().map(|(protocol, socket)| (protocol, socket.port, holder(socket.inode))).collect()
}

/// Binds a port with a socket that gets no packets: one of TCP does not listen, and one of UDP is connected to itself.
///
/// # Errors
/// A process has the port, the host lacks the address, or the agent lacks `CAP_NET_BIND_SERVICE`.
pub fn reserve(protocol: Protocol, address: SocketAddr) -> io::Result<OwnedFd> {
    let is_tcp = protocol == Protocol::Tcp;
    let socket =
        Socket::new(Domain::for_address(address), if is_tcp { Type::STREAM } else { Type::DGRAM }, None)?;
    // The closed connections of a former server must not keep the port.
    socket.set_reuse_address(is_tcp)?;
    socket.bind(&address.into())?;
    if is_tcp { socket.set_reuse_address(false) } else { socket.connect(&address.into()) }?;
    Ok(socket.into())
}

/// The UDP ports that sockets are bound to.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn bound_udp_ports() -> io::Result<BTreeSet<u16>> {
    Ok(sockets(Protocol::Udp)?.into_iter().map(|socket| socket.port).collect())
}

/// The sockets that wait for clients.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn listeners() -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let unconnected = sockets(protocol)?.into_iter().filter(|socket| socket.state != TCP_ESTABLISHED);
        listeners.extend(unconnected.map(|Row { address, port, .. }| Listener { protocol, address, port }));
    }
    Ok(listeners)
}

/// The ports that other hosts can reach, and the number of their clients.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn open_ports() -> io::Result<EndpointSockets> {
    let mut open = EndpointSockets::default();
    for Listener { protocol, address, port } in listeners()? {
        let ports = if protocol == Protocol::Tcp { &mut open.tcp } else { &mut open.udp };
        ports.extend((!address.is_loopback()).then_some(port));
    }
    for Row { address, port, state, .. } in all_sockets(Protocol::Tcp)? {
        open.connections +=
            usize::from(state == TCP_ESTABLISHED && open.tcp.contains(&port) && !address.is_loopback());
    }
    Ok(open)
}

/// The TCP connections that have sent their SYN more than once, with their own addresses and their servers.
pub fn stuck_connections() -> Vec<(IpAddr, SocketAddr)> {
    let repeated = sock_diag::opening().unwrap_or_default().into_iter().filter(|it| it.timeouts > 0);
    repeated.map(|it| (it.own.ip(), it.other)).collect()
}

/// An open connection, or a UDP socket with a fixed peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Connected {
    /// The number of its IP protocol.
    pub protocol: u8,
    /// This end.
    pub own: SocketAddr,
    /// The other end.
    pub other: SocketAddr,
    /// Who has opened it: the other end, if this one listens on the port, or if only the other has the port of a client.
    pub direction: Direction,
}

/// The connections with others.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn connections() -> io::Result<Vec<Connected>> {
    let mut connections = Vec::new();
    for (protocol, number) in [(Protocol::Tcp, Ports::TCP), (Protocol::Udp, Ports::UDP)] {
        let sockets = all_sockets(protocol)?;
        let listening =
            BTreeSet::from_iter(sockets.iter().filter(|it| it.other.port() == 0).map(|it| it.port));
        for Row { address, port, other, state, .. } in sockets {
            let is_accepted =
                listening.contains(&port) || port < FIRST_CLIENT_PORT && other.port() >= FIRST_CLIENT_PORT;
            let direction = if is_accepted { Direction::In } else { Direction::Out };
            let is_open = other.port() != 0 && !matches!(state, TCP_SYN_SENT | TCP_TIME_WAIT);
            if is_open && address != other.ip() && !other.ip().is_loopback() {
                connections.push(Connected {
                    protocol: number,
                    own: (address, port).into(),
                    other,
                    direction,
                });
            }
        }
    }
    Ok(connections)
}

/// The UDP sockets without a fixed peer. Their other end has the port 0.
///
/// # Errors
/// The kernel's tables cannot be read.
pub fn unconnected_udp() -> io::Result<Vec<Connected>> {
    let unconnected = sockets(Protocol::Udp)?
        .into_iter()
        .filter(|it| it.state != TCP_ESTABLISHED && !it.address.is_loopback());
    let socket = |Row { address, port, .. }| Connected {
        protocol: Ports::UDP,
        own: SocketAddr::new(address, port),
        other: SocketAddr::new(address, 0),
        direction: Direction::In,
    };
    Ok(unconnected.map(socket).collect())
}

/// Whether the kernel has no port left for a socket that asks for none.
pub fn are_exhausted() -> bool {
    let is_in_use = |error: io::Error| error.kind() == ErrorKind::AddrInUse;
    UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).is_err_and(is_in_use)
        || are_exhausted_towards_one_server().is_some()
}

/// TCP uses a port once for each server. Connections that have just ended count, unless the kernel reuses their ports.
fn are_exhausted_towards_one_server() -> Option<()> {
    let setting = |name| fs::read_to_string(format!("/proc/sys/net/ipv4/{name}")).ok();
    let range = setting("ip_local_port_range")?;
    let mut ends = range.split_whitespace().flat_map(str::parse::<u16>);
    let ports = ends.next()?..=ends.next()?;
    // Reading the table walks the connections of all namespaces.
    (Sums::read().total() >= ports.len()).then_some(())?;
    let reuses = setting("tcp_tw_reuse")?.trim() == "1";
    let mut by_server = BTreeMap::<SocketAddr, usize>::new();
    for Row { port, other, state, .. } in all_sockets(Protocol::Tcp).ok()? {
        let is_reused = reuses && state == TCP_TIME_WAIT;
        if ports.contains(&port) && other.port() != 0 && !other.ip().is_loopback() && !is_reused {
            *by_server.entry(other).or_default() += 1;
        }
    }
    by_server.into_values().any(|count| count >= ports.len()).then_some(())
}

/// Describes a process for people.
pub fn describe_process(process: i32) -> String {
    match program_of(process) {
        Some(program) => format!("process {process} ({program})"),
        None => format!("process {process}"),
    }
}

/// The name of a process's program, unless the process is gone.
pub fn program_of(process: i32) -> Option<String> {
    Some(fs::read_to_string(format!("/proc/{process}/comm")).ok()?.trim().to_owned())
}

impl Row {
    /// Returns whether the socket would get no more packets if these ports were published. A socket on a loopback address
    /// keeps its packets, unless the ports are published on exactly this address. A [reservation](reserve) gets none anyway.
    fn conflicts_with(&self, publish: &Publish) -> bool {
        let is_same_address = match publish.address() {
            Some(address) => self.address == address || self.address.is_unspecified(),
            None => !self.address.is_loopback(),
        };
        let is_reservation = self.other == SocketAddr::new(self.address, self.port);
        is_same_address && publish.published().contains(self.port) && !is_reservation
    }
}

/// The sockets that keep others from binding their port. A TCP connection does not.
///
/// Reading TCP's tables in `/proc` walks the connections of all namespaces, so they serve only kernels without `CONFIG_INET_TCP_DIAG`.
fn sockets(protocol: Protocol) -> io::Result<Vec<Row>> {
    match (protocol == Protocol::Tcp).then(sock_diag::listeners) {
        Some(Ok(listeners)) => Ok(listeners),
        _ => tables(protocol)?.flat_map(|table| parse(table, protocol)).collect(),
    }
}

pub(super) fn all_sockets(protocol: Protocol) -> io::Result<Vec<Row>> {
    match (protocol == Protocol::Tcp).then(sock_diag::all) {
        Some(Ok(sockets)) => Ok(sockets),
        _ => tables(protocol)?.flat_map(entries).collect(),
    }
}

fn tables(protocol: Protocol) -> io::Result<impl Iterator<Item = impl BufRead>> {
    // A table of UDP walks the buckets of all namespaces too, so one that is known to be empty is left out.
    let of_udp = |name, sums, none: &str| match sock_diag::read(sums).contains(none) {
        true => Ok(None),
        false => open_table(name),
    };
    let tables = match protocol {
        Protocol::Udp => {
            [of_udp("udp", "sockstat", "UDP: inuse 0 ")?, of_udp("udp6", "sockstat6", "UDP6: inuse 0\n")?]
        }
        Protocol::Tcp => [open_table("tcp")?, open_table("tcp6")?],
    };
    Ok(tables.into_iter().flatten())
}

/// Opens a file in `/proc/net`, unless the kernel lacks its subject. A table that cannot be opened is an error, because an
/// empty one would say that ports are closed.
pub(super) fn open_table(name: &str) -> io::Result<Option<BufReader<fs::File>>> {
    let is_optional = name.ends_with('6') || name == "packet";
    match fs::File::open(format!("/proc/thread-self/net/{name}")) {
        Err(error) if error.kind() == ErrorKind::NotFound && is_optional => Ok(None),
        file => Ok(Some(BufReader::new(file?))),
    }
}

/// Reads a table's rows for [`sockets`].
fn parse(table: impl BufRead, protocol: Protocol) -> impl Iterator<Item = io::Result<Row>> {
    // The kernel lists the listeners first. It takes long to list the connections of a busy host.
    entries(table).take_while(move |entry| {
        protocol != Protocol::Tcp || !entry.as_ref().is_ok_and(|it| it.state != TCP_LISTEN)
    })
}

/// Reads the sockets from a table in the format of proc_net_tcp(5).
fn entries(table: impl BufRead) -> impl Iterator<Item = io::Result<Row>> {
    let entry = |line: String| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, local, remote, state, queues, _, _, _, _, inode, ..] = fields[..] else { return None };
        let local = parse_socket(local)?;
        Some(Row {
            address: local.ip(),
            port: local.port(),
            other: parse_socket(remote)?,
            state: u8::from_str_radix(state, 16).ok()?,
            queued: usize::from_str_radix(queues.split_once(':')?.1, 16).ok()?,
            inode: inode.parse().ok()?,
        })
    };
    table.lines().filter_map(move |line| line.map(entry).transpose())
}

fn parse_socket(text: &str) -> Option<SocketAddr> {
    let (address, port) = text.rsplit_once(':')?;
    Some(SocketAddr::new(parse_address(address)?, u16::from_str_radix(port, 16).ok()?))
}

/// Parses an address as the kernel prints it: in words of 32 bits in the host's byte order. An IPv4-mapped IPv6 address
/// becomes an IPv4 address.
fn parse_address(text: &str) -> Option<IpAddr> {
    let word = |at: usize| {
        let digits = text.get(at * 8..at * 8 + 8)?;
        Some(u32::from_str_radix(digits, 16).ok()?.to_ne_bytes())
    };
    match text.len() {
        8 => Some(IpAddr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(1)?, word(2)?, word(3)?];
            let bytes: [u8; 16] = words.concat().try_into().ok()?;
            Some(IpAddr::from(bytes).to_canonical())
        }
        _ => None,
    }
}

/// Finds the processes that have these sockets open, by the sockets' inodes. It reads each process once, and stops when
/// all are found.
fn processes_with(inodes: &BTreeSet<u64>) -> BTreeMap<u64, i32> {
    let mut found = BTreeMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for process in entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()) {
        if found.len() == inodes.len() {
            break;
        }
        // Processes that end during the search are skipped.
        let descriptors = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
        let open = descriptors.filter_map(|entry| socket_inode(&fs::read_link(entry.path()).ok()?));
        found.extend(open.filter(|inode| inodes.contains(inode)).map(|inode| (inode, process)));
    }
    found
}

/// Returns the inode of the socket that a link below `/proc/PID/fd` leads to.
fn socket_inode(link: &Path) -> Option<u64> {
    link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use nix::sched::{CloneFlags, unshare};
    use overlay_api::model::{PortRange, PublishMode};

    use super::*;
    use crate::testing::{in_own_netns, ip};

    const TABLE: &str = "\
  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 00000000:0949 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 226 1 0 100 0 0 10 0
   2: 00000000000000000000000001000000:094A 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0  0 228 1 0
   3: 0000000000000000FFFF00000200007F:094B 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0  0 229 1 0
   4: B80D0120000000000000000001000000:094C 00000000:0000 0A 00000000:00000000 00:00000000 00000000  0  0 230 1 0
   5: 0100007F:0949 0100007F:8000 01 00000000:00000000 00:00000000 00000000     0        0 227 1 0 100 0 0 10 0
";

    #[test]
    #[ignore = "needs root"]
    fn tcp_connections_do_not_count_as_users_of_their_port() {
        let found = |protocol| -> Vec<(String, u16, u64)> {
            let sockets = parse(TABLE.as_bytes(), protocol).map(Result::unwrap);
            sockets.map(|socket| (socket.address.to_string(), socket.port, socket.inode)).collect()
        };
        let listeners = [
            ("0.0.0.0".to_owned(), 2377, 226),
            ("::1".to_owned(), 2378, 228),
            ("127.0.0.2".to_owned(), 2379, 229),
            ("2001:db8::1".to_owned(), 2380, 230),
        ];
        assert_eq!(found(Protocol::Tcp), listeners);
        assert_eq!(found(Protocol::Udp).len(), listeners.len() + 1);
    }

    #[test]
    #[ignore = "needs root"]
    fn tables_that_cannot_be_read_do_not_say_that_ports_are_closed() {
        let without_proc = || {
            unshare(CloneFlags::CLONE_FS).unwrap();
            let empty = tempfile::tempdir().unwrap();
            std::os::unix::fs::chroot(empty.path()).unwrap();
            assert!(listeners().is_err() && open_ports().is_err() && bound_udp_ports().is_err());
            empty
        };
        assert!(listeners().is_ok());
        // A directory can be opened, but not read.
        let unreadable = BufReader::new(fs::File::open("/").unwrap());
        assert!(parse(unreadable, Protocol::Tcp).next().unwrap().is_err());
        std::thread::spawn(without_proc).join().unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn ports_are_exhausted_when_one_server_has_all() {
        in_own_netns(async || {
            ip("address add 192.0.2.1/32 dev lo");
            let server = TcpListener::bind("192.0.2.1:80").unwrap();
            fs::write("/proc/sys/net/ipv4/ip_local_port_range", "40000 40003").unwrap();
            let connect = || std::net::TcpStream::connect(server.local_addr().unwrap());
            let _three = [(); 3].map(|()| connect().unwrap());
            assert!(!are_exhausted());
            let _last = connect().unwrap();
            assert!(connect().is_err() && are_exhausted());
        });
    }

    #[test]
    #[ignore = "needs root"]
    fn only_listeners_that_other_hosts_reach_count() {
        let open = TcpListener::bind("0.0.0.0:0").unwrap();
        let loopback = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = |listener: &TcpListener| listener.local_addr().unwrap().port();
        let publish = |listener: &TcpListener| {
            let range = PortRange::new(port(listener), port(listener)).unwrap();
            Publish::new(range, 80, Protocol::Tcp, PublishMode::Ingress).unwrap()
        };
        let on = |listener, address: &str| publish(listener).on_address(address.parse().unwrap()).unwrap();
        let me = PortHolder::Process(std::process::id().try_into().unwrap());
        let held = lowest_ports_in_use(&[publish(&loopback), publish(&open), on(&open, "192.0.2.1")]);
        assert_eq!(held, [(Protocol::Tcp, port(&open), me); 2]);
        let held = lowest_ports_in_use(&[on(&loopback, "192.0.2.1"), on(&loopback, "127.0.0.1")]);
        assert_eq!(held, [(Protocol::Tcp, port(&loopback), me)]);
        assert_eq!(find_holder(Protocol::Tcp, port(&loopback)), Some(me));
    }
}
