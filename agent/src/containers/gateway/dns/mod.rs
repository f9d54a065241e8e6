//! Answers DNS queries from the cluster's names. Those for other names are left to the node's resolvers.

use std::io;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{PTR, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};
use overlay_api::model::Protocol;
use overlay_core::containers::names::{Asker, Directory, Owners};
use rand::seq::SliceRandom as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

/// The largest query over UDP. It fits into one packet on any path (the recommendation of DNS Flag Day 2020).
const MAX_QUERY: u16 = 1232;
/// The largest payload of a datagram. A response has the size that its client offers, because some never ask over TCP.
const MAX_UDP: u16 = 65_507;

/// The names of a container's own host.
const HOST: [&str; 2] = ["host.docker.internal.", "host.containers.internal."];

/// How the cluster's names are served.
pub(super) struct Zone {
    /// The zone that contains them.
    pub(super) origin: Name,
    /// How long clients may keep an answer, in seconds.
    pub(super) ttl: u32,
}

/// How a client asks.
#[derive(Clone, Copy)]
pub(super) enum Transport {
    Udp,
    Tcp,
}

/// A response to a query.
pub(super) struct Response {
    /// The message.
    pub(super) message: Message,
    /// Whether the name is not the cluster's. Then the message is for the case that no other resolver answers.
    pub(super) is_for_others: bool,
    /// The largest size that the client accepts over UDP.
    max_udp: u16,
}

/// What is known about a name.
enum Found {
    /// It exists. It can have no record of the type that was asked for.
    Records(Vec<RData>),
    /// It does not exist.
    Nothing,
    /// It is not the cluster's.
    Elsewhere,
}

impl Zone {
    /// Answers a message of a container on the host with the address `host`. Returns `None` if it deserves no response.
    pub(super) fn respond(
        &self,
        message: &[u8],
        asker: &Asker,
        host: IpAddr,
        directory: &Directory,
    ) -> Option<Response> {
        let Ok(query) = Message::from_vec(message) else { return refuse_malformed(message) };
        if query.message_type != MessageType::Query {
            return None;
        }
        let mut message = Message::response(query.id, query.op_code);
        message.metadata.recursion_desired = query.recursion_desired;
        message.metadata.recursion_available = true;
        message.add_queries(query.queries.iter().cloned());
        if let Some(asked) = &query.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_QUERY).set_dnssec_ok(asked.flags().dnssec_ok);
            message.set_edns(edns);
        }
        let mut response =
            Response { message, is_for_others: false, max_udp: query.max_payload().min(MAX_UDP) };
        let code = match query.queries.as_slice() {
            _ if query.op_code != OpCode::Query => ResponseCode::NotImp,
            _ if query.version() > 0 => ResponseCode::BADVERS,
            [question] if question.query_class != DNSClass::IN => ResponseCode::Refused,
            [question] => {
                self.answer(question, self.find(&question.name, asker, host, directory), &mut response);
                return Some(response);
            }
            _ => ResponseCode::FormErr,
        };
        response.message.metadata.response_code = code;
        Some(response)
    }

    fn answer(&self, question: &Query, found: Found, response: &mut Response) {
        let message = &mut response.message;
        let mut records = match found {
            Found::Elsewhere => {
                response.is_for_others = true;
                // Many resolvers fail at a single label. It is most likely the name of a container that does not run.
                let is_short = question.name.num_labels() == 1 && question.query_type.is_ip_addr();
                message.metadata.response_code =
                    if is_short { ResponseCode::NXDomain } else { ResponseCode::ServFail };
                return;
            }
            Found::Records(records) => records,
            Found::Nothing => {
                message.metadata.response_code = ResponseCode::NXDomain;
                Vec::new()
            }
        };
        message.metadata.authoritative = true;
        let wanted = question.query_type;
        records.retain(|record| wanted == RecordType::ANY || record.record_type() == wanted);
        // Many clients use only the first address.
        records.shuffle(&mut rand::rng());
        let with_name = |data| Record::from_rdata(question.name.clone(), self.ttl, data);
        message.add_answers(records.into_iter().map(with_name));
        if message.answers.is_empty() {
            message.add_authority(Record::from_rdata(self.origin.clone(), self.ttl, RData::SOA(self.soa())));
        }
    }

    fn find(&self, name: &Name, asker: &Asker, host: IpAddr, directory: &Directory) -> Found {
        let name = name.to_lowercase();
        if HOST.contains(&name.to_ascii().as_str()) {
            return Found::Records(vec![host.into()]);
        }
        if let Ok(net) = name.parse_arpa_name() {
            let is_address = net.prefix_len() == net.max_prefix_len();
            return match directory.owners(asker, net.addr()) {
                Owners::Names(names) if is_address && !names.is_empty() => {
                    let names = names.iter().filter_map(|name| self.absolute(name));
                    Found::Records(names.map(|name| RData::PTR(PTR(name))).collect())
                }
                Owners::Names(_) if is_address => Found::Nothing,
                Owners::Names(_) if directory.contains(asker, net) => Found::Records(Vec::new()),
                _ => Found::Elsewhere,
            };
        }
        let is_inside = self.origin.zone_of(&name);
        let depth = if is_inside { usize::from(self.origin.num_labels()) } else { 0 };
        let labels: Vec<_> = name.iter().map(String::from_utf8_lossy).collect();
        let relative = labels[..labels.len().saturating_sub(depth)].join(".");
        if relative.is_empty() && is_inside {
            return Found::Records(vec![RData::SOA(self.soa())]);
        }
        match self.records(&relative, asker, directory) {
            Some(records) => Found::Records(records),
            None if is_inside && directory.is_parent(asker, &relative) => Found::Records(Vec::new()),
            None if is_inside => Found::Nothing,
            None => Found::Elsewhere,
        }
    }

    /// Returns the records of a name in the zone.
    fn records(&self, name: &str, asker: &Asker, directory: &Directory) -> Option<Vec<RData>> {
        if let Some((service, protocol, network)) = service_and_protocol(name) {
            let ports = directory.ports(asker, &format!("{service}{network}"), protocol)?;
            let record = |port: overlay_core::containers::names::ServicePort| {
                Some(RData::SRV(SRV::new(0, 0, port.port, self.absolute(&port.host)?)))
            };
            return Some(ports.into_iter().filter_map(record).collect());
        }
        let addresses = directory.addresses(asker, name)?;
        Some(addresses.into_iter().map(RData::from).collect())
    }

    fn absolute(&self, name: &str) -> Option<Name> {
        Name::from_str_relaxed(name).ok()?.append_domain(&self.origin).ok()
    }

    /// The zone's SOA record. Its last field is the time that clients may remember that a name does not exist.
    fn soa(&self) -> SOA {
        let contact = self.absolute("hostmaster").unwrap_or_default();
        SOA::new(self.origin.clone(), contact, 1, 3600, 600, 86_400, self.ttl)
    }
}

/// Splits `_SERVICE._PROTOCOL`, which the name of a network may follow (RFC 2782). The last part has its dot.
fn service_and_protocol(name: &str) -> Option<(&str, Protocol, &str)> {
    let service = name.strip_prefix('_')?;
    [("._tcp", Protocol::Tcp), ("._udp", Protocol::Udp)].into_iter().find_map(|(text, protocol)| {
        let (service, network) = service.split_once(text)?;
        (network.is_empty() || network.starts_with('.')).then_some((service, protocol, network))
    })
}

/// Answers a query that cannot be parsed, if it has a header.
fn refuse_malformed(message: &[u8]) -> Option<Response> {
    let [high, low, flags, ..] = *message.first_chunk::<12>()?;
    let message = Message::error_msg(u16::from_be_bytes([high, low]), OpCode::Query, ResponseCode::FormErr);
    let is_query = flags & 0x80 == 0;
    is_query.then_some(Response { message, is_for_others: false, max_udp: MAX_UDP })
}

impl Response {
    /// Says that a name outside does not exist, and leaves it to nobody else. After a refusal, musl would try no further search domain.
    pub(super) fn deny(&mut self) {
        (self.is_for_others, self.message.metadata.response_code) = (false, ResponseCode::NXDomain);
    }

    /// Says that the client may ask no other resolver, unless the message denies the name already.
    pub(super) fn refuse(&mut self) {
        if self.message.response_code == ResponseCode::ServFail {
            self.message.metadata.response_code = ResponseCode::Refused;
        }
    }

    /// The message as it is sent. Over UDP it leaves out what does not fit, and the client asks again over TCP.
    pub(super) fn encode(&self, transport: Transport) -> Option<Vec<u8>> {
        encode(&self.message, self.max_size(transport))
    }

    /// Another resolver's response as it is sent instead of the message. It changes only if it does not fit.
    pub(super) fn relay(&self, reply: Vec<u8>, transport: Transport) -> Option<Vec<u8>> {
        let max_size = self.max_size(transport);
        if reply.len() <= max_size.into() {
            return Some(reply);
        }
        encode(&Message::from_vec(&reply).unwrap_or_else(|_| self.message.truncate()), max_size)
    }

    const fn max_size(&self, transport: Transport) -> u16 {
        match transport {
            Transport::Udp => self.max_udp,
            Transport::Tcp => u16::MAX,
        }
    }
}

fn encode(message: &Message, max_size: u16) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut encoder = BinEncoder::new(&mut bytes);
    encoder.set_max_size(max_size);
    message.emit(&mut encoder).ok()?;
    Some(bytes)
}

/// Reads a message from a TCP connection, where each follows its length (RFC 1035, section 4.2.2).
pub(super) async fn read_message(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut message = vec![0; connection.read_u16().await?.into()];
    connection.read_exact(&mut message).await?;
    Ok(message)
}

/// The counterpart of [`read_message`].
pub(super) async fn write_message(
    connection: &mut (impl AsyncWrite + Unpin),
    message: &[u8],
) -> io::Result<()> {
    let length = u16::try_from(message.len()).map_err(io::Error::other)?;
    connection.write_all(&[&length.to_be_bytes(), message].concat()).await
}

#[cfg(test)]
mod tests;
