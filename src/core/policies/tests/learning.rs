use overlay_api::SuggestionQuery;
use overlay_api::Verdict::{self, Allowed, Denied};
use overlay_api::model::Direction::{self, In, Out};
use overlay_api::model::PolicyMode::Learn;
use overlay_api::model::{Ports, Selector};

use super::{identity, intent_with, policy};
use crate::cluster::intent::Intent;
use crate::policies::{Talk, TalkLedger, merge, suggest};

const NOW: u64 = 6000;

fn learning() -> Intent {
    intent_with([policy("shop", "project=shop", Learn, ["-", "-"])])
}

/// Records 3 connections of each talk. The port 0 stands for lookups.
fn ledger(talks: &[(&str, Direction, &str, u16, Verdict)]) -> TalkLedger {
    let mut ledger = TalkLedger::default();
    for (n, (own, direction, peer, port, verdict)) in (2..).zip(talks.iter().copied()) {
        let talk = Talk {
            direction,
            peer: peer.parse().unwrap(),
            ports: (port != 0).then(|| Ports::one(Ports::TCP, port)),
        };
        ledger.add(&learning(), identity(n, own), talk, (verdict, 3), NOW);
    }
    ledger
}

#[test]
fn replicas_add_up_and_a_connection_that_both_ends_have_seen_counts_once() {
    let of_web = ("shop/web", Out, "project=shop,service=db", 5432, Allowed);
    let of_db = ("shop/db", In, "project=shop,service=web", 5432, Allowed);
    let reports =
        [ledger(&[of_web, of_db]), ledger(&[of_web, of_db])].map(|it| it.report(&Selector::default()));
    let [connection] = &merge(&reports, NOW)[..] else { panic!("not one connection") };
    assert_eq!((connection.count, connection.per_minute as u64), (6, 6));
    assert_eq!(merge(&reports, NOW + 120)[0].per_minute as u64, 0);
}

#[test]
fn a_new_port_for_each_connection_becomes_a_range() {
    let talks = Vec::from_iter((30_000..30_100).map(|port| ("shop/ftp", In, "outside", port, Allowed)));
    let connections = merge(&[ledger(&talks).report(&Selector::default())], NOW);
    assert_eq!(connections.len(), 33);
    assert!(connections.iter().any(|it| it.port.unwrap().to_string() == "1024-65535"));
}

#[test]
fn records_are_stored_when_they_have_news_and_go_with_their_policy() {
    let mut ledger = ledger(&[("shop/web", In, "outside", 80, Allowed)]);
    let stored = serde_json::to_string(&ledger.take_changed(true, false).unwrap()).unwrap();
    assert_eq!(ledger.take_changed(true, true), None);
    let mut ledger = TalkLedger::from(serde_json::from_str::<crate::policies::TalkReport>(&stored).unwrap());
    ledger.follow(&learning(), std::iter::empty(), NOW);
    assert_eq!(merge(&[ledger.report(&Selector::default())], NOW).len(), 1);
    ledger.follow(&intent_with([]), std::iter::empty(), NOW);
    assert_eq!(merge(&[ledger.take_changed(true, false).unwrap()], NOW), []);
}

#[test]
fn a_suggestion_has_a_policy_for_each_service_and_one_that_closes_the_rest() {
    let mut ledger = ledger(&[
        ("shop/web", In, "outside", 80, Allowed),
        ("shop/web", Out, "project=shop,service=db", 5432, Allowed),
        ("shop/web", Out, "dns:api.example.com", 0, Allowed),
        ("shop/web", Out, "dns:api.example.com", 443, Allowed),
        ("shop/web", Out, "dns:db.example.com", 0, Allowed),
        ("shop/db", In, "project=shop,service=web", 5432, Allowed),
        ("shop/db", In, "name=stranger", 5432, Verdict::Audited),
        ("shop/web", Out, "project=shop,service=web", 80, Allowed),
        ("shop/db", Out, "203.0.113.9", 25, Denied),
    ]);
    ledger.follow(&learning(), [identity(9, "shop/cron")].into_iter(), NOW);
    let mut query = SuggestionQuery::default();
    query.selector = "project=shop".parse().unwrap();
    let suggestion =
        suggest(&query, &learning(), &[ledger.report(&query.selector)], Vec::new(), NOW + 7200).unwrap();
    insta::assert_snapshot!(suggestion.manifest);
}

#[test]
fn a_container_without_a_service_does_not_share_its_rights_with_the_services_that_have_its_tags() {
    let (intent, mut ledger) =
        (intent_with([policy("shop", "tag.app=shop", Learn, ["-", "-"])]), TalkLedger::default());
    for (n, own, peer) in [(2, "cron", "dns:pay.example"), (3, "shop/web", "host")] {
        let mut endpoint = super::endpoint(n, own);
        endpoint.labels.insert("overlay.tag.app".to_owned(), "shop".to_owned());
        let talk =
            Talk { direction: Out, peer: peer.parse().unwrap(), ports: Some(Ports::one(Ports::TCP, 443)) };
        ledger.add(&intent, crate::policies::Identity::of([&endpoint], &intent), talk, (Allowed, 1), NOW);
    }
    let mut query = SuggestionQuery::default();
    query.selector = "tag.app=shop".parse().unwrap();
    let manifest =
        suggest(&query, &intent, &[ledger.report(&query.selector)], Vec::new(), NOW).unwrap().manifest;
    let of_cron = manifest.split("for: ").find(|policy| policy.contains("pay.example")).unwrap();
    assert!(of_cron.starts_with("\"service!=*,tag.app=shop\""), "{manifest}");
}
