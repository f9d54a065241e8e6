//! Connections as the data path reports them, and the record that they belong to.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use overlay_api::Verdict;
use overlay_api::model::{Direction, Peer, Ports};

use super::record::{Answer, ConnectionRecord, End, Tally};
use crate::cluster::intent::Intent;
use crate::cluster::underlay::is_link_local;
use crate::policies::selection::OtherEnd;

/// Connections of one container with one other end on one port.
#[derive(Debug, Clone, Copy)]
pub struct Sighting<'a> {
    /// Who has opened them.
    pub direction: Direction,
    /// The other end.
    pub other: OtherEnd<'a>,
    /// The server's port.
    pub ports: Ports,
    /// What the container's policies have said.
    pub verdict: Verdict,
    /// How far the best of them has come.
    pub outcome: Outcome,
    /// How many are new. The others were opened earlier, and have got their answer or another verdict now.
    pub count: u64,
    /// The subnets of the bridges that container runtimes have made on the host.
    pub bridges: &'a [IpNet],
}

/// How far a connection has come. A later one tells more.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// Its first packet was seen.
    #[default]
    Opened,
    /// An ICMP error has come back.
    Refused,
    /// TCP has completed its handshake, or a datagram has come back.
    Answered,
}

impl<'a> Sighting<'a> {
    /// One new connection that was answered, on a host without bridges.
    pub const fn new(direction: Direction, other: OtherEnd<'a>, ports: Ports, verdict: Verdict) -> Self {
        Self { direction, other, ports, verdict, outcome: Outcome::Answered, count: 1, bridges: &[] }
    }

    /// The record, with the other end named so that a rule holds for replicas on any node.
    pub fn record(&self, intent: &Intent) -> ConnectionRecord {
        let peer = match self.other {
            OtherEnd::Host(Some(address)) if !self.is_on_every_host(address, intent) => {
                Peer::address(address)
            }
            // The containers on a bridge get other addresses when they start again.
            OtherEnd::Outside(Some(address), None) if self.direction == Direction::Out => {
                self.bridge(address).map_or(Peer::address(address), |net| Peer::Subnet(net, BTreeSet::new()))
            }
            other => other.as_peer(),
        };
        ConnectionRecord { direction: self.direction, peer, ports: Some(self.ports) }
    }

    pub(super) fn tally(&self, now: u64) -> Tally {
        let answer = match self.outcome {
            Outcome::Opened => Answer::Missing,
            Outcome::Refused => Answer::Refused(now),
            Outcome::Answered => Answer::Given,
        };
        let container = match self.other {
            OtherEnd::Endpoint(identity, _) => Some(Arc::new(identity.clone())),
            _ => None,
        };
        let is_host = matches!(self.other, OtherEnd::Host(_));
        let end = End { container, addresses: Vec::from_iter(self.address()), is_host };
        Tally::new(self.verdict, self.count, answer, end, now)
    }

    pub(super) const fn address(&self) -> Option<IpAddr> {
        match self.other {
            OtherEnd::Endpoint(_, address) => Some(address),
            OtherEnd::Host(address) | OtherEnd::Outside(address, _) => address,
        }
    }

    /// Whether this address of the host leads a replica elsewhere to its own host, and not to this one.
    fn is_on_every_host(&self, address: IpAddr, intent: &Intent) -> bool {
        is_link_local(address)
            || address.is_loopback()
            || self.bridge(address).is_some()
            || intent.networks.values().any(|network| network.subnet_of(address).is_some())
    }

    fn bridge(&self, address: IpAddr) -> Option<IpNet> {
        self.bridges.iter().copied().find(|subnet| subnet.contains(&address))
    }
}
