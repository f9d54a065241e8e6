//! Faults between nodes whose agents run.

use std::collections::{BTreeMap, BTreeSet};

use overlay_api::Finding;
use overlay_api::model::{NodeId, Seconds};

use super::absent::{AFTER_CLOCK_STEP, Absent};
use super::blame::{Blamed, FaultLocation, blame};
use super::examination::{Examination, Paths};
use super::kinds::FindingKind;
use super::text::list;
use crate::cluster::facts::{Knock, Path, Reporters};
use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// The fix for a WireGuard with threaded NAPI that has stopped decrypting for one peer. The stalled queue belongs to the receiver's
/// entry for that peer, which the receiver's own new key leaves as it is.
const STALLED_PEER: &str = "if /sys/class/net/overlay-wg/threaded is 1 on one of the two nodes, its kernel may have stopped \
    decrypting for the other (CVE-2026-52945): run `ip link delete overlay-wg` there, so that the agent makes a new device, and \
    upgrade the kernel";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Cut,
    DataPort,
    /// Two nodes behind NAT that cannot reach each other.
    Apart,
    Loss,
    Narrow,
    GossipPort,
    ApiPort,
    Clock,
    Untrusted,
}

impl Fault {
    fn kind(self, intent: &Intent) -> FindingKind {
        match self {
            Self::Cut => FindingKind::PathBlocked,
            Self::DataPort if intent.encryption().sends() => FindingKind::TunnelBlocked,
            Self::DataPort => FindingKind::DataPortBlocked,
            Self::Apart => FindingKind::NatBetweenNodes,
            Self::Loss => FindingKind::PacketLoss,
            Self::Narrow => FindingKind::SmallMtu,
            Self::GossipPort => FindingKind::GossipPortBlocked,
            Self::ApiPort => FindingKind::ApiPortBlocked,
            Self::Clock => FindingKind::WrongClock,
            Self::Untrusted => FindingKind::CertificateRefused,
        }
    }

    /// The faults of a path, without those that another hides. `back` is the same path as the other node has found it.
    fn all_of(intent: &Intent, path: &Path, back: Option<&Path>, ends: [&Node; 2]) -> Vec<Self> {
        let either = |holds: fn(&Path) -> bool| holds(path) || back.is_some_and(holds);
        // The agents' own packets to a node behind NAT need the tunnel, too.
        // Without it, the nodes have not heard of each other, and send no echoes.
        let is_unheard = |path: &Path| path.gossip_tcp == Knock::Silent && path.gossip_udp != Knock::Open;
        let lacks_tunnel = either(|path| path.is_silent) || is_unheard(path) && back.is_none_or(is_unheard);
        match ends.map(|node| node.nat().is_some()) {
            [true, true] if lacks_tunnel => return vec![Self::Apart],
            [true, _] | [_, true] if lacks_tunnel => return vec![Self::DataPort],
            _ => {}
        }
        let is_cut = either(|path| path.is_silent && path.knocks().iter().all(|knock| knock.is_closed()));
        let seen = |path: &Path| {
            let faults = [
                (Self::Cut, is_cut),
                (Self::DataPort, path.is_silent),
                (Self::Loss, path.loss_percent.is_some()),
                (Self::Narrow, path.narrow.is_some()),
                (Self::GossipPort, path.gossip_tcp.is_closed() || path.gossip_udp.is_closed()),
                (Self::ApiPort, path.api.is_closed()),
                (Self::Clock, path.clock_ahead.is_some()),
                (Self::Untrusted, path.api == Knock::Untrusted),
            ];
            faults.into_iter().filter(|(_, holds)| *holds).map(|(fault, _)| fault)
        };
        let causes: Vec<_> =
            back.into_iter().chain([path]).flat_map(seen).map(|it| it.kind(intent)).collect();
        seen(path).filter(|fault| !causes.iter().any(|cause| cause.hides(fault.kind(intent)))).collect()
    }

    fn evidence(self, examination: &Examination<'_>, from: &str, to: &Node, path: &Path) -> String {
        let intent = examination.intent;
        let name = to.display_name();
        let closed = |knock, what: &str, port| match knock {
            Knock::Refused => Some(format!("{what} {port} is refused")),
            Knock::Silent => Some(format!("no answer on {what} {port}")),
            _ => None,
        };
        let observed = match self {
            Self::Cut => "no answer on any port".to_owned(),
            Self::DataPort | Self::Apart => format!("no reply to echoes on UDP {}", intent.traffic_port(to)),
            Self::Loss => match (path.outages, path.loss_percent.unwrap_or(0)) {
                (Some(count), percent) => {
                    format!("{count} outages within a minute, for {percent} % of the time")
                }
                (None, percent) => format!("{percent} % of the echoes get no reply"),
            },
            Self::Narrow => {
                format!(
                    "packets of {} bytes arrive, and those of full size do not",
                    examination.on_the_wire(path.narrow.unwrap_or(0))
                )
            }
            Self::GossipPort => {
                let both = [(path.gossip_udp, "UDP"), (path.gossip_tcp, "TCP")];
                list(&Vec::from_iter(
                    both.into_iter().filter_map(|(it, what)| closed(it, what, to.gossip_port)),
                ))
            }
            Self::ApiPort => closed(path.api, "TCP", to.api_port).unwrap_or_default(),
            Self::Clock => {
                let ahead = path.clock_ahead.unwrap_or(0);
                let by = Seconds(ahead.unsigned_abs().try_into().unwrap_or(u32::MAX));
                format!("the clock there is {by} {}", if ahead > 0 { "ahead" } else { "behind" })
            }
            Self::Untrusted => "TLS fails because of a certificate".to_owned(),
        };
        format!("from {from} to {name}: {observed}")
    }
}

pub(super) fn findings(examination: &Examination<'_>, mut paths: Paths, absent: &Absent) -> Vec<Finding> {
    let intent = examination.intent;
    paths.retain(|(from, to), _| !absent.contains_key(from) && !absent.contains_key(to));
    let silence = Fault::DataPort.kind(intent);
    for (node, report) in examination.all_reports() {
        if report.symptoms.iter().filter_map(|it| FindingKind::of(&it.kind)).any(|kind| kind.hides(silence)) {
            paths.retain(|(from, to), path| !path.is_silent || *from != node && *to != node);
        }
    }
    let mut pairs = BTreeMap::<Fault, Vec<_>>::new();
    for ((from, to), path) in &paths {
        for fault in
            Fault::all_of(intent, path, paths.get(&(*to, *from)), [from, to].map(|id| &intent.nodes[id]))
        {
            pairs.entry(fault).or_default().push((*from, *to));
        }
    }
    let present = examination.intent.nodes.len() - absent.len();
    let reporters = Reporters::new(examination.view);
    let causes = pairs.into_iter().flat_map(|(fault, pairs)| {
        blame(pairs, present, &reporters).into_iter().map(move |blamed| (fault, blamed))
    });
    causes.map(|(fault, blamed)| finding(examination, fault, &blamed, &paths)).collect()
}

fn finding(examination: &Examination<'_>, fault: Fault, blamed: &Blamed, paths: &Paths) -> Finding {
    let nodes = &examination.intent.nodes;
    let place = examination.place(blamed.nodes.iter().copied());
    let at = match blamed.location {
        FaultLocation::At => format!("at {}", list(&place.nodes)),
        FaultLocation::Between => format!("between {}", list(&place.nodes)),
        FaultLocation::Everywhere => "between all nodes".to_owned(),
    };
    let affected = || blamed.pairs.iter().map(|pair| &paths[pair]);
    let target @ &Node { gossip_port, api_port, .. } = &nodes[&blamed.pairs[0].1];
    let data_port = examination.intent.traffic_port(target);
    let traffic =
        format!("traffic between {} and other hosts", examination.endpoints_on(blamed.nodes.clone()));
    let allow = |port| {
        format!("allow {port} between all nodes, in the hosts' firewalls and the cloud's security rules")
    };
    let kind = fault.kind(examination.intent);
    let is_mild = match fault {
        Fault::GossipPort => blamed.location == FaultLocation::Between,
        Fault::ApiPort => !blamed.pairs.iter().any(|(_, to)| nodes[to].manager),
        _ => false,
    };
    // A firewall is the likely cause only if the node itself answers on another port.
    let is_blocked = affected().all(|path| path.knocks().contains(&Knock::Open));
    let closed = if is_blocked { "is blocked" } else { "does not pass" };
    let (summary, affected_ones, hint) = match fault {
        Fault::Cut => (
            format!("No packets pass {at}"),
            traffic,
            "check the routes, and the firewalls on the way".to_owned(),
        ),
        Fault::Apart => (
            format!("Nodes behind NAT cannot meet {at}"),
            format!("{traffic} behind NAT; their clients get other backends"),
            format!(
                "a router changes ports for each destination: forward UDP {data_port} on it to its node; if another node there \
                 has that port, give one of them another tunnel_port first"
            ),
        ),
        Fault::DataPort if kind == FindingKind::TunnelBlocked => {
            let mut hint = format!("{}; {AFTER_CLOCK_STEP}", allow(format!("UDP {data_port}")));
            let ends: BTreeSet<_> = blamed.pairs.iter().flat_map(|(from, to)| [from, to]).collect();
            if ends.len() == 2 {
                hint = format!("{hint}; {STALLED_PEER}");
            }
            (format!("The tunnel carries no packets {at}"), traffic, hint)
        }
        Fault::DataPort => (
            format!("UDP {data_port} {closed} {}", one_way(examination, blamed, paths).unwrap_or(at)),
            traffic,
            format!(
                "allow UDP {data_port} between all nodes, in the firewalls on the way and the cloud's security rules"
            ),
        ),
        Fault::Loss if affected().any(|path| path.outages.is_some()) => (
            format!("A link keeps failing {at}"),
            format!("{traffic} stops for seconds"),
            "look for a link or a route that flaps: `ip monitor link route`, `dmesg`, cables, the switch's log".to_owned(),
        ),
        Fault::Loss => (
            format!("Packets are lost {at}"),
            format!("{traffic} is slow"),
            "look for errors and drops on the way: `ip -s link`, `tc -s qdisc`, cables, rate limits"
                .to_owned(),
        ),
        Fault::Narrow => {
            let mtu = examination.on_the_wire(affected().filter_map(|path| path.narrow).min().unwrap_or(0));
            (
                format!("The path carries only about {mtu} bytes {at}, less than the hosts' devices"),
                format!("{traffic} uses smaller packets, and large datagrams are fragmented"),
                format!(
                    "raise the MTU of the switch, router or tunnel on the way, or run `ip link set DEVICE mtu {mtu}` on all nodes"
                ),
            )
        }
        Fault::GossipPort => (
            format!("The gossip port {gossip_port} {closed} {at}"),
            "the nodes learn of each other's new containers late, or not at all".to_owned(),
            allow(format!("UDP and TCP {gossip_port}")),
        ),
        Fault::ApiPort => {
            let affected = if is_mild {
                "commands that ask all nodes, such as `--wait` and `service stats`"
            } else {
                "nodes that reach no manager learn of no changes, and get no more addresses"
            };
            (format!("TCP {api_port} {closed} {at}"), affected.to_owned(), allow(format!("TCP {api_port}")))
        }
        Fault::Clock => (
            if blamed.location == FaultLocation::At {
                format!("The clock is wrong {at}")
            } else {
                format!("The clocks disagree {at}")
            },
            "grace periods end at the wrong time, and certificates may be refused".to_owned(),
            "synchronize the clock, for example with `timedatectl set-ntp true`".to_owned(),
        ),
        Fault::Untrusted => (
            format!("Certificates are refused {at}"),
            "the nodes cannot follow the managers or exchange their facts".to_owned(),
            "check the clock with `date`, and run `overlayctl doctor` there".to_owned(),
        ),
    };
    let evidence = |pair @ (from, to): &(NodeId, NodeId)| {
        fault.evidence(examination, &nodes[from].hostname, &nodes[to], &paths[pair])
    };
    Finding {
        severity: kind.severity_unless(is_mild),
        summary,
        evidence: blamed.pairs.iter().map(evidence).collect(),
        seconds: examination.age(affected().map(|path| path.since)),
        affected: affected_ones,
        hint: match fault {
            Fault::GossipPort | Fault::ApiPort if lets_nothing_in(target, blamed, paths) => {
                let encrypt =
                    if examination.intent.encryption().wanted { "" } else { "turn encryption on, and " };
                format!(
                    "{hint}; if {} is behind a home router, {encrypt}let it leave and join again: it then counts as behind NAT",
                    target.hostname
                )
            }
            Fault::Cut | Fault::DataPort | Fault::GossipPort | Fault::ApiPort if !is_blocked => {
                format!(
                    "{hint}; other causes look the same: a wrong route, or a second machine with a node's address"
                )
            }
            _ => hint,
        },
        ..kind.finding(place)
    }
}

/// Whether only this worker is blamed, and no connection reaches its agent. It is found to be behind a router only when it joins.
fn lets_nothing_in(worker: &Node, blamed: &Blamed, paths: &Paths) -> bool {
    let is_closed = |path: &Path| path.to == worker.id && path.api.is_closed() && path.gossip_tcp.is_closed();
    !worker.manager && worker.nat().is_none() && blamed.pairs.iter().all(|pair| is_closed(&paths[pair]))
}

/// The direction in which the data port is blocked, as words, if it is open in the other one.
fn one_way(examination: &Examination<'_>, blamed: &Blamed, paths: &Paths) -> Option<String> {
    let mut senders = BTreeSet::new();
    let mut receivers = BTreeSet::new();
    for pair @ (from, to) in &blamed.pairs {
        let (sender, receiver) = if paths[pair].hears? { (from, to) } else { (to, from) };
        senders.insert(*sender);
        receivers.insert(*receiver);
    }
    let is_one_way =
        senders.is_disjoint(&receivers) && blamed.pairs.iter().any(|it| paths[it].hears == Some(true));
    let [senders, receivers] = [senders, receivers].map(|nodes| list(&examination.place(nodes).nodes));
    is_one_way.then(|| format!("from {senders} to {receivers}"))
}
