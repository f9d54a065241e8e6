//! Asks other resolvers for names that the cluster does not have: those of the host, or the one that Docker runs for a
//! container.
//!
//! Queries and replies pass unchanged but for their id, with all flags and sections. Nothing is remembered.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use anyhow::Result;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Header, Message, MessageType, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use hickory_proto::serialize::binary::{BinDecodable as _, BinDecoder};
use nix::net::if_::if_nametoindex;
use overlay_core::cluster::model::NetnsRef;
use overlay_core::containers::names::{NameServer, ResolvConf};
use overlay_core::diagnosis::doctor::LookupFailure;
use overlay_core::policies::LookupOutcome;
use overlayd_kernel::{docker_dns, netns};
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::{Instant, timeout_at};

use super::dns::{read_message, write_message};

const PORT: u16 = 53;
/// A longer reply is fetched over TCP.
const MAX_DATAGRAM: usize = 4096;
/// A datagram without a reply is sent again after this time, so that its loss does not count against the resolver.
const RESEND_INTERVAL: Duration = Duration::from_secs(1);
/// The last of the host's resolvers is asked within this time, because programs give up after 5 seconds.
const FAILOVER_TIME: Duration = Duration::from_secs(4);
/// A resolver that has not replied within this time counts as dead.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Docker gives each of up to three resolvers 4 seconds.
const DOCKER_TIMEOUT: Duration = Duration::from_secs(13);

/// A resolver's response.
pub(super) struct Reply {
    /// The message, with the id of the client's query.
    pub(super) bytes: Vec<u8>,
    header: Header,
}

/// A resolver, and how to reach it.
struct Server<'a> {
    address: SocketAddr,
    /// The network namespace, if it is Docker's resolver.
    netns: Option<&'a NetnsRef>,
    use_tcp: bool,
}

/// Asks the resolver that Docker runs in a network namespace.
pub(super) async fn ask_docker(netns: &NetnsRef, query: &[u8]) -> Option<Reply> {
    let address = SocketAddr::new(docker_dns::ADDRESS.into(), PORT);
    Server { address, netns: Some(netns), use_tcp: false }.ask(query, DOCKER_TIMEOUT).await
}

/// Asks the host's resolvers as glibc does: the next one only if the one before fails or stays silent. Asking all at once
/// would let a public resolver deny a name that a slower private one has. The client repeats its query by itself.
pub(super) async fn ask_host(conf: &ResolvConf, query: &[u8]) -> Option<Reply> {
    let mut servers: Vec<_> =
        conf.servers.iter().map(|server| Server::of_host(server, conf.use_tcp)).collect();
    if conf.rotate {
        servers.rotate_left(rand::random_range(0..conf.servers.len()));
    }
    let failovers = u32::try_from(servers.len() - 1).unwrap_or(u32::MAX);
    let turn = conf.timeout.min(FAILOVER_TIME / failovers.max(1));
    let mut asked = FuturesUnordered::new();
    let mut failure = None;
    for (index, server) in servers.iter().enumerate() {
        asked.push(async move { (index, server.ask(query, conf.timeout * conf.attempts).await) });
        let is_last = index + 1 == servers.len();
        let end_of_turn = Instant::now() + if is_last { conf.timeout * conf.attempts } else { turn };
        // A late reply of an earlier resolver counts too.
        while let Ok(Some((from, reply))) = timeout_at(end_of_turn, asked.next()).await {
            match reply {
                Some(reply) if !reply.is_failure() => return Some(reply),
                reply => failure = reply.or(failure),
            }
            if from == index && !is_last {
                break;
            }
        }
    }
    failure
}

/// A query for the root's name servers, to which every DNS server has some reply.
pub(super) fn root_query() -> Message {
    let mut query = Message::query();
    query.add_query(Query::query(Name::root(), RecordType::NS));
    query
}

/// Asks one of the host's resolvers, for an examination.
pub(super) async fn try_host(conf: &ResolvConf, server: &NameServer, query: &[u8]) -> Option<Reply> {
    Server::of_host(server, conf.use_tcp).ask(query, TRIAL_TIMEOUT).await
}

/// What a query asks for.
pub(super) fn question(query: &[u8]) -> Option<Query> {
    read_start(query)?.1.pop()
}

impl Server<'_> {
    fn of_host(server: &NameServer, use_tcp: bool) -> Self {
        let index = |interface: &str| if_nametoindex(interface).ok().or_else(|| interface.parse().ok());
        let scope = || server.interface.as_deref().and_then(index).unwrap_or(0);
        let address = match server.address.to_canonical() {
            IpAddr::V4(address) => (address, PORT).into(),
            IpAddr::V6(address) => SocketAddrV6::new(address, PORT, 0, scope()).into(),
        };
        Self { address, netns: None, use_tcp }
    }

    /// Returns `None` if the resolver cannot be reached, or does not reply within `limit`.
    async fn ask(&self, query: &[u8], limit: Duration) -> Option<Reply> {
        // With a random id and a new port, replies are hard to forge, whatever id the client has chosen (RFC 5452).
        let (id, rest) = query.split_first_chunk::<2>()?;
        let query = [&rand::random::<[u8; 2]>(), rest].concat();
        let deadline = Instant::now() + limit;
        let over_tcp = || async { timeout_at(deadline, self.over_tcp(&query)).await.ok()?.ok() };
        let mut reply = if self.use_tcp {
            over_tcp().await?
        } else {
            let reply = timeout_at(deadline, self.over_udp(&query)).await.ok()?.ok()?;
            if reply.header.metadata.truncation { over_tcp().await.unwrap_or(reply) } else { reply }
        };
        reply.bytes[..id.len()].copy_from_slice(id);
        Some(reply)
    }

    async fn over_udp(&self, query: &[u8]) -> Result<Reply> {
        let socket = UdpSocket::from_std(self.open(Type::DGRAM).await?.into())?;
        socket.connect(self.address).await?;
        let mut buffer = vec![0; MAX_DATAGRAM + 1];
        loop {
            socket.send(query).await?;
            let resend_at = Instant::now() + RESEND_INTERVAL;
            while let Ok(length) = timeout_at(resend_at, socket.recv(&mut buffer)).await {
                match Reply::parse(&buffer[..length?], query) {
                    Some(reply) if reply.bytes.len() > MAX_DATAGRAM => return self.over_tcp(query).await,
                    Some(reply) => return Ok(reply),
                    None => {}
                }
            }
        }
    }

    async fn over_tcp(&self, query: &[u8]) -> Result<Reply> {
        let socket = TcpSocket::from_std_stream(self.open(Type::STREAM).await?.into());
        let mut connection = socket.connect(self.address).await?;
        write_message(&mut connection, query).await?;
        let reply = Reply::parse(&read_message(&mut connection).await?, query);
        Ok(reply.ok_or(io::Error::from(io::ErrorKind::InvalidData))?)
    }

    async fn open(&self, kind: Type) -> Result<Socket> {
        let source: SocketAddr = match self.address.ip() {
            // Queries from other addresses would come back to the gateway.
            own if self.netns.is_some() => (own, 0).into(),
            IpAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
            IpAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
        };
        let open = move || {
            let socket = Socket::new(Domain::for_address(source), kind.nonblocking(), None)?;
            socket.bind(&source.into())?;
            Ok(socket)
        };
        match self.netns {
            Some(netns) => netns::run_in(netns, open).await,
            None => open(),
        }
    }
}

impl Reply {
    /// Returns `None` unless `bytes` are the response to `query`.
    pub(super) fn parse(bytes: &[u8], query: &[u8]) -> Option<Self> {
        let (header, questions) = read_start(bytes)?;
        let (asked, asked_questions) = read_start(query)?;
        // A resolver that does not understand a query need not repeat its question.
        let is_rejection = questions.is_empty() && header.metadata.response_code != ResponseCode::NoError;
        let is_response = header.metadata.message_type == MessageType::Response
            && header.metadata.id == asked.metadata.id
            && (questions == asked_questions || is_rejection);
        is_response.then(|| Self { bytes: bytes.to_vec(), header })
    }

    pub(super) const fn code(&self) -> ResponseCode {
        self.header.metadata.response_code
    }

    /// What the client learns from it.
    pub(super) fn outcome(&self) -> LookupOutcome {
        match self.code() {
            ResponseCode::NXDomain => LookupOutcome::NoSuchName,
            ResponseCode::NoError if self.header.counts.answers > 0 => LookupOutcome::Found,
            ResponseCode::NoError if self.lookup_failure().is_none() => LookupOutcome::Empty,
            _ => LookupOutcome::Failed,
        }
    }

    /// Why the reply is no answer. A type of query that the resolver does not implement is no fault of its.
    pub(super) fn lookup_failure(&self) -> Option<LookupFailure> {
        match self.code() {
            ResponseCode::ServFail => Some(LookupFailure::ServFail),
            ResponseCode::NotImp => None,
            _ if self.header.metadata.truncation => Some(LookupFailure::Truncated),
            _ => self.is_failure().then_some(LookupFailure::Refused),
        }
    }

    /// Whether glibc would ask the next resolver: this one has failed, or only refers to others.
    pub(super) fn is_failure(&self) -> bool {
        let Header { metadata, counts } = &self.header;
        match self.code() {
            ResponseCode::ServFail | ResponseCode::NotImp | ResponseCode::Refused => true,
            ResponseCode::NoError => {
                !metadata.authoritative
                    && !metadata.recursion_available
                    && counts.answers == 0
                    && counts.additionals == 0
            }
            _ => false,
        }
    }
}

/// Reads the header and the questions of a message.
fn read_start(message: &[u8]) -> Option<(Header, Vec<Query>)> {
    let mut decoder = BinDecoder::new(message);
    let header = Header::read(&mut decoder).ok()?;
    let questions = Message::read_queries(&mut decoder, header.counts.queries.min(1).into()).ok()?;
    Some((header, questions))
}
