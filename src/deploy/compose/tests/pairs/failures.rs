//! A release that serves and then crashes does not win, and what a plan says about other projects.

use std::time::Duration;

use super::super::*;
use super::docker::{FLOATING_IP, Model, Report};

fn web(environment: &Value, update: &Value) -> Value {
    let deploy = json!({"replicas": 3, "update_config": update});
    json!({"services": {"web": {"image": "app", "environment": environment, "ports": [port(8080, 80)], "deploy": deploy}}})
}

fn up(model: &mut Model, file: &Value) -> Report {
    model.up(file, UpOptions::default()).unwrap()
}

fn deployed(file: &Value) -> Model {
    let mut model = Model::new();
    assert!(up(&mut model, file).has_succeeded);
    model
}

fn roll_back(model: &mut Model, file: &Value) {
    let report = model.up(file, UpOptions { is_rollback: true, ..UpOptions::default() }).unwrap();
    assert!(report.has_succeeded, "{report:?}");
    assert_eq!(model.outcome(), deployed(file).outcome());
}

#[test]
fn a_release_that_crashes_within_its_monitor_replaces_no_container() {
    for (crash, update) in
        [("3", json!({})), ("3", json!({"parallelism": 0})), ("20", json!({"monitor": "30s"}))]
    {
        let good = web(&json!({"RELEASE": "one"}), &update);
        let mut model = deployed(&good);
        let mut bad = web(&json!({"RELEASE": "two", "CRASH": crash, "LISTEN": "81"}), &update);
        bad["services"]["web"]["ports"] = json!([port(8080, 81)]);
        let report = up(&mut model, &bad);
        assert!(!report.has_succeeded && report.releases.iter().all(Vec::is_empty), "{report:?}");
        assert!(!report.has_removed_any);
        assert_eq!(model.outcome(), deployed(&good).outcome());
    }
}

#[test]
fn a_failure_after_an_orphan_has_made_way_is_half_way() {
    let file = |name: &str, listen: &str| json!({"services": {name: {"image": "app", "environment": {"LISTEN": listen}, "ports": [port(8080, 80)]}}});
    let mut model = deployed(&file("old", "80"));
    let report = up(&mut model, &file("new", "none"));
    assert!(!report.has_succeeded && report.has_removed_any, "{report:?}");
    roll_back(&mut model, &file("old", "80"));
}

#[test]
fn a_port_changes_its_mode_on_several_hosts_only_after_a_down() {
    let public = web(&json!({}), &json!({}));
    let mut on_hosts = public.clone();
    on_hosts["services"]["web"]["ports"][0]["mode"] = json!("host");
    for (before, after) in [(&public, &on_hosts), (&on_hosts, &public)] {
        let mut model = deployed(before);
        assert!(model.up(after, UpOptions::default()).unwrap_err().hint().contains("compose down web"));
        model.down(&["web"]);
        assert!(up(&mut model, after).has_succeeded);
    }
}

#[test]
fn a_later_crash_stops_the_rollout_half_way_and_also_fails_the_next_run() {
    let good = web(&json!({"RELEASE": "one"}), &json!({}));
    let bad = web(&json!({"RELEASE": "two", "CRASH": "8"}), &json!({}));
    let mut model = deployed(&good);
    let report = up(&mut model, &bad);
    assert_eq!(report.releases, [vec![(0, vec![1])], vec![(0, vec![1, 2])]], "{report:?}");
    assert_eq!(model.releases("web"), "one two one");
    let cluster = model.survey(&super::read(&good).unwrap());
    assert!(cluster.hosts[1].footprint.starting.is_empty(), "its new container has served");
    assert!(!up(&mut model, &bad).has_succeeded);
    roll_back(&mut model, &good);
}

#[test]
fn the_default_watch_costs_a_sound_update_a_few_seconds_in_all() {
    let time = |update: Value| {
        let mut model = deployed(&web(&json!({"RELEASE": "one"}), &update));
        up(&mut model, &web(&json!({"RELEASE": "two"}), &update)).time
    };
    let unwatched = time(json!({"monitor": "0s"}));
    assert_eq!(time(json!({})), unwatched + Duration::from_secs(6));
    assert_eq!(time(json!({"monitor": "10s"})), unwatched + Duration::from_secs(30));
}

#[test]
fn a_first_release_that_crashes_fails_and_does_not_block_the_one_that_mends_it() {
    let mut model = Model::new();
    let bad = web(&json!({"RELEASE": "one", "CRASH": "3"}), &json!({}));
    assert!(!up(&mut model, &bad).has_succeeded && !up(&mut model, &bad).has_succeeded);
    assert!(up(&mut model, &web(&json!({"RELEASE": "two"}), &json!({}))).has_succeeded);
    assert_eq!(model.releases("web"), "two two two");
}

#[test]
fn a_service_with_data_is_restored_unless_others_have_gone_ahead() {
    let file = |db: Value, web: &str| {
        json!({"services": {
            "db": {"image": "app", "environment": db, "volumes": ["/srv/db:/data"]},
            "web": {"image": "app", "environment": {"RELEASE": web}, "depends_on": {"db": {}}},
        }})
    };
    let good = file(json!({"RELEASE": "one"}), "one");
    for (web, expected) in [("one", ["one", "one"]), ("two", ["two", "one two"])] {
        let mut model = deployed(&good);
        assert!(!up(&mut model, &file(json!({"RELEASE": "two", "CRASH": "3"}), web)).has_succeeded);
        assert_eq!([model.releases("db"), model.releases("web")], expected);
        roll_back(&mut model, &good);
    }
}

#[test]
fn a_sidecar_follows_the_container_that_is_restored() {
    let file = |listen: &str| {
        json!({"services": {
            "app": {"image": "app", "environment": {"LISTEN": listen}, "container_name": "app", "ports": [port(8080, 80)]},
            "side": {"image": "tool", "environment": {"LISTEN": "81"}, "network_mode": "service:app"},
        }})
    };
    let mut model = deployed(&file("80"));
    assert!(!up(&mut model, &file("none")).has_succeeded);
    assert_eq!(model.outcome(), deployed(&file("80")).outcome());
}

#[test]
fn a_port_that_has_served_must_open_again_whatever_else_listens() {
    for (listen, target, check) in [("81", 80, Value::Null), ("80", 81, json!({"test": ["CMD", "true"]}))] {
        let mut model = deployed(&web(&json!({"RELEASE": "one"}), &json!({})));
        let mut bad = web(&json!({"RELEASE": "two", "LISTEN": listen}), &json!({}));
        (bad["services"]["web"]["ports"], bad["services"]["web"]["healthcheck"]) =
            (json!([port(8080, target)]), check);
        assert!(!up(&mut model, &bad).has_succeeded);
        assert_eq!(model.releases("web"), "one one one");
    }
}

#[test]
fn a_renamed_service_gets_its_fixed_address_only_from_an_orphan_that_goes() {
    let file = |name: &str| {
        json!({
            "services": {name: {"image": "app", "networks": {"default": {"ipv4_address": "10.77.0.9"}}}},
            "networks": {"default": {"ipam": {"config": [{"subnet": "10.77.0.0/24"}]}}},
        })
    };
    let project = super::read(&file("new")).unwrap();
    let mut cluster = deployed(&file("old")).survey(&project);
    cluster.endpoints[0].ip4 = "10.77.0.9".parse().ok();
    let mut options = UpOptions { services: ["new".to_owned()].into(), ..UpOptions::default() };
    assert!(plan(&project, &cluster, &options).unwrap_err().hint().contains("--remove-orphans"));
    options.removed.insert("old".to_owned());
    assert_eq!(plan(&project, &cluster, &options).unwrap().services[0].takes_ports_of, ["old"].into());
}

/// A file whose only container is on the first host, and has its port at an address.
fn at(address: &str) -> Value {
    let port = json!({"host_ip": address, "published": "8080", "target": 80});
    let deploy = json!({"placement": {"constraints": ["node.hostname==n1"]}});
    json!({"services": {"web": {"image": "app", "ports": [port], "deploy": deploy}}})
}

#[test]
fn a_port_goes_to_a_floating_ip_and_not_to_the_address_of_an_excluded_node() {
    let mut model = deployed(&at(""));
    let refusal = model.up(&at("192.0.2.2"), UpOptions::default()).unwrap_err();
    assert!(refusal.hint().contains("overlay.publish"), "{refusal}");
    assert!(up(&mut model, &at(FLOATING_IP)).has_succeeded);
    assert!(model.outcome().contains(&format!("Some({FLOATING_IP}) }} by 1")), "{}", model.outcome());
    roll_back(&mut model, &at(""));
}

#[test]
fn a_release_that_cannot_be_restored_in_place_is_deployed_again() {
    let mut broken = at("");
    broken["services"]["web"]["volumes"] = json!(["/srv/web:/data"]);
    broken["services"]["web"]["environment"] = json!({"CRASH": "1"});
    for has_files in [true, false] {
        let mut model = deployed(&at(""));
        model.revisions.retain(|_, _| has_files);
        let report = up(&mut model, &broken);
        assert_eq!((report.has_succeeded, report.needs_rollback), (false, !has_files));
        assert_eq!(model.outcome().contains("} by 1"), has_files);
    }
}

#[test]
fn a_former_image_does_not_start_by_itself_on_what_another_one_has_written() {
    let file = |image: &str, environment: Value| json!({"services": {"db": {"image": image, "environment": environment, "volumes": ["/srv/db:/data"]}}});
    let good = file("app:1", json!({"RELEASE": "one"}));
    for (image, migrate, left) in
        [("app:2", json!("1"), "two"), ("app:2", Value::Null, "one"), ("app:1", json!("1"), "one")]
    {
        let mut model = deployed(&good);
        let report =
            up(&mut model, &file(image, json!({"RELEASE": "two", "CRASH": "1", "MIGRATE": migrate})));
        assert_eq!((model.releases("db").as_str(), report.needs_rollback), (left, false));
        roll_back(&mut model, &good);
    }
}

#[test]
fn the_failure_action_takes_a_release_back_at_the_pace_of_rollback_config() {
    let file = |environment: Value| {
        let mut file = web(&environment, &json!({"failure_action": "rollback"}));
        file["services"]["web"]["deploy"]["rollback_config"] = json!({"monitor": "100s"});
        file
    };
    let good = file(json!({"RELEASE": "one"}));
    let mut model = deployed(&good);
    let report = up(&mut model, &file(json!({"RELEASE": "two", "CRASH": "8"})));
    assert!(report.needs_rollback && report.time < Duration::from_secs(100), "{report:?}");
    roll_back(&mut model, &good);

    assert!(!up(&mut model, &file(json!({"RELEASE": "two"}))).needs_rollback);
    let report = model.up(&good, UpOptions { is_rollback: true, ..UpOptions::default() }).unwrap();
    assert!(report.time > Duration::from_secs(200), "{report:?}");
}

#[test]
fn the_failure_action_of_one_service_gives_no_former_image_the_data_of_another() {
    let file = |image: &str, environment: Value, of_db: &str| {
        let mut file = web(&environment, &json!({"failure_action": "rollback"}));
        file["services"]["web"]["depends_on"] = json!({"db": {}});
        file["services"]["db"] = json!({"image": image, "volumes": ["/srv/db:/data"], "deploy": {"update_config": {"failure_action": of_db}}});
        file
    };
    for (image, of_db, goes_back) in
        [("app:1", "pause", true), ("app:2", "pause", false), ("app:2", "rollback", true)]
    {
        let mut model = deployed(&file("app:1", json!({}), of_db));
        assert_eq!(up(&mut model, &file(image, json!({"CRASH": "1"}), of_db)).needs_rollback, goes_back);
    }
}

#[test]
fn a_wider_list_of_clients_holds_only_once_its_release_has_succeeded() {
    let open_to = |clients: &str, environment: Value| {
        let mut file = web(&environment, &json!({}));
        file["services"]["web"]["labels"] = json!({"overlay.allow-from": clients});
        file
    };
    let narrow = open_to("192.0.2.7", json!({}));
    let mut model = deployed(&narrow);
    let report = up(&mut model, &open_to("192.0.2.8", json!({"CRASH": "3"})));
    assert!(matches!(&report.faults[..], [crash] if crash.contains("has exited")), "{report:?}");
    assert_eq!(model.outcome(), deployed(&narrow).outcome());
    let wide = open_to("192.0.2.0/24", json!({}));
    let report = up(&mut model, &wide);
    assert!(report.has_succeeded && report.faults.is_empty(), "{report:?}");
    assert_eq!(model.outcome(), deployed(&wide).outcome());
}
