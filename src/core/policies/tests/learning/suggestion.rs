//! Cases of suggestions.

use overlay_api::Verdict;
use overlay_api::model::PolicyMode::{Audit, Enforce, Learn};
use overlay_api::model::{Direction, ServiceMembership, SourceIp, Weight};
use overlay_api::{Suggestion, SuggestionQuery};
use serde_json::json;

use super::Party::{Container, Node, Outside, Site};
use super::{DB, IDENTITIES, JOB, Model, SCANNER, WEB, WEB2, for_db, tcp, udp};
use crate::fixtures::{create_service, service};
use crate::policies::tests::{endpoint, identity, intent_with, policy};
use crate::policies::{ConnectionLedger, ConnectionReport, Identity, OtherEnd, Outcome, Sighting, suggest};
use crate::services::manifest;

/// The ledger of a node of 0.2.0, with records of one container on port 5432.
fn former_ledger(container: usize, records: &[(&str, &str, &str)], now: u64) -> ConnectionLedger {
    let records = Vec::from_iter(records.iter().map(|(direction, peer, verdict)| {
        json!([
            {"direction": direction, "peer": peer, "ports": "5432"},
            {"verdict": verdict, "count": 3, "last": now, "minutes": [3, 0]},
        ])
    }));
    let identity = IDENTITIES[container].clone().without_own_names(&[].into());
    let report = json!({"containers": [{"identity": identity, "since": now, "talks": records}], "lost": 0});
    serde_json::from_value::<ConnectionReport>(report).unwrap().into()
}

#[test]
fn a_suggestion_has_a_policy_for_each_service_and_one_that_closes_the_rest() {
    let mut model = Model::learning();
    model.put([for_db(Audit, "service=web"), policy("mail", "service=null", Enforce, ["-", ""])]);
    model.play((1..30).map(|n| (Outside(n), WEB, tcp(80))));
    model.play((30_000..30_040).map(|port| (WEB, Site("ftp.shop.test", 4), tcp(port))));
    model.play([
        (WEB, DB, tcp(5432)),
        (WEB, DB, tcp(81)),
        (WEB, WEB, tcp(80)),
        (WEB, Site("api.shop.test", 1), tcp(443)),
        (WEB, Site("down.shop.test", 2), tcp(81)),
        (WEB, Site("*.shop.test", 3), tcp(443)),
        (WEB, Node(0), tcp(6379)),
        (WEB, Outside(5), udp(514)),
        (WEB, Outside(5), udp(0)),
        (Outside(100), DB, tcp(5432)),
        (JOB, DB, tcp(5432)),
        (Container(3), Outside(9), tcp(25)),
    ]);
    let Suggestion { manifest, warnings, .. } = model.suggest(Enforce);
    insta::assert_snapshot!(format!("{manifest}\n{}", warnings.join("\n")));
}

#[test]
fn a_record_of_the_former_release_keeps_the_rules_for_clients_outside() {
    for last_verdict in ["allowed", "denied"] {
        let mut model = Model::learning();
        model.ledgers[0] = former_ledger(2, &[("in", "outside", last_verdict)], model.now);
        model.put([for_db(Enforce, "198.51.100.100 port 5432")]);
        let text = model.enforce();
        assert!(
            text.contains("- {from: 198.51.100.100, ports: [5432]}\n") && !text.contains("outside"),
            "{text}"
        );
    }
}

#[test]
fn a_record_of_the_former_release_gives_no_wildcard_and_its_host_yields_to_the_address() {
    let mut model = Model::learning();
    let records = [("out", "dns:*.shop.test", "allowed"), ("out", "host", "allowed")];
    model.ledgers[0] = former_ledger(0, &records, model.now);
    assert!(model.suggest(Enforce).manifest.contains("{to: host"));
    model.play([(WEB, Node(0), tcp(5432))]);
    let text = model.enforce();
    assert!(text.contains("# MISSING: no rule can express") && !text.contains("dns:"), "{text}");
    assert!(!text.contains("{to: host") && model.passes((WEB2, Node(0), tcp(5432))), "{text}");
}

#[test]
fn a_port_with_many_clients_is_not_opened_to_one_that_was_denied() {
    let mut model = Model::learning();
    model.put([for_db(Enforce, "")]);
    model.play([(Outside(101), DB, tcp(80))]);
    model.put([for_db(Audit, "")]);
    model.play((1..30).map(|n| (Outside(n), DB, tcp(80))));
    let text = model.enforce();
    assert!(text.contains("# MISSING") && model.passes((Outside(1), DB, tcp(80))), "{text}");
    assert!(!model.passes((Outside(101), DB, tcp(80))), "{text}");
}

#[test]
fn a_range_leaves_out_the_ports_that_were_denied() {
    let mut model = Model::learning();
    model.put([for_db(Enforce, "")]);
    model.play([(JOB, DB, tcp(5432))]);
    model.put([for_db(Audit, "")]);
    model.play((30_000..30_040).map(|port| (JOB, DB, tcp(port))));
    let text = model.enforce();
    assert!(text.contains("[1024-5431, 5433-65535]"), "{text}");
}

#[test]
fn a_port_scan_gives_only_the_open_ports() {
    let mut model = Model::learning();
    let ports = (2000..2100).map(tcp).chain((600..700).map(udp)).chain([tcp(5432), udp(53)]);
    model.play(ports.map(|port| (SCANNER, DB, port)));
    let text = model.enforce();
    assert_eq!(
        [text.matches("ports: [5432, 53/udp]}\n").count(), text.matches("ports:").count()],
        [2, 2],
        "{text}"
    );
}

#[test]
fn datagrams_get_a_rule_once_they_are_no_longer_refused() {
    let mut model = Model::learning();
    let attempt = (WEB, Outside(1), udp(514));
    let (_, sighting, _) = model.judge(attempt).remove(0);
    model.record(0, Sighting { outcome: Outcome::Refused, ..sighting });
    assert!(!model.suggest(Enforce).manifest.contains("514/udp"));
    model.ledgers[0].keep_open(&model.intent, &IDENTITIES[0], &sighting, model.now + 60);
    assert!(model.suggest(Enforce).manifest.contains("514/udp"));
}

#[test]
fn a_rule_that_the_user_has_removed_does_not_come_back() {
    let mut model = Model::learning();
    model.play([(WEB, DB, tcp(5432)), (JOB, DB, tcp(5432)), (Outside(1), DB, tcp(5432))]);
    let text = model.suggest(Enforce).manifest;
    let kept = text.lines().filter(|line| !line.contains("batch") && !line.contains("198.51"));
    let edited = String::from_iter(kept.map(|line| format!("{line}\n")));
    model.apply(&edited);
    assert_eq!(model.suggest(Enforce).manifest, edited);
}

#[test]
fn an_address_goes_when_its_name_is_known() {
    let mut model = Model::learning();
    let (_, bare, _) = model.judge((WEB, Outside(1), tcp(443))).remove(0);
    model.play([(WEB, Outside(1), tcp(443)), (WEB2, Site("api.shop.test", 1), tcp(443))]);
    assert!(!model.suggest(Enforce).manifest.contains("198.51.100.1"));
    // An open connection is judged again after its name has expired.
    model.now += 7200;
    model.record(1, Sighting { count: 0, ..bare });
    assert!(!model.suggest(Enforce).manifest.contains("198.51.100.1"));
}

#[test]
fn a_server_allows_the_client_that_only_the_clients_node_has_recorded() {
    let mut model = Model::learning();
    let (own, sighting, _) = model.judge((WEB2, DB, tcp(5432))).remove(0);
    model.record(own, sighting);
    model.enforce();
    assert!(model.passes((WEB2, DB, tcp(5432))));
}

#[test]
fn clients_behind_snat_may_come_through_any_node() {
    let mut model = Model::learning();
    let mut request = create_service(1, "web", &[1], &[]);
    request.options.source_ip = SourceIp::Snat;
    service(&mut model.intent, request).unwrap();
    model.play([(Node(0), WEB, tcp(80))]);
    let text = model.enforce();
    assert!(text.contains("WIDER") && model.passes((Node(1), WEB, tcp(80))), "{text}");
}

#[test]
fn the_names_of_many_clients_become_a_wildcard() {
    let mut model = Model::learning();
    for n in 0..100 {
        let name = format!("{n}.100.51.198.in-addr.arpa");
        model.ledgers[0].add_lookup(&model.intent, &IDENTITIES[2], &name, Verdict::Allowed, model.now);
    }
    let text = model.enforce();
    assert!(
        text.matches("arpa").count() == 1 && text.contains("*.in-addr.arpa\", ports: none}  # WIDER"),
        "{text}"
    );
}

#[test]
fn the_policy_for_all_keeps_its_name_when_it_has_got_an_exception() {
    let mut model = Model::learning();
    model.play([(WEB, DB, tcp(5432))]);
    let text = model.enforce();
    model.put([policy("shop", "project=shop,service!=db", Enforce, ["", ""])]);
    assert_eq!(model.suggest(Enforce).manifest, text);
}

/// The suggestion for containers that have each connected to the address with their number.
fn suggest_for(selector: &str, containers: &[Identity]) -> String {
    let intent = intent_with([policy("watch", selector, Learn, ["-", "-"])]);
    let mut ledger = ConnectionLedger::default();
    for (n, container) in (1..).zip(containers) {
        let server = OtherEnd::Outside(Some([198, 51, 100, n].into()), None);
        ledger.add(&intent, container, &Sighting::new(Direction::Out, server, tcp(443), Verdict::Allowed), 0);
    }
    let mut query = SuggestionQuery::default();
    query.selector = selector.parse().unwrap();
    suggest(&query, &intent, &[ledger.report(&query.selector)], containers, Vec::new(), 0).unwrap().manifest
}

#[test]
fn a_container_without_a_service_does_not_share_its_rights_with_those_that_have_its_tags() {
    let text = suggest_for("tag.batch=yes", &IDENTITIES[6..]);
    let of_job = text.split("for: ").find(|policy| policy.contains("198.51.100.1,")).unwrap();
    let selector = of_job.split('"').nth(1).unwrap().parse().unwrap();
    let matched = IDENTITIES[6..].iter().map(|it| it.matches(&selector) == Some(true));
    assert_eq!(Vec::from_iter(matched), [true, false, false], "{text}");
}

#[test]
fn the_file_names_the_containers_of_a_node_that_has_not_answered() {
    let intent = intent_with([]);
    let [web, db] = [identity(2, "shop/web"), identity(3, "shop/db")];
    let mut ledger = ConnectionLedger::default();
    ledger.add_lookup(&intent, &web, "example.com", Verdict::Allowed, 0);
    let query = SuggestionQuery::default();
    let lacks = vec!["the connections on n3 are missing".to_owned()];
    let text =
        suggest(&query, &intent, &[ledger.report(&query.selector)], &[web, db], lacks, 0).unwrap().manifest;
    assert!(
        text.contains("# MISSING: no node has sent the connections of project=shop,service=db,"),
        "{text}"
    );
}

#[test]
fn no_text_of_a_container_becomes_syntax() {
    let long = "x".repeat(150);
    for value in ["*", "a|b", "a,service=db", "a\"}\n#", &long] {
        let identity = |n, value: &str| {
            let mut endpoint = endpoint(n, &format!("job{n}"));
            let tags = [("overlay.tag.app", "shop"), ("overlay.tag.role", value)];
            endpoint.labels.extend(tags.map(|(key, value)| (key.to_owned(), value.to_owned())));
            Identity::of([&endpoint], &intent_with([]))
        };
        let text = suggest_for("tag.app=shop", &[identity(2, value)]);
        let policies = manifest::read("shop.yaml", &text).unwrap().policies;
        let open = policies.iter().find(|it| it.all_rules().next().is_some()).unwrap();
        assert_eq!(identity(2, value).matches(&open.selector), Some(true), "{text}");
        assert_eq!(identity(3, "a").matches(&open.selector), Some(false), "{text}");
    }
}

#[test]
fn the_policy_of_a_container_with_two_services_is_read_back() {
    let mut endpoint = endpoint(2, "shop/web");
    endpoint.service = Some(ServiceMembership::new("lb".parse().unwrap(), Weight::new(1).unwrap()));
    let text = suggest_for("service=lb", &[Identity::of([&endpoint], &intent_with([]))]);
    assert_eq!(manifest::read("shop.yaml", &text).unwrap().policies.len(), 2, "{text}");
}

#[test]
fn a_name_that_means_something_in_yaml_is_read_back() {
    for name in ["null", "true", "007", "1e3"] {
        let text = suggest_for(&format!("service={name}"), &[identity(2, &format!("shop/{name}"))]);
        let policies = manifest::read("shop.yaml", &text).unwrap().policies;
        assert!(policies.iter().any(|it| it.name.as_str() == name), "{text}");
    }
}

#[test]
fn high_ports_that_were_used_once_get_a_warning() {
    let mut model = Model::learning();
    for is_first in [true, false] {
        model.play((30_000..30_010).map(|port| (WEB, Site("ftp.shop.test", 4), tcp(port))));
        let warnings = model.suggest(Enforce).warnings;
        assert_eq!(warnings.iter().any(|it| it.contains("passive FTP")), is_first, "{warnings:?}");
    }
}
