//! Chooses the containers whose sockets are watched, and makes symptoms of what is seen there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{ContainerState, Endpoint, EndpointId, Name, NetworkId, NodeId, Severity, Subnet};

use super::Watch;
use super::conversation::{Conversation, Loss, Side, Stalled};
use super::reach::Reach;
use super::serving::{ServerFault, UnservedPort};
use crate::cluster::facts::{Report, Symptom};
use crate::cluster::model::{Attachment, NetnsId, NetnsRef};
use crate::diagnosis::doctor::harm::Scene;
use crate::diagnosis::doctor::kinds::{FindingKind, is_stall};
use crate::diagnosis::doctor::probing::Depth;
use crate::diagnosis::doctor::symptoms::symptom;
use crate::diagnosis::doctor::text::list;

/// On how many nodes other backends are watched for comparison, and how many on each.
const MAX_SIBLING_NODES: usize = 4;
const MAX_SIBLINGS: usize = 4;

/// How many conversations of one container are described.
const MAX_CONVERSATIONS: usize = 8;

/// A network namespace on this node, with what its endpoints have in common.
#[derive(Debug, Clone)]
pub struct Container {
    /// The namespace.
    pub netns: NetnsRef,
    /// Its endpoints.
    pub endpoints: BTreeSet<EndpointId>,
    /// The service that it is a backend of.
    pub service: Option<Name>,
    pub(super) subnets: Vec<Subnet>,
    networks: Vec<NetworkId>,
    name: Name,
}

impl Container {
    /// The containers that should be serving. One that is held, drained, paused or stopping may leave its clients waiting.
    pub fn all(scene: &Scene<'_>) -> Vec<Self> {
        let is_serving = |endpoint: &Endpoint| {
            let service = scene.intent.service_of(endpoint);
            !endpoint.is_held()
                && endpoint.container_info.as_ref().is_none_or(|it| it.state == ContainerState::Running)
                && service.is_none_or(|service| scene.intent.is_active(service, endpoint.id, scene.me))
        };
        let mut all = BTreeMap::<NetnsId, Self>::new();
        let mut excused = BTreeSet::new();
        for Attachment { endpoint, netns, awaits_handover, .. } in scene.attachments.values() {
            if *awaits_handover || endpoint.is_of_host() || !is_serving(endpoint) {
                excused.insert(netns.id);
            }
            let container = all.entry(netns.id).or_insert_with(|| Self {
                netns: netns.clone(),
                endpoints: BTreeSet::new(),
                service: None,
                subnets: Vec::new(),
                networks: Vec::new(),
                name: endpoint.name.clone(),
            });
            if let Some(membership) = endpoint.service.as_ref().filter(|it| it.primary.is_none()) {
                container.service = Some(membership.service.clone());
                container.name = endpoint.name.clone();
            }
            container.endpoints.insert(endpoint.id);
            container.networks.push(endpoint.network);
            container
                .subnets
                .extend(scene.intent.networks.get(&endpoint.network).into_iter().flat_map(|it| &it.subnets));
        }
        all.into_values().filter(|it| !excused.contains(&it.netns.id)).collect()
    }

    /// Whether an examination must look into it. Without a symptom, it waits for its [turn](super::next_turns) in a routine.
    pub fn is_due(&self, before: &Report, depth: Depth) -> bool {
        let names_it =
            |it: &Symptom| is_stall(&it.kind) && it.endpoints.iter().any(|name| name == self.name.as_str());
        depth == Depth::Thorough || before.symptoms.iter().any(names_it)
    }

    /// Some backends of a service to compare the `suspects` with, by their nodes.
    pub fn siblings(
        scene: &Scene<'_>,
        service: &Name,
        suspects: &BTreeSet<EndpointId>,
    ) -> BTreeMap<NodeId, Vec<EndpointId>> {
        let mut siblings = BTreeMap::<NodeId, Vec<EndpointId>>::new();
        for (node, backend) in backends_of(scene, service).filter(|(_, it)| !suspects.contains(&it.id)) {
            if siblings.get(&node).map_or(siblings.len() < MAX_SIBLING_NODES, |it| it.len() < MAX_SIBLINGS) {
                siblings.entry(node).or_default().push(backend.id);
            }
        }
        siblings
    }

    /// Returns the symptoms that the container's sockets have shown. `reaches` are the results for [`Watch::paths_to_measure`].
    pub fn symptoms(
        &self,
        scene: &Scene<'_>,
        watch: &Watch,
        reaches: &BTreeMap<IpAddr, Reach>,
        now: Duration,
    ) -> Vec<Symptom> {
        let is_node = |address| scene.intent.nodes.values().any(|node| node.addr == address);
        let stalled = watch.transfers.stalled(reaches, is_node, now);
        let stalled =
            stalled.iter().filter_map(|it| self.of_stalled(scene, it, reaches.get(&it.conversation.peer)));
        let unserved = watch.serving.unserved(now).map(|it| self.of_unserved(scene, &it));
        let all = unserved.chain(stalled.take(MAX_CONVERSATIONS));
        all.map(|symptom| Symptom { endpoints: vec![self.name.to_string()], ..symptom }).collect()
    }

    /// A warning unless its sockets were listed in the last minute. So several runs can cover a crowded node.
    pub fn unexamined(&self, watch: &Watch, now: Duration) -> Option<Symptom> {
        let hint = "run `overlayctl doctor` again, which begins with these; if they remain, look for \"cannot list sockets\" in the agent's log";
        let texts = ["some containers were not examined", "their faults are unknown", hint];
        let symptom = symptom(FindingKind::ContainersUnexamined, texts);
        let is_unknown = watch.activity.listed_at.is_none_or(|at| now >= at + Duration::from_mins(1));
        is_unknown.then(|| Symptom { endpoints: vec![self.name.to_string()], ..symptom })
    }

    /// Returns the symptoms of the container's counters.
    pub fn counted_symptoms(&self, watch: &Watch, now: Duration) -> Vec<Symptom> {
        let mut symptoms = watch.trend.of_container(self.name.as_str(), watch.serving.resets_some(now), now);
        for symptom in &mut symptoms {
            if self.service.is_none() {
                symptom.severity = Severity::Warning;
            }
            symptom.endpoints = vec![self.name.to_string()];
            symptom.service = self.service.as_ref().map(Name::to_string);
        }
        symptoms
    }

    fn of_unserved(&self, scene: &Scene<'_>, unserved: &UnservedPort) -> Symptom {
        let UnservedPort { port, how, clients, is_certain, is_queue_full, sibling_answers } = unserved;
        let hangs = "the program hangs or waits for something else: look at its log and at the servers that it needs, or restart the container";
        let ends = "the program turns its clients away: look at its log, at its limits and at the servers that it needs";
        let (does, seen, hint) = match how {
            ServerFault::Unaccepted => (
                "does not accept connections",
                "wait too long in the accept queue",
                "the program is stopped, hangs or lacks CPU, or all its workers or file descriptors are in use: look at `ps`, its CPU limit and its log, or restart the container",
            ),
            ServerFault::Unread => (
                "accepts connections and never answers",
                "were given up before the program read the request",
                hangs,
            ),
            ServerFault::StoppedReading => {
                ("has stopped reading", "had data that the program did not read for 10 s or more", hangs)
            }
            ServerFault::Held | ServerFault::Unanswered => (
                "accepts connections and never answers",
                "got no byte in answer to a request, and clients give up",
                hangs,
            ),
            ServerFault::Slow => (
                "answers too slowly",
                "were given up before the answer came",
                "the program is overloaded or waits for something else: look at its CPU limit, its log and the servers that it needs, or add backends",
            ),
            ServerFault::Reset => (
                "ends connections without an answer",
                "were reset by the program before it sent a byte",
                ends,
            ),
            ServerFault::Closed => {
                ("ends connections without an answer", "were closed before the program sent a byte", ends)
            }
        };
        let server =
            self.service.as_ref().map_or("a container".to_owned(), |name| format!("a backend of {name}"));
        let kind = FindingKind::RequestsUnanswered;
        let text = format!("{server} {does} on port {port}");
        let name = |address: &IpAddr| {
            self.endpoint_at(scene, *address).map_or(address.to_string(), |(_, it)| it.name.to_string())
        };
        let senders =
            Vec::from_iter(BTreeSet::from_iter(clients).into_iter().take(MAX_CONVERSATIONS).map(name));
        let mut evidence = vec![format!(
            "at {}, {} {seen}; they came from {}",
            self.name,
            connections(clients.len()),
            list(&senders)
        )];
        evidence.extend(
            is_queue_full
                .then(|| format!("the accept queue of {} is full, so new clients get no answer", self.name)),
        );
        evidence.extend(sibling_answers.then(|| format!("other backends answer on port {port}")));
        Symptom {
            severity: kind.severity_unless(!is_certain),
            service: self.service.as_ref().map(Name::to_string),
            evidence,
            ..symptom(kind, [&text, "the clients that get there", hint])
        }
    }

    /// Returns the symptom of stalled connections, unless the other end was a container that is gone.
    fn of_stalled(&self, scene: &Scene<'_>, stalled: &Stalled, reach: Option<&Reach>) -> Option<Symptom> {
        let Stalled { conversation, loss, count, is_sender, is_certain } = *stalled;
        let Conversation { side, peer, port, .. } = conversation;
        let (other, peers) = match side {
            Side::Inside => {
                self.inside(scene, peer).map(|(name, peers)| (format!("{name} on port {port}"), peers))?
            }
            Side::OutsideClient => (format!("the client {peer} on port {port}"), Vec::new()),
            Side::OutsideServer => (SocketAddr::new(peer, port).to_string(), Vec::new()),
        };
        let (kind, text, hint) = match (loss, side) {
            (Loss::Large, Side::Inside) => (
                FindingKind::LargePacketsLost,
                "large packets between containers are lost",
                "look for a smaller MTU or a firewall rule in the containers, at their veth devices, and between the nodes; if small \
                 requests hang too, a firewall passes only the handshake",
            ),
            (Loss::Large, _) => (
                FindingKind::LargePacketsLost,
                "large packets between containers and the outside are lost",
                "a router, tunnel or firewall on the way drops them without an ICMP error: find it with `tracepath ADDRESS` on the \
                 host, and raise its MTU, let it send ICMP errors, or let it clamp the MSS; if small requests hang too, a firewall \
                 passes only the handshake",
            ),
            (Loss::Any, Side::Inside) => (
                FindingKind::ConnectionsStall,
                "open connections between containers stall",
                "look for a firewall in the containers or between the nodes that drops packets after the handshake, or in one direction",
            ),
            (Loss::Any, _) => (
                FindingKind::ConnectionsStall,
                "open connections between containers and the outside stall",
                "look for a firewall on the way that drops packets after the handshake, or in one direction; if a firewall or NAT \
                 forgets idle connections, raise its timeout or let the programs send keepalives",
            ),
            (Loss::Requests, _) => (
                FindingKind::ConnectionsStall,
                "connections are reset when they send their request",
                "look at the server's log, and for a firewall or proxy on the way that rejects packets after the handshake",
            ),
            (Loss::Answers, _) => (
                FindingKind::ConnectionsStall,
                "requests to a server outside get no answer",
                "try the same from the host; either the server hangs, or a router or firewall on the way drops its answers, as \
                 with too small an MTU",
            ),
        };
        let seen = match (loss, is_sender) {
            (Loss::Large, true) => {
                "full-size segments are retransmitted in vain, while the small ones of the handshake have passed"
            }
            (Loss::Large, false) => "small segments arrive, and no full-size one does",
            (Loss::Any, true) => "data is retransmitted in vain, although the other end is there",
            (Loss::Any, false) => "data is missing, although later segments arrive",
            (Loss::Requests, _) => "the handshake has passed, and a reset has come back for the first data",
            (Loss::Answers, _) => "the requests have arrived, and the server neither answers nor closes",
        };
        let mut evidence = vec![format!("on {} of {} with {other}, {seen}", connections(count), self.name)];
        if let Some(Reach::Narrow(bytes)) = reach {
            evidence
                .push(format!("{peer} answers pings of {bytes} bytes from the host, and none of full size"));
        }
        let (mut towards, servers): (Vec<_>, Vec<_>) =
            peers.into_iter().map(|(node, it)| (node, it.name.to_string())).unzip();
        // The packets of a published port may pass between nodes, unless the host's own pings are lost, too.
        towards.extend(
            (side == Side::OutsideClient && !matches!(reach, Some(Reach::Narrow(_)))).then_some(scene.me),
        );
        let symptom =
            symptom(kind, [text, "the programs in these containers, and those that they talk to", hint]);
        Some(Symptom { severity: kind.severity_unless(!is_certain), evidence, towards, servers, ..symptom })
    }

    /// The name of an address in the container's networks, and the endpoints behind it.
    fn inside<'a>(
        &self,
        scene: &Scene<'a>,
        address: IpAddr,
    ) -> Option<(&'a Name, Vec<(NodeId, &'a Endpoint)>)> {
        match self.networks.iter().find_map(|network| scene.intent.service_with_vip(*network, address)) {
            Some(service) => Some((&service.name, backends_of(scene, &service.name).collect())),
            None => self.endpoint_at(scene, address).map(|(node, it)| (&it.name, vec![(node, it)])),
        }
    }

    fn endpoint_at<'a>(&self, scene: &Scene<'a>, address: IpAddr) -> Option<(NodeId, &'a Endpoint)> {
        let mut all = scene.view.endpoints_with(scene.me, scene.attachments);
        all.find(|(_, it)| self.networks.contains(&it.network) && it.addresses().any(|own| own == address))
    }
}

fn backends_of<'a>(scene: &Scene<'a>, service: &Name) -> impl Iterator<Item = (NodeId, &'a Endpoint)> {
    let is_backend = move |endpoint: &Endpoint| {
        endpoint.service.as_ref().is_some_and(|it| it.service == *service && it.primary.is_none())
    };
    scene.view.backends_with(scene.me, scene.attachments).filter(move |(_, it)| is_backend(it))
}

fn connections(count: usize) -> String {
    format!("{count} connection{}", if count == 1 { "" } else { "s" })
}
