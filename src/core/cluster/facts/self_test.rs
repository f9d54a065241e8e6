//! Record type 8: what a node has found when it tested itself for one floating address. Each is a record of its own, because a
//! failover waits for the node's own record, which should fit into a datagram.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use overlay_api::model::NodeId;
use serde::{Deserialize, Serialize};

use super::RecordKey;
use crate::cluster::witnesses::Witnesses;

pub(super) const KIND: u8 = 8;

/// A longer record is ignored, in bytes.
const MAX_SIZE: usize = 2 << 10;

/// The results of a node's tests for one floating address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SelfTest {
    /// What would work if it had the address.
    pub abilities: BTreeSet<Ability>,
    /// The default routes that it has had since its agent started, and that no longer work.
    pub lost_routes: BTreeSet<Ability>,
    /// Its card in the address's subnet, if that has a link and the address is announced by ARP.
    pub card: Option<Card>,
    /// Whether it has proof that this card is on the address's LAN.
    pub is_sure_of_lan: bool,
    /// Whether it takes its LAN for the address's only because nothing speaks against that.
    pub guesses_lan: bool,
    /// The holder, if this node is on the address's LAN and no longer hears it there.
    pub unheard_holder: Option<NodeId>,
    /// How its hook fares.
    pub hook: HookReport,
    /// The witnesses according to its intent, if it is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub witnesses: Option<Witnesses>,
}

/// Something that works on one node, and may not on another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Ability {
    /// It has a default route for IPv4, whose router answers. Replies and egress need that.
    RouteV4,
    /// It has a default route for IPv6, whose router answers.
    RouteV6,
    /// It has a healthy backend for this port, which is published with `mode=host`.
    HostPort(u16),
}

/// A network card, as others on its LAN can recognize it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    /// The host's address, with the length of the subnet's prefix.
    pub net: IpNet,
    /// The card's MAC address.
    pub mac: [u8; 6],
    /// That of the default router, if one answers on this card.
    pub router: Option<[u8; 6]>,
}

/// How a node's `address_hook` fares.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HookReport {
    /// Whether a `claim` is running.
    pub is_claiming: bool,
    /// How many calls in a row have failed.
    pub failures: u32,
    /// Whether this holder wants other nodes to try their hooks.
    pub needs_help: bool,
}

impl Ability {
    /// The default route in the family of an address.
    pub const fn route_for(ip: IpAddr) -> Self {
        if ip.is_ipv4() { Self::RouteV4 } else { Self::RouteV6 }
    }

    /// Whether it is a default route.
    pub const fn is_route(&self) -> bool {
        !matches!(self, Self::HostPort(_))
    }

    /// Says that a node lacks it. The text follows the node's name.
    pub fn lack(&self) -> String {
        match self {
            Self::RouteV4 => "has no default route for IPv4 whose router answers".to_owned(),
            Self::RouteV6 => "has no default route for IPv6 whose router answers".to_owned(),
            Self::HostPort(port) => format!("has no healthy backend for the port {port} with mode=host"),
        }
    }
}

pub(super) fn encode(ip: IpAddr, test: &SelfTest) -> (RecordKey, Vec<u8>) {
    let id = match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    (RecordKey { kind: KIND, id: id.octets() }, super::encode(test))
}

/// Returns the first IP address of the floating address, and the test.
pub(super) fn decode(key: &RecordKey, body: &[u8]) -> Option<(IpAddr, SelfTest)> {
    let body = Some(body).filter(|body| body.len() <= MAX_SIZE)?;
    Some((IpAddr::from(key.id).to_canonical(), super::decode(body)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::facts::{Advertisement, FactStore, NodeFact};
    use crate::fixtures::{fact, node_id};

    #[test]
    fn a_test_travels_with_its_advertisement_and_is_withdrawn() {
        let card = Card { net: "192.0.2.7/24".parse().unwrap(), mac: [2; 6], router: Some([4; 6]) };
        let abilities = [Ability::RouteV6, Ability::HostPort(443)].into();
        let test = SelfTest { abilities, card: Some(card), ..SelfTest::default() };
        let mut owner = FactStore::new(node_id(1), 1);
        let mut other = FactStore::new(node_id(2), 1);
        for self_test in [Some(test), None] {
            let advertisement = Advertisement { announces: true, self_test, ..Advertisement::default() };
            let ips = ["192.0.2.50", "2001:db8::50"].map(|ip| ip.parse().unwrap());
            let sent = NodeFact {
                advertisements: ips.map(|ip| (ip, advertisement.clone())).into(),
                ..fact(1, 1500)
            };
            other.merge(owner.announce(&sent, &[]).unwrap());
            assert_eq!(other.node_fact(node_id(1)).unwrap().advertisements, sent.advertisements);
        }
    }
}
