//! Judges all addresses of a prefix, of which rules may allow only a part.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use overlay_api::model::{Peer, Policy};
use overlay_api::text::list;
use overlay_api::{ApiError, EndVerdict, ErrorCode, PolicyCheck, Verdict};

use crate::diagnosis::denial::{Pair, Party};
use crate::diagnosis::roster::Roster;
use crate::policies::GROUPS;

/// The maximum number of parts of a prefix. Each is checked against all rules.
const MAX_PARTS: usize = 2000;
/// How many parts a message names.
const MAX_NAMED: usize = 4;

/// Consecutive addresses, as numbers.
#[derive(Debug, Clone, Copy)]
struct Part {
    first: u128,
    last: u128,
    is_ipv6: bool,
}

/// Judges the connections that `pairs` gives for an address, once for each part of the prefix. The verdict is the worst one.
pub(super) fn judge<'a>(
    roster: &Roster<'a>,
    prefix: IpNet,
    pairs: impl Fn(IpAddr) -> Vec<Pair<'a>>,
) -> Result<PolicyCheck, ApiError> {
    let mut check = PolicyCheck::default();
    let mut ends: BTreeMap<EndVerdict, Vec<Part>> = BTreeMap::new();
    let mut judged = 0;
    for part in parts(roster, prefix)? {
        let address = part.address(part.first);
        let of_part = roster.judge(pairs(address).into_iter().filter(|pair| !stays_inside(pair, address)));
        judged += usize::from(!of_part.ends.is_empty());
        check.verdict = check.verdict.max(of_part.verdict);
        check.nodes.extend(of_part.nodes);
        for end in of_part.ends {
            let is_by_address = !is_in_cluster(roster, address) && fixes_by_address(&end);
            ends.entry(if is_by_address { with_fix(end, prefix) } else { end }).or_default().push(part);
        }
    }
    let named = |(end, parts): (EndVerdict, Vec<Part>)| {
        if parts.len() < judged { for_parts(end, prefix, &joined(parts)) } else { end }
    };
    check.ends = ends.into_iter().map(named).collect();
    Ok(check)
}

/// Whether a container sends to its own address, so that the packet does not leave it.
fn stays_inside(pair: &Pair<'_>, address: IpAddr) -> bool {
    let Party::Endpoint(client) = pair.client else { return false };
    let Party::Endpoint(server) = pair.server else { return false };
    client == server && client.endpoint.addresses().any(|own| own == address)
}

pub(super) fn is_in_cluster(roster: &Roster<'_>, address: IpAddr) -> bool {
    roster.intent.networks.values().any(|network| network.subnet_of(address).is_some())
}

/// Cuts a prefix wherever a rule begins or ends, or an address has another owner.
fn parts(roster: &Roster<'_>, prefix: IpNet) -> Result<Vec<Part>, ApiError> {
    let whole = Part::of(prefix);
    let inner = landmarks(roster).into_iter().filter(|net| prefix.contains(net)).map(Part::of);
    let cuts = inner.flat_map(|part| [Some(part.first), part.last.checked_add(1)]).flatten();
    let starts: BTreeSet<u128> = cuts.filter(|start| *start <= whole.last).chain([whole.first]).collect();
    if starts.len() > MAX_PARTS {
        let cause = format!("rules and containers cut {prefix} into more than {MAX_PARTS} parts");
        return Err(ApiError::new(ErrorCode::Invalid, cause).hint("ask about a smaller prefix"));
    }
    let lasts = starts.iter().skip(1).map(|next| next - 1).chain([whole.last]);
    Ok(starts.iter().zip(lasts).map(|(first, last)| Part { first: *first, last, ..whole }).collect())
}

/// The prefixes whose addresses may be judged otherwise than their neighbours.
fn landmarks(roster: &Roster<'_>) -> Vec<IpNet> {
    let intent = roster.intent;
    let mut all = Vec::from(GROUPS);
    for (_, rule) in intent.policies.values().flat_map(Policy::all_rules) {
        if let Peer::Subnet(net, except) = &rule.peer {
            all.push(*net);
            all.extend(except);
        }
    }
    all.extend(intent.networks.values().flat_map(|network| &network.subnets).map(|subnet| subnet.net));
    all.extend(intent.nodes.values().map(|node| IpNet::from(node.addr)));
    all.extend(
        intent.services.values().flat_map(|service| &service.vips).map(|vip| IpNet::from(vip.address)),
    );
    all.extend(roster.endpoints().flat_map(|it| it.endpoint.addresses()).map(IpNet::from));
    all
}

fn fixes_by_address(end: &EndVerdict) -> bool {
    let is_address = |peer: &Peer| matches!(peer, Peer::Subnet(..) | Peer::Outside);
    end.verdict != Verdict::Allowed && end.rule.as_ref().is_some_and(|rule| is_address(&rule.peer))
}

/// Makes the rule that would allow a connection one for this prefix.
fn with_fix(mut end: EndVerdict, prefix: IpNet) -> EndVerdict {
    if let Some(rule) = &mut end.rule {
        let former = rule.in_manifest(end.direction);
        rule.peer = Peer::Subnet(prefix, BTreeSet::new());
        end.message = end.message.replace(&former, &rule.in_manifest(end.direction));
    }
    end
}

/// Says that a verdict holds only for these parts of a prefix.
fn for_parts(mut end: EndVerdict, prefix: IpNet, parts: &[Part]) -> EndVerdict {
    let fixes_all = end.rule.as_ref().is_some_and(|rule| rule.peer == Peer::Subnet(prefix, BTreeSet::new()));
    if let [only] = parts
        && let Some(net) = only.as_prefix()
        && fixes_all
        && end.verdict != Verdict::Allowed
    {
        end = with_fix(end, net);
    }
    let names = Vec::from_iter(parts.iter().copied().map(Part::text));
    end.message = format!("for {}, {}", list(&names, MAX_NAMED), end.message);
    end
}

/// Joins the parts that follow each other.
fn joined(mut parts: Vec<Part>) -> Vec<Part> {
    parts.dedup_by(|next, former| {
        let follows = next.first - 1 == former.last;
        if follows {
            former.last = next.last;
        }
        follows
    });
    parts
}

impl Part {
    fn of(prefix: IpNet) -> Self {
        let number = |address| match address {
            IpAddr::V4(address) => u128::from(address.to_bits()),
            IpAddr::V6(address) => address.to_bits(),
        };
        Self {
            first: number(prefix.network()),
            last: number(prefix.broadcast()),
            is_ipv6: prefix.addr().is_ipv6(),
        }
    }

    fn address(self, number: u128) -> IpAddr {
        if self.is_ipv6 {
            Ipv6Addr::from_bits(number).into()
        } else {
            Ipv4Addr::from_bits(number as u32).into()
        }
    }

    fn as_prefix(self) -> Option<IpNet> {
        let bits = if self.is_ipv6 { 128 } else { 32 };
        let length = bits - (self.first ^ self.last).count_ones();
        let prefix = IpNet::new(self.address(self.first), length as u8).ok()?;
        let exact = Self::of(prefix);
        (exact.first == self.first && exact.last == self.last).then_some(prefix)
    }

    fn text(self) -> String {
        match self.as_prefix() {
            Some(prefix) => Peer::Subnet(prefix, BTreeSet::new()).to_string(),
            None => format!("{}-{}", self.address(self.first), self.address(self.last)),
        }
    }
}
