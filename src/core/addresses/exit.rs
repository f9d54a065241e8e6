//! Exits: floating addresses as the source of what containers send to the outside.

use std::num::NonZeroU32;

use overlay_api::model::{EGRESS_LABEL, Endpoint, FloatingAddress, IDENTITY_LABEL};
use siphasher::sip::SipHasher13;

use crate::cluster::intent::Intent;

/// The number by which the data path knows an exit. It is a hash of the name, so a container has it before the address exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ExitId(pub NonZeroU32);

impl ExitId {
    /// The exit of a floating address.
    pub fn of(address: &FloatingAddress) -> Self {
        Self::named(address.name.as_str())
    }

    /// The exit by which a container with these endpoints must leave. While Docker has not told its labels, that is one which does not
    /// exist.
    pub fn of_container(endpoints: &[&Endpoint], intent: &Intent) -> Option<Self> {
        let is_unknown = |it: &&Endpoint| it.is_joined_by_docker() && !it.labels.contains_key(IDENTITY_LABEL);
        match wanted_exit(endpoints, intent) {
            Some(text) => Some(intent.floating_address(text).map_or_else(|_| Self::named(text), Self::of)),
            None => {
                (!intent.floating.is_empty() && endpoints.iter().any(is_unknown)).then(|| Self::named(""))
            }
        }
    }

    fn named(name: &str) -> Self {
        Self(NonZeroU32::new(SipHasher13::new().hash(name.as_bytes()) as u32).unwrap_or(NonZeroU32::MIN))
    }
}

/// The floating address that the labels name for a container with these endpoints. Its service's label comes before its own.
pub fn wanted_exit<'a>(endpoints: &[&'a Endpoint], intent: &'a Intent) -> Option<&'a str> {
    let services = endpoints.iter().filter_map(|endpoint| {
        let member = endpoint.service.as_ref().map(|it| &it.service);
        intent.service_named(member.or(endpoint.declaration().map(|it| &it.service))?)
    });
    let mut labels = services.map(|it| &it.labels).chain(endpoints.iter().map(|it| &it.labels));
    labels.find_map(|labels| {
        Some(labels.get(EGRESS_LABEL)?.trim()).filter(|text| !text.eq_ignore_ascii_case("none"))
    })
}

#[cfg(test)]
mod tests {
    use overlay_api::model::{Announcement, CONNECTION_LABEL, Name};

    use super::*;
    use crate::fixtures::{World, attachment};

    #[test]
    fn a_container_whose_exit_is_missing_or_unknown_has_one_that_leads_nowhere() {
        let mut world = World::new();
        let plain = attachment(1, &world.network("mynet"), [10, 1, 0, 1]).endpoint;
        let with = |key: &str, value: &str| Endpoint {
            labels: [(key.into(), value.into())].into(),
            ..plain.clone()
        };
        let exit =
            |endpoint: &Endpoint, world: &World| ExitId::of_container(&[&plain, endpoint], &world.intent);
        let front = FloatingAddress::new(Name::fit("front"), [[192, 0, 2, 50].into()], Announcement::Arp);
        assert_eq!(exit(&with(CONNECTION_LABEL, "1"), &world), None);
        assert_eq!(exit(&with(EGRESS_LABEL, "front"), &world), Some(ExitId::of(&front)));

        world.intent.floating.insert(front.name.clone(), front.clone());
        assert_eq!(exit(&plain, &world), None);
        assert_eq!(exit(&with(EGRESS_LABEL, " 192.0.2.50"), &world), Some(ExitId::of(&front)));
        for endpoint in [with(EGRESS_LABEL, "fornt"), with(CONNECTION_LABEL, "1")] {
            assert!(exit(&endpoint, &world).is_some_and(|exit| exit != ExitId::of(&front)));
        }
    }
}
