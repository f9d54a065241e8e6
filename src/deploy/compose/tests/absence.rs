//! Hosts that are up, and that the user cannot get into.

use super::*;

#[test]
fn the_cluster_tells_a_failed_login_from_a_host_that_is_down() {
    for (status, answers, shuts_down, expected) in [
        ("ready", Some(true), false, Absence::Inaccessible),
        ("ready", None, false, Absence::Inaccessible),
        ("restarting", Some(true), false, Absence::Inaccessible),
        ("ready", Some(false), false, Absence::Down),
        ("ready", Some(true), true, Absence::Down),
        ("restarting", None, false, Absence::Down),
        ("down", Some(false), false, Absence::Down),
    ] {
        let row = json!({
            "id": node(1).id, "hostname": "n1", "this": false, "availability": "active", "addr": "192.0.2.1",
            "version": "0.3.0", "status": status, "answers": answers, "shuts_down": shuts_down,
        });
        let row = serde_json::from_value(row).unwrap();
        assert_eq!(Absence::after_failed_login(&row, false), expected, "{row:?}");
        let is_up = expected == Absence::Inaccessible || status == "ready" && !shuts_down;
        assert_eq!(Absence::after_failed_login(&row, true) == Absence::Inaccessible, is_up, "{row:?}");
    }
}

#[test]
fn an_inaccessible_host_stops_only_the_changes_that_concern_it() {
    let refuses = |stage: &Stage| {
        [Some(&stage.project().unwrap()), None]
            .map(|it| stage.cluster.hosts[1].access_refusal(it, &[]).is_some())
    };
    let mut stage = Stage::new(json!({"web": {}}));
    stage.lose(2, false);
    assert_eq!(refuses(&stage), [false, false]);
    stage.cluster.hosts[1].access = Access::Absent {
        cause: "no key".into(),
        hint: "add it".into(),
        serves: true,
        why: Absence::Inaccessible,
    };
    assert_eq!(refuses(&stage), [true, false]);
    stage.cluster.hosts[1].node.availability = Availability::Pause;
    assert_eq!(refuses(&stage), [false, false]);
    stage.cluster.hosts[1].node.availability = Availability::Active;
    stage.set("web", "deploy", json!({"placement": {"constraints": ["node.hostname!=host-2"]}}));
    assert_eq!(refuses(&stage), [false, false]);
    stage.cluster.hosts[1].footprint.services.insert("web".into());
    assert_eq!(refuses(&stage), [true, true]);
    let concerns = |service: &str| stage.cluster.hosts[1].access_refusal(None, &[service.into()]).is_some();
    assert!(concerns("web") && !concerns("db"));
}

#[test]
fn no_hint_gives_up_the_data_that_a_living_host_may_have() {
    let mut stage =
        Stage::new(json!({"db": {"volumes": [{"type": "volume", "source": "data", "target": "/data"}]}}));
    for why in [Absence::Down, Absence::Docker, Absence::Inaccessible] {
        stage.cluster.hosts[1].access =
            Access::Absent { cause: "no".into(), hint: "mend it".into(), serves: false, why };
        let error = stage.with_plan(|_, _| ()).unwrap_err();
        assert_eq!(error.hint().contains("--start-empty"), why == Absence::Down, "{why:?}");
    }
}

#[test]
fn dead_workers_take_one_note_and_a_doubt_names_the_way_on() {
    let beside_dead = |web: Value| {
        let mut stage = Stage::new(json!({"web": web}));
        for number in [2, 3] {
            stage.lose(number, false);
            stage.cluster.hosts[number - 1].node.manager = false;
        }
        stage
    };
    let notes = beside_dead(json!({})).with_plan(|_, plan| plan.notes.concat()).unwrap();
    assert!(notes.contains("each of host-2 and host-3 is left out"), "{notes}");
    let refusal = beside_dead(json!({"volumes": [volume("data")]})).with_plan(|_, _| ()).unwrap_err();
    assert!(format!("{refusal:?}").contains("overlayctl node prune"), "{refusal:?}");
}
