//! Egress IPs: floating addresses as the source of what containers send to the outside.

use std::num::NonZeroU32;

use overlay_api::model::{Attachment, Endpoint, EndpointId, FloatingAddress, IDENTITY_LABEL};
use siphasher::sip::SipHasher13;

use crate::cluster::intent::Intent;
use crate::cluster::typed::{Egress, TrafficOptions, TypedEndpoint, TypedMap};

/// The number by which the data path knows an egress IP. It is a hash of the name, so a container has it before the address exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EgressIpId(pub NonZeroU32);

impl EgressIpId {
    /// The prefix of the MAC addresses by which the data path names egress IPs.
    pub const MAC_PREFIX: [u8; 2] = [0x02, 0x6e];

    /// The egress IP of a floating address.
    pub fn of(address: &FloatingAddress) -> Self {
        Self::named(address.name.as_str())
    }

    /// The egress IP by which a container with these endpoints among the `attachments` must leave. While Docker has not told its
    /// labels, that is one which does not exist.
    pub fn of_container(
        endpoints: &[&Endpoint],
        attachments: &TypedMap<EndpointId, Attachment>,
        intent: &Intent,
    ) -> Option<Self> {
        let is_unknown = |it: &&Endpoint| it.is_joined_by_docker() && !it.labels.contains_key(IDENTITY_LABEL);
        match wanted_egress_ip(endpoints, attachments, intent) {
            Some(egress) => {
                Some(intent.egress_address(egress).map_or_else(|_| Self::named(&egress.reference), Self::of))
            }
            None => {
                (!intent.floating.is_empty() && endpoints.iter().any(is_unknown)).then(|| Self::named(""))
            }
        }
    }

    fn named(name: &str) -> Self {
        Self(NonZeroU32::new(SipHasher13::new().hash(name.as_bytes()) as u32).unwrap_or(NonZeroU32::MIN))
    }
}

/// The floating address for a container with these endpoints among the `attachments`. Its service's choice comes before its own.
pub fn wanted_egress_ip<'a>(
    endpoints: &[&Endpoint],
    attachments: &'a TypedMap<EndpointId, Attachment>,
    intent: &'a Intent,
) -> Option<&'a Egress> {
    let own = || endpoints.iter().find_map(|endpoint| chosen(&attachments.typed(endpoint.id).traffic));
    egress_ip_of_services(endpoints, intent).or_else(own)
}

/// The egress IP that a container on any node wants, according to the labels that its node announces.
pub fn announced_egress_ip(endpoints: &[&Endpoint], intent: &Intent) -> Option<Egress> {
    let own = || endpoints.iter().find_map(|it| chosen(&TypedEndpoint::of(&it.labels).traffic).cloned());
    egress_ip_of_services(endpoints, intent).cloned().or_else(own)
}

fn egress_ip_of_services<'a>(endpoints: &[&Endpoint], intent: &'a Intent) -> Option<&'a Egress> {
    let mut services = endpoints.iter().filter_map(|endpoint| {
        let member = endpoint.service.as_ref().map(|it| &it.service);
        intent.service_named(member.or(endpoint.declaration().map(|it| &it.service))?)
    });
    services.find_map(|service| chosen(&intent.services.typed(service.id).traffic))
}

fn chosen(traffic: &TrafficOptions) -> Option<&Egress> {
    traffic.egress.as_ref().filter(|egress| !egress.is_off)
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{Announcement, CONNECTION_LABEL, EGRESS_LABEL, Name};

    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn a_container_whose_egress_ip_is_missing_or_unknown_has_one_that_leads_nowhere() {
        let mut world = World::new();
        let first = attachment(1, &world.network("mynet"), [10, 1, 0, 1]);
        let second = attachment(2, &world.network("mynet"), [10, 1, 0, 2]);
        let plain = second.endpoint.clone();
        let with = |key: &str, value: &str| Endpoint {
            labels: [(key.into(), value.into())].into(),
            ..plain.clone()
        };
        let egress_ip = |endpoint: &Endpoint, world: &World| {
            let both = [first.clone(), Attachment { endpoint: endpoint.clone(), ..second.clone() }];
            let attachments = TypedMap::from_iter(both.map(|it| (it.endpoint.id, it)));
            EgressIpId::of_container(&[&first.endpoint, endpoint], &attachments, &world.intent)
        };
        let front = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 50].into()], Announcement::Arp);
        assert_eq!(egress_ip(&with(CONNECTION_LABEL, "1"), &world), None);
        assert_eq!(egress_ip(&with(EGRESS_LABEL, "front"), &world), Some(EgressIpId::of(&front)));

        world.intent.floating.insert(front.name.clone(), front.clone());
        assert_eq!(egress_ip(&plain, &world), None);
        assert_eq!(egress_ip(&with(EGRESS_LABEL, "None"), &world), None);
        assert_eq!(egress_ip(&with(EGRESS_LABEL, " 192.0.2.50"), &world), Some(EgressIpId::of(&front)));
        for endpoint in [with(EGRESS_LABEL, "fornt"), with(CONNECTION_LABEL, "1")] {
            assert!(
                egress_ip(&endpoint, &world).is_some_and(|egress_ip| egress_ip != EgressIpId::of(&front))
            );
        }
    }
}
