//! Answers DNS queries from the cluster's names. Those for other names are left to the node's resolvers.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{PTR, SOA, SRV};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::{BinEncodable as _, BinEncoder};
use overlay::model::{NetnsRef, NetworkId, Protocol};
use overlay::names::{Directory, Owners};
use rand::seq::SliceRandom as _;
use tokio::sync::OwnedSemaphorePermit;

/// The largest response over UDP. It fits into one packet on any path (the recommendation of DNS Flag Day 2020).
const MAX_UDP: u16 = 1232;

/// The names of a container's own host.
const HOST: [&str; 2] = ["host.docker.internal.", "host.containers.internal."];

/// How the cluster's names are served.
pub(super) struct Zone {
    /// The zone that contains them.
    pub(super) origin: Name,
    /// How long clients may keep an answer, in seconds.
    pub(super) ttl: u32,
}

/// The container that asks.
pub(super) struct Asker<'a> {
    /// The networks in which it has an endpoint. The network whose gateway it asks comes first.
    pub(super) networks: &'a [NetworkId],
    /// The address of its host.
    pub(super) host: IpAddr,
    /// Whether Docker's resolver knows further names for it.
    pub(super) has_docker_dns: bool,
}

/// A response to a query.
pub(super) struct Response {
    /// The message.
    pub(super) message: Message,
    /// The question that another resolver has to answer before the message is complete.
    pub(super) forward: Option<Query>,
    /// The network namespace whose Docker resolver has to answer it. Without one, it is for the node's resolvers.
    pub(super) docker: Option<NetnsRef>,
    /// The right to ask another resolver.
    pub(super) permit: Option<OwnedSemaphorePermit>,
    /// Whether the agent has just started, and may not know the names on other nodes yet.
    pub(super) lacks_facts: bool,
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
    /// Answers a message. Returns `None` if it deserves no response.
    pub(super) fn respond(
        &self,
        message: &[u8],
        asker: &Asker<'_>,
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
        if query.edns.is_some() {
            let mut edns = Edns::new();
            edns.set_max_payload(MAX_UDP);
            message.set_edns(edns);
        }
        let mut response = Response {
            message,
            forward: None,
            docker: None,
            permit: None,
            lacks_facts: false,
            max_udp: query.max_payload().min(MAX_UDP),
        };
        let code = match query.queries.as_slice() {
            _ if query.op_code != OpCode::Query => ResponseCode::NotImp,
            _ if query.version() > 0 => ResponseCode::BADVERS,
            [question] if question.query_class != DNSClass::IN => ResponseCode::Refused,
            [question] => {
                self.answer(question, &mut response, asker, directory);
                return Some(response);
            }
            _ => ResponseCode::FormErr,
        };
        response.message.metadata.response_code = code;
        Some(response)
    }

    fn answer(&self, question: &Query, response: &mut Response, asker: &Asker<'_>, directory: &Directory) {
        let message = &mut response.message;
        let mut records = match self.find(question, asker, directory) {
            Found::Elsewhere => {
                response.forward = Some(question.clone());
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

    fn find(&self, question: &Query, asker: &Asker<'_>, directory: &Directory) -> Found {
        let name = question.name.to_lowercase();
        if HOST.contains(&name.to_ascii().as_str()) {
            return Found::Records(vec![asker.host.into()]);
        }
        if let Ok(net) = name.parse_arpa_name() {
            let is_address = net.prefix_len() == net.max_prefix_len();
            return match directory.owners(asker.networks, net.addr()) {
                Owners::Names(names) if is_address && !names.is_empty() => {
                    let names = names.iter().filter_map(|name| self.absolute(name));
                    Found::Records(names.map(|name| RData::PTR(PTR(name))).collect())
                }
                Owners::Names(_) if is_address => Found::Nothing,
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
        let is_for_address = question.query_type.is_ip_addr();
        match self.records(&relative, asker, directory) {
            Some(records) => Found::Records(records),
            // No name of the internet with an address has a single label.
            None if is_inside || (labels.len() == 1 && is_for_address && !asker.has_docker_dns) => {
                Found::Nothing
            }
            None => Found::Elsewhere,
        }
    }

    /// Returns the records of a name in the zone.
    fn records(&self, name: &str, asker: &Asker<'_>, directory: &Directory) -> Option<Vec<RData>> {
        if let Some((service, protocol, network)) = service_and_protocol(name) {
            let ports = directory.ports(asker.networks, &format!("{service}{network}"), protocol)?;
            let record = |port: overlay::names::ServicePort| {
                Some(RData::SRV(SRV::new(0, 0, port.port, self.absolute(&port.host)?)))
            };
            return Some(ports.into_iter().filter_map(record).collect());
        }
        let addresses = directory.addresses(asker.networks, name)?;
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
    is_query.then_some(Response {
        message,
        forward: None,
        docker: None,
        permit: None,
        lacks_facts: false,
        max_udp: MAX_UDP,
    })
}

impl Response {
    /// Whether this denies a name that may exist. Such a response is not sent: a program gives up after a denial, but
    /// asks again after silence.
    pub(super) fn is_premature(&self) -> bool {
        self.lacks_facts && self.message.response_code != ResponseCode::NoError
    }

    /// The message as it is sent over UDP. It leaves out what does not fit, and the client asks again over TCP.
    pub(super) fn to_udp(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut encoder = BinEncoder::new(&mut bytes);
        encoder.set_max_size(self.max_udp);
        self.message.emit(&mut encoder).ok()?;
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ZONE: &str = "overlay.internal.";

    /// Asks for a name in a cluster without networks.
    fn respond(query: &Message) -> Response {
        let zone = Zone { origin: Name::from_ascii(ZONE).unwrap(), ttl: 1 };
        let asker = Asker { networks: &[], host: [192, 0, 2, 1].into(), has_docker_dns: false };
        zone.respond(&query.to_vec().unwrap(), &asker, &Directory::default()).unwrap()
    }

    fn query(name: &str, record_type: RecordType) -> Message {
        let mut query = Message::query();
        query.add_query(Query::query(Name::from_ascii(name).unwrap(), record_type));
        query
    }

    #[test]
    fn an_unknown_name_in_the_zone_does_not_exist() {
        for name in ["web.overlay.internal.", "WeB.oVerlay.internal.", "web."] {
            let query = query(name, RecordType::A);
            let Response { message, forward, .. } = respond(&query);
            assert_eq!((message.id, message.response_code), (query.id, ResponseCode::NXDomain));
            assert!(
                message.queries[0].name.eq_case(&query.queries[0].name),
                "clients compare the case of letters"
            );
            assert_eq!(message.authorities[0].record_type(), RecordType::SOA);
            assert!(forward.is_none());
        }
    }

    #[test]
    fn names_outside_of_the_zone_are_forwarded() {
        for (name, record_type) in [
            ("www.example.org.", RecordType::A),
            ("org.", RecordType::NS),
            ("8.8.8.8.in-addr.arpa.", RecordType::PTR),
        ] {
            assert!(respond(&query(name, record_type)).forward.is_some(), "{name}");
        }
    }

    #[test]
    fn a_container_finds_its_host() {
        for name in HOST {
            let found = respond(&query(name, RecordType::A)).message.answers;
            assert_eq!(found[0].data.ip_addr(), Some([192, 0, 2, 1].into()));
            let message = respond(&query(name, RecordType::AAAA)).message;
            assert_eq!((message.answers.len(), message.response_code), (0, ResponseCode::NoError));
        }
    }

    #[test]
    fn malformed_and_unusual_messages_get_an_error_or_nothing() {
        let zone = Zone { origin: Name::from_ascii(ZONE).unwrap(), ttl: 1 };
        let asker = Asker { networks: &[], host: [192, 0, 2, 1].into(), has_docker_dns: false };
        let code = |message: &[u8]| {
            let response = zone.respond(message, &asker, &Directory::default())?;
            Some(response.message.response_code)
        };
        let good = query("web.overlay.internal.", RecordType::A);
        let bytes = good.to_vec().unwrap();
        assert_eq!(code(&bytes[..5]), None);
        assert_eq!(code(&bytes[..20]), Some(ResponseCode::FormErr));
        let mut response = good.clone();
        response.metadata.message_type = MessageType::Response;
        assert_eq!(code(&response.to_vec().unwrap()), None, "two servers must not answer each other");
        assert_eq!(code(&Message::query().to_vec().unwrap()), Some(ResponseCode::FormErr));
        let mut update = good;
        update.metadata.op_code = OpCode::Update;
        assert_eq!(code(&update.to_vec().unwrap()), Some(ResponseCode::NotImp));
    }

    #[test]
    fn a_response_that_does_not_fit_is_truncated() {
        let mut request = query("web.", RecordType::A);
        for (edns_payload, limit) in [(None, 512), (Some(4096), 1232), (Some(100), 512)] {
            request.edns = edns_payload.map(|size| {
                let mut edns = Edns::new();
                edns.set_max_payload(size);
                edns
            });
            let mut response = respond(&request);
            let name = request.queries[0].name.clone();
            let address =
                |last: u8| Record::from_rdata(name.clone(), 1, RData::from(IpAddr::from([10, 0, 0, last])));
            response.message.add_answers((0..200).map(address));
            let bytes = response.to_udp().unwrap();
            let received = Message::from_vec(&bytes).unwrap();
            assert!(bytes.len() <= limit && bytes.len() > limit - 50, "{} bytes of {limit}", bytes.len());
            assert!(received.truncation && received.answers.len() < 200);
        }
    }
}
