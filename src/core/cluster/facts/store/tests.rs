use overlay_api::model::ContainerInfo;

use super::*;
use crate::fixtures::{World, attachment, fact};

const OWNER: NodeId = NodeId::from_bytes([1; 16]);
const HOLDER: NodeId = NodeId::from_bytes([2; 16]);

/// The first delta that the owner announces in `generation`.
fn first_delta(generation: u64) -> Delta {
    let fact = NodeFact {
        vtep: [192, 0, 2, 1].into(),
        underlay_mtu: 1500,
        version: String::new(),
        unreached: Default::default(),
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
    };
    FactStore::new(OWNER, generation).announce(&fact, &[]).expect("the first announcement is a change")
}

#[test]
fn expiry_does_not_copy_shared_facts_without_tombstones() {
    let mut store = FactStore::new(HOLDER, 1);
    store.merge(first_delta(1));
    let clone = store.clone();
    store.expire(RETENTION, &BTreeSet::from([OWNER]));
    assert!(Arc::ptr_eq(&store.owners[&OWNER].generations, &clone.owners[&OWNER].generations));
}

#[test]
fn the_number_of_incomplete_generations_is_limited() {
    let mut store = FactStore::new(HOLDER, 1);
    store.merge(first_delta(1));
    for generation in 2..1000 {
        // The head of 2 announces another change, so the generation stays incomplete.
        store.merge(Delta { head: 2, ..first_delta(generation) });
    }
    let generations: Vec<u64> = store.owners[&OWNER].generations.keys().copied().collect();
    assert_eq!(generations.len(), 1 + MAX_INCOMPLETE_GENERATIONS, "{generations:?}");
    assert_eq!(
        (generations[0], generations.last()),
        (1, Some(&999)),
        "the last complete generation and the newest one must stay"
    );
    store.merge(Delta { from: 1, to: 2, head: 2, records: Vec::new(), ..first_delta(999) });
    assert_eq!(store.owners[&OWNER].generations.len(), 1);
}

/// Nodes of all versions compute these bytes to verify a signature, so even the names of the fields must stay.
#[test]
fn the_signed_statement_is_stable() {
    let mut delta = first_delta(7);
    delta.records[0].body = Some(vec![9]);
    let (_, statement) = FactStore::new(HOLDER, 1).statement_after(&delta).unwrap();
    let expected = [
        &b"\x87\xa5owner\xc4\x10"[..],
        &[1; 16],
        b"\xaageneration\x07\xa4head\x01\xa5floor\x00\xa4from\x00\xa2to\x01",
        b"\xa7records\x91\x83\xa3key\x82\xa4kind\x01\xa2id\xc4\x10",
        &[0; 16],
        b"\xa7version\x01\xa4body\xc4\x01\x09",
    ];
    assert_eq!(statement, expected.concat());
}

fn numbered(count: u128) -> Vec<Endpoint> {
    let sample = attachment(1, &World::new().network("mynet"), [10, 1, 0, 1]).endpoint;
    (0..count).map(|n| Endpoint { id: EndpointId::from_bytes(n.to_le_bytes()), ..sample.clone() }).collect()
}

#[test]
fn one_more_endpoint_is_the_only_one_that_is_sent_and_decoded() {
    for count in [40, 400, 4000] {
        let endpoints = numbered(count);
        let mut stores = [OWNER, HOLDER].map(|node| FactStore::new(node, 1));
        let [(_, before), (sent, after)] = [&endpoints[1..], &endpoints[..]].map(|endpoints| {
            let delta = stores[0].announce(&fact(1, 1500), endpoints).unwrap();
            let sent = delta.records.len();
            stores[1].merge(delta);
            (sent, stores.each_ref().map(|store| Arc::clone(store.owners[&OWNER].view())))
        });
        for (before, after) in before.iter().zip(&after) {
            let is_new =
                |it: &&Endpoint| !before.endpoints.get(&it.id).is_some_and(|old| std::ptr::eq(old, *it));
            assert_eq!((sent, after.endpoints.values().filter(is_new).count()), (1, 1), "of {count}");
        }
    }
}

#[test]
fn an_owner_signs_the_bytes_that_others_compute() {
    let mut owner = FactStore::new(OWNER, 1);
    let check =
        |owner: &FactStore| assert_eq!(owner.statement(OWNER), statement(OWNER, 1, owner.own().unwrap()));
    for count in [0, 14, 15, 300, 3] {
        owner.announce(&fact(1, 1500), &numbered(count));
        check(&owner);
        owner.announce_restart(Duration::from_secs(9));
        check(&owner);
    }
}

#[test]
fn labels_follow_their_endpoint_whichever_datagram_is_late() {
    let [mut owner, mut holder] = [OWNER, HOLDER].map(|node| FactStore::new(node, 1));
    let mut endpoints = numbered(3);
    holder.merge(owner.announce(&fact(1, 1500), &endpoints).unwrap());
    for round in 0..8 {
        let labels = [("traefik.rule".to_owned(), round.to_string().repeat(2500))].into();
        endpoints[1].container_info = Some(ContainerInfo { labels, ..ContainerInfo::default() });
        let delta = owner.announce(&fact(1, 1500), &endpoints).unwrap();
        let mut chunks = owner.own_chunks(delta.from, delta.to, 1200);
        let late = chunks.remove(round % chunks.len());
        for chunk in chunks.into_iter().chain([late]) {
            assert_eq!(holder.owners[&OWNER].view().endpoints.len(), 3);
            holder.merge(chunk);
        }
        assert!(holder.owners[&OWNER].view().endpoints.values().eq(&endpoints));
        let live = owner.own().unwrap().records().filter(|(_, body)| body.is_some());
        assert_eq!(live.count(), 1 + 3 + 3, "the parts of former labels must go");
    }
}
