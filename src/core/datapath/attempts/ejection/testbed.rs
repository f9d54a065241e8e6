//! A service whose backends are each on a node of their own, with the ledger and the detector of each node.

use std::collections::VecDeque;
use std::time::Duration;

use overlay_api::model::{EndpointId, Health, Protocol};

use super::{Detector, DetectorInput, Verdicts};
use crate::cluster::facts::{NodeFact, View};
use crate::cluster::intent::Intent;
use crate::cluster::model::{Attachment, Service};
use crate::cluster::shared::SharedMap;
use crate::datapath::attempts::{
    Attempt, AttemptLocation, AttemptOutcome, FailingTarget, Ledger, Reading, Way,
};
use crate::fixtures::{
    attachment, bare_service, cluster, create, fact, membership, network, node_id, publish,
};
use crate::services::outliers::{Siblings, Standing};

pub(super) struct Testbed {
    intent: Intent,
    pub(super) service: Service,
    pub(super) nodes: Vec<Node>,
    /// What all nodes know, and what is on its way to them.
    view: View,
    gossip: VecDeque<(Duration, usize, Verdicts, Option<Health>)>,
    pub(super) gossip_delay: Duration,
    /// How often a node has announced something new.
    pub(super) announcements: usize,
    pub(super) standing: Standing,
}

pub(super) struct Node {
    attachments: SharedMap<EndpointId, Attachment>,
    location: AttemptLocation,
    ledger: Ledger,
    detector: Detector,
    announced: (Verdicts, Option<Health>),
    pub(super) health: Option<Health>,
    pub(super) listeners: Vec<u16>,
    /// The attempts that no reading has had yet. Some end in the future.
    attempts: Vec<Attempt>,
}

pub(super) const fn id(backend: usize) -> EndpointId {
    EndpointId::from_bytes([backend as u8 + 1; 16])
}

impl Testbed {
    pub(super) fn new(backends: u8) -> Self {
        let mut intent = cluster(backends);
        let network = network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
        let service = Service { publish: vec![publish("8080", 80)], ..bare_service(1, &[&network]) };
        intent.services.insert(service.id, service.clone());
        let mut view = View::default();
        let node = |n: u8| {
            let mut backend = attachment(n, &network, [10, 1, 0, 100 + n]);
            backend.endpoint.service = membership(1, 1);
            view.node_view_mut(node_id(n)).endpoints.insert(backend.endpoint.id, backend.endpoint.clone());
            Node {
                location: AttemptLocation::Endpoint(network.vni.get(), backend.endpoint.mac.bytes()),
                attachments: [(backend.endpoint.id, backend)].into(),
                ledger: Ledger::default(),
                detector: Detector::default(),
                announced: Default::default(),
                health: None,
                listeners: vec![80],
                attempts: Vec::new(),
            }
        };
        let nodes = (1..=backends).map(node).collect();
        Self {
            intent,
            service,
            nodes,
            view,
            gossip: VecDeque::new(),
            gossip_delay: Duration::ZERO,
            announcements: 0,
            standing: Standing::default(),
        }
    }

    pub(super) fn set_affinity(&mut self, affinity: &str) {
        self.service.options.affinity = affinity.parse().unwrap();
        self.intent.services.insert(self.service.id, self.service.clone());
    }

    /// Lets a node read its attempts, and decide.
    pub(super) fn tick(&mut self, backend: usize, now: Duration) {
        let Node { attachments, ledger, detector, listeners, attempts, announced, health, .. } =
            &mut self.nodes[backend];
        let mut ended: Vec<Attempt> = attempts.extract_if(.., |attempt| attempt.at <= now).collect();
        ended.sort_by_key(|attempt| attempt.at);
        let reading = Reading { attempts: ended, ..Reading::default() };
        detector.record(&ledger.record(&reading, &self.intent, attachments, now), attachments, now);
        for endpoint in &ledger.unexamined() | &detector.unexamined(&ledger.failing_targets(), now) {
            ledger.set_listeners(endpoint, &listeners.iter().copied().collect());
            detector.set_listeners(
                endpoint,
                listeners.iter().map(|port| (Protocol::Tcp, *port)).collect(),
                now,
            );
        }
        for (subject, target) in detector.take_recovered() {
            ledger.forget(subject, target);
        }
        let me = node_id(backend as u8 + 1);
        let input = DetectorInput { me, intent: &self.intent, view: &self.view, attachments };
        let news = (detector.judge(input, &ledger.failing_targets(), now), health.clone());
        if news != *announced {
            self.announcements += 1;
            announced.clone_from(&news);
            self.gossip.push_back((now + self.gossip_delay, backend, news.0, news.1));
        }
    }

    /// Lets the facts arrive that are due.
    pub(super) fn deliver(&mut self, now: Duration) {
        while let Some((_, backend, verdicts, health)) = self.gossip.pop_front_if(|(due, ..)| *due <= now) {
            let (n, Verdicts { ejected, troubles }) = (backend as u8 + 1, verdicts);
            let facts = self.view.node_view_mut(node_id(n));
            facts.fact = Some(NodeFact { ejected, troubles, ..fact(n, 1500) });
            let endpoint = &mut self.nodes[backend].attachments.get_mut(&id(backend)).unwrap().endpoint;
            endpoint.service.as_mut().unwrap().health = health;
            facts.endpoints.insert(endpoint.id, endpoint.clone());
            self.standing =
                Siblings::of(&self.intent, &self.view, Some(&self.service), self.view.backends()).standing();
        }
    }

    /// Whether the nodes give a backend new clients on this port.
    pub(super) fn serves(&self, backend: usize, port: u16) -> bool {
        let is_healthy = self.nodes[backend].attachments[&id(backend)].endpoint.is_healthy();
        (is_healthy || self.standing.is_spared_on(id(backend), port))
            && self.standing.whole_ejection(id(backend)).is_none()
            && self.standing.ejected_ports(id(backend)).all(|ejected| ejected != port)
    }

    /// The backends that get no new clients on this port.
    pub(super) fn out(&self, port: u16) -> Vec<usize> {
        (0..self.nodes.len()).filter(|backend| !self.serves(*backend, port)).collect()
    }
}

impl Node {
    /// Notes an attempt that ends at the time `at`.
    pub(super) fn note(
        &mut self,
        (way, client): (Way, u8),
        port: u16,
        outcome: AttemptOutcome,
        is_repeated: bool,
        at: Duration,
    ) {
        let client = if way == Way::Published { [198, 51, 100, client] } else { [10, 1, 0, client] };
        self.attempts.push(Attempt {
            location: self.location,
            way,
            client: client.into(),
            server: ([10, 1, 0, 100], port).into(),
            backend: None,
            outcome,
            is_repeated,
            is_crafted: false,
            at,
        });
    }

    pub(super) fn failing_targets(&self) -> Vec<FailingTarget> {
        let mut failing_targets = self.ledger.failing_targets();
        self.detector.complete(&mut failing_targets);
        failing_targets
    }
}
