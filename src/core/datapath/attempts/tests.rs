use super::*;
use crate::datapath::traffic::Traffic;
use crate::fixtures::{World, attachment, bare_service, membership, publish};

const BACKEND: EndpointId = EndpointId::from_bytes([11; 16]);

struct Node {
    world: World,
    ledger: Ledger,
    now: Duration,
}

impl Node {
    fn new() -> Self {
        let mut world = World::new();
        let network = world.network("mynet");
        let mut service = bare_service(1, &[&network]);
        service.publish.push(publish("8080", 80));
        world.intent.services.insert(service.id, service);
        let mut backend = attachment(11, &network, [10, 1, 0, 11]);
        backend.endpoint.service = membership(1, 1);
        world.add_local(backend);
        Self { world, ledger: Ledger::default(), now: Duration::from_secs(100) }
    }

    fn attempt(&self, way: Way, outcome: AttemptOutcome) -> Attempt {
        let mac = self.world.attachments[&BACKEND].endpoint.mac.bytes();
        let (location, port) = match way {
            Way::Ingress => (AttemptLocation::Port(8080), 8080),
            _ => (AttemptLocation::Endpoint(self.world.network("mynet").vni.get(), mac), 80),
        };
        let (client, server) = ([198, 51, 100, 7].into(), ([203, 0, 113, 1], port).into());
        let is_repeated = outcome == AttemptOutcome::Unanswered;
        Attempt {
            location,
            way,
            client,
            server,
            backend: None,
            outcome,
            is_repeated,
            is_crafted: false,
            at: self.now,
        }
    }

    /// Lets so many seconds pass, each with these attempts. Returns how many of them could eject a backend.
    fn run(&mut self, seconds: u64, attempts: &[Attempt]) -> usize {
        let mut failed = 0;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            let count = |it: &Attempt| {
                let [answered, refused] = [AttemptOutcome::Answered, AttemptOutcome::Refused]
                    .map(|outcome| (it.outcome == outcome).into());
                (it.location, it.way, Answers { answered, micros: 10 * answered, refused })
            };
            let reading = Reading {
                attempts: attempts.iter().map(|it| Attempt { at: self.now, ..*it }).collect(),
                answers: attempts.iter().map(count).collect(),
                drops: Vec::new(),
            };
            let samples = self.ledger.record(&reading, &self.world.intent, &self.world.attachments, self.now);
            failed += samples.iter().filter(|it| !it.attempt.is_good()).count();
        }
        failed
    }

    fn has_harm(&self) -> bool {
        !self.ledger.failing_targets().is_empty()
    }
}

#[test]
fn a_backend_that_leaves_clients_unanswered_does_harm_until_it_answers() {
    let mut node = Node::new();
    let [good, bad] = [AttemptOutcome::Answered, AttemptOutcome::Unanswered]
        .map(|outcome| node.attempt(Way::Published, outcome));
    node.run(3, &[good]);
    node.run(4, &[bad, bad]);
    assert!(!node.has_harm());
    node.run(2, &[bad]);
    assert!(node.has_harm());
    node.run(15, &[]);
    assert!(node.has_harm());
    node.run(2, &[bad]);
    node.run(29, &[]);
    assert!(node.has_harm());
    node.run(5, &[good]);
    assert!(!node.has_harm());
    let mut traffic = Traffic::default();
    node.ledger.add_figures(&mut traffic, &node.world.intent, &node.world.attachments);
    let figures = traffic.served.values().next().unwrap();
    assert_eq!(
        (figures.attempts, figures.answered, figures.unanswered, figures.mean_micros()),
        (20, 8, 12, Some(10))
    );
}

#[test]
fn failures_on_a_port_that_has_never_answered_count_only_if_a_program_listens() {
    for listens in [false, true] {
        let mut node = Node::new();
        node.run(7, &[node.attempt(Way::Served, AttemptOutcome::Unanswered)]);
        assert_eq!((node.has_harm(), node.ledger.unexamined().len()), (false, 1));
        node.ledger.set_listeners(BACKEND, &[if listens { 80 } else { 81 }].into());
        node.run(1, &[]);
        assert_eq!(node.has_harm(), listens);
    }
}

#[test]
fn some_failures_are_harm_and_rare_ones_are_none() {
    for (good_ones, is_harm) in [(3, true), (12, false)] {
        let mut node = Node::new();
        let mut attempts = vec![node.attempt(Way::Served, AttemptOutcome::Answered); good_ones];
        attempts.insert(0, node.attempt(Way::Served, AttemptOutcome::Refused));
        node.run(20, &attempts);
        assert_eq!(node.has_harm(), is_harm);
        node.run(31, &[]);
        assert!(!node.has_harm());
    }
}

#[test]
fn scanners_floods_and_clients_that_vanish_do_no_harm() {
    let mut node = Node::new();
    let [served, asked] =
        [Way::Published, Way::Ingress].map(|way| node.attempt(way, AttemptOutcome::Unanswered));
    let mut attempts = vec![
        Attempt { is_crafted: true, ..served },
        Attempt { client: [127, 0, 0, 9].into(), is_repeated: false, ..served },
        Attempt { client: [10, 1, 0, 99].into(), is_repeated: false, ..served },
        Attempt { is_repeated: false, ..asked },
        Attempt { is_crafted: true, ..asked },
        Attempt { client: [198, 51, 100, 8].into(), ..asked },
    ];
    let scan = node.attempt(Way::Inside, AttemptOutcome::Unanswered);
    attempts.extend((1..200).map(|port| Attempt { server: (scan.server.ip(), port).into(), ..scan }));
    node.run(1, &[Way::Published, Way::Ingress].map(|way| node.attempt(way, AttemptOutcome::Answered)));
    node.run(20, &attempts);
    assert!(!node.has_harm());
    node.run(7, &[asked]);
    assert!(node.has_harm(), "this client has heard answers before");
}

#[test]
fn an_address_outside_that_has_never_answered_counts_only_if_no_other_does() {
    let mut node = Node::new();
    let dead = node.attempt(Way::Outside, AttemptOutcome::Unanswered);
    node.run(7, &[dead]);
    assert!(node.has_harm());
    let other = Attempt {
        server: ([203, 0, 113, 2], 80).into(),
        ..node.attempt(Way::Outside, AttemptOutcome::Answered)
    };
    node.run(1, &[dead, other]);
    assert!(!node.has_harm());
}

#[test]
fn forged_syns_do_no_harm_however_like_those_of_real_clients_they_are() {
    for has_real_clients in [false, true] {
        let mut node = Node::new();
        let real = [Way::Published, Way::Ingress].map(|way| node.attempt(way, AttemptOutcome::Answered));
        let [served, asked] =
            [Way::Published, Way::Ingress].map(|way| node.attempt(way, AttemptOutcome::Unanswered));
        for number in 0..100 {
            let mut attempts = vec![Attempt { client: [100, 64, 0, number].into(), ..asked }];
            for client in ["127.0.0.9", "0.1.2.3", "224.0.0.9", "10.1.0.99", "fe80::9", "::1"] {
                attempts.push(Attempt { client: client.parse().unwrap(), ..served });
            }
            attempts.extend(real.iter().filter(|_| has_real_clients && number < 50));
            assert_eq!((node.run(1, &attempts), node.has_harm()), (0, false));
        }
    }
}

#[test]
fn a_client_that_was_answered_once_counts_for_as_long_as_it_fails_and_among_many_others() {
    let mut node = Node::new();
    let [good, bad] = [AttemptOutcome::Answered, AttemptOutcome::Unanswered]
        .map(|outcome| node.attempt(Way::Ingress, outcome));
    for round in 0..50 {
        let others = (0..200).map(|n| Attempt { client: [100, 64, round, n].into(), ..good });
        node.run(1, &Vec::from_iter(others));
    }
    node.run(1, &[good]);
    node.run(600, &[]);
    node.run(4000, &[bad]);
    assert!(node.has_harm());
}

#[test]
fn held_resets_of_a_port_that_was_never_served_do_no_harm() {
    let mut node = Node::new();
    let own = node.world.intent.nodes.values().next().unwrap().addr;
    let service = node.world.intent.services.values().next().unwrap().clone();
    let ports = vec![publish("8080", 80), publish("8081", 81)];
    node.world
        .intent
        .services
        .insert(service.id, crate::cluster::model::Service { publish: ports, ..service });
    let from_container =
        |port, outcome| Attempt { server: (own, port).into(), ..node.attempt(Way::Outside, outcome) };
    let from_outside = |port, outcome| Attempt {
        location: AttemptLocation::Port(port),
        way: Way::Ingress,
        ..from_container(port, outcome)
    };
    let both = |port, outcome| [from_container(port, outcome), from_outside(port, outcome)];
    let (open, closed, broken) = (
        both(8080, AttemptOutcome::Answered),
        both(8081, AttemptOutcome::Unanswered),
        both(8080, AttemptOutcome::Unanswered),
    );
    let at_vip = node.attempt(Way::Inside, AttemptOutcome::Refused);
    node.run(1, &open);
    node.run(20, &[closed[0], closed[1], at_vip]);
    assert!(!node.has_harm());
    node.run(7, &broken);
    assert_eq!(node.ledger.failing_targets().len(), 2);
}
