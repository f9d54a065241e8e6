//! Egress IPs: floating addresses as the source of what containers send to the outside.

use std::num::NonZeroU32;

use overlay_api::model::{Egress, Endpoint, FloatingAddress, IDENTITY_LABEL};
use siphasher::sip::SipHasher13;

use crate::cluster::intent::Intent;
use crate::cluster::model::Traffic;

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

    /// The egress IP by which a container with these endpoints must leave. While Docker has not told its
    /// labels, that is one which does not exist.
    pub fn of_container(endpoints: &[&Endpoint], intent: &Intent) -> Option<Self> {
        let is_unknown = |it: &&Endpoint| it.is_joined_by_docker() && !it.labels.contains_key(IDENTITY_LABEL);
        match wanted_egress_ip(endpoints, intent) {
            Some(egress) => {
                Some(intent.egress_address(&egress).map_or_else(|_| Self::named(&egress.0), Self::of))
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

/// The floating address for a container with these endpoints. Its service's choice comes before its own.
pub fn wanted_egress_ip(endpoints: &[&Endpoint], intent: &Intent) -> Option<Egress> {
    let of_service = |endpoint: &&Endpoint| {
        let member = endpoint.service.as_ref().map(|it| &it.service);
        intent
            .service_named(member.or(endpoint.declaration().map(|it| &it.service))?)?
            .options
            .egress
            .0
            .clone()
    };
    endpoints.iter().find_map(of_service).or_else(|| endpoints.iter().find_map(|it| Traffic(it).egress()))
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
        let plain = second.endpoint;
        let with = |key: &str, value: &str| Endpoint {
            labels: [(key.into(), value.into())].into(),
            ..plain.clone()
        };
        let egress_ip = |endpoint: &Endpoint, world: &World| {
            EgressIpId::of_container(&[&first.endpoint, endpoint], &world.intent)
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
