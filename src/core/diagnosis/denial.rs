//! Explains what policies do with a connection: which one decides, and the rule that would allow it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use overlay_api::model::{Direction, Endpoint, NodeId, Peer, Ports, Protocol, Rule, SourceIp};
use overlay_api::text::list;
use overlay_api::{EndVerdict, Event, EventKind, PolicyCheck, Verdict};

use super::roster::Roster;
use crate::cluster::intent::Intent;
use crate::cluster::model::{Network, Service};
use crate::containers::attach::ResolvedEndpoint;
use crate::datapath::attempts::{Attempt, AttemptLocation, AttemptOutcome, Way};
use crate::policies::{ConnectionRecord, Identity, Judgement, OtherEnd, Selection, exact_name};

/// The name of the drop reason.
pub const DENIED: &str = "policy";
/// The reason in the events of what was not dropped.
const AUDITED: &str = "would-deny";
/// How many policies a message names.
const MAX_NAMED: usize = 3;

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub enum Party<'a> {
    /// An endpoint.
    Endpoint(ResolvedEndpoint<'a>),
    /// The host of the other end.
    Host,
    /// Anything else, with its address and its DNS name as far as these are known.
    Outside(Option<IpAddr>, Option<&'a str>),
}

/// A connection as both of its ends see it.
#[derive(Debug, Clone, Copy)]
pub struct Pair<'a> {
    /// Who opens it.
    pub client: Party<'a>,
    /// Who accepts it.
    pub server: Party<'a>,
    /// The IP protocol, and the server's port.
    pub service: (u8, u16),
    /// Whether it uses IPv6.
    pub is_ipv6: bool,
}

impl<'a> Roster<'a> {
    /// Returns the policies' verdict on these connections.
    pub fn judge(&self, pairs: impl IntoIterator<Item = Pair<'a>>) -> PolicyCheck {
        let mut ends = BTreeSet::new();
        let mut check = PolicyCheck::default();
        for pair in pairs {
            check.nodes.extend([pair.client, pair.server].into_iter().filter_map(Party::node));
            ends.extend(
                [Direction::Out, Direction::In]
                    .into_iter()
                    .filter_map(|direction| self.judge_end(&pair, direction)),
            );
        }
        check.verdict = ends.iter().map(|end| end.verdict).max().unwrap_or_default();
        check.ends = ends.into_iter().collect();
        check
    }

    /// The connections that may come of a packet from `client` to an address in one of these networks, or outside of them.
    pub fn pairs(
        &self,
        client: Party<'a>,
        network: Option<&Network>,
        to: SocketAddr,
        protocol: u8,
    ) -> Vec<Pair<'a>> {
        let pair =
            |client, server, port| Pair { client, server, service: (protocol, port), is_ipv6: to.is_ipv6() };
        if let Some(network) = network.filter(|network| network.subnet_of(to.ip()).is_some()) {
            if network.is_broadcast(to.ip()) {
                return vec![pair(client, Party::Outside(Some(Ipv4Addr::BROADCAST.into()), None), to.port())];
            }
            let service = self.service_at(network.id, to.ip()).or_else(|| self.sharing(network, to.ip()));
            let backends = service.into_iter().flat_map(|service| self.backends(service));
            let servers = backends
                .filter(|it| it.endpoint.network == network.id)
                .chain(self.endpoint_at(network.id, to.ip()));
            return servers.map(|server| pair(client, Party::Endpoint(server), to.port())).collect();
        }
        let node = self.node_at(to.ip());
        let own = client.node();
        let server =
            if node.is_some() && node == own { Party::Host } else { Party::Outside(Some(to.ip()), None) };
        let transport = [Protocol::Tcp, Protocol::Udp].into_iter().find(|it| it.number() == protocol);
        let published =
            transport.filter(|_| node.is_some() || own.is_none()).and_then(|it| self.publisher(it, to));
        let seen_as = |service: &Service, backend: ResolvedEndpoint<'_>| match client {
            Party::Host if node == Some(backend.owner) => client,
            Party::Outside(..) if service.options.source_ip != SourceIp::Snat => client,
            // An endpoint asks another node from the address of its own.
            Party::Endpoint(it) if service.options.source_ip != SourceIp::Snat && node != own => {
                Party::Outside(self.intent.nodes.get(&it.owner).map(|node| node.addr), None)
            }
            _ => Party::Outside(Some(to.ip()), None),
        };
        let backends = published.into_iter().flat_map(|(service, publish)| {
            self.backends(service).filter_map(move |it| {
                Some(pair(seen_as(service, it), Party::Endpoint(it), publish.target_of(to.port())?))
            })
        });
        backends.chain([pair(client, server, to.port())]).collect()
    }

    /// The backends of a service, with an endpoint in each network.
    pub fn backends(&self, service: &'a Service) -> impl Iterator<Item = ResolvedEndpoint<'a>> + use<'a> {
        let all = self
            .view
            .backends_with(self.me, self.attachments)
            .filter(|(_, endpoint)| service.is_backend(endpoint));
        all.map(|(owner, endpoint)| ResolvedEndpoint { owner, endpoint })
    }

    /// The first end that denies one of these connections.
    pub fn denial(&self, pairs: Vec<Pair<'a>>) -> Option<EndVerdict> {
        self.judge(pairs).ends.into_iter().find(|end| end.verdict == Verdict::Denied)
    }

    /// Whether a policy is why an attempt has got no answer. That is no harm.
    pub fn is_denied(&self, attempt: &Attempt) -> bool {
        let (client, network) = match attempt.location {
            _ if attempt.outcome != AttemptOutcome::Unanswered || attempt.way.is_served() => return false,
            AttemptLocation::Endpoint(vni, mac) => {
                (self.endpoint_with(Some(vni), mac).map(Party::Endpoint), self.network(Some(vni)))
            }
            AttemptLocation::Port(_) => (Some(Party::Outside(Some(attempt.client), None)), None),
        };
        let mut pairs =
            client.map(|client| self.pairs(client, network, attempt.server, Ports::TCP)).unwrap_or_default();
        // What leaves for the outside was allowed, perhaps by a name.
        pairs.retain(|pair| attempt.way == Way::Inside || matches!(pair.server, Party::Endpoint(_)));
        self.denial(pairs).is_some()
    }

    /// The container of an endpoint.
    pub fn identity(&self, ResolvedEndpoint { owner, endpoint }: ResolvedEndpoint<'_>) -> Identity {
        Identity::of_container((owner, endpoint), (self.me, self.attachments), self.intent, self.view)
    }

    fn judge_end(&self, pair: &Pair<'a>, direction: Direction) -> Option<EndVerdict> {
        let (own, other) =
            if direction == Direction::Out { (pair.client, pair.server) } else { (pair.server, pair.client) };
        let Party::Endpoint(own) = own else { return None };
        if own.endpoint.is_of_host() {
            return None;
        }
        let (identity, of_other);
        let other = match other {
            // It has asked its own service.
            Party::Endpoint(other) if direction == Direction::In && other == own => return None,
            Party::Endpoint(other) if other.endpoint.is_of_host() => {
                OtherEnd::Host(address(other.endpoint, pair.is_ipv6))
            }
            Party::Endpoint(other) => {
                of_other = self.identity(other).through(other.endpoint, self.intent);
                OtherEnd::Endpoint(&of_other, address(other.endpoint, pair.is_ipv6)?)
            }
            Party::Host => OtherEnd::Host(self.intent.nodes.get(&own.owner).map(|node| node.addr)),
            Party::Outside(address, name) => OtherEnd::Outside(address, name),
        };
        identity = self.identity(own);
        let judgement = Selection::of(&identity, self.intent).judge(direction, other, pair.service);
        let fix = Rule::new(other.as_peer(), Some([Ports::one(pair.service.0, pair.service.1)].into()));
        Some(explain(&identity, direction, &judgement, fix))
    }
}

impl Party<'_> {
    const fn node(self) -> Option<NodeId> {
        match self {
            Self::Endpoint(found) => Some(found.owner),
            Self::Host | Self::Outside(..) => None,
        }
    }
}

fn address(endpoint: &Endpoint, is_ipv6: bool) -> Option<IpAddr> {
    endpoint.addresses().min_by_key(|address| address.is_ipv6() != is_ipv6)
}

/// Puts what a container's policies say into words. `fix` is the rule that would allow the connection.
pub fn explain(
    container: &Identity,
    direction: Direction,
    judgement: &Judgement<'_>,
    fix: Rule,
) -> EndVerdict {
    let mut end = EndVerdict::default();
    end.direction = direction;
    end.verdict = judgement.verdict;
    end.policies = judgement.policies.iter().map(|policy| policy.name.clone()).collect();
    let who = container.workload();
    let names = list(&end.policies, MAX_NAMED);
    let way = if direction == Direction::Out { "out of" } else { "into" };
    end.message = match (judgement.rule, end.policies.as_slice()) {
        (Some(rule), _) => {
            format!("the policy {names} lets it {way} {who}, by {}", rule.in_manifest(direction))
        }
        (None, []) => format!("no policy restricts what goes {way} {who}"),
        (None, [first, rest @ ..]) => {
            let (subject, verb) = if rest.is_empty() { ("policy", "does") } else { ("policies", "do") };
            let verb = if judgement.verdict == Verdict::Audited { "would" } else { verb };
            let line = fix.in_manifest(direction);
            format!(
                "the {subject} {names} {verb} not let it {way} {who}; to allow it, add {line} to `{direction}` of {first}"
            )
        }
    };
    end.rule = judgement.rule.cloned().or((judgement.verdict != Verdict::Allowed).then_some(fix));
    end
}

/// Why a container's policies deny it a name outside, if they do. The name is in lower case. `ports` are those that it wants to
/// connect to, if that is known.
pub fn of_lookup(
    container: &Identity,
    intent: &Intent,
    name: &str,
    ports: Option<Ports>,
) -> Option<EndVerdict> {
    let judgement = Selection::of(container, intent).judge_lookup(name);
    // A rule without a list of ports would open all.
    let fix = Rule::new(Peer::Dns(exact_name(name)?), Some(ports.into_iter().collect()));
    (judgement.verdict == Verdict::Denied && name.contains('.'))
        .then(|| explain(container, Direction::Out, &judgement, fix))
}

/// The event of connections that pass only because their policies audit.
pub fn audit_event(
    time_ms: u64,
    intent: &Intent,
    container: &Identity,
    endpoint: &Endpoint,
    record: &ConnectionRecord,
) -> Event {
    let ConnectionRecord { direction, peer, ports } = record;
    let judgement = Selection::of(container, intent).without_rule(*direction);
    let end = explain(
        container,
        *direction,
        &judgement,
        Rule::new(peer.clone(), Some(ports.iter().copied().collect())),
    );
    let own = &endpoint.name;
    let port = ports.map(|ports| format!(" port {ports}")).unwrap_or_default();
    let ends =
        if *direction == Direction::Out { format!("{own} -> {peer}") } else { format!("{peer} -> {own}") };
    Event {
        reason: Some(AUDITED.to_owned()),
        meaning: Some("A connection has passed that a policy in the mode audit would drop; `overlayctl connections` lists these.".to_owned()),
        networks: Vec::from_iter(intent.networks.get(&endpoint.network).map(|network| network.name.clone())),
        services: Vec::from_iter(endpoint.service.iter().map(|it| it.service.clone())),
        endpoints: vec![own.clone()],
        ..Event::new(time_ms, EventKind::Drop, format!("{ends}{port}: {AUDITED}: {}", end.message))
    }
}

/// The command that adds the rule which an end lacks.
pub fn fix_command(end: &EndVerdict) -> Option<String> {
    let policy = end.policies.first()?;
    let rule = end.rule.as_ref().filter(|_| end.verdict != Verdict::Allowed)?;
    Some(format!("overlayctl policy update {policy} --{}-add '{rule}'", end.direction))
}
