use overlay_api::Verdict::{self, Allowed, Audited, Denied};
use overlay_api::model::PolicyMode::{Audit, Enforce};
use overlay_api::model::{CONNECTION_LABEL, Direction, IDENTITY_LABEL, Ports};

use super::{endpoint, identity, intent_with, policy};
use crate::cluster::facts::View;
use crate::cluster::intent::Intent;
use crate::fixtures::node_id;
use crate::policies::{Identity, NameList, OtherEnd, Population, Selection, is_opened_by_name};

fn verdict(intent: &Intent, own: &Identity, direction: Direction, other: OtherEnd<'_>) -> Verdict {
    Selection::of(own, intent).judge(direction, other, (Ports::TCP, 80)).verdict
}

#[test]
fn a_policy_that_audits_neither_opens_nor_closes_what_another_one_enforces() {
    let (db, host) = (identity(2, "shop/db"), OtherEnd::Host(None));
    let trial = policy("trial", "project=shop", Audit, ["host", ""]);
    assert_eq!(verdict(&intent_with([trial.clone()]), &db, Direction::In, host), Allowed);
    let intent = intent_with([trial, policy("db", "service=db", Enforce, ["", "-"])]);
    assert_eq!(verdict(&intent, &db, Direction::In, host), Denied);
    assert_eq!(verdict(&intent, &db, Direction::Out, host), Audited);
}

#[test]
fn a_container_that_docker_has_not_described_is_closed_and_matches_no_negation() {
    let mut unknown = endpoint(3, "");
    unknown.labels.remove(IDENTITY_LABEL);
    unknown.labels.insert(CONNECTION_LABEL.to_owned(), "e".repeat(64));
    let intent = intent_with([policy("db", "service=db", Enforce, ["service!=intruder", "any"])]);
    let unknown = Identity::of([&unknown], &intent);
    assert_eq!(verdict(&intent, &unknown, Direction::Out, OtherEnd::Host(None)), Denied);
    let as_client = OtherEnd::Endpoint(&unknown, [10, 1, 0, 3].into());
    assert_eq!(verdict(&intent, &identity(2, "shop/db"), Direction::In, as_client), Denied);
}

#[test]
fn a_name_is_looked_up_only_if_a_rule_could_use_it() {
    for (rules, name, expected) in [
        ("dns:*.example.com port 443", "a.b.example.com", Allowed),
        ("dns:*.example.com", "example.com", Denied),
        ("dns:*.example.com", "notexample.com", Denied),
        ("192.0.2.0/24;host", "example.com", Denied),
        ("outside port 443", "example.com", Allowed),
        ("-", "example.com", Allowed),
    ] {
        let intent = intent_with([policy("p", "all", Enforce, ["", rules])]);
        assert_eq!(
            Selection::of(&identity(2, "shop/db"), &intent).judge_lookup(name).verdict,
            expected,
            "{rules} {name}"
        );
    }
}

#[test]
fn a_name_opens_no_node_no_network_and_no_metadata() {
    let intent = intent_with([]);
    let node = intent.nodes[&node_id(2)].addr.to_string();
    for address in
        [&node, "10.1.0.77", "169.254.169.254", "::ffff:169.254.169.254", "fd00:ec2::254", "100.100.100.200"]
    {
        assert!(!is_opened_by_name(address.parse().unwrap(), &intent), "{address}");
    }
    assert!(is_opened_by_name([10, 200, 0, 1].into(), &intent));
}

#[test]
fn an_address_keeps_its_latest_names() {
    let list = NameList::of(["c.example", "b.example", "c.example", "a.example"], (32, 19));
    assert_eq!(list.text, "c.example b.example");
    assert_eq!(NameList::of(["c.example", "b.example"], (2, 512)).text, "c.example");
}

#[test]
fn a_selector_that_matches_nothing_gets_the_nearest_name() {
    let mut view = View::default();
    let mut tagged = endpoint(3, "blog/web");
    tagged.labels.insert("overlay.tag.tier".to_owned(), "front".to_owned());
    view.node_view_mut(node_id(2)).endpoints =
        [endpoint(2, "shop/postgres"), tagged].into_iter().map(|it| (it.id, it)).collect();
    let population = Population::new((node_id(1), &[].into()), &intent_with([]), &view);
    for (selector, ending) in [
        ("service=postgress", Some("did you mean service=postgres?")),
        ("service=wbe", Some("did you mean service=web?")),
        ("service=shop", Some("did you mean project=shop?")),
        ("project=shop,service=web", Some("matches no running container")),
        ("project=blog,service!=db", None),
    ] {
        let warning = population.warning(&selector.parse().unwrap());
        assert_eq!(
            warning.as_ref().map(|it| ending.is_some_and(|end| it.ends_with(end))),
            ending.map(|_| true),
            "{warning:?}"
        );
    }
    let warnings = |rules| population.warnings(&policy("p", "all", Enforce, [rules, "-"]));
    assert!(warnings("tag.teir!=front")[0].ends_with("did you mean tag.tier?"));
    assert!(warnings("service!=wbe")[0].ends_with("did you mean service!=web?"));
    assert!(warnings("service!=WEB")[0].ends_with("did you mean service!=web?"));
    assert_eq!(warnings("service!=intruder;service!=web2;project!=shop|ship"), [""; 0]);
}

#[test]
fn a_service_without_a_project_is_that_of_the_containers_own_project() {
    let mut backend = endpoint(5, "blog/api");
    backend.service = crate::fixtures::membership(1, 1);
    let clients =
        [identity(3, "shop/api"), identity(4, "blog/api"), Identity::of([&backend], &intent_with([]))];
    for (rule, server, expected) in [
        ("service=api", "shop/db", [true, false, false]),
        ("service=api", "blog/db", [false, true, true]),
        ("service=api", "plain", [false, false, false]),
        ("service=api|s1", "plain", [false, false, true]),
        ("project=*,service=api", "plain", [true, true, true]),
        ("project=blog,service=api", "shop/db", [false, true, true]),
        ("project=*,service=api", "shop/db", [true, true, true]),
        ("service=api|s1", "shop/db", [true, false, true]),
        ("service!=web", "shop/db", [true, true, true]),
    ] {
        let intent = intent_with([policy("db", "all", Enforce, [rule, rule])]);
        let mut book = crate::policies::Rulebook::new(intent.policies.values().cloned().collect());
        let (server, address) = (identity(2, server), [10, 1, 0, 3].into());
        let ids = clients.each_ref().map(|client| book.identify_endpoint(client, address).id);
        let selection = Selection::of(&server, &intent);
        for direction in [Direction::In, Direction::Out] {
            let judged = clients
                .each_ref()
                .map(|it| verdict(&intent, &server, direction, OtherEnd::Endpoint(it, address)) == Allowed);
            let compiled =
                ids.map(|id| book.rules(&selection).any(|it| (it.peer, it.direction) == (id, direction)));
            assert_eq!([judged, compiled], [expected; 2], "{rule} for {server:?}");
        }
    }
}

#[test]
fn a_rule_means_a_service_of_the_cluster_that_has_the_name_of_its_service_in_a_project() {
    let intent = intent_with([policy("db", "all", Enforce, ["service=s1"; 2])]);
    let mut backend = endpoint(5, "blog/s1");
    backend.service = crate::fixtures::membership(1, 1);
    for (client, is_allowed) in [(Identity::of([&backend], &intent), true), (identity(4, "blog/s1"), false)] {
        for server in ["plain", "shop/db"].map(|name| identity(2, name)) {
            let other = OtherEnd::Endpoint(&client, [10, 1, 0, 3].into());
            assert_eq!(verdict(&intent, &server, Direction::In, other) == Allowed, is_allowed);
        }
    }
}
