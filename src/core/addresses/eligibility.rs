//! Whether this node may hold a floating IP at all.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::Announcement;

use crate::cluster::facts::Ineligibility;

/// The state of this node, as far as it can rule out a floating IP.
#[derive(Debug, Clone)]
pub struct Eligibility<'a> {
    /// Whether the node meets the constraints of the floating IP.
    pub is_candidate: bool,
    /// Whether it holds the floating IP now.
    pub is_holder: bool,
    /// The addresses of the host's devices.
    pub host_addresses: &'a BTreeSet<IpAddr>,
    /// For each floating IP address that is on a LAN of the host, whether the NIC there has a link.
    pub has_link: BTreeMap<IpAddr, bool>,
    /// Whether `address_hook` is set.
    pub has_hook: bool,
    /// Whether the data path has all that it needs.
    pub is_serving: bool,
    /// Whether the host shuts down.
    pub shuts_down: bool,
    /// Whether the node is drained.
    pub is_drained: bool,
    /// Whether a published port has a backend, or containers leave from the floating IP.
    pub is_needed: bool,
    /// The result of [`super::LanTest`].
    pub lan_test: Option<Ineligibility>,
    /// Whether the tests of the host's routes have a result.
    pub are_routes_tested: bool,
}

impl Eligibility<'_> {
    /// The first reason why the node must not hold `ips`, if there is one.
    pub fn ineligibility(&self, ips: &BTreeSet<IpAddr>, announce: Announcement) -> Option<Ineligibility> {
        let is_arp = announce == Announcement::Arp;
        let any_link = |link: Option<bool>| ips.iter().any(|ip| self.has_link.get(ip).copied() == link);
        let of_host = [
            (Ineligibility::Unmet, !self.is_candidate),
            (Ineligibility::HostHasIt, is_arp && !ips.is_disjoint(self.host_addresses)),
            (Ineligibility::NoLan, is_arp && any_link(None)),
            (Ineligibility::NoLink, is_arp && any_link(Some(false))),
            (Ineligibility::NoHook, announce == Announcement::Hook && !self.has_hook),
            (Ineligibility::NotReady, !self.is_serving),
            (Ineligibility::ShuttingDown, self.shuts_down),
            (Ineligibility::Drained, self.is_drained),
            (Ineligibility::NoBackend, announce == Announcement::Bgp && !self.is_needed),
        ];
        let of_routes = (!self.are_routes_tested).then_some(Ineligibility::NotReady);
        let of_tests = of_self_test(self.lan_test.filter(|_| is_arp).or(of_routes), self.is_holder);
        of_host.into_iter().find_map(|(reason, holds)| holds.then_some(reason)).or(of_tests)
    }
}

/// What the `result` of a self-test rules out. A holder does not give the address up because its test has no result yet.
pub(super) fn of_self_test(result: Option<Ineligibility>, is_holder: bool) -> Option<Ineligibility> {
    result.filter(|it| *it != Ineligibility::NotReady || !is_holder)
}

#[cfg(test)]
mod tests {
    use super::Ineligibility::{Drained, HostHasIt, NoBackend, NoHook, NoLan, NoLink, NotReady};
    use super::*;

    #[test]
    fn each_way_of_announcing_has_its_own_needs() {
        let ip = IpAddr::from([192, 0, 2, 100]);
        let (ips, none) = (BTreeSet::from([ip]), BTreeSet::new());
        let fit = || Eligibility {
            is_candidate: true,
            is_holder: false,
            host_addresses: &none,
            has_link: [(ip, true)].into(),
            has_hook: true,
            is_serving: true,
            shuts_down: false,
            is_drained: false,
            is_needed: true,
            lan_test: None,
            are_routes_tested: true,
        };
        for (node, expected) in [
            (fit(), [None; 3]),
            (Eligibility { host_addresses: &ips, ..fit() }, [Some(HostHasIt), None, None]),
            (Eligibility { has_link: [].into(), ..fit() }, [Some(NoLan), None, None]),
            (Eligibility { has_link: [(ip, false)].into(), ..fit() }, [Some(NoLink), None, None]),
            (Eligibility { lan_test: Some(NotReady), ..fit() }, [Some(NotReady), None, None]),
            (Eligibility { has_hook: false, ..fit() }, [None, Some(NoHook), None]),
            (Eligibility { is_needed: false, ..fit() }, [None, None, Some(NoBackend)]),
            (Eligibility { is_drained: true, is_holder: true, ..fit() }, [Some(Drained); 3]),
            (Eligibility { are_routes_tested: false, ..fit() }, [Some(NotReady); 3]),
            (Eligibility { are_routes_tested: false, is_holder: true, ..fit() }, [None; 3]),
        ] {
            let ways = [Announcement::Arp, Announcement::Hook, Announcement::Bgp];
            assert_eq!(ways.map(|way| node.ineligibility(&ips, way)), expected, "{node:?}");
        }
    }
}
