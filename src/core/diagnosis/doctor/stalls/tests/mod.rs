//! A backend whose sockets tests describe.

mod serving;
mod transfers;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{Availability, Endpoint, HELD_LABEL, ServiceMembership, Weight};

use super::{AcceptQueue, Container, Phase, Reach, TcpSocket, Watch};
use crate::cluster::facts::{Report, Symptom};
use crate::diagnosis::doctor::{Counters, Depth, Scene};
use crate::fixtures::{World, attachment, create_service, node_id, service};

/// The container c1 on this node, the container c2 on node 2, and two addresses outside.
const OWN: [u8; 4] = [10, 1, 0, 9];
const PEER: [u8; 4] = [10, 1, 0, 10];
const CLIENT: [u8; 4] = [203, 0, 113, 1];
const SERVER: [u8; 4] = [203, 0, 113, 2];

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

struct Case {
    world: World,
    watch: Watch,
    now: Duration,
    last_id: u64,
    queue: AcceptQueue,
    counters: Counters,
    reaches: BTreeMap<IpAddr, Reach>,
}

impl Case {
    /// c1 and c2 are backends of `web`, and c1 listens on port 80. A look has begun.
    fn new() -> Self {
        let mut world = World::new();
        let network = world.network("mynet");
        let web = service(&mut world.intent, create_service(1, "web", &[1], &[])).unwrap();
        let [mut own, mut peer] = [attachment(1, &network, OWN), attachment(2, &network, PEER)];
        own.endpoint.service = Some(ServiceMembership::new(web.name, Weight::default()));
        peer.endpoint.service.clone_from(&own.endpoint.service);
        world.add_local(own);
        world.add_remote(2, peer);
        let (watch, counters, reaches) = Default::default();
        let queue = AcceptQueue { port: 80, is_full: false };
        let mut case = Self { world, watch, now: ms(1_000_000), last_id: 0, queue, counters, reaches };
        case.look_again(Duration::ZERO);
        case
    }

    fn scene(&self) -> Scene<'_> {
        let World { me, intent, view, attachments, .. } = &self.world;
        Scene { me: *me, intent, view, attachments, boot: Duration::ZERO }
    }

    fn container(&self) -> Container {
        Container::all(&self.scene()).remove(0)
    }

    fn look_again(&mut self, later: Duration) {
        let container = self.container();
        self.watch.end();
        self.watch.begin(&container);
        self.list_again(later);
    }

    fn list_again(&mut self, later: Duration) {
        self.now += later;
        self.watch.list(&[self.queue], &self.counters, self.now);
    }

    /// A connection that a client has just opened, and on which nothing has happened.
    fn from(&self, client: [u8; 4]) -> TcpSocket {
        TcpSocket {
            id: 0,
            seen_at: self.now,
            own: SocketAddr::from((OWN, 80)),
            other: SocketAddr::from((client, 40_000)),
            phase: Phase::Open,
            has_owner: true,
            sent: 0,
            acked: 0,
            pending: 0,
            received: 0,
            unread: 0,
            segments_received: 0,
            packet_size: 1450,
            sends_large: false,
            receives_large: false,
            has_retransmitted: false,
            peer_has_gap: false,
            has_gap: false,
            timeouts: 0,
            stalled_for: ms(0),
            since_sent: ms(0),
            since_received: ms(0),
            since_heard: ms(0),
        }
    }

    /// The same so long after a request, which the program has read.
    fn request(&self, age: u64) -> TcpSocket {
        let [since_sent, since_received, since_heard] = [ms(age); 3];
        TcpSocket {
            received: 80,
            segments_received: 1,
            since_sent,
            since_received,
            since_heard,
            ..self.from(CLIENT)
        }
    }

    fn answered(&self, age: u64) -> TcpSocket {
        TcpSocket { sent: 200, acked: 200, ..self.request(age) }
    }

    /// Shows so many new sockets like this one.
    fn see(&mut self, count: usize, socket: TcpSocket) {
        for _ in 0..count {
            self.last_id += 1;
            self.watch.see(&TcpSocket { id: self.last_id, ..socket });
        }
    }

    fn symptoms(&self) -> Vec<Symptom> {
        self.container().symptoms(&self.scene(), &self.watch, &self.reaches, self.now)
    }

    /// Each symptom as its severity and its text. Only a container that is suspect or gets pings is judged.
    fn found(&self) -> String {
        let symptoms = self.symptoms();
        let is_judged = self.watch.is_suspect(self.now) || !self.watch.paths_to_measure(self.now).is_empty();
        assert!(symptoms.is_empty() || is_judged, "{symptoms:#?}");
        Vec::from_iter(symptoms.iter().map(|it| format!("{:?}: {}", it.severity, it.text))).join("; ")
    }
}

#[test]
fn a_held_or_drained_container_is_not_watched() {
    let mut case = Case::new();
    let mut held = case.world.attachments.values().next().unwrap().clone();
    let Endpoint { labels, .. } = &mut held.endpoint;
    labels.insert(HELD_LABEL.to_owned(), String::new());
    case.world.add_local(held);
    assert!(Container::all(&case.scene()).is_empty());

    let mut case = Case::new();
    let node = case.world.intent.nodes.get_mut(&node_id(1)).unwrap();
    node.availability = Availability::Drain;
    assert!(Container::all(&case.scene()).is_empty());
}

#[test]
fn each_routine_looks_into_containers_with_a_symptom() {
    let mut case = Case::new();
    let (container, healthy) = (case.container(), Report::default());
    assert!(container.is_due(&healthy, Depth::Thorough) && !container.is_due(&healthy, Depth::Routine));
    case.see(3, TcpSocket { has_owner: false, ..case.request(5000) });
    assert!(container.is_due(&Report { symptoms: case.symptoms(), ..healthy }, Depth::Routine));
}

#[test]
fn a_suspect_is_compared_with_the_other_backends() {
    let case = Case::new();
    let Container { service, endpoints, .. } = case.container();
    let siblings = Container::siblings(&case.scene(), &service.unwrap(), &endpoints);
    assert_eq!(Vec::from_iter(siblings.keys().copied()), [node_id(2)]);
}

#[test]
fn a_container_without_a_whole_recent_listing_is_unexamined() {
    let mut case = Case::new();
    let container = case.container();
    assert_eq!(container.unexamined(&case.watch, case.now).unwrap().endpoints, ["c1"]);
    case.watch.activity.listed_at = Some(case.now);
    assert!(container.unexamined(&case.watch, case.now + ms(10_000)).is_none());
    assert!(container.unexamined(&case.watch, case.now + ms(60_000)).is_some());
}

#[test]
fn a_program_that_has_stopped_reading_is_told_from_a_slow_one() {
    let found = |writers, age, bytes_read_meanwhile: u64, serves_others| {
        let mut case = Case::new();
        for (later, read) in [(0, 0), (2800, bytes_read_meanwhile)] {
            case.list_again(ms(later));
            case.last_id = 0;
            case.see(
                writers,
                TcpSocket { received: 900_000, unread: 100_000 - read, ..case.request(age + later) },
            );
            case.see(usize::from(serves_others), case.answered(100));
        }
        case.found()
    };
    assert_eq!(found(3, 10_000, 0, false), "Error: a backend of web has stopped reading on port 80");
    assert_eq!(found(1, 30_000, 0, false), "Warning: a backend of web has stopped reading on port 80");
    assert_eq!(found(1, 10_000, 0, false), "");
    assert_eq!(found(3, 1000, 0, false), "");
    assert_eq!(found(3, 30_000, 100, false), "");
    assert_eq!(found(3, 30_000, 0, true), "");
}
