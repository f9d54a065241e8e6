//! Runs the elections of a few nodes through seeded histories of faults. Echoes and gossip take their real times, and gossip is late
//! by chance. `ADDRESS_HISTORIES` sets the number of histories.

use std::time::Duration;

use overlay_api::model::{Announcement, MoveReason};
use proptest::prelude::*;
use proptest::sample::select;

use super::circle::Fellow;
use super::{Circle, Election, Situation};
use crate::cluster::facts::{Claim, Obstacle, Stance};
use crate::fixtures::node_id;

const TICK: Duration = Duration::from_millis(100);
/// The ticks until echoes find a node silent, until gossip finds an agent away, and until an agent that starts has all facts.
const SILENT_AFTER: u32 = 8;
const AWAY_AFTER: u32 = 30;
const SETTLED_AFTER: u32 = 10;
const PATIENCE: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    PowerCut(usize),
    AgentStops(usize),
    Drain(usize),
    /// The node reaches no other one, not even by ARP, but still its router.
    CutOff(usize),
    BrokenPath(usize, usize),
}

/// What a node has last heard from another one.
#[derive(Clone, Default)]
struct Heard {
    stance: Option<Stance>,
    misses: Vec<usize>,
    ticks_without_echo: u32,
    ticks_without_gossip: u32,
}

#[derive(Clone, Default)]
struct Node {
    election: Election,
    /// Whether its data path answers for the address, and whether another announcement has silenced it.
    answers: bool,
    is_silenced: bool,
    ticks_running: u32,
    ticks_probing: u32,
    own: Heard,
    heard: Vec<Heard>,
}

struct Cluster {
    nodes: Vec<Node>,
    announce: Announcement,
    faults: Vec<Fault>,
    ticks: u32,
    chance: u64,
    /// All claims so far.
    claims: Vec<Claim>,
}

impl Cluster {
    fn new(size: usize, announce: Announcement, chance: u64) -> Self {
        let nodes = vec![Node { heard: vec![Heard::default(); size], ..Node::default() }; size];
        let mut cluster = Self { nodes, announce, faults: Vec::new(), ticks: 0, chance, claims: Vec::new() };
        cluster.run(150);
        cluster
    }

    fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    fn runs(&self, n: usize) -> bool {
        !self.has(Fault::PowerCut(n)) && !self.has(Fault::AgentStops(n))
    }

    fn is_joined(&self, one: usize, other: usize) -> bool {
        [one, other].iter().all(|n| !self.has(Fault::PowerCut(*n)) && !self.has(Fault::CutOff(*n)))
    }

    fn reaches(&self, one: usize, other: usize) -> bool {
        self.is_joined(one, other)
            && !self.has(Fault::BrokenPath(one, other))
            && !self.has(Fault::BrokenPath(other, one))
    }

    /// The nodes that announce the address.
    fn announcers(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|n| self.nodes[*n].answers && !self.nodes[*n].is_silenced).collect()
    }

    fn run(&mut self, ticks: u32) {
        for _ in 0..ticks {
            self.ticks += 1;
            (0..self.nodes.len()).for_each(|n| self.tick(n));
        }
    }

    fn tick(&mut self, me: usize) {
        if !self.runs(me) {
            let (answers, heard) = (
                self.nodes[me].answers && !self.has(Fault::PowerCut(me)),
                vec![Heard::default(); self.nodes.len()],
            );
            let Node { election, is_silenced, .. } = &self.nodes[me];
            let election = Election::resume(election.claim(), answers && !is_silenced);
            self.nodes[me] = Node { election, answers, is_silenced: *is_silenced, heard, ..Node::default() };
            return;
        }
        self.listen(me);
        let is_answered = self.announcers().into_iter().any(|other| other != me && self.reaches(me, other));
        let (circle, obstacle) = (self.circle(me), self.has(Fault::Drain(me)).then_some(Obstacle::Drained));
        let node = &mut self.nodes[me];
        node.ticks_running += 1;
        node.ticks_probing =
            if node.election.needs_probe() && !is_answered { node.ticks_probing + 1 } else { 0 };
        node.election.step(&Situation {
            is_exit: false,
            me: node_id(me as u8),
            circle: &circle,
            announce: self.announce,
            obstacle,
            is_settled: node.ticks_running > SETTLED_AFTER,
            is_free_on_lan: self.announce == Announcement::Arp && node.ticks_probing >= 3,
            is_silenced: node.is_silenced,
            patience: PATIENCE,
            now: (TICK * self.ticks, 0),
        });
        let (claim, announces) = (node.election.claim(), node.election.announces());
        let is_news = announces && (!node.answers || self.ticks.is_multiple_of(100));
        (node.answers, node.is_silenced) = (announces, false);
        node.own.stance = Some(Stance { obstacle, claim, announces, ..Stance::default() });
        self.claims.extend(claim.filter(|claim| !self.claims.contains(claim)));
        for other in (0..self.nodes.len())
            .filter(|other| is_news && *other != me && self.announce == Announcement::Arp)
        {
            self.nodes[other].is_silenced |= self.nodes[other].answers && self.reaches(me, other);
        }
    }

    fn listen(&mut self, me: usize) {
        for other in (0..self.nodes.len()).filter(|other| *other != me) {
            self.chance = self.chance.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let has_relay =
                (0..self.nodes.len()).any(|n| self.runs(n) && self.reaches(me, n) && self.reaches(n, other));
            let is_told = self.runs(other)
                && has_relay
                && (self.chance >> 62 != 0 || self.nodes[me].heard[other].ticks_without_gossip > 0);
            let (said, echoes) = (self.nodes[other].own.clone(), self.reaches(me, other));
            let heard = &mut self.nodes[me].heard[other];
            let ticks_without_echo = if echoes { 0 } else { heard.ticks_without_echo + 1 };
            let news = if is_told {
                said
            } else {
                Heard { ticks_without_gossip: heard.ticks_without_gossip + 1, ..heard.clone() }
            };
            *heard = Heard { ticks_without_echo, ..news };
        }
        let node = &mut self.nodes[me];
        node.own.misses =
            (0..node.heard.len()).filter(|n| node.heard[*n].ticks_without_echo >= SILENT_AFTER).collect();
        node.heard[me] = node.own.clone();
    }

    fn circle(&self, me: usize) -> Circle {
        let fellow = |(n, heard): (u8, &Heard)| Fellow {
            node: node_id(n),
            is_candidate: true,
            answers: Some(heard.ticks_without_echo < SILENT_AFTER),
            stance: heard.stance.filter(|_| heard.ticks_without_gossip < AWAY_AFTER),
            claim: heard.stance.and_then(|stance| stance.claim),
            misses: heard.misses.iter().map(|n| node_id(*n as u8)).collect(),
        };
        Circle((0..).zip(&self.nodes[me].heard).map(fellow).collect())
    }
}

fn fault(size: usize) -> impl Strategy<Value = Fault> {
    (0..5_usize, 0..size, 1..size).prop_map(move |(kind, n, step)| {
        [
            Fault::PowerCut(n),
            Fault::AgentStops(n),
            Fault::Drain(n),
            Fault::CutOff(n),
            Fault::BrokenPath(n, (n + step) % size),
        ][kind]
    })
}

fn announce() -> impl Strategy<Value = Announcement> {
    select(&[Announcement::Arp, Announcement::Hook][..])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(std::env::var("ADDRESS_HISTORIES").map_or(200, |it| it.parse().unwrap())))]

    #[test]
    fn one_fault_at_a_time_moves_the_address_once_if_it_must_and_else_not_at_all(
        (size, faults) in (3..8_usize).prop_flat_map(|size| (Just(size), prop::collection::vec(fault(size), 1..5))),
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(size, announce, chance);
        for fault in faults {
            let ([holder], claims) = (cluster.announcers().try_into().unwrap(), cluster.claims.len());
            let others = |cluster: &Cluster| cluster.announcers().into_iter().filter(|n| *n != holder).count();
            cluster.faults = vec![fault];
            let must_move = [Fault::PowerCut(holder), Fault::CutOff(holder), Fault::Drain(holder)].contains(&fault);
            for _ in 0..13 {
                cluster.run(1);
                prop_assert!(fault != Fault::Drain(holder) || !cluster.announcers().is_empty(), "a gap in a handover");
            }
            prop_assert_eq!(others(&cluster), usize::from(must_move), "after {:?}", fault);
            cluster.run(120);
            cluster.faults.clear();
            cluster.run(150);
            prop_assert_eq!(cluster.claims.len(), claims + usize::from(must_move), "after {:?}: {:?}", fault, cluster.claims);
            prop_assert_eq!((cluster.announcers().len(), others(&cluster)), (1, usize::from(must_move)));
        }
    }

    #[test]
    fn after_any_faults_one_node_has_the_address_and_keeps_it(
        (size, history) in (2..8_usize).prop_flat_map(|size| {
            (Just(size), prop::collection::vec((prop::collection::vec(fault(size), 0..4), 1..250_u32), 1..8))
        }),
        announce in announce(),
        chance: u64,
    ) {
        let mut cluster = Cluster::new(size, announce, chance);
        for (faults, ticks) in history {
            cluster.faults = faults;
            cluster.run(ticks);
        }
        cluster.faults.clear();
        cluster.run(80);
        let settled = (cluster.announcers(), cluster.claims.len());
        prop_assert_eq!(settled.0.len(), 1);
        cluster.run(250);
        prop_assert_eq!((cluster.announcers(), cluster.claims.len()), settled);
    }
}

#[test]
fn the_last_node_takes_an_address_only_by_the_word_of_the_lan() {
    for (size, announce, expected) in
        [(2, Announcement::Arp, 1), (3, Announcement::Arp, 1), (2, Announcement::Hook, 0)]
    {
        let mut cluster = Cluster::new(size, announce, 1);
        for _ in 1..size {
            cluster.faults.extend(cluster.announcers().into_iter().map(Fault::PowerCut));
            cluster.run(150);
        }
        assert_eq!(cluster.announcers().len(), expected, "{size} nodes with {announce}");
    }
}

#[test]
fn an_agent_that_stays_away_loses_the_address_and_its_data_path_falls_silent() {
    let mut cluster = Cluster::new(3, Announcement::Arp, 1);
    let before = cluster.announcers();
    cluster.faults = vec![Fault::AgentStops(before[0])];
    cluster.run(300);
    assert_eq!(cluster.claims.last().unwrap().reason, MoveReason::AgentAway);
    assert!(cluster.announcers().len() == 1 && cluster.announcers() != before);
}
