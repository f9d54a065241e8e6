//! What becomes of clients' connections to a floating address when it moves or is removed.
//!
//! A client that only listens sends nothing from which it or a new holder could learn. So the nodes that know its connection act:
//!
//! | event | node | does |
//! |---|---|---|
//! | move | the backend's | sends the client a keepalive, whose answer shows whether the connection goes on |
//! | move | the former holder | introduces its clients with SNAT to the new holder, because no other node has their addresses |
//! | move without a holder | the backend's | introduces a client to an announcer, if its replies return through a node that is none |
//! | removal | the backend's | resets both ends |
//!
//! A router that is slow to learn leads clients, and so their replies, through the former holder for as long as that answers. So its
//! silence counts as another move, at which the present holder introduces its clients with SNAT to itself.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{Announcement, FloatingAddress, NodeId, Protocol, ReservedAddress, Vni};
use overlay_api::{FlowProtocol, FlowScope, FlowState};

use super::flows::FlowEntry;
use super::reconcile::floating::DesiredFloating;
use crate::addresses::key;
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;

/// A node may get the introductions of another one so long before it hears that the other one has stopped announcing.
const GOSSIP_DELAY: Duration = Duration::from_secs(5);

/// Follows which nodes get the clients of each floating IP address.
#[derive(Debug, Default)]
pub struct Moves {
    known: BTreeMap<IpAddr, Known>,
    shuts_down: bool,
}

/// What is known of one IP address. Nodes are named by their VTEPs.
#[derive(Debug, Default)]
struct Known {
    announcers: BTreeSet<IpAddr>,
    /// The other nodes that have announced it and still answer, and since when they no longer announce it.
    former: BTreeMap<IpAddr, Duration>,
    /// When this node has last introduced its clients to another one.
    introduced_at: Option<Duration>,
}

/// What a node knows.
pub struct MoveInput<'a> {
    /// This node.
    pub me: NodeId,
    /// Its VTEP.
    pub vtep: IpAddr,
    /// The intent.
    pub intent: &'a Intent,
    /// The facts, which must be complete.
    pub view: &'a View,
    /// The result of the elections.
    pub floating: &'a DesiredFloating,
    /// The time since the host's boot.
    pub now: Duration,
}

/// What has happened to floating IP addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct AddressChanges {
    removed: BTreeSet<IpAddr>,
    moved: BTreeSet<IpAddr>,
    /// Whether these are known to have moved. An agent that starts cannot tell.
    pub is_certain: bool,
    handovers: BTreeMap<IpAddr, Handover>,
    /// For the moved addresses that have no holder for replies to follow: their announcers, and the one that takes clients over.
    without_holder: BTreeMap<IpAddr, (BTreeSet<IpAddr>, IpAddr)>,
}

#[derive(Debug, PartialEq, Eq)]
struct Handover {
    to: IpAddr,
    /// A flow that has been idle for longer is left over from earlier. Its connection may have ended on another node since.
    max_idle: Duration,
}

/// A connection as its backend sees it: the protocol, the backend's own end, and the client's.
pub type Ends = (Protocol, SocketAddr, SocketAddr);

/// Connections by the network and the address of their backend.
pub type BackendConnections = BTreeMap<(Vni, IpAddr), BTreeSet<Ends>>;

/// The connections that this node has to look after.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Affected {
    /// Those that get a keepalive.
    pub moved: BackendConnections,
    /// Those that cannot go on.
    pub ended: BackendConnections,
    /// Those that another node must learn.
    pub introductions: Vec<Introduction>,
}

/// A client's connection, for the node that takes it over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Introduction {
    /// The VTEP of that node.
    pub to: IpAddr,
    /// The protocol.
    pub protocol: Protocol,
    /// The client's own address and port.
    pub client: SocketAddr,
    /// What it has asked.
    pub asked: SocketAddr,
}

impl Moves {
    /// Returns the moves since the last call. An address counts as moved when it is first seen, because it may have moved while no
    /// agent ran.
    pub fn update(&mut self, input: &MoveInput<'_>) -> AddressChanges {
        let shuts_down = input.view.node(input.me).is_some_and(|fact| fact.shuts_down);
        // A router that is slow to learn may have sent clients here long after a move.
        let is_last_chance = !std::mem::replace(&mut self.shuts_down, shuts_down) && shuts_down;
        self.known.retain(|ip, _| input.floating.entries.contains_key(ip));
        let mut changes = AddressChanges { is_certain: true, ..AddressChanges::default() };
        for address in input.intent.floating.values() {
            for &ip in &address.ips {
                let announcers = input.announcers(address, ip);
                let Some(&first) = announcers.first() else { continue };
                let is_here = announcers.contains(&input.vtep);
                let to = if is_here { input.vtep } else { first };
                let known = self.known.entry(ip).or_default();
                changes.is_certain &= !known.announcers.is_empty();
                let has_others = known.announcers != announcers;
                let lost_since = known.follow(announcers, input);
                let has_moved = has_others || lost_since.is_some();
                let since = |at| input.now.saturating_sub(at);
                let max_idle = if is_here {
                    lost_since.map(|at| since(at) + GOSSIP_DELAY)
                } else {
                    let is_due = has_moved || is_last_chance;
                    is_due.then(|| known.introduced_at.replace(input.now).map_or(Duration::MAX, since))
                };
                changes.handovers.extend(max_idle.map(|max_idle| (ip, Handover { to, max_idle })));
                changes.moved.extend(has_moved.then_some(ip));
                if has_moved && input.floating.entries.get(&ip).is_some_and(|it| it.holder.is_none()) {
                    changes.without_holder.insert(ip, (known.announcers.clone(), to));
                }
            }
        }
        changes
    }
}

impl Known {
    /// Takes the present announcers. If a former one has stopped answering, this returns since when it has not announced.
    fn follow(&mut self, announcers: BTreeSet<IpAddr>, input: &MoveInput<'_>) -> Option<Duration> {
        self.former.extend(self.announcers.difference(&announcers).map(|vtep| (*vtep, input.now)));
        self.former.retain(|vtep, _| *vtep != input.vtep && !announcers.contains(vtep));
        self.announcers = announcers;
        let view = input.view;
        let answers =
            |vtep| view.nodes().any(|(node, fact)| fact.vtep == vtep && view.presence(node).answers());
        self.former.extract_if(.., |vtep, _| !answers(*vtep)).map(|(_, since)| since).min()
    }
}

impl MoveInput<'_> {
    /// The VTEPs of the nodes that get the clients; none if that is unknown.
    fn announcers(&self, address: &FloatingAddress, ip: IpAddr) -> BTreeSet<IpAddr> {
        let Some(entry) = self.floating.entries.get(&ip) else { return BTreeSet::new() };
        if entry.holder.is_some() || address.announce != Announcement::Bgp {
            return entry.holder.into_iter().collect();
        }
        let others = self.view.nodes().filter(|(node, fact)| {
            let announces = fact.advertisements.get(&key(address)).is_some_and(|it| it.announces);
            announces && *node != self.me && self.view.presence(*node).answers()
        });
        let own = self.floating.for_bgp.contains(&ip).then_some(self.vtep);
        others.map(|(_, fact)| fact.vtep).chain(own).collect()
    }
}

impl AddressChanges {
    /// Adds those of the IP addresses that the data path has `served` which the intent no longer has.
    pub fn add_removed(&mut self, served: impl Iterator<Item = IpAddr>, intent: &Intent) {
        self.removed.extend(served.filter(|ip| intent.floating.values().all(|it| !it.ips.contains(ip))));
    }

    /// Whether no connection is affected.
    pub fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.moved.is_empty() && self.handovers.is_empty()
    }

    /// Adds the connection of a live flow, if it is affected. Clients `inside` are served by this node, whoever has the address.
    pub fn collect(&self, flow: &FlowEntry, inside: &[IpNet], affected: &mut Affected) {
        let Some(translated) = flow.translated else { return };
        let protocol = match flow.protocol {
            FlowProtocol::Tcp if flow.state == FlowState::Established => Protocol::Tcp,
            FlowProtocol::Tcp => return,
            FlowProtocol::Udp => Protocol::Udp,
        };
        match (flow.scope, flow.vni) {
            (FlowScope::Reply, Some(vni)) => {
                if let Some(&(ref announcers, to)) = self.without_holder.get(&translated.ip())
                    && flow.via.is_some_and(|via| !announcers.contains(&via))
                    // With SNAT, the backend's node does not know the client.
                    && flow.to.ip() != translated.ip()
                {
                    affected.introductions.push(Introduction {
                        to,
                        protocol,
                        client: flow.to,
                        asked: translated,
                    });
                }
                let connections = match translated.ip() {
                    asked if self.removed.contains(&asked) => &mut affected.ended,
                    asked if self.moved.contains(&asked) && protocol == Protocol::Tcp => &mut affected.moved,
                    _ => return,
                };
                connections.entry((vni, flow.from.ip())).or_default().insert((protocol, flow.from, flow.to));
            }
            (FlowScope::SnatReply, _) => {
                let Some(handover) = self.handovers.get(&flow.from.ip()) else { return };
                let client = translated.ip();
                let is_inside =
                    ReservedAddress::of(client).is_some() || inside.iter().any(|net| net.contains(&client));
                // The new holder gives a client its own port, and the backend knows the connection by the port.
                let can_go_on = flow.to.port() == translated.port();
                if can_go_on && !is_inside && flow.idle <= handover.max_idle {
                    let to = handover.to;
                    affected.introductions.push(Introduction {
                        to,
                        protocol,
                        client: translated,
                        asked: flow.from,
                    });
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests;
