//! Why the way of a probe ends where it does. What the sender has seen decides first, then what the programs have seen, and last
//! what the cluster's state suggests.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use overlay_api::model::{Firewall, HealthState, Level, NodeId, Protocol, Publish, PublishMode};
use overlay_api::{Trace, TraceStage, TraceVerdict};

use super::evidence::{Inspections, Outcome, ProbeSource, Sent};
use super::listeners::listener;
use super::path::{End, Leg, Path};
use super::plan::{Goal, Plan};
use super::report::{Fault, Report, list};
use super::sender::Sender;
use crate::bans::BANNED;
use crate::cluster::model::Service;
use crate::containers::attach::ResolvedEndpoint;
use crate::containers::docker_ports::PortGuard;
use crate::datapath::firewall::Closure;
use crate::diagnosis::denial::DENIED;
use crate::services::families;
use crate::services::status::Pool;

/// The names of the drop reasons that get an explanation of their own.
const NO_BACKEND: &str = "no_backend";
const NOT_ALLOWED: &str = "not_allowed";
const RESET_HELD: &str = "reset_held";

impl Report<'_> {
    /// Ends the trace. `inspections` has the namespaces of the path's [suspects](Path::suspects).
    pub fn conclude(&mut self, path: &Path<'_>, inspections: &Inspections) -> Trace {
        let plan = path.plan;
        if let Some(fault) = self.floating_step(plan) {
            return self.fail(TraceStage::Node, plan.node, fault);
        }
        let sent = match &path.sent {
            Ok(sent) => sent,
            Err(cause) => {
                self.add(
                    TraceVerdict::Unknown,
                    TraceStage::Send,
                    plan.node,
                    format!("nothing was sent: {cause}"),
                );
                return self
                    .by_state(plan, inspections)
                    .unwrap_or_else(|| self.not_sent(plan.node, cause.clone()));
            }
        };
        let message = self.what_is_sent(plan);
        self.step(TraceStage::Send, plan.node, Some(std::time::Duration::ZERO), message);
        self.hops(path, &path.request);
        let node = path.request.node;
        if let Some(fault) = self.egress_step(path) {
            return self.fail(TraceStage::Node, node, fault);
        }
        if let End::Delivered(receiver, at) = path.request.end {
            return self.after_delivery(path, sent, (receiver, at), inspections);
        }
        if let End::Unknown(cause) = &path.request.end {
            let message = format!("what {} does with it is unknown: {cause}", self.hostname(node));
            self.add(TraceVerdict::Unknown, TraceStage::Node, node, message);
        }
        if sent.outcome == Outcome::Answered {
            return match (&path.request.end, plan.goal) {
                (End::Answered, Goal::Vip(service)) if plan.receivers.is_empty() => {
                    self.fail(TraceStage::Backend, node, no_backends(service).or_on_down_node(self.roster))
                }
                (End::Answered, Goal::Vip(service)) => {
                    let hint = format!("add a port, as in {}:80", service.name);
                    self.unknown(Fault::new("no backend has seen the ping", hint))
                }
                _ => self.answered(plan, sent, None),
            };
        }
        match &path.request.end {
            End::Dropped { reason, meaning } => {
                let explained = match reason.as_str() {
                    NOT_ALLOWED | BANNED => {
                        self.refusal(plan).map(|fault| self.fail(TraceStage::Service, node, fault))
                    }
                    DENIED => self.denial(plan).map(|fault| self.fail(TraceStage::Node, node, fault)),
                    NO_BACKEND => {
                        plan.service().map(|service| self.without_backend(plan, service, node, inspections))
                    }
                    _ => self.misaddressed(plan).map(|fault| self.fail(TraceStage::Node, node, fault)),
                };
                explained.unwrap_or_else(|| {
                    self.fail(TraceStage::Node, node, self.dropped(node, "it", reason, meaning))
                })
            }
            End::Lost(from) => self.fail(TraceStage::Node, node, self.lost("the packet", *from, node)),
            End::Passed => match self.firewalled(node).or_else(|| self.not_published(plan, sent)) {
                Some(fault) => self.fail(TraceStage::Service, node, fault),
                None => self.unanswered(plan, sent),
            },
            end => self.by_state(plan, inspections).unwrap_or_else(|| match (end, plan.goal) {
                (End::Unseen, Goal::Endpoint | Goal::Vip(_)) => {
                    self.fail(TraceStage::Send, node, self.not_left(sent))
                }
                // A worker may not see its packet there, if NAT is on the way.
                (End::Unseen, Goal::Node(_, Some(_)))
                    if node != plan.node && self.roster.intent.is_manager(self.roster.me) =>
                {
                    let cause = format!("the packet does not arrive at {}", self.hostname(node));
                    let hint = format!(
                        "check the routes and firewalls between {} and {}",
                        self.hostname(plan.node),
                        plan.probe.to
                    );
                    self.fail(TraceStage::Node, node, Fault::new(cause, hint))
                }
                _ => self.unanswered(plan, sent),
            }),
        }
    }

    /// The node that must route the packet or its reply out of the overlay, and the address, if there is one.
    pub fn way_out(&self, path: &Path<'_>) -> Option<(NodeId, IpAddr)> {
        match (path.plan.source, path.plan.goal) {
            (ProbeSource::Client(client), _) => Some((path.reply.as_ref()?.node, client)),
            (_, Goal::Outside) => Some((self.last_node(path.plan), path.plan.probe.to.ip())),
            _ => None,
        }
    }

    /// The node whose firewall may have dropped the packet, and the published port on the address that the packet is for.
    pub fn firewall_to_ask(&self, path: &Path<'_>) -> Option<(NodeId, Publish)> {
        let (Goal::Node(node, Some((service, port))), End::Passed) = (path.plan.goal, &path.request.end)
        else {
            return None;
        };
        let is_judged =
            service.options.firewall == Firewall::Obey && self.roster.intent.level() >= Level::EIGHTH;
        let asked = path.plan.probe.to.ip();
        let is_open = port.address().is_none_or(|address| address == asked)
            && (port.mode() == PublishMode::Ingress || path.plan.receivers.iter().any(|it| it.owner == node));
        (is_judged && is_open).then_some((node, port.on_address(asked).ok()?))
    }

    fn firewalled(&self, node: NodeId) -> Option<Fault> {
        let shut = self.shut.as_ref().filter(|it| it.closure != Closure::Unasked)?;
        let cause = format!("the firewall of {} does not admit it: {}", self.hostname(node), shut.cause());
        Some(Fault::new(cause, shut.hint()))
    }

    fn what_is_sent(&self, Plan { probe, source, .. }: &Plan<'_>) -> String {
        let what = match probe.protocol {
            Some(Protocol::Tcp) => format!("a TCP SYN to {}", probe.to),
            Some(Protocol::Udp) => format!("an empty UDP datagram to {}", probe.to),
            None => format!("a ping to {}", probe.to.ip()),
        };
        match source {
            ProbeSource::Client(client) => format!("{what} arrives in the name of {client}"),
            ProbeSource::Endpoint(_) | ProbeSource::Host => format!("{} sends {what}", self.from),
        }
    }

    fn hops(&mut self, path: &Path<'_>, leg: &Leg<'_>) {
        for hop in &leg.hops {
            self.step(hop.stage, hop.node, path.time_of(hop), hop.message.clone());
        }
    }

    fn after_delivery(
        &mut self,
        path: &Path<'_>,
        sent: &Sent,
        (receiver, at): (ResolvedEndpoint<'_>, SocketAddr),
        inspections: &Inspections,
    ) -> Trace {
        let plan = path.plan;
        let node = receiver.owner;
        let name = &receiver.endpoint.name;
        let end = path.reply.as_ref().map(|reply| &reply.end);
        let has_replied = !matches!(end, None | Some(End::Unseen));
        let is_accepted = has_replied && !path.is_reset;
        let is_held = matches!(end, Some(End::Dropped { reason, .. }) if reason == RESET_HELD);
        if is_held && sent.outcome == Outcome::Answered {
            let refuses =
                || Fault::new(format!("{name} refuses the packet"), format!("check the program in {name}"));
            let Fault { cause, hint } = listener_fault(plan, &receiver, inspections).unwrap_or_else(refuses);
            self.add(TraceVerdict::Failed, TraceStage::Listener, node, cause);
            return self.answered(
                plan,
                sent,
                Some(format!("another backend has taken the second attempt; {hint}")),
            );
        }
        let mut is_listening = false;
        match inspections.get(&receiver.endpoint.id) {
            Some(Ok(inspection)) => match listener(receiver.endpoint, inspection, plan.probe.protocol, at) {
                Ok(Some(socket)) => {
                    is_listening = true;
                    self.step(TraceStage::Listener, node, None, format!("{name} listens on {socket}"));
                }
                // The container may forward the port by rules of its own.
                Err(fault) if !is_accepted && (has_replied || sent.outcome != Outcome::Answered) => {
                    return self.fail(TraceStage::Listener, node, fault);
                }
                Ok(None) | Err(_) => {}
            },
            Some(Err(cause)) => {
                let message = format!("who listens in {name} is unknown: {cause}");
                self.add(TraceVerdict::Unknown, TraceStage::Listener, node, message);
            }
            None => {}
        }
        if path.is_reset || sent.outcome == Outcome::Refused {
            let hint = format!(
                "check the firewall rules in {name}, and whether its program accepts this address family"
            );
            return self.fail(
                TraceStage::Reply,
                node,
                Fault::new(format!("{name} refuses the packet"), hint),
            );
        }
        if let Some(reply) = &path.reply {
            self.hops(path, reply);
        }
        if sent.outcome == Outcome::Answered {
            return self.answered(plan, sent, None);
        }
        let last = path.reply.as_ref().map_or(node, |reply| reply.node);
        let is_client = matches!(plan.source, ProbeSource::Client(_));
        match end {
            Some(End::Dropped { reason, meaning }) => {
                self.fail(TraceStage::Reply, last, self.dropped(last, "the reply", reason, meaning))
            }
            Some(End::Lost(from)) => self.fail(TraceStage::Reply, last, self.lost("the reply", *from, last)),
            Some(End::Left) if let Some(fault) = self.dead_end(last) => self.fail(TraceStage::Reply, last, fault),
            Some(End::Left | End::Unknown(_)) if is_client => self.reached(Some(format!(
                "the way between {} and the nodes is not checked; `overlayctl monitor` shows whether its own packets arrive",
                self.from
            ))),
            Some(End::Delivered(..)) => {
                let cause = format!("the reply enters {}, but does not reach its socket", self.from);
                self.fail(TraceStage::Reply, last, Fault::new(cause, format!("check the firewall rules in {}", self.from)))
            }
            _ if has_replied => self.unanswered(plan, sent),
            _ if plan.probe.protocol == Some(Protocol::Udp) && is_listening => {
                self.add(TraceVerdict::Unknown, TraceStage::Reply, node, format!("{name} sends no reply"));
                self.reached(Some("few programs answer an empty datagram, so the way back is not checked".to_owned()))
            }
            _ => {
                let hint = format!("check the firewall rules and the routes in {name}, and whether its program accepts connections");
                self.fail(TraceStage::Reply, node, Fault::new(format!("{name} gets the packet, but does not reply"), hint))
            }
        }
    }

    fn answered(&mut self, plan: &Plan<'_>, sent: &Sent, hint: Option<String>) -> Trace {
        self.step(TraceStage::Reply, plan.node, Some(sent.took), format!("{} has the reply", self.from));
        self.reached(hint)
    }

    /// The end of a packet that nobody could follow to its destination.
    fn unanswered(&mut self, plan: &Plan<'_>, sent: &Sent) -> Trace {
        let last = self.last_node(plan);
        let to = plan.probe.to;
        let hostname = self.hostname(last);
        let networks = self.sender.networks(self.roster);
        let is_isolated = !networks.is_empty() && networks.iter().all(|network| network.options.internal);
        if let Some(fault) = self.dead_end(last).filter(|_| !is_isolated) {
            return self.fail(TraceStage::Node, last, fault);
        }
        let hint = match plan.goal {
            Goal::Outside | Goal::Node(..) if is_isolated => {
                format!("{} is only in networks with --internal, which have no way out", self.from)
            }
            Goal::Outside | Goal::Node(_, None) => {
                format!(
                    "try the same from {hostname} itself; `overlayctl status` there names firewall rules that stop containers"
                )
            }
            _ => "`overlayctl doctor` examines the nodes on its way".to_owned(),
        };
        let cause = match &sent.outcome {
            Outcome::Refused => format!("{to} refuses it"),
            Outcome::Error(error) => format!("the sender's kernel says: {error}"),
            _ if matches!(plan.source, ProbeSource::Client(_))
                || plan.probe.protocol == Some(Protocol::Udp) =>
            {
                return self.unknown(Fault::new("the packet could not be followed to its end", hint));
            }
            _ => format!("no reply comes from {}", to.ip()),
        };
        self.fail(TraceStage::Reply, plan.node, Fault::new(cause, hint))
    }

    /// A failure that the state of the cluster and of the receivers proves, where the packet itself was not seen.
    fn by_state(&mut self, plan: &Plan<'_>, inspections: &Inspections) -> Option<Trace> {
        if let Some(fault) = self.misaddressed(plan) {
            return Some(self.fail(TraceStage::Send, plan.node, fault));
        }
        if let Some(fault) = self.refusal(plan) {
            return Some(self.fail(TraceStage::Service, plan.node, fault));
        }
        let is_deaf = |receiver: &ResolvedEndpoint<'_>| listener_fault(plan, receiver, inspections).is_some();
        match (plan.service(), plan.receivers.first()) {
            _ if !plan.receivers.iter().all(is_deaf) => None,
            (Some(service), _) => Some(self.without_backend(plan, service, plan.node, inspections)),
            (None, Some(receiver)) => Some(self.fail(
                TraceStage::Listener,
                receiver.owner,
                listener_fault(plan, receiver, inspections)?,
            )),
            (None, None) => None,
        }
    }

    /// The fault if the container's interface passes no packets, or if nothing in its networks has the address.
    fn misaddressed(&self, plan: &Plan<'_>) -> Option<Fault> {
        let roster = self.roster;
        let address = plan.probe.to.ip();
        let has_route = |id| roster.intent.networks.get(id).is_some_and(|it| it.subnet_of(address).is_some());
        if let Sender::Container { down, others, .. } = &self.sender
            && let Some((endpoint, fault)) =
                down.iter().find(|(it, _)| others.is_empty() || has_route(&it.network))
        {
            return Some(Fault::of_interface(endpoint, *fault));
        }
        match plan.goal {
            Goal::Nobody(network) if network.subnets.iter().all(|subnet| subnet.gateway != address) => {
                Some(Fault::new(
                    format!("nothing in the network {} has the address {address}", network.name),
                    "use a name, because addresses change; `overlayctl monitor --since 1h` shows who has gone",
                ).or_on_down_node(roster))
            }
            Goal::Outside => {
                let has_it = |id| {
                    roster.endpoint_at(id, address).is_some() || roster.service_at(id, address).is_some()
                };
                let theirs: BTreeSet<_> =
                    roster.intent.networks.keys().copied().filter(|id| has_it(*id)).collect();
                let network = roster.intent.networks.get(theirs.first()?);
                let what = format!("{address} ({})", roster.name(network, address));
                Some(match self.sender {
                    Sender::Container { .. } => self.other_network(&what, &theirs),
                    _ => Fault::new(
                        format!("{what} is inside the overlay, and {} is not", self.from),
                        "use a published port",
                    ),
                })
            }
            _ => None,
        }
    }

    /// The fault if the service is not open to the sender.
    fn refusal(&self, plan: &Plan<'_>) -> Option<Fault> {
        let Goal::Node(_, Some((service, _))) = plan.goal else { return None };
        let (client, who): (IpAddr, _) = match plan.source {
            ProbeSource::Client(client) => (client, client.to_string()),
            ProbeSource::Endpoint(_) | ProbeSource::Host => {
                let address = self.roster.intent.nodes.get(&plan.node)?.addr;
                (address, format!("{}, which has its node's address {address} there", self.from))
            }
        };
        let name = &service.name;
        if let Some(ban) = self.roster.ban(client, Some(service)) {
            let hint = format!("if it may use the service, run `overlayctl ban rm {}`", ban.target);
            return Some(Fault::new(format!("{ban} keeps {who} from the service {name}"), hint));
        }
        let allowed = &service.options.allow_from;
        (!allowed.admits(client)).then(|| {
            Fault::new(
                format!("--allow-from of the service {name} admits {}, and refuses {who}", list(allowed.subnets())),
                format!("if it may use the service, run `overlayctl service update {name} --allow-from {allowed},{client}`"),
            )
        })
    }

    /// The fault if a node's programs leave a packet to the host.
    fn not_published(&self, plan: &Plan<'_>, sent: &Sent) -> Option<Fault> {
        let Goal::Node(node, published) = plan.goal else {
            return None;
        };
        let protocol = plan.probe.protocol?;
        let hostname = self.hostname(node);
        let to = plan.probe.to;
        let port = format!("{}/{protocol}", to.port());
        let Some((Service { name, .. }, publish)) = published else {
            for endpoint in self.roster.endpoints().filter(|it| it.owner == node).map(|it| it.endpoint) {
                let guard = PortGuard::of(&endpoint.labels, endpoint.declaration(), self.roster.intent, node);
                if let Some(PortGuard { allowed, .. }) = guard.filter(|it| it.has_port(protocol.number(), to))
                {
                    let cause =
                        format!("Docker publishes {port} for {}, and admits {allowed}", endpoint.name);
                    return Some(Fault::new(
                        cause,
                        "the table overlay_docker drops other and banned clients",
                    ));
                }
            }
            // A process of the host may have got the datagram.
            if protocol == Protocol::Udp
                && sent.outcome == Outcome::Silence
                && !matches!(plan.source, ProbeSource::Client(_))
            {
                return None;
            }
            let cause =
                format!("no service publishes {port}, so {hostname} leaves the packet to its own processes");
            return Some(Fault::new(cause, "`overlayctl service ls` shows the published ports"));
        };
        Some(match publish.address() {
            Some(address) if address != to.ip() => Fault::new(
                format!("the service {name} publishes {port} only on {address}"),
                "use that address",
            ),
            _ if publish.mode() == PublishMode::Host && plan.receivers.iter().all(|it| it.owner != node) => {
                Fault::new(
                    format!(
                        "the service {name} publishes {port} only on nodes with a backend, and {hostname} has none"
                    ),
                    format!("`overlayctl service ps {name}` shows those nodes"),
                )
            }
            _ => Fault::new(
                format!("{hostname} does not serve {port} at {}", to.ip()),
                format!(
                    "if another node has this address, run the command there; else see `overlayctl doctor`, which knows who holds the port on {hostname}"
                ),
            ),
        })
    }

    /// Adds a step for each backend that says why it gets no packet.
    fn without_backend(
        &mut self,
        plan: &Plan<'_>,
        service: &Service,
        node: NodeId,
        inspections: &Inspections,
    ) -> Trace {
        let examined = plan.receivers.iter().filter(|it| inspections.contains_key(&it.endpoint.id));
        let mut first = None;
        for backend in examined {
            let fault = self.unfitness(plan, service, backend, inspections);
            self.add(TraceVerdict::Failed, TraceStage::Backend, backend.owner, fault.cause.clone());
            first.get_or_insert(fault);
        }
        match first {
            Some(Fault { cause, hint }) => self.failed(Fault::new(
                format!("no backend of {} takes the packet: {cause}", service.name),
                hint,
            )),
            None => self.fail(TraceStage::Backend, node, no_backends(service).or_on_down_node(self.roster)),
        }
    }

    fn unfitness(
        &self,
        plan: &Plan<'_>,
        service: &Service,
        backend: &ResolvedEndpoint<'_>,
        inspections: &Inspections,
    ) -> Fault {
        let ResolvedEndpoint { owner, endpoint } = backend;
        let roster = self.roster;
        let health = endpoint.service.as_ref().and_then(|it| it.health.as_ref());
        let members: Vec<_> = roster.view.backends().filter(|(_, it)| service.is_backend(it)).collect();
        let pool = Pool::new(roster.intent, roster.view, &members);
        let is_v4 = plan.probe.to.is_ipv4();
        if let Goal::Node(_, Some((_, port))) = plan.goal
            && families::is_closed(endpoint, port, is_v4)
        {
            let (open, address) = if is_v4 { ("IPv6", "[::]") } else { ("IPv4", "0.0.0.0") };
            return Fault::new(
                format!("{} publishes {} only for {open}", endpoint.name, port.published()),
                format!("to serve both families, publish the port without the address {address}"),
            );
        }
        let state = if let Some(unmet) = roster.intent.why_ignored(*owner, endpoint) {
            format!("is ignored, because {unmet}")
        } else if !roster.intent.is_active(service, endpoint.id, *owner) {
            "is drained, or its node is".to_owned()
        } else if let Some(fault) = listener_fault(plan, backend, inspections) {
            return fault;
        } else if plan.arrivals_at(backend).next().is_none() {
            "has no address of this family".to_owned()
        } else if let Some(health) =
            health.filter(|it| it.state != HealthState::Healthy || it.describe().is_some())
        {
            format!(
                "is {}{}",
                health.state,
                health.describe().map(|it| format!(": {it}")).unwrap_or_default()
            )
        } else if let Some(doubt) = pool.standby(*owner, endpoint) {
            format!("is left out: {doubt}")
        } else {
            "is not selected for this port".to_owned()
        };
        let hint = format!("`overlayctl service ps {}` shows the state of its backends", service.name);
        Fault::new(format!("{} {state}", endpoint.name), hint)
    }

    fn dead_end(&self, node: NodeId) -> Option<Fault> {
        let (cause, hint) = self.dead_end?.explain();
        Some(Fault::new(format!("on {}, {cause}", self.hostname(node)), hint))
    }

    fn not_left(&self, sent: &Sent) -> Fault {
        let error = match &sent.outcome {
            Outcome::Error(error) => format!(": {error}"),
            _ => String::new(),
        };
        let hint = format!("check the routes and the firewall rules in {}", self.from);
        Fault::new(format!("the packet does not leave {}{error}", self.from), hint)
    }

    fn dropped(&self, node: NodeId, what: &str, reason: &str, meaning: &str) -> Fault {
        Fault::new(format!("{} drops {what} ({reason})", self.hostname(node)), meaning)
    }

    fn lost(&self, what: &str, from: NodeId, to: NodeId) -> Fault {
        let intent = &self.roster.intent;
        let port = intent.nodes.get(&to).map(|node| intent.traffic_port(node)).unwrap_or_default();
        let from = self.hostname(from);
        let to = self.hostname(to);
        Fault::new(
            format!("{what} leaves {from}, but does not arrive at {to}"),
            format!("open UDP port {port} from {from} to {to}; `overlayctl doctor` examines the path"),
        )
    }
}

/// Why a receiver would not get the packet, if its namespace shows that.
fn listener_fault(
    plan: &Plan<'_>,
    receiver: &ResolvedEndpoint<'_>,
    inspections: &Inspections,
) -> Option<Fault> {
    let inspection = inspections.get(&receiver.endpoint.id)?.as_ref().ok()?;
    let faults = plan
        .arrivals_at(receiver)
        .map(|to| listener(receiver.endpoint, inspection, plan.probe.protocol, to).err());
    faults.collect::<Option<Vec<_>>>()?.pop()
}

fn no_backends(Service { name, .. }: &Service) -> Fault {
    Fault::new(
        format!("the service {name} has no backend"),
        format!("start one; `overlayctl monitor --since 1h --service {name}` shows where the last ones went"),
    )
}
