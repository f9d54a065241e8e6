//! Tests of the invariants in the module's documentation, with random sequences of events.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use overlay_api::model::{Endpoint, EndpointId, Labels, MacAddr, NetworkId, NodeId};
use proptest::prelude::*;
use proptest::sample::Index;

use super::*;

const OWNER: NodeId = NodeId::from_bytes([1; 16]);
const HOLDERS: usize = 3;
/// The owner always announces these endpoints. Others come and go.
const PERMANENT: [u8; 2] = [0, 1];
const MAX_DELTA_SIZE: usize = 240;

fn holder(index: usize) -> NodeId {
    NodeId::from_bytes([10 + index as u8; 16])
}

fn alive() -> BTreeSet<NodeId> {
    (0..HOLDERS).map(holder).chain([OWNER]).collect()
}

fn fact() -> NodeFact {
    NodeFact {
        vtep: Ipv4Addr::LOCALHOST.into(),
        underlay_mtu: 1500,
        version: String::new(),
        unreached: BTreeMap::new(),
        lossy: Default::default(),
        shuts_down: false,
        direct_routing: false,
        private: Vec::new(),
        ejected: Default::default(),
        troubles: Default::default(),
        advertisements: [].into(),
        groups: Default::default(),
        spares: Default::default(),
        report: Default::default(),
        bans: Vec::new(),
        host: [].into(),
    }
}

/// An endpoint. Its IP address encodes `content`, the number of the announcement that last changed the endpoint.
fn endpoint(id: u8, content: u32) -> Endpoint {
    Endpoint {
        id: EndpointId::from_bytes([id; 16]),
        network: NetworkId::from_bytes([9; 16]),
        name: "endpoint".parse().unwrap(),
        mac: MacAddr::locally_administered([id; 6]),
        ip4: Some(Ipv4Addr::from_bits(content)),
        ip6: None,
        aliases: vec![],
        labels: Labels::new(),
        forward: false,
        container_info: None,
        service: None,
    }
}

fn content(endpoint: &Endpoint) -> u32 {
    endpoint.ip4.unwrap().to_bits()
}

/// Exchanges digests, versions and deltas between two nodes, as gossip does.
fn exchange(initiator: &mut FactStore, responder: &mut FactStore) {
    let alive = alive();
    let buckets = differing_buckets(&initiator.digest(&alive), &responder.digest(&alive));
    let theirs = responder.versions(buckets, &alive);
    let (mine, deltas) = (initiator.versions(buckets, &alive), initiator.deltas(buckets, &theirs, &alive));
    deltas.into_iter().for_each(|delta| _ = responder.merge(delta));
    let deltas = responder.deltas(buckets, &mine, &alive);
    deltas.into_iter().for_each(|delta| _ = initiator.merge(delta));
}

#[derive(Debug, Clone)]
enum Step {
    /// The owner announces the endpoints [`PERMANENT`] and `others`. Those in `changed` get new content.
    Announce { others: BTreeSet<u8>, changed: BTreeSet<u8> },
    /// The owner restarts, and announces [`PERMANENT`] and `others`.
    Restart { others: BTreeSet<u8> },
    /// A delta from any time arrives at a holder, possibly not for the first time.
    Deliver { delta: Index, to: usize },
    /// The owner sends any range of its changes to a holder, as the reply to a pull.
    ReplyToPull { range: (Index, Index), to: usize },
    /// Two nodes exchange their facts. The index after the holders is the owner.
    Exchange(usize, usize),
    /// Half the retention time passes for a holder or the owner, which then expires old tombstones.
    Expire(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let ids = || prop::collection::btree_set(2u8..8, 0..5);
    let changed = prop::collection::btree_set(0u8..8, 0..4);
    let step = prop_oneof![
        4 => (ids(), changed).prop_map(|(others, changed)| Step::Announce { others, changed }),
        1 => ids().prop_map(|others| Step::Restart { others }),
        8 => (any::<Index>(), 0..HOLDERS).prop_map(|(delta, to)| Step::Deliver { delta, to }),
        3 => (any::<(Index, Index)>(), 0..HOLDERS).prop_map(|(range, to)| Step::ReplyToPull { range, to }),
        2 => (0..HOLDERS, 0..=HOLDERS).prop_map(|(a, b)| Step::Exchange(a, b)),
        2 => (0..=HOLDERS).prop_map(Step::Expire),
    ];
    prop::collection::vec(step, 1..80)
}

/// An owner, its holders, and the deltas that the network may deliver.
struct Simulation {
    owner: FactStore,
    generation: u64,
    holders: Vec<FactStore>,
    network: Vec<Delta>,
    /// The content of each endpoint that the owner announces now.
    announced: BTreeMap<u8, u32>,
    /// The number of announcements so far.
    announcements: u32,
    /// The changes of endpoints, by generation and version. A deletion has no content.
    history: BTreeMap<u64, BTreeMap<u64, (u8, Option<u32>)>>,
    /// All statements of the owner, by generation and version.
    statements: BTreeMap<(u64, u64), Vec<u8>>,
    clocks: [Duration; HOLDERS + 1],
    /// The endpoints of [`PERMANENT`], for each holder that has shown anything of the owner.
    seen: [BTreeSet<u8>; HOLDERS],
}

impl Simulation {
    fn new() -> Self {
        let mut simulation = Self {
            owner: FactStore::new(OWNER, 1),
            generation: 1,
            holders: (0..HOLDERS).map(|index| FactStore::new(holder(index), 1)).collect(),
            network: Vec::new(),
            announced: BTreeMap::new(),
            announcements: 0,
            history: BTreeMap::new(),
            statements: BTreeMap::new(),
            clocks: [Duration::ZERO; HOLDERS + 1],
            seen: Default::default(),
        };
        simulation.announce(&BTreeSet::new(), &BTreeSet::new());
        simulation
    }

    fn announce(&mut self, others: &BTreeSet<u8>, changed: &BTreeSet<u8>) {
        self.announcements += 1;
        let wanted: BTreeSet<u8> = PERMANENT.into_iter().chain(others.iter().copied()).collect();
        self.announced.retain(|id, _| wanted.contains(id) && !changed.contains(id));
        for id in wanted {
            self.announced.entry(id).or_insert(self.announcements);
        }
        let endpoints: Vec<_> = self.announced.iter().map(|(id, content)| endpoint(*id, *content)).collect();
        let from = self.owner.head();
        let Some(delta) = self.owner.announce(&fact(), &endpoints) else { return };
        let history = self.history.entry(self.generation).or_default();
        for record in delta.records.iter().filter(|record| record.key.kind == endpoint::KIND) {
            let content = record
                .body
                .as_ref()
                .map(|body| content(&endpoint::decode(&record.key, body, |_| None).unwrap()));
            history.insert(record.version, (record.key.id[0], content));
        }
        self.network.extend(self.owner.own_chunks(from, self.owner.head(), MAX_DELTA_SIZE));
        self.network.push(delta);
        let (version, statement) = self.owner.statement(OWNER).unwrap();
        self.statements.insert((version.generation, version.watermark), statement);
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Announce { others, changed } => self.announce(&others, &changed),
            Step::Restart { others } => {
                self.generation += 1;
                self.owner = FactStore::new(OWNER, self.generation);
                self.announce(&others, &BTreeSet::new());
            }
            Step::Deliver { delta, to } => {
                let delta = delta.get(&self.network).clone();
                self.holders[to].merge(delta);
            }
            Step::ReplyToPull { range: (a, b), to } => {
                let head = self.owner.head() as usize;
                let (a, b) = (a.index(head + 1) as u64, b.index(head + 1) as u64);
                for delta in self.owner.own_chunks(a.min(b), a.max(b), MAX_DELTA_SIZE) {
                    self.holders[to].merge(delta.clone());
                    self.network.push(delta);
                }
            }
            Step::Exchange(a, b) => self.exchange(a, b),
            Step::Expire(index) => {
                self.clocks[index] += RETENTION / 2;
                let store = if index == HOLDERS { &mut self.owner } else { &mut self.holders[index] };
                store.expire(self.clocks[index], &alive());
            }
        }
    }

    fn exchange(&mut self, a: usize, b: usize) {
        if b == HOLDERS {
            exchange(&mut self.holders[a], &mut self.owner);
        } else if let Ok([a, b]) = self.holders.get_disjoint_mut([a, b]) {
            exchange(a, b);
        }
    }

    fn check(&mut self) -> Result<(), TestCaseError> {
        for (holder, seen) in self.holders.iter().zip(&mut self.seen) {
            let Some(version) = holder.version(OWNER) else { continue };
            if let Some((version, statement)) = holder.statement(OWNER) {
                let expected = &self.statements[&(version.generation, version.watermark)];
                prop_assert_eq!(&statement, expected, "not the owner's statement at {:?}", version);
            }
            let view = holder.view(&alive());
            let shown: BTreeMap<u8, u32> =
                view.endpoints().map(|(_, it)| (it.id.as_bytes()[0], content(it))).collect();
            if view.node_view(OWNER).is_some() {
                prop_assert!(view.node(OWNER).is_some(), "endpoints without their node: {:?}", shown);
                seen.extend(PERMANENT);
            }
            prop_assert!(seen.iter().all(|id| shown.contains_key(id)), "flap: {:?}, had {:?}", shown, seen);
            let history = &self.history[&version.generation];
            for id in shown.keys() {
                let last = history.iter().rfind(|(_, (changed, _))| changed == id);
                let deletion =
                    last.filter(|(number, (_, content))| content.is_none() && **number <= version.watermark);
                prop_assert!(
                    deletion.is_none(),
                    "endpoint {} was deleted, but is shown at {:?}",
                    id,
                    version
                );
            }
        }
        Ok(())
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(600))]

    /// Deltas are lost, reordered and duplicated, the owner restarts, and tombstones are dropped. Meanwhile no endpoint
    /// flaps, and no deleted endpoint returns. At the end, all nodes show exactly what the owner announces.
    #[test]
    fn all_nodes_converge_after_any_sequence_of_events(steps in steps()) {
        let mut simulation = Simulation::new();
        for step in steps {
            simulation.step(step);
            simulation.check()?;
        }
        // Only the first holder exchanges with the owner. The others learn the facts from one another.
        simulation.exchange(0, HOLDERS);
        simulation.check()?;
        for index in 1..HOLDERS {
            simulation.exchange(index, index - 1);
            simulation.check()?;
        }
        let wanted = simulation.owner.view(&alive());
        for holder in &simulation.holders {
            prop_assert_eq!(&holder.view(&alive()), &wanted);
            prop_assert_eq!(holder.gaps().count(), 0);
            prop_assert_eq!(holder.digest(&alive()), simulation.owner.digest(&alive()));
        }
    }

    /// Within a generation, merging is commutative, associative and idempotent.
    #[test]
    fn the_order_and_repetition_of_deltas_do_not_matter(
        steps in steps(),
        chosen in prop::collection::vec(any::<Index>(), 0..30),
        orders in any::<(u64, u64)>(),
    ) {
        let mut simulation = Simulation::new();
        for step in steps.into_iter().filter(|step| !matches!(step, Step::Restart { .. })) {
            simulation.step(step);
        }
        let chosen: Vec<&Delta> = chosen.iter().map(|index| index.get(&simulation.network)).collect();
        let merged = |seed: u64, times: usize| {
            let mut store = FactStore::new(holder(0), 1);
            let mut deltas = chosen.repeat(times);
            deltas.sort_by_cached_key(|delta| {
                let watermark = delta.from ^ delta.to << 8;
                digest::bucket_hashes([Version { owner: OWNER, generation: seed, watermark }].into_iter())
            });
            deltas.into_iter().for_each(|delta| _ = store.merge(delta.clone()));
            store
        };
        let (one, other) = (merged(orders.0, 1), merged(orders.1, 2));
        // In one order, a store may have had all records for a moment, and in the other one never.
        if one.has_complete_facts(OWNER) == other.has_complete_facts(OWNER) {
            prop_assert_eq!(one.view(&alive()), other.view(&alive()));
        } else {
            prop_assert_eq!(one.gaps().count(), 1);
        }
        prop_assert_eq!(one.version(OWNER), other.version(OWNER));
        prop_assert!(one.gaps().eq(other.gaps()));
    }
}

#[test]
fn a_merge_reports_a_gap_and_the_reply_to_the_pull_fills_it() {
    let mut owner = FactStore::new(OWNER, 1);
    let mut other = FactStore::new(holder(0), 1);
    let mut deltas = (0..4).map(|id| {
        let endpoints: Vec<_> = (0..=id).map(|id| endpoint(id, 1)).collect();
        owner.announce(&fact(), &endpoints).unwrap()
    });
    let (first, lost, third, last) =
        (deltas.next().unwrap(), deltas.next().unwrap(), deltas.next().unwrap(), deltas.next().unwrap());
    drop(deltas);
    assert_eq!(other.merge(first.clone()), MergeOutcome { changed: true, pull: None });
    let pull = Pull { owner: OWNER, generation: 1, from: first.to, to: third.from };
    assert_eq!(other.merge(third), MergeOutcome { changed: true, pull: Some(pull) });
    assert_eq!(other.view(&alive()).endpoint_count(), 2, "records beyond the gap must be visible");
    assert_eq!(other.merge(last).pull, Some(pull));
    let reply = owner.own_chunks(pull.from, pull.to, MAX_DELTA_SIZE);
    assert_eq!(reply, [Delta { head: owner.head(), ..lost }]);
    assert_eq!(other.merge(reply[0].clone()), MergeOutcome { changed: true, pull: None });
    assert_eq!(other.view(&alive()), owner.view(&alive()));
    assert_eq!(other.merge(reply[0].clone()), MergeOutcome::default());
}

#[test]
fn a_full_state_with_a_gap_replaces_older_generations() {
    let [mut relay, mut late] = [0, 1].map(|index| FactStore::new(holder(index), 1));
    let endpoints = [endpoint(1, 1), endpoint(2, 1)];
    late.merge(FactStore::new(OWNER, 1).announce(&fact(), &endpoints).unwrap());
    let mut owner = FactStore::new(OWNER, 2);
    relay.merge(owner.announce(&fact(), &endpoints).unwrap());
    relay.merge(owner.announce(&fact(), &endpoints[..1]).unwrap());
    relay.expire(Duration::ZERO, &alive());
    relay.expire(RETENTION, &alive());
    let _lost = owner.announce(&fact(), &[endpoint(1, 2)]);
    relay.merge(owner.announce(&fact(), &[endpoint(1, 3)]).unwrap());
    exchange(&mut late, &mut relay);
    assert_eq!(late.gaps().count(), 1);
    assert_eq!(late.view(&alive()), owner.view(&alive()));
}

#[test]
fn records_of_unknown_types_are_forwarded_but_not_shown() {
    let key = RecordKey { kind: 200, id: [3; 16] };
    let record = Record { key, version: 1, body: Some(vec![1, 2, 3]) };
    let delta =
        Delta { owner: OWNER, generation: 1, head: 1, floor: 0, from: 0, to: 1, records: vec![record] };
    let mut one = FactStore::new(holder(0), 1);
    assert!(one.merge(delta.clone()).changed);
    assert_eq!(one.view(&alive()), View::default());
    assert_eq!(one.deltas(u64::MAX, &[], &alive()), [delta]);
}

#[test]
fn invalid_deltas_and_deltas_with_own_facts_are_ignored() {
    let mut store = FactStore::new(OWNER, 1);
    let delta = |owner| Delta { owner, generation: 5, head: 3, floor: 0, from: 0, to: 3, records: vec![] };
    assert_eq!(store.merge(delta(OWNER)), MergeOutcome::default());
    let valid = delta(holder(0));
    let record = |version| Record { key: node::KEY, version, body: None };
    for invalid in [
        Delta { from: 4, ..valid.clone() },
        Delta { head: 2, ..valid.clone() },
        Delta { from: 1, floor: 2, ..valid.clone() },
        Delta { floor: 4, ..valid.clone() },
        Delta { records: vec![record(4)], ..delta(holder(0)) },
        Delta { from: 1, records: vec![record(1)], ..delta(holder(0)) },
    ] {
        assert_eq!(store.merge(invalid.clone()), MergeOutcome::default(), "{invalid:?}");
        assert_eq!(store.version(holder(0)), None);
    }
    store.merge(valid);
    assert_eq!(store.version(holder(0)).map(|version| version.watermark), Some(3));
}

#[test]
fn an_oversized_record_leaves_a_gap_that_an_exchange_fills() {
    let mut owner = FactStore::new(OWNER, 1);
    let mut large = endpoint(2, 1);
    large.labels.insert("note".to_owned(), "x".repeat(2000));
    owner.announce(&fact(), &[endpoint(1, 1), large, endpoint(3, 1)]);
    let chunks = owner.own_chunks(0, owner.head(), 1300);
    assert!(chunks.iter().all(|chunk| postcard::to_stdvec(chunk).unwrap().len() <= 1300));
    let mut other = FactStore::new(holder(0), 1);
    let outcomes: Vec<MergeOutcome> = chunks.into_iter().map(|chunk| other.merge(chunk)).collect();
    let gap = outcomes.last().unwrap().pull.unwrap();
    assert_eq!((gap.from, gap.to), (2, 3));
    assert_eq!(other.view(&alive()), View::default());
    exchange(&mut other, &mut owner);
    assert_eq!(other.view(&alive()), owner.view(&alive()));
}

#[test]
fn facts_of_dead_nodes_are_hidden_at_once_and_deleted_after_an_hour() {
    let mut owner = FactStore::new(OWNER, 1);
    let mut other = FactStore::new(holder(0), 1);
    other.merge(owner.announce(&fact(), &[endpoint(1, 1)]).unwrap());
    let without: BTreeSet<NodeId> = [holder(0)].into();
    assert_eq!(other.view(&without), View::default());
    assert_eq!(other.deltas(u64::MAX, &[], &without), []);
    assert_eq!(other.digest(&without), FactStore::new(holder(1), 1).digest(&without));
    other.expire(Duration::from_secs(10), &without);
    other.expire(RETENTION, &without);
    assert_eq!(other.view(&alive()), owner.view(&alive()), "the facts must be kept for an hour");
    other.expire(RETENTION + Duration::from_secs(10), &without);
    assert_eq!(other.version(OWNER), None);
}
