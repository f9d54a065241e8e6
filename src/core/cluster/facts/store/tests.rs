use super::*;

const OWNER: NodeId = NodeId::from_bytes([1; 16]);
const HOLDER: NodeId = NodeId::from_bytes([2; 16]);

/// The first delta that the owner announces in `generation`.
fn first_delta(generation: u64) -> Delta {
    let fact = NodeFact {
        vtep: [192, 0, 2, 1].into(),
        underlay_mtu: 1500,
        version: String::new(),
        unreached: Default::default(),
        shuts_down: false,
        private: Vec::new(),
        ejected: Default::default(),
        troubles: Default::default(),
        advertisements: [].into(),
        groups: Default::default(),
        spares: Default::default(),
        report: Default::default(),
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
