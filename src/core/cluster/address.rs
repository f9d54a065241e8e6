//! Whether the host that has a node's state is that node.
//!
//! A host that lacks the node's address may be a clone, may have got a new address, or may get the old one in a moment.
//! It speaks for the node only with the node's address. It takes a new address by itself only if everything says that it
//! is the same machine, and that the new address replaces the old one.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use overlay_api::model::Nat;
use serde::{Deserialize, Serialize};

/// The numbers that tell machines apart. A clone may have the same ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineIds {
    /// The id of the installation (machine-id(5)).
    pub installation: Option<String>,
    /// The UUID that the firmware or the hypervisor reports.
    pub hardware: Option<String>,
}

/// A host as it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Host {
    /// Its ids.
    pub ids: MachineIds,
    /// Its addresses, by the MAC address of their device. That is empty for devices that are no
    /// network cards.
    pub cards: BTreeMap<Vec<u8>, BTreeSet<IpAddr>>,
    /// Those of them that the kernel is going to remove.
    pub transient: BTreeSet<IpAddr>,
}

/// What a node remembers of the host on which it last had its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fingerprint {
    ids: MachineIds,
    /// The MAC address of the card that had the address.
    mac: Vec<u8>,
    /// The other addresses of that card and family.
    others: BTreeSet<IpAddr>,
}

/// The addresses of a node. They differ if a router or a cloud translates one to the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Addresses {
    /// The address for the other nodes.
    pub advertised: IpAddr,
    /// The address that an interface has.
    pub listen: IpAddr,
}

/// What a host is to the node whose state it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// It is the node.
    Itself,
    /// It lacks the node's address, which may yet come.
    Waiting,
    /// It is the node's machine, and this address has replaced the node's.
    NewAddress(IpAddr),
    /// It is not the machine that the node was on.
    OtherMachine,
    /// Another host has answered as the node, at this address.
    Clone(IpAddr),
}

impl Host {
    /// Whether a device has this address.
    pub fn has(&self, address: IpAddr) -> bool {
        self.cards.values().any(|addresses| addresses.contains(&address))
    }

    /// The fingerprint for a node that listens on this address, if the host has it.
    pub fn fingerprint(&self, listen: IpAddr) -> Option<Fingerprint> {
        let (mac, addresses) = self.cards.iter().find(|(_, addresses)| addresses.contains(&listen))?;
        Some(Fingerprint { ids: self.ids.clone(), mac: mac.clone(), others: self.others(addresses, listen) })
    }

    /// What this host is, unless another one answers as the node. `configured` is the setting `advertise_addr`.
    pub fn standing(
        &self,
        node: Addresses,
        known: Option<&Fingerprint>,
        configured: Option<IpAddr>,
    ) -> Standing {
        // The agent itself gives a host the address of a node behind NAT, also a clone.
        let is_translated = node.listen != node.advertised || Nat::is_granted(node.listen);
        let has_other_ids = known.is_some_and(|known| known.ids.contradict(&self.ids));
        if self.has(node.listen) {
            // A private address behind a router proves little. Any other address is the node's, also on new hardware.
            return if is_translated && has_other_ids { Standing::OtherMachine } else { Standing::Itself };
        }
        if has_other_ids {
            return Standing::OtherMachine;
        }
        let Some(known) = known.filter(|known| !known.mac.is_empty()) else { return Standing::Waiting };
        let Some(now) = self.cards.get(&known.mac).map(|addresses| self.others(addresses, node.listen))
        else {
            // The card itself may come late.
            let is_connected = |(mac, addresses): (&Vec<u8>, _)| {
                !mac.is_empty() && !self.others(addresses, node.listen).is_empty()
            };
            return if self.cards.iter().any(is_connected) {
                Standing::OtherMachine
            } else {
                Standing::Waiting
            };
        };
        let mut new = now.difference(&known.others).filter(|new| configured.is_none_or(|it| it == **new));
        match (new.next(), new.next()) {
            (Some(new), None) if !is_translated && known.others.is_subset(&now) => Standing::NewAddress(*new),
            _ => Standing::Waiting,
        }
    }

    /// The addresses that could replace `own`. A host gives itself link-local ones while it waits for DHCP.
    fn others(&self, addresses: &BTreeSet<IpAddr>, own: IpAddr) -> BTreeSet<IpAddr> {
        let fits = |address: &IpAddr| match address {
            IpAddr::V4(address) => own.is_ipv4() && !address.is_link_local(),
            IpAddr::V6(address) => own.is_ipv6() && !address.is_unicast_link_local(),
        };
        addresses.difference(&self.transient).copied().filter(|it| *it != own && fits(it)).collect()
    }
}

/// The address under which a worker is listed while it frees its former one for another node. Packets for it reach no host:
/// it is IPv4's dummy address (RFC 7600), or in IPv6's prefix for discarding (RFC 6666).
pub fn placeholder(former: IpAddr) -> IpAddr {
    if former.is_ipv4() { [192, 0, 0, 8].into() } else { [0x100, 0, 0, 0, 0, 0, 0, 1].into() }
}

impl MachineIds {
    fn contradict(&self, other: &Self) -> bool {
        let differ =
            |one: &Option<String>, other: &Option<String>| one.is_some() && other.is_some() && one != other;
        differ(&self.installation, &other.installation) || differ(&self.hardware, &other.hardware)
    }
}

impl Standing {
    /// Why the host does not speak for the node that listens on `listen`, and what the user can do.
    pub fn explain(self, listen: IpAddr) -> Option<(String, String)> {
        const AS_CLONE: &str = "run `overlayctl cluster leave --force` here, which leaves the original alone; give this \
                                host a name of its own; then run the command that `overlayctl cluster join-token \
                                worker` prints on a manager";
        let either = || {
            format!(
                "if this is the node itself, run `overlayctl cluster set-address`; if it is a clone, {AS_CLONE}"
            )
        };
        Some(match self {
            Self::Itself => return None,
            Self::Waiting => (
                format!("address {listen} is on no interface yet"),
                format!("wait if it comes late; {}", either()),
            ),
            Self::NewAddress(new) => (
                format!("this host has the address {new} instead of {listen}"),
                format!(
                    "a worker changes to it by itself; if this node is a manager, run `overlayctl cluster set-address \
                     --advertise-addr {new}` here"
                ),
            ),
            Self::OtherMachine => (
                format!(
                    "this host may be a clone: the node had the address {listen} on another machine or NIC"
                ),
                format!("wait if that NIC comes late; {}", either()),
            ),
            Self::Clone(original) => (
                format!("this host is a clone of the node that runs at {original}"),
                format!("to join as a new node, {AS_CLONE}"),
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(n: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, n])
    }

    /// A host with this machine-id, and cards that have a MAC address and IP addresses.
    fn host(id: &str, cards: &[(u8, &[u8])]) -> Host {
        let card = |(mac, addresses): &(u8, &[u8])| (vec![*mac], addresses.iter().copied().map(ip).collect());
        let ids = MachineIds { installation: Some(id.to_owned()), hardware: None };
        Host { ids, cards: cards.iter().map(card).collect(), transient: BTreeSet::new() }
    }

    const NODE: Addresses = {
        let address = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 1));
        Addresses { advertised: address, listen: address }
    };

    fn standing(before: &[u8], now: &Host) -> Standing {
        now.standing(NODE, host("a", &[(1, before)]).fingerprint(ip(1)).as_ref(), None)
    }

    #[test]
    fn the_same_card_with_one_new_address_is_the_node() {
        assert_eq!(standing(&[1], &host("a", &[(1, &[2])])), Standing::NewAddress(ip(2)));
        assert_eq!(standing(&[1, 7], &host("a", &[(1, &[2, 7]), (2, &[9])])), Standing::NewAddress(ip(2)));
    }

    #[test]
    fn a_transient_address_neither_replaces_the_nodes_nor_hides_the_one_that_does() {
        let with = |addresses| Host { transient: [ip(9)].into(), ..host("a", &[(1, addresses)]) };
        assert_eq!(standing(&[1], &with(&[9])), Standing::Waiting);
        assert_eq!(standing(&[1], &with(&[2, 9])), Standing::NewAddress(ip(2)));
    }

    #[test]
    fn an_address_that_comes_late_is_not_replaced_by_one_that_was_there_before() {
        let hosts: [&[(u8, &[u8])]; 4] =
            [&[(1, &[]), (2, &[9])], &[(1, &[7])], &[(1, &[8])], &[(1, &[2, 3, 7])]];
        for now in hosts {
            assert_eq!(standing(&[1, 7], &host("a", now)), Standing::Waiting, "{now:?}");
        }
    }

    #[test]
    fn another_card_or_another_id_is_another_machine_unless_it_has_the_address() {
        assert_eq!(standing(&[1], &host("a", &[(2, &[2])])), Standing::OtherMachine);
        assert_eq!(standing(&[1], &host("b", &[(1, &[2])])), Standing::OtherMachine);
        assert_eq!(standing(&[1], &host("b", &[(2, &[1])])), Standing::Itself);
    }

    #[test]
    fn in_doubt_the_host_waits() {
        let (known, now) = (host("a", &[(1, &[1])]).fingerprint(ip(1)), host("a", &[(1, &[2])]));
        let translated = Addresses { advertised: ip(200), ..NODE };
        assert_eq!(standing(&[1], &host("a", &[(2, &[])])), Standing::Waiting);
        assert_eq!(now.standing(NODE, None, None), Standing::Waiting);
        assert_eq!(now.standing(NODE, known.as_ref(), Some(ip(1))), Standing::Waiting);
        assert_eq!(now.standing(translated, known.as_ref(), None), Standing::Waiting);
        assert_eq!(
            host("b", &[(1, &[1])]).standing(translated, known.as_ref(), None),
            Standing::OtherMachine
        );
    }
}
