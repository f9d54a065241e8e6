//! The record through removals, moves and levels.

use overlay_api::model::Level;
use overlay_api::{LockAction, LockRequest};
use serde_json::{Value, json};

use super::*;
use crate::cluster::codec;
use crate::cluster::intent::{Command, Intent, IntentDelta, NodeChange, Recovered, Witness, recover};
use crate::cluster::model::Node;
use crate::fixtures::{apply, assign, cluster, node, node_id, propose};

/// Changes the record of shop, as a command does.
pub(crate) fn update(intent: &mut Intent, change: impl FnOnce(&mut ProjectRecord)) {
    let mut record = read(intent);
    change(&mut record);
    propose(
        intent,
        Command::ChangeProject { project: "shop".to_owned(), change: ProjectChange::Record(record.into()) },
    );
}

/// Without the field `recorded`, this is what 0.3.0 has stored.
pub(crate) fn set_footprint(intent: &mut Intent, n: u8, footprint: &Value) {
    label(intent, n, "overlay.compose.shop", &footprint.to_string());
}

pub(crate) fn remove(intent: &mut Intent, n: u8) {
    let removal = Command::RemoveNode { id: node_id(n), force: true };
    for command in before_removal(intent, &removal).iter().chain([&removal]) {
        apply(intent, command).unwrap();
    }
}

pub(crate) fn lock(intent: &mut Intent, action: LockAction, now: u64) -> bool {
    let request = LockRequest::new(busy::lock_name("shop"), "ann".to_owned(), action);
    busy::after_request(intent, node_id(1), &request, now).map(|command| propose(intent, command)).is_some()
}

pub(crate) fn wanted(homes: &[(u8, u16)]) -> WantedService {
    WantedService {
        homes: homes.iter().map(|(n, count)| (node_id(*n), *count)).collect(),
        lifetime: Lifetime::Permanent,
        network: "blue".parse().ok(),
        ..WantedService::default()
    }
}

fn read(intent: &Intent) -> ProjectRecord {
    intent.projects().record("shop")
}

fn with_db(recorded: bool) -> Value {
    json!({"services": ["db"], "data": {"db": ["shop_data"]}, "recorded": recorded})
}

fn deployed() -> Intent {
    let mut intent = cluster(4);
    set_footprint(&mut intent, 2, &with_db(false));
    update(&mut intent, |it| drop(it.services.insert("db".to_owned(), wanted(&[(2, 2)]))));
    intent
}

fn hosts_with_data(intent: &Intent) -> Vec<String> {
    read(intent).data.into_iter().map(|it| it.host).collect()
}

#[test]
fn a_record_outlives_all_its_nodes_and_raises_no_level() {
    let mut intent = deployed();
    let (record, version) = (read(&intent), intent.version);
    update(&mut intent, |_| {});
    assert_eq!(intent.version, version);
    apply(&mut intent, &Command::PutNode(node(5))).unwrap();
    apply(&mut intent, &Command::SetRole { node: node_id(5), manager: true }).unwrap();
    for n in 1..=4 {
        remove(&mut intent, n);
        assert_eq!(read(&intent), record);
    }
    assert_eq!(intent.level(), cluster(1).level());
    update(&mut intent, |it| *it = ProjectRecord::default());
    assert!(intent.nodes[&node_id(5)].labels.is_empty());
}

#[test]
fn removed_data_is_known_also_of_a_project_without_a_record_until_its_service_begins_anew() {
    let mut intent = cluster(3);
    set_footprint(&mut intent, 2, &with_db(false));
    remove(&mut intent, 2);
    set_footprint(&mut intent, 1, &json!({"data": {"backup": ["shop_data"]}}));
    assert_eq!(hosts_with_data(&intent), ["host-1", "host-2"]);
    set_footprint(&mut intent, 1, &with_db(false));
    assert_eq!(hosts_with_data(&intent), ["host-1"]);
}

#[test]
fn the_numbers_follow_a_move_and_lapse_with_a_client_that_keeps_no_record() {
    let mut intent = deployed();
    set_footprint(&mut intent, 2, &json!({"recorded": true}));
    set_footprint(&mut intent, 3, &with_db(true));
    assert_eq!(read(&intent).services["db"], wanted(&[(3, 2)]));
    set_footprint(&mut intent, 3, &with_db(false));
    update(&mut intent, |_| {});
    assert_eq!(read(&intent).services["db"].lifetime, Lifetime::Unknown);
}

#[test]
fn only_current_data_of_the_host_keeps_a_node() {
    let mut intent = deployed();
    let on = |intent: &Intent, n| data_on(&intent.projects(), node_id(n));
    let refusal = on(&intent, 2).unwrap();
    assert_eq!(refusal.cause, "host-2 has the data of shop/db (shop_data)");
    assert!(refusal.hint.contains("`overlayctl compose move db NODE -p shop`") && on(&intent, 1).is_none());

    set_footprint(&mut intent, 1, &with_db(true));
    assert!(on(&intent, 1).is_some() && on(&intent, 2).is_some(), "the deployment has not ended");
    let db = WantedService { replaced: [node_id(2)].into(), ..wanted(&[(1, 1), (2, 0)]) };
    update(&mut intent, |it| drop(it.services.insert("db".to_owned(), db)));
    assert!(on(&intent, 1).is_some() && on(&intent, 2).is_none());
    update(&mut intent, |it| it.shared = ["shop_data".to_owned()].into());
    assert!(on(&intent, 1).is_none());
}

#[test]
fn a_project_is_busy_while_its_lock_is_renewed() {
    let mut intent = cluster(2);
    assert!(lock(&mut intent, LockAction::Take, 1000));
    assert_eq!([1003, 1021].map(|now| lock(&mut intent, LockAction::Renew, now)), [false, true]);
    assert_eq!([900, 1060, 1061].map(|now| busy::is_busy(&intent, "shop", now)), [false, true, false]);
    assert!(!busy::is_busy(&intent, "blog", 1030) && lock(&mut intent, LockAction::Release, 1030));
    assert!(intent.nodes[&node_id(1)].labels.is_empty());
}

/// The cluster that a new host recovers from a backup without the project.
fn recovered(replicas: &[(u8, &Intent)]) -> Recovered {
    let witness = |(n, intent): &(u8, &Intent)| Witness {
        node: node_id(*n),
        addr: node(*n).addr,
        intent: Intent::clone(intent).into(),
        is_forked: false,
    };
    recover(&cluster(4), node_id(9), &Vec::from_iter(replicas.iter().map(witness)), 1000)
}

#[test]
fn a_recovery_brings_back_a_project_that_two_nodes_or_the_only_one_know() {
    let mut later = deployed();
    assign(&mut later, node_id(3), "shop/db", Assignment::default());
    for replicas in [&[(2, &later), (3, &later)][..], &[(4, &later)]] {
        let Recovered { intent, report, .. } = recovered(replicas);
        assert_eq!(intent.nodes, later.nodes);
        assert_eq!(
            (report.recovered, report.unrecovered),
            (vec!["changes of project shop".to_owned()], vec![])
        );
    }
    let Recovered { intent, report, .. } = recovered(&[(2, &later), (3, &cluster(4))]);
    assert_eq!(intent.nodes, cluster(4).nodes);
    assert!(report.unrecovered.concat().contains("project shop"), "{report:?}");
}

#[test]
fn a_host_that_restores_in_the_place_of_a_member_names_its_projects_and_keeps_their_data_known() {
    let mut intent = cluster(3);
    set_footprint(&mut intent, 2, &with_db(false));
    let mut report = overlay_api::RecoveryReport::default();
    let mut intent = before_replacement(intent, &Node { id: node_id(9), ..node(2) }, &mut report);
    apply(&mut intent, &Command::RemoveNode { id: node_id(2), force: true }).unwrap();
    assert_eq!(hosts_with_data(&intent), ["host-2"]);
    assert!(report.unrecovered.concat().contains("project shop had on the former node host-2"), "{report:?}");
}

fn for_clients(intent: &Intent) -> Vec<Node> {
    intent
        .nodes
        .values()
        .map(|node| Node { labels: intent.labels_for_clients(node), ..node.clone() })
        .collect()
}

fn label(intent: &mut Intent, n: u8, key: &str, value: &str) {
    let change =
        NodeChange { labels_add: [(key.to_owned(), value.to_owned())].into(), ..NodeChange::default() };
    apply(intent, &Command::UpdateNode { node: node_id(n), change: change.clone(), at: 0 }).unwrap();
    assert!(intent.has_applied(node_id(n), &change));
}

fn raised(intent: &Intent) -> Intent {
    raised_to(intent, Level::SIXTH)
}

fn raised_to(intent: &Intent, level: Level) -> Intent {
    let mut intent = intent.clone();
    intent.nodes.values_mut().for_each(|node| node.version = Level::version_of_build("1a2b3c4"));
    apply(&mut intent, &Command::RaiseLevel(level)).unwrap();
    intent
}

#[test]
fn the_sixth_level_moves_all_labels_of_projects_into_the_table_and_clients_still_see_them() {
    let labels = [
        ("overlay.record.shop", "17"),
        ("overlay.attempt.shop", "3"),
        ("overlay.spare.shop.web.v2", r#"{"homes":{}}"#),
        ("overlay.current.shop.web", "r1/amd64/a new-image"),
        ("overlay.busy.compose.shop", "1040"),
        ("overlay.compose.blog", "cut"),
        ("zone", "a"),
    ];
    let mut before = deployed();
    let mut written_later = raised(&before);
    for (key, value) in labels {
        label(&mut before, 2, key, value);
        label(&mut written_later, 2, key, value);
    }
    let after = raised(&before);
    assert_eq!(after, written_later);
    assert_eq!(Vec::from_iter(after.nodes.values().flat_map(|node| node.labels.keys())), ["zone"]);
    assert_eq!(after.project_table, before.projects().table);
    let shown = for_clients(&after);
    assert!(labels.iter().all(|(key, value)| shown[1].labels[*key] == *value));
    let mut read_back = ProjectTable::default();
    shown.iter().for_each(|node| read_back.absorb(node.id, &node.labels));
    assert_eq!(read_back, after.project_table);

    assert_eq!(codec::decode::<Intent>(&codec::encode(&after).unwrap()).unwrap(), after);
    let delta: IntentDelta = serde_json::from_value(json!(IntentDelta::between(&before, &after))).unwrap();
    delta.apply_to(&mut before).unwrap();
    assert_eq!(before, after);
}

#[test]
fn the_table_keeps_the_data_of_a_removed_node_and_ends_empty() {
    let mut intent = raised(&cluster(4));
    label(&mut intent, 2, "overlay.compose.shop", &with_db(true).to_string());
    remove(&mut intent, 2);
    assert_eq!(hosts_with_data(&intent), ["host-2"]);
    update(&mut intent, |it| *it = ProjectRecord::default());
    assert!(intent.project_table.is_empty());
}

#[test]
fn what_cannot_be_read_does_not_count_as_none() {
    for mut intent in [cluster(4), raised(&cluster(4))] {
        label(&mut intent, 2, "overlay.compose.shop", "{");
        label(&mut intent, 4, "overlay.project.shop", "{");
        assert!(data_on(&intent.projects(), node_id(2)).unwrap().cause.starts_with("cannot read"));
        assert!(intent.projects().damage("shop").unwrap().hint.contains("--label-rm overlay.project.shop"));
    }
}

#[test]
fn a_recovery_from_a_backup_of_a_lower_level_brings_the_table_back() {
    for level in [Level::SIXTH, Level::EIGHTH] {
        let mut later = raised_to(&deployed(), level);
        let witnesses = crate::cluster::intent::Witnesses {
            serial: 1,
            current: [node_id(2)].into(),
            ..Default::default()
        };
        let sets = crate::cluster::intent::WitnessSets { cluster: Some(witnesses), ..Default::default() };
        propose(&mut later, Command::SetWitnesses(sets.clone()));
        crate::membership::simulation::make_ephemeral(&mut later, level, [node_id(3)]);
        let Recovered { intent, report, .. } = recovered(&[(2, &later), (3, &later)]);
        assert_eq!((intent.level(), &intent.project_table), (level, &later.project_table));
        assert_eq!((&intent.witnesses, &intent.nodes[&node_id(3)]), (&sets, &later.nodes[&node_id(3)]));
        assert_eq!(report.unrecovered, [""; 0]);
    }
}

#[test]
fn a_typed_change_makes_the_same_table_as_its_labels() {
    let footprint = |value| Box::new(serde_json::from_value::<Footprint>(value).unwrap());
    let on_host = |changes| ProjectChange::Host(node_id(2), changes);
    let mut record = ProjectRecord::default();
    record.services.insert("db".to_owned(), wanted(&[(3, 2)]));
    let changes = [
        ProjectChange::Record(record.into()),
        on_host(vec![HostChange::Footprint(footprint(with_db(true)), 7), HostChange::Attempt(Some(3))]),
        on_host(vec![
            HostChange::Spare("web".into(), Some(Assignment::default())),
            HostChange::Current("web".into(), Some("r".into())),
        ]),
        on_host(vec![
            HostChange::Spare("web".into(), None),
            HostChange::Current("web".into(), None),
            HostChange::Attempt(None),
        ]),
        on_host(vec![HostChange::Footprint(Box::default(), 8)]),
        ProjectChange::Host(node_id(3), vec![HostChange::Footprint(Box::default(), 9)]),
        ProjectChange::Record(Box::default()),
    ];
    let mut before = cluster(4);
    set_footprint(&mut before, 3, &with_db(false));
    let mut intents = [Level::FIFTH, Level::SEVENTH, Level::EIGHTH].map(|level| raised_to(&before, level));
    for (now, change) in (1000..).step_by(30).zip(changes) {
        let command = Command::ChangeProject { project: "shop".to_owned(), change };
        let former = intents[2].project_table.clone();
        for intent in &mut intents {
            propose(intent, codec::decode_exact(&codec::encode(&command).unwrap()).unwrap());
        }
        assert_ne!(intents[2].project_table, former, "{command:?}");
        for action in [LockAction::Take, LockAction::Release] {
            intents.iter_mut().for_each(|intent| assert!(lock(intent, action, now)));
            assert!(
                intents.iter().all(|it| *it.table_of_projects() == intents[2].project_table),
                "{command:?}"
            );
        }
    }
    assert!(intents[2].project_table.is_empty());
}
