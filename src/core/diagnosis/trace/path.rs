//! The way of a probe and of its reply, from the events of the nodes. Only the first attempt counts if the sender repeats a SYN.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::TraceStage;
use overlay_api::model::{EndpointId, NodeId};

use super::evidence::{ProbeSource, Sent, Sightings};
use super::plan::{Goal, Plan};
use crate::addresses::EgressIpId;
use crate::containers::attach::ResolvedEndpoint;
use crate::diagnosis::events::{Fate, Headers, Origin, PacketEvent, Roster, tcp};

/// How many backends are examined if none gets the packet.
const MAX_EXAMINED: usize = 8;

/// What became of a probe.
pub struct Path<'a> {
    pub(super) plan: &'a Plan<'a>,
    /// What the sender has seen, or why nothing was sent.
    pub(super) sent: Result<Sent, String>,
    pub(super) request: Leg<'a>,
    /// There is one if the request was delivered.
    pub(super) reply: Option<Leg<'a>>,
    /// Whether the reply to the probe is a TCP reset.
    pub(super) is_reset: bool,
    /// For each node with a known clock: its time at a moment, and the time since the packet was sent at that moment.
    clocks: BTreeMap<NodeId, (Duration, Duration)>,
}

/// The path of a probe, or of its reply.
pub(super) struct Leg<'a> {
    pub(super) hops: Vec<Hop>,
    /// The node at which it ends.
    pub(super) node: NodeId,
    pub(super) end: End<'a>,
}

/// Something that a node has done with the packet.
pub(super) struct Hop {
    pub(super) stage: TraceStage,
    pub(super) node: NodeId,
    /// By that node's clock.
    pub(super) at: Duration,
    pub(super) message: String,
}

/// How a direction ends.
pub(super) enum End<'a> {
    Delivered(ResolvedEndpoint<'a>, SocketAddr),
    Dropped {
        reason: String,
        meaning: String,
    },
    /// The data path has answered by itself.
    Answered,
    /// The packet has left the overlay.
    Left,
    /// The packet has gone to the holder of its sender's egress IP.
    ToHolder,
    /// The node's programs have not taken it for a packet to a published port.
    Passed,
    /// The node has not seen it, although this one has sent it there through the tunnel.
    Lost(NodeId),
    /// The node has not seen it, and nobody is known to have sent it there.
    Unseen,
    /// What the node has seen is unknown, for this reason.
    Unknown(String),
}

impl<'a> Path<'a> {
    /// Follows the probe. `sent` has what its sender has seen, or why nothing was sent.
    pub fn follow(
        roster: &'a Roster<'a>,
        plan: &'a Plan<'a>,
        sent: Result<Sent, String>,
        sightings: &Sightings,
    ) -> Self {
        let first = match (plan.source, plan.goal) {
            (ProbeSource::Host, Goal::Node(ingress, _)) => ingress,
            _ => plan.node,
        };
        let walk = |is_reply| Walk { roster, plan, sightings, is_reply, used: Vec::new(), hops: Vec::new() };
        let request = walk(false).from(first);
        let is_reset = |event: &PacketEvent| {
            plan.probe.is_reply(&event.arrived)
                && !event.arrived.is_icmp()
                && event.arrived.flags & tcp::RST != 0
        };
        let at_end = sightings.get(&request.node).into_iter().flatten().flatten();
        let is_reset = at_end.clone().find(|event| plan.probe.is_reply(&event.arrived)).is_some_and(is_reset);
        let reply = matches!(request.end, End::Delivered(..)).then(|| walk(true).from(request.node));
        let clocks = sent.as_ref().map(|sent| clocks(plan, sent, sightings)).unwrap_or_default();
        Self { plan, sent, request, reply, is_reset, clocks }
    }

    /// The endpoints whose namespaces can tell why the way ends where it does, with their nodes.
    pub fn suspects(&self) -> Vec<(NodeId, EndpointId)> {
        let suspects = match &self.request.end {
            End::Delivered(receiver, _) => std::slice::from_ref(receiver),
            _ => self.plan.receivers.as_slice(),
        };
        suspects.iter().take(MAX_EXAMINED).map(|found| (found.owner, found.endpoint.id)).collect()
    }

    /// The time from sending the packet to a hop.
    pub(super) fn time_of(&self, hop: &Hop) -> Option<Duration> {
        let (own, since_sent) = self.clocks.get(&hop.node)?;
        Some(*since_sent + hop.at.saturating_sub(*own))
    }
}

/// Relates the clocks of the nodes that have seen both directions to the sender's, as NTP does (RFC 5905, section 8).
fn clocks(plan: &Plan<'_>, sent: &Sent, sightings: &Sightings) -> BTreeMap<NodeId, (Duration, Duration)> {
    let span = |node: &NodeId| {
        let events = sightings.get(node)?.as_ref().ok()?;
        let request = events.iter().find(|event| plan.probe.is_request(&event.arrived))?;
        let reply = events.iter().find(|event| plan.probe.is_reply(&event.arrived))?;
        Some((request.at, reply.at.checked_sub(request.at)?))
    };
    let mut clocks = BTreeMap::from([(plan.node, (sent.at, Duration::ZERO))]);
    if let Some((left, round_trip)) = span(&plan.node) {
        for node in sightings.keys().filter(|node| **node != plan.node) {
            if let Some((arrived, stay)) = span(node) {
                clocks.insert(
                    *node,
                    (arrived, left.saturating_sub(sent.at) + round_trip.saturating_sub(stay) / 2),
                );
            }
        }
    }
    clocks
}

/// Goes from event to event in one direction.
struct Walk<'a, 'e> {
    roster: &'a Roster<'a>,
    plan: &'a Plan<'a>,
    sightings: &'e Sightings,
    is_reply: bool,
    /// The events so far, by node and index. A packet may come to a node twice.
    used: Vec<(NodeId, usize)>,
    hops: Vec<Hop>,
}

/// Where a packet goes from a program.
enum Next<'a> {
    Tunnel(NodeId),
    /// To a program of this node, or through the underlay to another one.
    Node(NodeId),
    End(End<'a>),
}

impl<'a, 'e> Walk<'a, 'e> {
    fn from(mut self, mut node: NodeId) -> Leg<'a> {
        let mut tunnel_from = None;
        loop {
            let next = match self.take(node, |event| event.fate != Fate::Passed) {
                Some(event) => self.hop(node, tunnel_from, event),
                None => Next::End(self.without_event(node, tunnel_from)),
            };
            (tunnel_from, node) = match next {
                Next::Tunnel(peer) => (Some(node), peer),
                Next::Node(next) => (None, next),
                Next::End(end) => return Leg { hops: self.hops, node, end },
            };
        }
    }

    /// The node's first event in this direction that is wanted, and not used yet.
    fn take(&mut self, node: NodeId, is_wanted: impl Fn(&PacketEvent) -> bool) -> Option<&'e PacketEvent> {
        let probe = self.plan.probe;
        let events = self.sightings.get(&node)?.as_ref().ok()?;
        let (index, event) = events.iter().enumerate().find(|(index, event)| {
            let is_ours =
                if self.is_reply { probe.is_reply(&event.arrived) } else { probe.is_request(&event.arrived) };
            is_ours && is_wanted(event) && !self.used.contains(&(node, *index))
        })?;
        self.used.push((node, index));
        Some(event)
    }

    fn without_event(&mut self, node: NodeId, tunnel_from: Option<NodeId>) -> End<'a> {
        let Roster { me, intent, .. } = self.roster;
        match (self.sightings.get(&node), tunnel_from) {
            (None, _) => End::Unknown("it was not asked".to_owned()),
            (Some(Err(cause)), _) => End::Unknown(cause.clone()),
            (_, Some(from)) if intent.is_manager(*me) || from == *me || node == *me => End::Lost(from),
            (_, Some(_)) => End::Unknown("a worker sees only its own packets on other nodes".to_owned()),
            (_, None) if self.take(node, |event| event.fate == Fate::Passed).is_some() => End::Passed,
            (_, None) => End::Unseen,
        }
    }

    fn hop(&mut self, node: NodeId, tunnel_from: Option<NodeId>, event: &PacketEvent) -> Next<'a> {
        let roster = self.roster;
        let hostname = self.roster.intent.hostname(node);
        let mut add = |stage, message| {
            let stage = if self.is_reply { TraceStage::Reply } else { stage };
            self.hops.push(Hop { stage, node, at: event.at, message });
        };
        if let Some(from) = tunnel_from.filter(|_| !self.is_reply) {
            add(TraceStage::Node, format!("{hostname} receives it from {}", roster.intent.hostname(from)));
        }
        let receiver = event.left().and_then(|left| roster.endpoint_with(left.vni, left.destination_mac));
        let selects = !self.is_reply && tunnel_from.is_none() && !matches!(event.fate, Fate::ToHost(_));
        if selects && let Some(what) = service(self.plan, event) {
            add(TraceStage::Service, what);
            if let Some(ResolvedEndpoint { owner, endpoint }) =
                receiver.filter(|_| !is_echo_reply(event.left()))
            {
                let owner = roster.intent.hostname(owner);
                add(TraceStage::Backend, format!("{hostname} selects {} on {owner}", endpoint.name));
            }
        }
        let it = if self.is_reply { "the reply" } else { "it" };
        let left = match &event.fate {
            Fate::Dropped { reason, meaning } => {
                return Next::End(End::Dropped { reason: reason.clone(), meaning: meaning.clone() });
            }
            Fate::Passed => return Next::End(End::Passed),
            Fate::ToHost(left) if left.source_mac.starts_with(&EgressIpId::MAC_PREFIX) => {
                add(TraceStage::Node, format!("{hostname} hands {it} to the holder of the egress address"));
                return Next::End(End::ToHolder);
            }
            Fate::ToHost(_) => {
                add(TraceStage::Node, format!("{hostname} hands {it} to the host, which routes it"));
                return match self.plan.goal {
                    Goal::Node(ingress, _) if !self.is_reply => Next::Node(ingress),
                    _ => Next::End(End::Left),
                };
            }
            Fate::Sent(left) => left,
        };
        if !self.is_reply && left.is_echo_reply() {
            add(TraceStage::Node, format!("{hostname} answers the ping itself"));
            return Next::End(End::Answered);
        }
        // A packet for the VXLAN device has no outer headers yet.
        let peer =
            left.peer.and_then(|vtep| roster.node_at(vtep)).or(receiver.map(|receiver| receiver.owner));
        match (peer.filter(|peer| *peer != node), receiver) {
            (Some(peer), _) => {
                let how = if roster.intent.encryption().sends() { "through the tunnel" } else { "in VXLAN" };
                add(
                    TraceStage::Node,
                    format!("{hostname} sends {it} to {} {how}", roster.intent.hostname(peer)),
                );
                Next::Tunnel(peer)
            }
            (None, Some(receiver)) => {
                let at = if left.is_icmp() {
                    left.destination.ip().to_string()
                } else {
                    left.destination.to_string()
                };
                if self.plan.probe.to.is_ipv6() && left.source.is_ipv4() {
                    let alias = left.source.ip();
                    add(
                        TraceStage::Node,
                        format!("{hostname} translates {it} to IPv4, from the alias {alias}"),
                    );
                }
                add(
                    TraceStage::Delivery,
                    format!("{hostname} delivers {it} to {} at {at}", receiver.endpoint.name),
                );
                Next::End(End::Delivered(receiver, left.destination))
            }
            (None, None) => {
                let to = roster.name(roster.network(left.vni), left.destination.ip());
                add(TraceStage::Node, format!("{hostname} sends {it} to {to}"));
                Next::End(End::Left)
            }
        }
    }
}

fn is_echo_reply(packet: Option<&Headers>) -> bool {
    packet.is_some_and(Headers::is_echo_reply)
}

/// What the destination is to the program that selects a backend.
fn service(plan: &Plan<'_>, event: &PacketEvent) -> Option<String> {
    let to = plan.probe.to;
    match plan.goal {
        Goal::Vip(service) => {
            Some(format!("{} is the virtual address of the service {}", to.ip(), service.name))
        }
        Goal::Node(_, Some((service, publish))) if event.origin != Origin::Endpoint => {
            let protocol = publish.protocol();
            let target = publish.target_of(to.port())?;
            Some(format!(
                "the service {} publishes {}/{protocol}, with the target port {target}",
                service.name,
                to.port()
            ))
        }
        _ => None,
    }
}
