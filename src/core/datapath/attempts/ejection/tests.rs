use std::ops::Range;

use super::testbed::{Testbed, id};
use super::*;
use crate::datapath::attempts::AttemptOutcome::{self, Answered, Refused, Unanswered};
use crate::datapath::attempts::Way::{self, Published, Served};

const NOBODY: [usize; 0] = [];

/// Each of these clients asks this backend on this port once a second, while it gets clients there.
type Asking = (usize, u16, Way, Range<u8>, AttemptOutcome);

struct Run {
    testbed: Testbed,
    now: Duration,
}

impl Run {
    fn new(backends: u8) -> Self {
        Self { testbed: Testbed::new(backends), now: Duration::from_secs(100) }
    }

    /// Lets so many seconds pass. Returns the backends that were out on port 80 at any time.
    fn pass(&mut self, seconds: u64, askings: &[Asking]) -> Vec<usize> {
        let mut out = BTreeSet::new();
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            for (backend, port, way, clients, outcome) in askings {
                for client in
                    clients.clone().filter(|_| self.testbed.serves(*backend, *port)).collect::<Vec<_>>()
                {
                    self.testbed.nodes[*backend].note(
                        (*way, client),
                        *port,
                        *outcome,
                        *outcome == Unanswered,
                        self.now,
                    );
                }
            }
            (0..self.testbed.nodes.len()).for_each(|backend| self.testbed.tick(backend, self.now));
            self.testbed.deliver(self.now);
            out.extend(self.testbed.out(80));
        }
        out.into_iter().collect()
    }

    /// For each finding about a backend, whether it says that the backend is ejected.
    fn findings(&self, backend: usize) -> Vec<bool> {
        self.testbed.nodes[backend].failing_targets().iter().map(|it| it.is_ejected).collect()
    }
}

fn outside(backend: usize, clients: Range<u8>, outcome: AttemptOutcome) -> Asking {
    (backend, 80, Published, clients, outcome)
}

#[test]
fn a_broken_backend_is_ejected_for_ever_longer_until_it_answers() {
    for (backends, clients) in [(2, 1), (3, 12), (5, 100)] {
        let mut run = Run::new(backends);
        let [good, bad] = [Answered, Unanswered].map(|outcome| [outside(0, 0..clients, outcome)]);
        run.pass(3, &good);
        assert_eq!(run.pass(4, &bad), NOBODY);
        assert_eq!(run.pass(2, &bad), [0], "of {backends}");
        assert!(run.testbed.standing.whole_ejection(id(0)).is_some());
        assert_eq!(run.findings(0), [true]);
        run.pass(15, &[]);
        assert_eq!((run.testbed.out(80), run.findings(0)), (vec![], vec![false]));
        run.pass(3, &bad);
        run.pass(29, &[]);
        assert_eq!((run.testbed.out(80), run.findings(0)), (vec![0], vec![true]));
        run.pass(7, &good);
        assert_eq!((run.testbed.out(80), run.findings(0)), (vec![], vec![]));
    }
}

#[test]
fn a_backend_that_fails_all_clients_outside_is_ejected_although_it_answers_containers() {
    let mut run = Run::new(2);
    let inside = (0, 80, Served, 10..20, Answered);
    run.pass(3, &[inside.clone(), outside(0, 0..1, Answered)]);
    assert_eq!(run.pass(7, &[inside, outside(0, 0..1, Unanswered)]), [0]);
}

#[test]
fn backends_that_fail_alike_stay_and_are_reported() {
    for (backends, failing) in [(1, 1), (2, 2), (3, 2), (3, 3), (8, 5)] {
        let mut run = Run::new(backends);
        let askings: Vec<_> = (0..failing).map(|backend| outside(backend, 0..3, Unanswered)).collect();
        assert_eq!(run.pass(60, &askings), NOBODY, "{failing} of {backends}");
        assert_eq!((run.findings(0), run.testbed.announcements), (vec![false], failing));
    }
}

#[test]
fn nodes_that_eject_before_they_hear_of_each_other_take_out_half_at_most() {
    let mut run = Run::new(4);
    run.testbed.gossip_delay = Duration::from_secs(8);
    let askings: Vec<_> = (0..3).map(|backend| outside(backend, 0..3, Unanswered)).collect();
    run.pass(1, &[0, 1, 2].map(|backend| outside(backend, 0..3, Answered)));
    assert_eq!(run.pass(16, &askings), [0, 1]);
    for _ in 0..100 {
        assert!(run.pass(1, &askings).len() <= 2);
    }
}

#[test]
fn a_backend_is_an_outlier_only_on_the_port_that_fails() {
    let mut run = Run::new(3);
    run.testbed.nodes[0].listeners.push(9100);
    run.pass(3, &[(0, 9100, Served, 9..10, Answered)]);
    run.testbed.nodes[0].listeners.pop();
    assert_eq!(run.pass(10, &[(0, 9100, Served, 9..10, Refused)]), NOBODY);
    assert_eq!(run.testbed.out(9100), [0]);
}

#[test]
fn a_port_that_nothing_has_ever_served_is_no_trouble() {
    let mut run = Run::new(3);
    run.pass(20, &[(0, 81, Served, 9..20, Refused)]);
    assert_eq!(run.testbed.announcements, 0);
}

#[test]
fn banned_clients_stay_banned_whether_the_others_ask_or_pause() {
    for (way, banned, outcome) in
        [(Published, 1, Unanswered), (Served, 1, Refused), (Published, 5, Unanswered)]
    {
        let mut run = Run::new(3);
        run.testbed.set_affinity("client-ip:3600");
        let (others, banned) = ((0, 80, way, 10..14, Answered), 20..20 + banned);
        run.pass(2, &[others.clone(), (0, 80, way, banned.clone(), Answered)]);
        let banned = (0, 80, way, banned, outcome);
        assert_eq!(run.pass(600, std::slice::from_ref(&banned)), NOBODY);
        assert_eq!(run.pass(30, &[banned.clone(), others.clone()]), NOBODY);
        assert_eq!((run.findings(0), run.testbed.announcements), (vec![false], 0));
        assert_eq!(run.pass(7, &[banned, (0, 80, way, others.3, outcome)]), [0], "now it fails all");
    }
}

#[test]
fn the_end_of_a_ban_ejects_nobody() {
    let mut run = Run::new(3);
    run.pass(2, &[outside(0, 0..2, Answered)]);
    run.pass(30, &[outside(0, 0..1, Unanswered)]);
    assert_eq!(run.pass(10, &[outside(0, 0..1, Answered)]), NOBODY);
}

#[test]
fn a_closed_port_is_no_ban() {
    let mut run = Run::new(2);
    run.pass(2, &[outside(0, 0..9, Answered)]);
    run.testbed.nodes[0].listeners.clear();
    assert_eq!(run.pass(10, &[outside(0, 0..1, Refused)]), [0]);
}

#[test]
fn a_slow_backend_is_out_only_while_its_siblings_cope() {
    let slow = [Unanswered, Unanswered, Answered].map(|outcome| outside(0, 0..1, outcome));
    let mut run = Run::new(2);
    assert_eq!(run.pass(7, &slow), [0]);
    run.pass(3, &[outside(1, 0..3, Unanswered), outside(1, 0..3, Answered)]);
    assert_eq!(run.testbed.out(80), NOBODY);

    let mut run = Run::new(2);
    run.testbed.set_affinity("client-ip:3600");
    assert_eq!(run.pass(60, &slow), NOBODY, "the load would only move");
}
