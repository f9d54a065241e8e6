//! Finds the policies that split VRRP. A router that gets no advertisements becomes the master, so several containers then have one
//! shared address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use overlay_api::model::{Direction, Endpoint, Name};
use overlay_api::text::list;
use overlay_api::{EndVerdict, Verdict};

use super::denial::{Pair, Party};
use super::doctor::FindingKind;
use super::roster::Roster;
use crate::cluster::facts::Symptom;
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;
use crate::containers::attach::ResolvedEndpoint;

/// The number of VRRP in IP (RFC 9568, section 5.1).
pub const PROTOCOL: u8 = 112;
const GROUP4: IpAddr = IpAddr::V4(Ipv4Addr::new(224, 0, 0, 18));
const GROUP6: IpAddr = IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x12));

/// How many policies a symptom names.
const MAX_NAMED: usize = 3;

/// What a container's kernel shows of VRRP.
#[derive(Debug, Clone, Default)]
pub struct Router {
    /// Whether it has a socket for VRRP over IPv4.
    pub has_ipv4: bool,
    /// Whether it has a socket for VRRP over IPv6.
    pub has_ipv6: bool,
    /// The multicast groups of its interface. A router that has not joined the group of VRRP uses unicast.
    pub groups: BTreeSet<IpAddr>,
}

/// The service of an endpoint, if its backends share an address in the endpoint's network.
pub fn sharing_service<'a>(endpoint: &Endpoint, intent: &'a Intent) -> Option<&'a Service> {
    let name = &endpoint.service.as_ref()?.service;
    let multicast = intent.networks.get(&endpoint.network)?.multicast.as_ref()?;
    multicast.shared.values().find(|service| *service == name).and_then(|name| intent.service_named(name))
}

/// The symptom of a local endpoint whose advertisements do not reach the other backends of its service.
pub fn symptom(roster: &Roster<'_>, endpoint: &Endpoint, router: &Router) -> Option<Symptom> {
    let service = sharing_service(endpoint, roster.intent)?;
    let denials = denials(roster, service, endpoint, router);
    let mut flags = BTreeMap::<&Name, BTreeSet<String>>::new();
    for end in &denials {
        if let Some((policy, rule)) = end.policies.first().zip(end.rule.as_ref()) {
            flags.entry(policy).or_default().insert(format!(" --{}-add '{rule}'", end.direction));
        }
    }
    if flags.is_empty() {
        return None;
    }
    let policies = list(&Vec::from_iter(flags.keys()), MAX_NAMED);
    let commands = Vec::from_iter(flags.iter().map(|(policy, flags)| {
        format!("overlayctl policy update {policy}{}", String::from_iter(flags.iter().cloned()))
    }));
    let kind = FindingKind::VrrpDenied;
    Some(Symptom {
        kind: kind.code().to_owned(),
        severity: kind.severity(),
        network: Some(roster.intent.networks.get(&endpoint.network)?.name.to_string()),
        service: Some(service.name.to_string()),
        endpoints: vec![endpoint.name.to_string()],
        text: format!("the policy {policies} denies the VRRP advertisements of a container"),
        evidence: denials.iter().map(|end| format!("{}: {}", endpoint.name, end.message)).collect(),
        affected: format!(
            "several backends of {} become master, and take the shared address at once",
            service.name
        ),
        hint: format!("on a manager, run `{}`", commands.join(" && ")),
        ..Symptom::default()
    })
}

/// The ends that deny an advertisement on its way from `endpoint` to another backend.
fn denials(
    roster: &Roster<'_>,
    service: &Service,
    endpoint: &Endpoint,
    router: &Router,
) -> BTreeSet<EndVerdict> {
    let client = Party::Endpoint(ResolvedEndpoint { owner: roster.me, endpoint });
    let is_sibling =
        |it: &ResolvedEndpoint<'_>| it.endpoint.network == endpoint.network && it.endpoint.id != endpoint.id;
    let families = [(router.has_ipv4, GROUP4), (router.has_ipv6, GROUP6)];
    let mut ends = BTreeSet::new();
    for (_, group) in families.into_iter().filter(|(is_used, _)| *is_used) {
        let judge = |server, direction: Direction| {
            let pair = Pair { client, server, service: (PROTOCOL, 0), is_ipv6: group.is_ipv6() };
            let ends = roster.judge([pair]).ends.into_iter();
            ends.filter(move |end| end.direction == direction && end.verdict == Verdict::Denied)
        };
        for sibling in roster.backends(service).filter(is_sibling).map(Party::Endpoint) {
            let destination =
                if router.groups.contains(&group) { Party::Outside(Some(group), None) } else { sibling };
            ends.extend(judge(destination, Direction::Out).chain(judge(sibling, Direction::In)));
        }
    }
    ends
}
