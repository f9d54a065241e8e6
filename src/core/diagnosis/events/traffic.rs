//! The events of packets and of DNS queries.

use std::net::{IpAddr, SocketAddr};

use overlay_api::model::Endpoint;
use overlay_api::{EndVerdict, Event, EventKind};

use super::packet::{Fate, Headers, Origin, PacketEvent, protocol, tcp};
use crate::bans::BANNED;
use crate::cluster::model::{Network, Service};
use crate::containers::attach::ResolvedEndpoint;
use crate::diagnosis::denial::{DENIED, Party};
use crate::diagnosis::roster::Roster;

/// A DNS query of an endpoint on this node, and what became of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsQuery {
    /// The VNI of the endpoint's network.
    pub vni: u32,
    /// The endpoint's MAC address.
    pub mac: [u8; 6],
    /// The name that it asks for.
    pub name: String,
    /// The type of record, such as `A`.
    pub record_type: String,
    /// The addresses in the response.
    pub addresses: Vec<IpAddr>,
    /// What the response says if it has no address, such as `no such name`.
    pub otherwise: String,
}

impl Roster<'_> {
    /// The event of a dropped packet, or of the first packet of a flow. The gateway's own flows have none: they are DNS, which has
    /// its own events, and the checks of backends.
    pub fn packet_event(&self, time_ms: u64, packet: &PacketEvent) -> Option<Event> {
        let (arrived, left) = (&packet.arrived, packet.left());
        let network = self.network(arrived.vni.or(left.and_then(|left| left.vni)));
        let at = |address: SocketAddr| self.endpoint_at(network?.id, address.ip());
        let sender = self.endpoint_with(arrived.vni, arrived.source_mac).or_else(|| at(arrived.source));
        let asked = at(arrived.destination);
        let receiver = left.and_then(|left| self.endpoint_with(left.vni, left.destination_mac));
        let vip = network.and_then(|network| self.service_at(network.id, arrived.destination.ip()));
        let is_client = sender.is_none() && asked.is_none() && packet.origin != Origin::Host;
        let published = arrived.transport().filter(|_| is_client);
        let service = vip.or_else(|| Some(self.publisher(published?, arrived.destination)?.0));

        let mut message = self.ends(network, arrived, sender);
        if let Some(service) = service.filter(|_| vip.is_none()) {
            message += &format!(", service {}", service.name);
        }
        let (kind, reason, meaning) = match &packet.fate {
            Fate::Dropped { reason, meaning } => {
                message += &format!(": {reason}");
                let denial = (reason == DENIED).then(|| self.denial_of(network, arrived, sender)).flatten();
                message.extend(denial.iter().map(|end| format!(": {}", end.message)));
                if reason == BANNED {
                    // A backend's reply is dropped, too.
                    let served = sender.and_then(|it| self.intent.service_of(it.endpoint));
                    let ban = self
                        .ban(arrived.source.ip(), service)
                        .or_else(|| self.ban(arrived.destination.ip(), served));
                    message.extend(ban.map(|ban| format!(": {ban}")));
                }
                (EventKind::Drop, Some(reason.clone()), Some(meaning.clone()))
            }
            _ if network.is_some_and(|network| is_of_gateway(network, arrived)) => return None,
            _ => {
                if let Some(ResolvedEndpoint { owner, endpoint }) = receiver.filter(|_| receiver != asked) {
                    message += &format!(", to {} on {}", endpoint.name, self.intent.hostname(owner));
                }
                (EventKind::Flow, None, None)
            }
        };
        let has_addresses = !arrived.destination.ip().is_unspecified();
        let shown =
            |end: SocketAddr| SocketAddr::new(end.ip(), if arrived.is_icmp() { 0 } else { end.port() });
        let endpoints = [sender, asked, receiver].into_iter().flatten().map(|found| found.endpoint);
        Some(Event {
            protocol: protocol(arrived),
            source: has_addresses.then(|| shown(arrived.source)),
            destination: has_addresses.then(|| shown(arrived.destination)),
            reason,
            meaning,
            ..self.about(Event::new(time_ms, kind, message), network, service, endpoints)
        })
    }

    /// The end that denies a packet. The packet may also be a reply in a connection whose rule was withdrawn.
    fn denial_of(
        &self,
        network: Option<&Network>,
        packet: &Headers,
        sender: Option<ResolvedEndpoint<'_>>,
    ) -> Option<EndVerdict> {
        let party = |found: Option<ResolvedEndpoint<'_>>, address| match found
            .and_then(|it| self.endpoint_with(packet.vni, it.endpoint.mac.bytes()))
        {
            Some(found) => Party::Endpoint(found),
            None => Party::Outside(Some(address), None),
        };
        let (from, to) = (packet.source, packet.destination);
        let request = || self.denial(self.pairs(party(sender, from.ip()), network, to, packet.protocol));
        let asked = network.and_then(|network| self.endpoint_at(network.id, to.ip()));
        let reply = || self.denial(self.pairs(party(asked, to.ip()), network, from, packet.protocol));
        // A server's port is mostly the lower one.
        let is_reply =
            packet.protocol == protocol::TCP && packet.flags & tcp::SYN == 0 && from.port() < to.port();
        if is_reply { reply().or_else(request) } else { request().or_else(reply) }
    }

    /// The event of a DNS query.
    pub fn dns_event(&self, time_ms: u64, query: &DnsQuery) -> Event {
        let DnsQuery { vni, mac, name, record_type, addresses, otherwise } = query;
        let (network, asker) = (self.network(Some(*vni)), self.endpoint_with(Some(*vni), *mac));
        let listed: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        let answer = if listed.is_empty() { otherwise.clone() } else { listed.join(", ") };
        let who = asker.map_or("an endpoint", |asker| asker.endpoint.name.as_str());
        let event =
            Event::new(time_ms, EventKind::Dns, format!("{who} asks for {name} ({record_type}): {answer}"));
        let service = addresses.iter().find_map(|address| self.service_at(network?.id, *address));
        let found = addresses.iter().filter_map(|address| self.endpoint_at(network?.id, *address));
        self.about(event, network, service, asker.into_iter().chain(found).map(|found| found.endpoint))
    }

    /// Formats the protocol and both ends, as in `tcp web1:40000 -> db:5432`.
    fn ends(
        &self,
        network: Option<&Network>,
        packet: &Headers,
        sender: Option<ResolvedEndpoint<'_>>,
    ) -> String {
        let with_port = |name: String, port: u16| match packet.transport() {
            Some(_) if port != 0 && name.parse::<std::net::Ipv6Addr>().is_ok() => format!("[{name}]:{port}"),
            Some(_) if port != 0 => format!("{name}:{port}"),
            _ => name,
        };
        let source = packet.source.ip();
        let from = match sender.map(|sender| sender.endpoint) {
            Some(own) if source.is_unspecified() || own.addresses().any(|it| it == source) => {
                own.name.to_string()
            }
            Some(other) => format!("{} as {source}", other.name),
            None => self.name(network, source),
        };
        if packet.destination.ip().is_unspecified() {
            return if sender.is_some() { format!("a frame of {from}") } else { "a frame".to_owned() };
        }
        format!(
            "{} {} -> {}",
            match protocol(packet) {
                Some(number) if packet.transport().is_none() && !packet.is_icmp() => format!("ip/{number}"),
                name => name.unwrap_or_else(|| "arp".to_owned()),
            },
            with_port(from, packet.source.port()),
            with_port(self.name(network, packet.destination.ip()), packet.destination.port())
        )
    }

    /// Adds the names by which readers select events. What concerns a backend concerns its service.
    fn about<'e>(
        &self,
        mut event: Event,
        network: Option<&Network>,
        service: Option<&Service>,
        endpoints: impl Iterator<Item = &'e Endpoint>,
    ) -> Event {
        event.hostname = Some(self.intent.hostname(self.me));
        event.networks.extend(network.map(|network| network.name.clone()));
        event.services.extend(service.map(|service| service.name.clone()));
        for endpoint in endpoints {
            if !event.endpoints.contains(&endpoint.name) {
                event.endpoints.push(endpoint.name.clone());
            }
            if let Some(membership) =
                endpoint.service.as_ref().filter(|it| !event.services.contains(&it.service))
            {
                event.services.push(membership.service.clone());
            }
        }
        event
    }
}

fn is_of_gateway(network: &Network, packet: &Headers) -> bool {
    packet.transport().is_some()
        && network.subnets.iter().any(|subnet| subnet.gateway == packet.destination.ip())
}

fn protocol(packet: &Headers) -> Option<String> {
    match packet.transport() {
        Some(protocol) => Some(protocol.to_string()),
        None if packet.is_icmp() => Some("icmp".to_owned()),
        // IPv6's hop-by-hop options have the number 0.
        None if packet.protocol == 0
            && (packet.source.is_ipv4() || packet.destination.ip().is_unspecified()) =>
        {
            None
        }
        None => Some(packet.protocol.to_string()),
    }
}
