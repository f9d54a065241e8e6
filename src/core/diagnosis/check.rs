//! `overlayctl policy check`: finds the connections that a user means, and has them judged.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{Network, Ports, Selector, SelectorKey, Term};
use overlay_api::{ApiError, ErrorCode, PolicyCheck, TraceQuery};

use super::denial::{Pair, Party, number};
use super::roster::Roster;
use super::trace::{Host, Target};
use crate::containers::attach::{ResolvedEndpoint, resolve_endpoint};

/// How many different containers each end may stand for.
const MAX_CONTAINERS: usize = 100;

/// Judges the connections from `query.from` to `query.to`. Without a port, they are pings.
///
/// # Errors
/// An end is unknown, or the ends have no network in common.
pub fn check(roster: &Roster<'_>, TraceQuery { from, to }: &TraceQuery) -> Result<PolicyCheck, ApiError> {
    // A selector is no name of a host, so only its port is read as a target's.
    let (selector, rest) = match to
        .rsplit_once(':')
        .filter(|(_, port)| port.starts_with(|first: char| first.is_ascii_digit()))
    {
        _ if !to.contains('=') => (None, to.clone()),
        Some((selector, port)) => (Some(selector), format!(":{port}")),
        None => (Some(to.as_str()), String::from("any")),
    };
    let Target { host, port } = rest.parse()?;
    let service = port.map_or((Ports::ICMP, 0), |(protocol, port)| (number(protocol), port));
    let node =
        |name: &str| roster.intent.nodes.values().find(|node| node.hostname == name).map(|node| node.addr);
    let clients = parties(roster, from)?
        .or_else(|| node(from).map(|_| vec![Party::Host]))
        .ok_or_else(|| unknown(from))?;
    let mut pairs = Vec::new();
    let name = selector.or(if let Host::Name(name) = &host { Some(name) } else { None });
    let lower = name.map(|name| name.trim_end_matches('.').to_ascii_lowercase());
    let servers = name.map(|name| parties(roster, name)).transpose()?.flatten();
    let address = match (&host, name) {
        (Host::Address(address), _) => Some(*address),
        (_, Some(name)) => node(name),
        _ => roster.intent.nodes.get(&roster.me).map(|node| node.addr),
    };
    for client in clients {
        match (&servers, address, lower.as_deref()) {
            (Some(servers), ..) => {
                let reached = servers.iter().filter(|server| can_meet(client, **server));
                pairs.extend(reached.map(|server| Pair { client, server: *server, service, is_ipv6: false }));
            }
            (None, Some(address), _) => {
                pairs.extend(at_address(roster, client, SocketAddr::new(address, service.1), service.0));
            }
            (None, None, Some(name)) if name.contains('.') && selector.is_none() => {
                pairs.push(Pair {
                    client,
                    server: Party::Outside(None, Some(name)),
                    service,
                    is_ipv6: false,
                });
            }
            _ => return Err(unknown(name.unwrap_or(to))),
        }
    }
    let check = roster.judge(pairs);
    if check.ends.is_empty() {
        let error = ApiError::new(
            ErrorCode::Invalid,
            format!("{from} and {to} have no network in common, or neither is a container"),
        );
        return Err(error.hint("`overlayctl endpoint ls` lists the containers and their networks"));
    }
    Ok(check)
}

/// An endpoint has only the addresses of its own network before it.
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
    let is_meant = |it: &ResolvedEndpoint<'_>| {
        it.endpoint.names().map(|name| name.as_str()).chain(it.endpoint.dns_names()).any(|name| name == word)
            || it.endpoint.addresses().any(|own| Some(own) == address)
            || roster.identity(*it).through(it.endpoint, roster.intent).matches(&selector) == Some(true)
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
        found.retain(|it| {
            seen.insert(
                roster.identity(*it).through(it.endpoint, roster.intent).without_own_names(&BTreeSet::new()),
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
