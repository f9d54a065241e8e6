//! A model of queues. Each backend serves one request at a time, and drops the SYNs that find its backlog full. Clients repeat
//! those every second, until they give up. The same requests go once to the backends in turn, and once through the real ledgers,
//! detectors, health trackers and limit, with a random choice in place of the hash.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::Range;
use std::time::Duration;

use overlay_api::model::{Health, HealthState};

use super::testbed::Testbed;
use crate::datapath::attempts::{AttemptOutcome, Way};
use crate::services::health::{Checks, Failure, Tracker};

/// All times are in milliseconds.
const SECOND: u64 = 1000;
const LENGTH: u64 = 60 * SECOND;
/// The answers of so many seconds are compared.
const WINDOW: usize = 20;

#[derive(Debug, Clone, Copy)]
struct Scenario {
    seed: u64,
    backends: u8,
    service_time: u64,
    backlog: u64,
    /// The requests in percent of the capacity: in the first half of each period, and in the second.
    load: [u64; 2],
    period: u64,
    clients: u8,
    patience: u64,
    gossip_delay: u64,
    /// When the first backend stops answering clients, and whether it still passes the checks.
    fault: Option<(u64, bool)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Balancer {
    RoundRobin,
    /// The hash, and nothing else.
    Hash,
    Overlay,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    /// A client sends the SYN of the request that began then, again to the same backend if it has one.
    Syn { began: u64, client: u8, backend: Option<usize> },
    /// A node reads its attempts, and checks its backend.
    Tick(usize),
}

/// `SplitMix64`.
struct Random(u64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ mixed >> 31) % limit
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

impl Scenario {
    fn random(seed: u64, load: [u64; 2]) -> Self {
        let mut random = Random(seed);
        Self {
            seed,
            backends: random.pick(&[2, 3, 3, 5, 8]),
            service_time: random.pick(&[100, 250, 1000]),
            backlog: random.pick(&[2, 8, 16]),
            load,
            period: random.pick(&[6, 14, 30]) * SECOND,
            clients: random.pick(&[1, 12, 250]),
            patience: random.pick(&[5, 8]) * SECOND,
            gossip_delay: random.pick(&[50, 300, 1500]),
            fault: None,
        }
    }

    /// The requests arrive independently of each other.
    fn requests(&self) -> Vec<Reverse<(u64, Event)>> {
        let mut random = Random(!self.seed);
        let mut requests = Vec::new();
        let mut time = 0.0;
        while (time as u64) < LENGTH {
            let began = time as u64;
            let client = random.below(self.clients.into()) as u8;
            requests.push(Reverse((began, Event::Syn { began, client, backend: None })));
            let load = self.load[usize::from(2 * (began % self.period) >= self.period)];
            let mean = (100 * self.service_time) as f64 / (load * u64::from(self.backends)) as f64;
            time -= mean * ((1 + random.below(1 << 20)) as f64 / f64::from(1 << 20)).ln();
        }
        requests
    }

    /// Returns the number of answers in each second.
    fn run(&self, balancer: Balancer) -> Vec<u64> {
        let backends = usize::from(self.backends);
        let mut testbed = Testbed::new(self.backends);
        testbed.gossip_delay = Duration::from_millis(self.gossip_delay);
        let healthy = Health { state: HealthState::Healthy, ..Health::starting(0) };
        let tracker = || Tracker::new(Checks::of(&testbed.service, None).unwrap(), Some(healthy.clone()));
        let mut trackers: Vec<_> = (0..backends).map(|_| tracker()).collect();
        let mut events = BinaryHeap::from(self.requests());
        if balancer == Balancer::Overlay {
            events.extend((0..backends).map(|backend| Reverse((backend as u64 * 137, Event::Tick(backend)))));
        }
        let mut random = Random(self.seed << 32);
        let mut turns = (0..backends).cycle();
        let mut busy_until = vec![0; backends];
        let mut answers = vec![0; (LENGTH / SECOND) as usize];
        while let Some(Reverse((time, event))) = events.pop().filter(|Reverse((time, _))| *time < LENGTH) {
            let now = Duration::from_millis(100 * SECOND + time);
            let fault = |backend| self.fault.filter(|(since, _)| backend == 0 && time >= *since);
            testbed.deliver(now);
            let (began, client, backend) = match event {
                Event::Syn { began, client, backend } => (began, client, backend),
                Event::Tick(backend) => {
                    // The check of a busy backend passes, because its program goes on accepting clients.
                    let passes = fault(backend).is_none_or(|(_, passes)| passes);
                    trackers[backend].record([passes.then_some(()).ok_or(Failure::Silent)], now);
                    testbed.nodes[backend].health = trackers[backend].health().cloned();
                    testbed.tick(backend, now);
                    events.push(Reverse((time + SECOND, Event::Tick(backend))));
                    continue;
                }
            };
            let backend = match backend.filter(|backend| testbed.serves(*backend, 80)) {
                Some(backend) => backend,
                None if balancer == Balancer::RoundRobin => turns.next().unwrap(),
                None => random.pick(&Vec::from_iter((0..backends).filter(|it| testbed.serves(*it, 80)))),
            };
            let has_room = busy_until[backend] <= time + (self.backlog + 1) * self.service_time;
            let is_accepted = has_room && fault(backend).is_none();
            if is_accepted {
                // The program also serves the requests whose clients have given up.
                let end = busy_until[backend].max(time) + self.service_time;
                busy_until[backend] = end;
                if end < LENGTH && end <= began + self.patience {
                    answers[(end / SECOND) as usize] += 1;
                }
            } else if time + SECOND < began + self.patience {
                events.push(Reverse((time + SECOND, Event::Syn { began, client, backend: Some(backend) })));
            }
            // The data path waits two seconds for an answer.
            let node = &mut testbed.nodes[backend];
            match (time - began, is_accepted) {
                (0 | SECOND, true) => {
                    node.note((Way::Published, client), 80, AttemptOutcome::Answered, time > began, now);
                }
                (SECOND, false) => {
                    node.note(
                        (Way::Published, client),
                        80,
                        AttemptOutcome::Unanswered,
                        true,
                        now + Duration::from_secs(1),
                    );
                }
                _ => {}
            }
        }
        answers
    }
}

/// The worst ratio of the answers in any window.
fn worst_ratio(answers: &[u64], control: &[u64]) -> f64 {
    let sum = |window: &[u64]| window.iter().sum::<u64>() as f64;
    let windows = answers.windows(WINDOW).zip(control.windows(WINDOW));
    windows.map(|(answers, control)| sum(answers) / sum(control)).fold(f64::INFINITY, f64::min)
}

/// Steady loads from half to three times the capacity, and bursts.
fn scenarios(seeds: Range<u64>) -> impl Iterator<Item = Scenario> {
    let steady = [50, 80, 100, 120, 150, 300].map(|load| [load, load]);
    let loads = steady.into_iter().chain([[20, 200], [70, 400]]).cycle();
    seeds.zip(loads).map(|(seed, load)| Scenario::random(seed, load))
}

#[test]
fn equal_backends_answer_as_many_requests_as_with_round_robin() {
    for scenario in scenarios(0..16) {
        let scenario = Scenario { service_time: 100, backlog: 8, ..scenario };
        let ratio = worst_ratio(&scenario.run(Balancer::Overlay), &scenario.run(Balancer::RoundRobin));
        println!("{ratio:.3} of round robin: {scenario:?}");
        // Exactly at the capacity, the uneven spread of a hash costs most, with or without Overlay's help.
        let least = if scenario.load == [100, 100] { 0.94 } else { 0.95 };
        assert!(ratio >= least, "{ratio}: {scenario:?}");
    }
}

/// A hash spreads less evenly than round robin. With few requests in a window, or queues that outlast the clients' patience,
/// that alone can cost more than 5 %. But Overlay must add nothing to it.
#[test]
fn equal_backends_are_never_out_however_slow_they_are() {
    for scenario in scenarios(16..32) {
        assert_eq!(scenario.run(Balancer::Overlay), scenario.run(Balancer::Hash), "{scenario:?}");
    }
}

#[test]
fn a_service_with_a_broken_backend_answers_more_than_with_round_robin() {
    for seed in 0..6 {
        let fault = Some((5 * SECOND, seed % 2 == 0));
        let scenario = Scenario {
            backends: 2 + seed as u8 % 3,
            service_time: 100,
            backlog: 8,
            fault,
            ..Scenario::random(seed, [40, 40])
        };
        let answers = |scenario: Scenario, balancer| scenario.run(balancer)[15..].iter().sum::<u64>() as f64;
        let all = answers(Scenario { fault: None, ..scenario }, Balancer::RoundRobin);
        let [round_robin, overlay] =
            [Balancer::RoundRobin, Balancer::Overlay].map(|it| answers(scenario, it) / all);
        println!("{overlay:.2} of all requests, and {round_robin:.2} with round robin: {scenario:?}");
        assert!(overlay > 0.85 && round_robin < 0.8, "{overlay} and {round_robin}: {scenario:?}");
    }
}
