//! `overlayctl policy check`: finds the connections that a user means, and has them judged.

mod block;
mod prefix;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use overlay_api::model::{Ports, Selector, SelectorKey, Term};
use overlay_api::{ApiError, ErrorCode, PolicyCheck, TraceQuery};

use super::denial::{Pair, Party};
use super::roster::Roster;
use super::trace::{Host, Target};
use crate::cluster::model::Network;
use crate::containers::attach::{ResolvedEndpoint, resolve_endpoint};
use crate::policies::is_group;

/// How many different containers each end may stand for.
const MAX_CONTAINERS: usize = 100;

/// Judges the connections from `query.from` to `query.to`. Without a port, they are pings.
///
/// # Errors
/// An end is unknown, or the ends have no network in common.
pub fn check(roster: &Roster<'_>, TraceQuery { from, to }: &TraceQuery) -> Result<PolicyCheck, ApiError> {
    let source = block::addresses(from);
    if source.is_some_and(is_group) {
        let error = ApiError::new(ErrorCode::Invalid, format!("{from} is for multicast, and sends nothing"));
        return Err(error.hint("a receiver's policy judges the sender, so name that"));
    }
    let check = match (source.filter(|_| from.contains('/')), block::destination(to)?) {
        (None, None) => of_names(roster, &clients(roster, from)?, &Destination::find(roster, to)?, source),
        (None, Some((net, service))) => to_block(roster, &clients(roster, from)?, net, service)?,
        (Some(net), None) => {
            let destination = Destination::find(roster, to)?;
            let pairs =
                |address: IpAddr| destination.pairs(roster, &owners(roster, address), address.is_ipv6());
            prefix::judge(roster, net, pairs)?
        }
        (Some(_), Some(_)) => PolicyCheck::default(),
    };
    if check.ends.is_empty() {
        let error = ApiError::new(
            ErrorCode::Invalid,
            format!("{from} and {to} have no network in common, or neither is a container"),
        );
        return Err(error.hint("`overlayctl endpoint ls` lists the containers and their networks"));
    }
    Ok(check)
}

/// Judges connections between named ends. Containers use IPv4, unless the `source` is an address of IPv6.
fn of_names<'a>(
    roster: &Roster<'a>,
    clients: &[Party<'a>],
    destination: &'a Destination<'a>,
    source: Option<IpNet>,
) -> PolicyCheck {
    let judge = |is_ipv6| roster.judge(destination.pairs(roster, clients, is_ipv6));
    let mut check = judge(source.is_some_and(|it| it.addr().is_ipv6()));
    if source.is_none() && matches!(destination.server, Server::Containers(_)) {
        let verdict = judge(true).verdict;
        check.warnings.extend((verdict != check.verdict).then(|| {
            format!(
                "this is the verdict for IPv4; over IPv6, it is {verdict}, because of a rule for a subnet"
            )
        }));
    }
    check
}

fn to_block<'a>(
    roster: &Roster<'a>,
    clients: &[Party<'a>],
    net: IpNet,
    (protocol, port): (u8, u16),
) -> Result<PolicyCheck, ApiError> {
    let mut check = prefix::judge(roster, net, |address| {
        let to = SocketAddr::new(address, port);
        clients.iter().flat_map(|client| at_address(roster, *client, to, protocol)).collect()
    })?;
    // Nodes announce which groups they need, but not for which containers.
    if let Some(last) = check.ends.last_mut().filter(|_| is_group(net)) {
        last.message += "; each receiver's `in` must allow the sender too, so check with a receiver in place of the group";
    }
    Ok(check)
}

/// What a client connects to.
struct Destination<'a> {
    server: Server<'a>,
    /// The IP protocol, and the port.
    service: (u8, u16),
}

enum Server<'a> {
    Containers(Vec<Party<'a>>),
    Address(IpAddr),
    /// A DNS name outside, in lower case.
    Name(String),
}

impl<'a> Destination<'a> {
    fn find(roster: &Roster<'a>, to: &str) -> Result<Self, ApiError> {
        // A selector is no name of a host, so only its port is read as a target's.
        let (selector, rest) = match to
            .rsplit_once(':')
            .filter(|(_, port)| port.starts_with(|first: char| first.is_ascii_digit()))
        {
            _ if !to.contains('=') => (None, to.to_owned()),
            Some((selector, port)) => (Some(selector), format!(":{port}")),
            None => (Some(to), String::from("any")),
        };
        let Target { host, port } = rest.parse()?;
        let server = match (selector, host) {
            (Some(selector), _) => {
                parties(roster, selector)?.map(Server::Containers).ok_or_else(|| unknown(selector))?
            }
            (None, Host::Name(name)) => Server::named(roster, &name)?,
            (None, Host::Address(address)) => Server::Address(address),
            (None, Host::ThisNode) => {
                Server::Address(roster.intent.nodes.get(&roster.me).ok_or_else(|| unknown(to))?.addr)
            }
        };
        Ok(Self {
            server,
            service: port.map_or((Ports::ICMP, 0), |(protocol, port)| (protocol.number(), port)),
        })
    }

    fn pairs(&'a self, roster: &Roster<'a>, clients: &[Party<'a>], is_ipv6: bool) -> Vec<Pair<'a>> {
        let service = self.service;
        let of_client = |client: Party<'a>| {
            let pair = |server| Pair { client, server, service, is_ipv6 };
            match &self.server {
                Server::Containers(all) => {
                    all.iter().copied().filter(|it| can_meet(client, *it)).map(pair).collect()
                }
                Server::Address(address) => {
                    at_address(roster, client, SocketAddr::new(*address, service.1), service.0)
                }
                Server::Name(name) => vec![pair(Party::Outside(None, Some(name)))],
            }
        };
        clients.iter().copied().flat_map(of_client).collect()
    }
}

impl<'a> Server<'a> {
    fn named(roster: &Roster<'a>, name: &str) -> Result<Self, ApiError> {
        let lower = name.trim_end_matches('.').to_ascii_lowercase();
        let containers = parties(roster, name)?.map(Self::Containers);
        let known = containers.or_else(|| node_address(roster, name).map(Self::Address));
        known.or_else(|| lower.contains('.').then_some(Self::Name(lower))).ok_or_else(|| unknown(name))
    }
}

fn node_address(roster: &Roster<'_>, name: &str) -> Option<IpAddr> {
    roster.intent.nodes.values().find(|node| node.hostname == name).map(|node| node.addr)
}

fn clients<'a>(roster: &Roster<'a>, from: &str) -> Result<Vec<Party<'a>>, ApiError> {
    let found = parties(roster, from.trim_matches(['[', ']']))?;
    found.or_else(|| node_address(roster, from).map(|_| vec![Party::Host])).ok_or_else(|| unknown(from))
}

/// Returns the parties that send from an address. Nobody does from a group, or from a free address of a network.
fn owners<'a>(roster: &Roster<'a>, address: IpAddr) -> Vec<Party<'a>> {
    if !prefix::is_in_cluster(roster, address) && !is_group(address.into()) {
        return vec![Party::Outside(Some(address), None)];
    }
    let endpoints =
        roster.intent.networks.values().filter_map(|network| roster.endpoint_at(network.id, address));
    endpoints.map(Party::Endpoint).collect()
}

/// Returns a client's connections to an address. An endpoint has none to the addresses of other networks.
fn at_address<'a>(roster: &Roster<'a>, client: Party<'a>, to: SocketAddr, protocol: u8) -> Vec<Pair<'a>> {
    let mut networks = roster.intent.networks.values().filter(|network| network.subnet_of(to.ip()).is_some());
    let network = match client {
        Party::Endpoint(own) if networks.clone().next().is_some() => {
            match networks.find(|it| it.id == own.endpoint.network) {
                None => return Vec::new(),
                network => network,
            }
        }
        _ => networks.next(),
    };
    roster.pairs(client, network, to, protocol)
}

fn can_meet(client: Party<'_>, server: Party<'_>) -> bool {
    match (client, server) {
        (Party::Endpoint(client), Party::Endpoint(server)) => {
            client.endpoint.network == server.endpoint.network
        }
        _ => true,
    }
}

/// What a word stands for: `host`, `outside`, an address, a selector, or any name or id of containers. The name of a
/// network may follow a name, as in DNS.
fn parties<'a>(roster: &Roster<'a>, word: &str) -> Result<Option<Vec<Party<'a>>>, ApiError> {
    let address = word.parse::<IpAddr>().ok();
    let selector = word.contains('=').then(|| word.parse::<Selector>()).transpose().map_err(|error| {
        ApiError::new(ErrorCode::Invalid, error.to_string())
            .hint("`overlayctl policy check --help` shows examples")
    })?;
    let selector = selector.unwrap_or_else(|| [Term::is(SelectorKey::Service, word)].into_iter().collect());
    let is_meant = |resolved: &ResolvedEndpoint<'_>| {
        resolved
            .endpoint
            .names()
            .map(|name| name.as_str())
            .chain(resolved.endpoint.dns_names())
            .any(|name| name == word)
            || resolved.endpoint.addresses().any(|own| Some(own) == address)
            || roster.identity(*resolved).through(resolved.endpoint, roster.intent).matches(&selector)
                == Some(true)
    };
    let mut found = Vec::from_iter(roster.endpoints().filter(is_meant));
    match (word, address) {
        _ if !found.is_empty() => {}
        ("host", _) => return Ok(Some(vec![Party::Host])),
        ("outside", _) | (_, Some(_)) => return Ok(Some(vec![Party::Outside(address, None)])),
        _ => found
            .extend(resolve_endpoint(word, roster.me, roster.intent, roster.view, roster.attachments).ok()),
    }
    let in_network =
        |network: &Network| Some((word.strip_suffix(network.name.as_str())?.strip_suffix('.')?, network.id));
    if let Some((name, network)) = roster
        .intent
        .networks
        .values()
        .find_map(in_network)
        .filter(|(name, _)| found.is_empty() && !name.contains('.'))
    {
        found.extend(parties(roster, name)?.into_iter().flatten().filter_map(|party| match party {
            Party::Endpoint(it) if it.endpoint.network == network => Some(it),
            _ => None,
        }));
    }
    if found.len() > MAX_CONTAINERS {
        let mut seen = BTreeSet::new();
        found.retain(|resolved| {
            seen.insert(
                roster
                    .identity(*resolved)
                    .through(resolved.endpoint, roster.intent)
                    .without_own_names(&BTreeSet::new()),
            )
        });
    }
    if found.len() > MAX_CONTAINERS {
        let error = ApiError::new(
            ErrorCode::Invalid,
            format!("{word} stands for more than {MAX_CONTAINERS} different containers"),
        );
        return Err(error.hint("name one service"));
    }
    Ok((!found.is_empty()).then(|| found.into_iter().map(Party::Endpoint).collect()))
}

fn unknown(word: &str) -> ApiError {
    ApiError::new(ErrorCode::NotFound, format!("no running container, service or node is called {word:?}"))
        .hint("`overlayctl endpoint ls` lists the containers; `host`, `outside`, addresses and DNS names work too")
}
