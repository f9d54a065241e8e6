use std::collections::BTreeMap;

use overlay_api::Verdict::{self, Allowed, Denied};
use overlay_api::model::Direction::{In, Out};
use overlay_api::model::PolicyMode::{Audit, Enforce, Learn};
use overlay_api::model::{Direction, Endpoint, Level, Policy, Ports, Selector};
use overlay_api::{AffectedConnection, PolicyEdits, PolicyImpact};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{endpoint, identity, intent_with, policy};
use crate::cluster::intent::{Intent, MAX_POLICIES};
use crate::fixtures::{apply, node_id};
use crate::policies::{
    ConnectionLedger, EditPlan, Evidence, Identity, OpenConnection, OtherEnd, PolicyDifference,
    RunningContainer, Selection, Sighting, check_opening, impact,
};
use crate::services::manifest::OWNER;

const NOW: u64 = 1_000_000;
const SERVICES: [&str; 3] = ["shop/web", "shop/db", "blog/web"];

/// The running containers of [`SERVICES`], and what is known of their connections.
struct Scene {
    endpoints: Vec<Endpoint>,
    ledger: ConnectionLedger,
    open: Vec<OpenConnection>,
}

impl Scene {
    fn new() -> Self {
        let endpoints = (2..).zip(SERVICES).map(|(n, service)| endpoint(n, service)).collect();
        Self { endpoints, ledger: ConnectionLedger::default(), open: Vec::new() }
    }

    fn identity(&self, container: usize) -> Identity {
        Identity::of([&self.endpoints[container]], &intent_with([]))
    }

    /// Records a connection at one of its ends.
    fn record(
        &mut self,
        own: usize,
        (direction, other): (Direction, OtherEnd<'_>),
        port: u16,
        verdict: Verdict,
    ) {
        let sighting = Sighting::new(direction, other, Ports::one(Ports::TCP, port), verdict);
        self.ledger.add(&intent_with([]), &self.identity(own), &sighting, NOW);
    }

    fn record_client(&mut self, client: usize, server: usize, port: u16, verdict: Verdict) {
        let identity = self.identity(client);
        let address = self.endpoints[client].addresses().next().unwrap();
        self.record(server, (In, OtherEnd::Endpoint(&identity, address)), port, verdict);
    }

    fn impact_at(&self, now: u64, before: &[Policy], after: &[Policy]) -> PolicyImpact {
        let [before, after] = [before, after].map(|policies| intent_with(policies.to_vec()));
        let container = |(n, endpoint)| RunningContainer {
            node: node_id(1),
            identity: self.identity(n),
            endpoints: vec![endpoint],
        };
        let evidence = Evidence {
            containers: self.endpoints.iter().enumerate().map(container).collect(),
            reports: vec![self.ledger.report(&Selector::default())],
            open: self.open.iter().cloned().collect(),
            now,
            ..Evidence::default()
        };
        PolicyDifference::between(&before, &after).map(|it| impact(&it, &evidence)).unwrap_or_default()
    }

    fn impact(&self, before: &[Policy], after: &[Policy]) -> PolicyImpact {
        self.impact_at(NOW, before, after)
    }
}

fn db(incoming: &str) -> [Policy; 1] {
    [policy("db", "service=db", Enforce, [incoming, "-"])]
}

fn lines(connections: &[AffectedConnection]) -> Vec<String> {
    let line = |it: &AffectedConnection| {
        let doubt = if it.certain { "" } else { "?" };
        format!("{} {} {}{doubt}", it.from, it.port.unwrap(), it.after)
    };
    connections.iter().map(line).collect()
}

fn after(edits: &PolicyEdits, intent: &Intent) -> Intent {
    let plan = EditPlan::new(edits, intent).unwrap();
    let mut intent = intent.clone();
    plan.command.iter().for_each(|command| drop(apply(&mut intent, command).unwrap()));
    assert_eq!(intent.policies, plan.after.policies);
    intent
}

/// A cluster whose nodes all know policies.
fn cluster_with(policies: &[Policy]) -> Intent {
    let mut intent = intent_with(policies.to_vec());
    intent.cluster.as_mut().unwrap().level = Level::FIFTH;
    intent
}

#[test]
fn a_change_names_whom_it_denies_and_whom_it_lets_in() {
    let mut scene = Scene::new();
    scene.record_client(0, 1, 5432, Allowed);
    scene.record_client(2, 1, 5432, Denied);
    let impact = scene.impact(&db("project=shop"), &db("project=blog port 5432"));
    assert_eq!(lines(&impact.denied), ["project=shop,service=web 5432 denied"]);
    assert_eq!(lines(&impact.allowed), ["project=blog,service=web 5432 allowed"]);
    assert!(impact.denied[0].in_use && impact.unknown.is_empty());
    assert_eq!(impact.admitted[0].examples[0].to_string(), "project=blog,service=web");

    let narrower = scene.impact(&db("project=shop"), &db("project=shop,service=web port 5432"));
    assert!(
        narrower.denied.is_empty() && narrower.admitted.is_empty() && narrower.recorded_since == Some(NOW)
    );
    assert_eq!(scene.impact(&db(""), &[]).admitted[0].rule, None);
}

#[test]
fn an_old_connection_is_in_use_while_it_is_open() {
    let mut scene = Scene::new();
    scene.record_client(0, 1, 5432, Allowed);
    let denied = |scene: &Scene| scene.impact_at(NOW + 5 * 86_400, &db("any"), &db("")).denied;
    assert!(!denied(&scene)[0].in_use);
    let AffectedConnection { from, to, port, .. } = denied(&scene).remove(0);
    scene.open.push(OpenConnection { from, to, port: port.unwrap(), is_with_host: false });
    assert!(matches!(&denied(&scene)[..], [it] if it.in_use && it.count == 1));
}

#[test]
fn a_container_without_a_record_is_unknown_but_for_what_its_clients_have_recorded() {
    let mut scene = Scene::new();
    let server = scene.identity(1);
    scene.record(0, (Out, OtherEnd::Endpoint(&server, [10, 1, 0, 3].into())), 5432, Allowed);
    let learning = policy("web", "service=web", Learn, ["-", "-"]);
    let [closed] = db("");
    let impact = scene.impact(std::slice::from_ref(&learning), &[learning.clone(), closed]);
    assert_eq!(lines(&impact.denied), ["project=shop,service=web 5432 denied"]);
    assert!(impact.unknown[0].starts_with("nothing is recorded of project=shop,service=db"));
    assert_eq!(impact.recorded_since, None);
}

#[test]
fn what_a_record_lacks_is_a_doubt_only_where_the_change_depends_on_it() {
    let mut scene = Scene::new();
    scene.record(1, (In, OtherEnd::Outside(None, None)), 5432, Allowed);
    let denied = |new| lines(&scene.impact(&db("198.51.100.7"), &db(new)).denied);
    assert!(denied("198.51.100.0/24;host").is_empty());
    assert_eq!(denied("198.51.100.8"), ["outside 5432 denied?"]);
    assert_eq!(denied("host"), ["outside 5432 denied"]);
}

#[test]
fn the_host_and_a_job_that_has_ended_count() {
    let mut scene = Scene::new();
    scene.record(1, (In, OtherEnd::Host(Some([192, 0, 2, 1].into()))), 5432, Allowed);
    let job = identity(9, "shop/backup");
    scene.record(1, (In, OtherEnd::Endpoint(&job, [10, 1, 0, 9].into())), 5432, Allowed);
    assert!(scene.impact(&db("any"), &db("host;network=mynet")).denied.is_empty());
    assert_eq!(scene.impact(&db("host;service=backup"), &db("service=web")).denied.len(), 2);
}

fn suggestion() -> Vec<Policy> {
    let mut policies = vec![
        policy("shop", "project=shop", Enforce, ["", ""]),
        policy("db-shop", "project=shop,service=db", Enforce, ["service=web", ""]),
        policy("web-shop", "project=shop,service=web", Enforce, ["", "service=db"]),
    ];
    policies.iter_mut().for_each(|it| drop(it.labels.insert(OWNER.to_owned(), "shop-policies".to_owned())));
    policies
}

fn audit(name: &str) -> PolicyEdits {
    let mut edits = PolicyEdits::default();
    edits.update.push(name.to_owned());
    edits.change.mode = Some(Audit);
    edits
}

#[test]
fn parts_of_a_suggestion_audit_while_the_rest_stays_closed() {
    let mode = |intent: &Intent, service| Selection::of(&identity(2, service), intent).mode(In);
    let first = after(&audit("db-shop"), &cluster_with(&suggestion()));
    let all = ["shop/db", "shop/web", "shop/later"];
    assert_eq!(all.map(|it| mode(&first, it)), [Audit, Enforce, Enforce].map(Some));
    assert_eq!(after(&audit("db-shop"), &first).policies, first.policies);
    let second = after(&audit("web-shop"), &first);
    assert_eq!(all.map(|it| mode(&second, it)), [Audit, Audit, Enforce].map(Some));
}

#[test]
fn an_audit_that_a_policy_of_another_origin_would_turn_into_an_outage_is_refused() {
    let mut scene = Scene::new();
    scene.record_client(0, 1, 5432, Allowed);
    let mut policies = suggestion();
    policies[0].labels.clear();
    let edits = audit("db-shop");
    let new = Vec::from_iter(after(&edits, &cluster_with(&policies)).policies.into_values());
    let error = check_opening(&edits, &scene.impact(&policies, &new)).unwrap_err();
    assert!(error.hint.unwrap().ends_with("policy update db-shop shop --mode audit"));
}

#[test]
fn opening_a_direction_that_another_policy_would_then_close_is_refused() {
    let mut scene = Scene::new();
    scene.record_client(0, 1, 5432, Allowed);
    let mut edits = PolicyEdits::default();
    edits.update.push("db-shop".to_owned());
    edits.open.push(In);
    let new = Vec::from_iter(after(&edits, &cluster_with(&suggestion())).policies.into_values());
    let error = check_opening(&edits, &scene.impact(&suggestion(), &new)).unwrap_err();
    assert!(error.hint.unwrap().ends_with("policy update db-shop --in-add any"));
    assert!(scene.impact(&new, &suggestion()).undo.open.is_empty());
}

#[test]
fn a_new_policy_without_an_effect_gets_a_warning() {
    let warnings = |mode, rules| {
        let [present] = db("service=web");
        let new = policy("tighter", "service=db", mode, [rules, "-"]);
        Scene::new().impact(&db("service=web"), &[present, new]).warnings.join("\n")
    };
    assert!(warnings(Audit, "project=shop").ends_with("db enforces it, so the audit reports nothing"));
    assert!(warnings(Enforce, "").ends_with("the rules of db still allow"));
    assert_eq!(warnings(Enforce, "host"), "");
}

#[test]
fn a_new_name_is_not_said_to_open_an_unrelated_address() {
    let mut scene = Scene::new();
    scene.record(1, (Out, OtherEnd::Outside(Some([198, 51, 100, 104].into()), None)), 443, Denied);
    let out = |rules| [policy("db", "service=db", Enforce, ["-", rules])];
    assert!(scene.impact(&out(""), &out("dns:api.example.com")).allowed.is_empty());
    assert_eq!(scene.impact(&out(""), &out("198.51.100.104")).allowed.len(), 1);
}

#[test]
fn the_lists_of_the_largest_change_are_bounded() {
    let open = |n| policy(&format!("p{n}"), "all", Enforce, [&format!("name=c{n} port 80"), "-"]);
    let many = Vec::from_iter((0..MAX_POLICIES).map(open));
    let impact = Scene::new().impact(&many[..1], &many);
    assert_eq!(impact.admitted.len() + impact.omitted, SERVICES.len() * (MAX_POLICIES - 1));
    assert!(impact.admitted.len() <= 200);
}

fn policies() -> impl Strategy<Value = Vec<Policy>> {
    let selectors = vec!["all", "project=shop", "service=web", "name=c3", "service!=db"];
    let rules = vec![
        "-",
        "",
        "service=web",
        "project=shop port 80;10.1.0.4",
        "10.1.0.4;project=shop port 80",
        "any port 81",
    ];
    let rules = [prop::sample::select(rules.clone()), prop::sample::select(rules)];
    let settings = (prop::sample::select(selectors), prop::sample::select(vec![Enforce, Audit]), rules);
    prop::collection::btree_map(0..3u8, settings, 0..=3).prop_map(|all: BTreeMap<u8, _>| {
        let policy = |(n, (selector, mode, rules)): (u8, (&str, _, [&str; 2]))| match rules {
            ["-", "-"] => policy(&format!("p{n}"), selector, Learn, rules),
            _ => policy(&format!("p{n}"), selector, mode, rules),
        };
        all.into_iter().map(policy).collect()
    })
}

/// The verdict that the data path gives a connection.
fn verdict(scene: &Scene, policies: &[Policy], [client, server]: [usize; 2], port: u16) -> Verdict {
    let intent = intent_with(policies.to_vec());
    let at = |own, direction, other: usize| {
        let identity = scene.identity(other);
        let other = OtherEnd::Endpoint(&identity, scene.endpoints[other].addresses().next().unwrap());
        Selection::of(&scene.identity(own), &intent).judge(direction, other, (Ports::TCP, port)).verdict
    };
    at(client, Out, server).max(at(server, In, client))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn the_impact_has_exactly_the_connections_whose_verdict_changes(before in policies(), new in policies()) {
        let mut scene = Scene::new();
        let mut expected = Vec::new();
        for (ends, port) in [([0, 1], 80), ([0, 1], 81), ([2, 1], 80), ([1, 0], 81), ([0, 2], 80)] {
            let [former, later] = [&before, &new].map(|policies| verdict(&scene, policies, ends, port));
            scene.record_client(ends[0], ends[1], port, former);
            let [from, to] = ends.map(|end| scene.identity(end).workload());
            expected.extend((former != later).then(|| format!("{from} {to} {port} {former} {later} true")));
        }
        let impact = scene.impact(&before, &new);
        let line = |it: &AffectedConnection| {
            format!("{} {} {} {} {} {}", it.from, it.to, it.port.unwrap(), it.before, it.after, it.certain)
        };
        let mut found = Vec::from_iter(impact.denied.iter().chain(&impact.allowed).map(line));
        found.sort();
        expected.sort();
        prop_assert_eq!(found, expected);
    }

    #[test]
    fn the_way_back_restores_exactly_the_former_policies(before in policies(), mut new in policies(), is_small: bool) {
        if is_small {
            new = before.iter().skip(1).cloned().chain(new.into_iter().take(1)).collect();
        }
        let [before, new] = [before, new].map(|policies| cluster_with(&policies));
        let undo = PolicyDifference::between(&before, &new).map(|it| impact(&it, &Evidence::default()).undo);
        prop_assert_eq!(after(&undo.unwrap_or_default(), &new).policies, before.policies);
    }
}
