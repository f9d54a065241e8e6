//! Only the hosts of a service learn the digest of its settings.

use std::collections::BTreeSet;

use overlay_core::cluster::model::release::DIGEST_LEN;

use super::*;

/// `db` on the first host, `web` on the second, and a service that runs nowhere.
fn stage() -> Stage {
    let db = json!({"environment": {"PASSWORD": "secret"}, "deploy": on(1)});
    Stage::new(json!({"db": db, "web": {"deploy": on(2)}, "idle": {"deploy": {"replicas": 0}}}))
}

fn revision(stage: &Stage, service: &str) -> String {
    let rendered = stage.rendered(service);
    rendered["services"][service]["labels"][REVISION_LABEL].as_str().unwrap().to_owned()
}

/// Runs `up` as a new command does. It reads the history from the hosts' `files`, and writes these.
fn deploy(stage: &mut Stage, files: &mut Vec<StoredHistory>) -> History {
    stage.cluster.seed += "x";
    let (hosts, seed) = (&stage.cluster.hosts, &stage.cluster.seed);
    let found = Vec::from_iter((0..3).map(|host| files.get(host)));
    let (before, _) = History::gather("shop", hosts, &found, seed);
    let finish = |project: &Project, plan: &ProjectPlan<'_>| {
        let part = ReleasePart::new(project, &stage.cluster, plan);
        let [_, done] = before.around_up(hosts, plan, &BTreeSet::new(), part).map(|it| it.sealed(seed));
        let written = (0..3).map(|host| json!(done.for_host(hosts, host, found[host], &[plan], seed)));
        (written.map(|file| serde_json::from_value(file).unwrap()).collect(), done)
    };
    let done;
    (*files, done) = stage.with_plan(finish).unwrap();
    stage.up();
    done
}

#[test]
fn neither_a_mark_nor_the_history_of_another_host_has_the_digest() {
    let (mut stage, mut files) = (stage(), Vec::new());
    deploy(&mut stage, &mut files);
    let digest = &revision(&stage, "db")[..DIGEST_LEN];
    assert_eq!(
        Vec::from_iter(files.iter().map(|it| json!(it).to_string().contains(digest))),
        [true, false, false]
    );

    stage.cluster.hosts[2].footprint.services.insert("db".to_owned());
    stage.lose(3, false);
    let marks = stage.with_plan(|_, plan| {
        let all = plan.services.iter().flat_map(|it| marks_after("shop", &stage.cluster, it));
        format!("{:?}", Vec::from_iter(all))
    });
    let marks = marks.unwrap();
    assert!(marks.contains(&revision(&stage, "db")[DIGEST_LEN..]) && !marks.contains(digest), "{marks}");
}

#[test]
fn each_command_makes_other_ids_and_keeps_those_of_containers() {
    let mut stage = stage();
    let first = revision(&stage, "db");
    stage.cluster.seed = "other".to_owned();
    let second = revision(&stage, "db");
    assert!(first != second && first[..DIGEST_LEN] == second[..DIGEST_LEN]);
    stage.cluster.seed.clear();
    stage.up();
    stage.cluster.seed = "third".to_owned();
    assert_eq!((revision(&stage, "db"), stage.up()), (first.clone(), String::new()));

    // The first is a container of 0.6.0.
    for (id, is_kept) in [("", true), ("/../../etc", false)] {
        let labels = json!({SERVICE_LABEL: "db", REVISION_LABEL: format!("{}{id}", &first[..DIGEST_LEN])});
        let container = json!({"Id": "9", "State": {"Status": "running"}, "Config": {"Labels": labels}});
        stage.host(1).containers = vec![serde_json::from_value(container).unwrap()];
        assert_eq!(stage.up().is_empty(), is_kept, "{id}");
    }
}

#[test]
fn a_new_id_alone_makes_no_release() {
    let (mut stage, mut files) = (stage(), Vec::new());
    deploy(&mut stage, &mut files);
    assert_eq!(deploy(&mut stage, &mut files).releases().count(), 1);
    stage.host(1).containers.clear();
    assert_eq!(deploy(&mut stage, &mut files).releases().count(), 1);
    stage.set("db", "environment", json!({"PASSWORD": "other"}));
    let history = deploy(&mut stage, &mut files);
    assert!(!history.target(&stage.cluster.hosts).unwrap().is_current);
}
