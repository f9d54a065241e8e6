//! What plans write into the project's record, and the data of removed nodes.

use overlay_core::projects::Lifetime;

use super::*;

/// Deploys, and stores the footprints and the record.
pub(super) fn deploy(stage: &mut Stage) -> ProjectRecord {
    let read = |stage: &Stage| record_of("shop", &stage.cluster.hosts);
    let mut record = read(stage);
    stage
        .with_plan(|project, plan| plan.record_wanted(project, &stage.cluster, |_| true, &mut record))
        .unwrap();
    stage.up();
    store_record(&mut stage.cluster.hosts, record);
    read(stage)
}

#[test]
fn the_record_has_numbers_and_dependencies_and_no_secret() {
    let mut stage = Stage::new(json!({
        "web": {
            "restart": "always", "deploy": {"replicas": 3}, "environment": {"PASSWORD": "sesame"},
            "depends_on": {"migrate": {"condition": "service_completed_successfully"}},
        },
        "logs": {"deploy": {"mode": "global"}},
        "migrate": {},
    }));
    let record = deploy(&mut stage);
    let services = Vec::from_iter(record.services.values().map(|it| (it.count(), it.lifetime)));
    assert_eq!(services, [(3, Lifetime::MayFinish), (0, Lifetime::Job), (3, Lifetime::Permanent)]);
    assert_eq!(record.dependents("migrate"), ["web"]);
    assert!(!json!(record).to_string().contains("sesame"));

    stage.lose(3, false);
    let record = deploy(&mut stage);
    assert_eq!(["web", "logs"].map(|it| record.services[it].homes[&node(3).id]), [0, 1]);
    assert_eq!(record.services["web"].count(), 3);
}

#[test]
fn no_service_starts_empty_because_its_node_was_removed() {
    let anonymous = json!({"type": "volume", "target": "/data"});
    for (mount, name) in [
        (volume("data"), "db"),
        (volume("data"), "renamed"),
        (bind("/srv/db", false), "db"),
        (anonymous, "db"),
    ] {
        let mut stage = Stage::new(json!({"db": {"volumes": [mount]}}));
        deploy(&mut stage);
        let mut removed = stage.cluster.hosts.remove(0);
        stage.document["services"] = json!({name: {"volumes": [mount]}});
        let refusal = stage.refusal();
        assert!(refusal.contains("host-1 had") && refusal.contains("has been removed"), "{refusal}");

        let services = [name.to_owned()];
        let options = UpOptions {
            services: services.clone().into(),
            start_empty: services.into(),
            ..UpOptions::default()
        };
        plan(&stage.project().unwrap(), &stage.cluster, &options).unwrap();

        // The host joins again, and has its own copy of the footprint.
        removed.node = node(4);
        stage.cluster.hosts.push(removed);
        stage.document["services"] = json!({"db": {"volumes": [mount], "command": ["new"]}});
        assert_eq!(Vec::from_iter(deploy(&mut stage).data.iter().map(|it| &it.host)), ["host-4"]);
    }
}

#[test]
fn one_refusal_names_all_obstacles_after_a_loss() {
    let mut stage = Stage::new(json!({
        "db": {"volumes": [volume("data")], "deploy": on(1)},
        "files": {"volumes": [volume("files")]},
        "mail": {"deploy": on(1)},
    }));
    deploy(&mut stage);
    let hint = |stage: &Stage| stage.with_plan(|_, _| ()).unwrap_err().hint().to_owned();
    stage.lose(1, true);
    assert_eq!(hint(&stage), "start it", "a host that still serves has lost nothing");

    stage.lose(1, false);
    for part in ["db.volumes: its data", "files.volumes: its data", "mail: it needs", "db: it needs"] {
        assert!(stage.refusal().contains(part), "{}", stage.refusal());
    }
    for command in ["node rm --force host-1`", "compose up --start-empty db --start-empty files`"] {
        assert_eq!(hint(&stage).matches(command).count(), 1, "{}", hint(&stage));
    }
}

#[test]
fn replicas_that_have_fitted_run_on_the_hosts_that_are_left() {
    let replicas = |count: u8| json!({"replicas": count, "placement": {"max_replicas_per_node": 1}});
    for volumes in [json!([]), json!([volume("data")])] {
        let mut stage = Stage::new(json!({"proxy": {"volumes": volumes, "deploy": replicas(3)}}));
        deploy(&mut stage);
        stage.document["services"]["proxy"]["deploy"]["placement"]["constraints"] =
            json!(["node.hostname==host-1"]);
        assert!(stage.refusal().contains("do not fit"), "no host is lost");
        stage.set("proxy", "deploy", replicas(3));
        stage.cluster.hosts.pop();
        for _ in 0..2 {
            assert!(stage.notes().contains("only 2 of its 3 containers fit"));
            assert_eq!(deploy(&mut stage).services["proxy"].count(), 3);
        }
        stage.set("proxy", "deploy", replicas(4));
        assert!(stage.refusal().contains("do not fit"));
    }
}
