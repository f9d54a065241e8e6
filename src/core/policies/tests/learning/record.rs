//! What a node records, stores and sends.

use overlay_api::Verdict;
use overlay_api::model::{Peer, PolicyMode, Selector};
use serde::Deserialize;

use super::{DAY, DB, IDENTITIES, Model, Party, WEB, WEB2, for_db, tcp};
use crate::cluster::codec;
use crate::policies::{ConnectionLedger, ConnectionRecord, ConnectionReport, Identity, merge};

#[test]
fn replicas_add_up_and_a_connection_that_both_ends_have_seen_counts_once() {
    let mut model = Model::learning();
    model.play([(WEB, DB, tcp(5432)), (WEB2, DB, tcp(5432))].repeat(3));
    let [connection] = &model.connections()[..] else { panic!("not one connection") };
    assert_eq!((connection.count, connection.per_minute as u64), (6, 6));
    assert_eq!(merge(&model.reports(), model.now + 120)[0].per_minute as u64, 0);
}

#[test]
fn a_new_port_for_each_connection_becomes_a_range() {
    let mut model = Model::learning();
    model.play((0..100).map(|n| (Party::Outside(n), WEB, tcp(30_000 + u16::from(n)))));
    let connections = model.connections();
    assert_eq!(connections.len(), 33);
    assert!(connections.iter().any(|it| it.port.unwrap().to_string() == "1024-65535"));
}

#[test]
fn clients_outside_keep_their_own_verdicts() {
    let mut model = Model::learning();
    model.put([for_db(PolicyMode::Enforce, "198.51.100.100")]);
    model.play([100, 101].map(|n| (Party::Outside(n), DB, tcp(5432))));
    let rows =
        model.connections().into_iter().map(|it| format!("{} {} {}", it.from, it.clients[0], it.verdict));
    assert_eq!(Vec::from_iter(rows), ["outside 198.51.100.100 allowed", "outside 198.51.100.101 denied"]);
}

#[test]
fn the_report_of_an_audit_ends_when_a_rule_allows_the_client() {
    let mut model = Model::learning();
    model.put([for_db(PolicyMode::Audit, "")]);
    model.play([(Party::Outside(1), DB, tcp(5432))]);
    assert_eq!(model.connections()[0].verdict, Verdict::Audited);
    model.put([for_db(PolicyMode::Audit, "outside")]);
    assert_eq!(model.connections()[0].verdict, Verdict::Allowed);
}

#[test]
fn a_connection_that_stays_open_is_not_forgotten() {
    let mut model = Model::learning();
    let pool = (WEB, Party::Outside(1), tcp(5432));
    model.play([pool, (WEB, Party::Outside(2), tcp(5432))]);
    model.now += 30 * DAY;
    let (_, sighting, _) = model.judge(pool).remove(0);
    model.ledgers[0].keep_open(&model.intent, &IDENTITIES[0], &sighting, model.now);
    model.now += 30 * DAY;
    model.follow();
    assert_eq!(Vec::from_iter(model.connections().iter().map(|it| it.to.to_string())), ["198.51.100.1"]);
}

#[test]
fn records_are_stored_when_they_have_news_and_go_with_their_policy() {
    let mut model = Model::learning();
    model.play([(Party::Outside(1), WEB, tcp(80))]);
    let stored = serde_json::to_string(&model.ledgers[0].take_changed(true, false).unwrap()).unwrap();
    assert_eq!(model.ledgers[0].take_changed(true, true), None);
    let mut ledger = ConnectionLedger::from(serde_json::from_str::<ConnectionReport>(&stored).unwrap());
    ledger.follow(&model.intent, std::iter::empty(), model.now);
    assert_eq!(merge(&[ledger.report(&Selector::default())], model.now).len(), 1);
    model.intent.policies.clear();
    ledger.follow(&model.intent, std::iter::empty(), model.now);
    assert_eq!(merge(&[ledger.take_changed(true, false).unwrap()], model.now), []);
}

/// The types of 0.2.0.
#[derive(Debug, PartialEq, Deserialize)]
struct FormerReport {
    containers: Vec<FormerWatched>,
    lost: u64,
}

#[derive(Debug, PartialEq, Deserialize)]
struct FormerWatched {
    identity: Identity,
    since: u64,
    talks: Vec<(ConnectionRecord, FormerTally)>,
}

#[derive(Debug, PartialEq, Deserialize)]
struct FormerTally {
    verdict: Verdict,
    count: u64,
    last: u64,
    minutes: [u64; 2],
}

#[test]
fn the_former_release_reads_what_is_stored_and_sent() {
    let mut model = Model::learning();
    model.put([for_db(PolicyMode::Enforce, "198.51.100.0/25;service=web")]);
    model.play((100..150).map(|n| (Party::Outside(n), DB, tcp(80))));
    model.play([(WEB, DB, super::udp(54)), (WEB, Party::Site("*.shop.test", 1), tcp(80))]);
    let report = model.reports().remove(0);
    let sent = codec::encode(&report).unwrap();
    assert_eq!(codec::decode::<ConnectionReport>(&sent).unwrap(), report);
    let former: FormerReport = codec::decode(&sent).unwrap();
    assert_eq!(former, serde_json::from_str(&serde_json::to_string(&report).unwrap()).unwrap());
    // It keeps the last tally of a record.
    let talks = former.containers.iter().flat_map(|it| &it.talks);
    let verdicts = talks.filter(|(record, _)| record.peer == Peer::Outside).map(|(_, tally)| tally.verdict);
    assert_eq!(Vec::from_iter(verdicts), [Verdict::Denied, Verdict::Allowed]);
}
