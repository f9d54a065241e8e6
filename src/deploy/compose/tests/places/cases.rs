//! What the histories do not vary: sharing on purpose, links, damaged records, and clients of version 0.3.0.

use super::super::*;

/// A running container that writes to a volume or a path.
fn writer(project: &str, service: &str, place: &str, target: &str) -> ComposeContainer {
    let (kind, key) = if place.starts_with('/') { ("bind", "Source") } else { ("volume", "Name") };
    let container = json!({
        "Id": format!("{project}-{service}"),
        "Name": format!("/{project}-{service}-1"),
        "State": {"Status": "running"},
        "Config": {"Image": format!("{project}-app"), "Labels": {PROJECT_LABEL: project, SERVICE_LABEL: service, REVISION_LABEL: "1"}, "Volumes": {target: {}}},
        "Mounts": [{"Type": kind, key: place, "Destination": target, "RW": true}],
    });
    serde_json::from_value(container).unwrap()
}

fn hint(stage: &Stage) -> String {
    stage.with_plan(|_, _| ()).unwrap_err().hint().to_owned()
}

#[test]
fn a_service_waits_for_the_one_that_gives_its_volume_up() {
    let mut stage = Stage::new(json!({"new": {"volumes": [volume("data")]}, "old": {}}));
    stage.host(1).volumes.insert("shop_data".into());
    stage.host(1).containers.push(writer("shop", "old", "shop_data", "/data"));
    assert!(stage.notes().contains("it takes shop_data over from old"));
    stage.set("old", "depends_on", json!({"new": {}}));
    assert!(hint(&stage).contains("`overlayctl compose down old`"));
    stage.set("old", "volumes", json!([volume("data")]));
    assert_eq!(stage.notes(), "", "the file asks for both");
    stage.set("old", "profiles", json!(["former"]));
    assert_eq!(stage.notes(), "");
    stage.set("old", "volumes", json!([volume("files")]));
    assert!(hint(&stage).contains("`overlayctl compose down old`"));
}

#[test]
fn a_new_image_does_not_bypass_the_named_volume() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    stage.host(1).volumes.insert("shop_data".into());
    stage.host(1).containers.push(writer("shop", "db", "shop_data", "/data"));
    stage.host(1).images.insert("app".into(), image("a", json!({"Config": {"Volumes": {"/new": {}}}})));
    assert!(hint(&stage).starts_with("mount the data at /new"));
}

#[test]
fn an_orphan_stops_only_a_new_writer_also_across_hosts_on_a_file_server() {
    let mut stage = Stage::new(json!({"web": {"volumes": [volume("data")], "deploy": on(1)}}));
    stage.document["volumes"]["data"]["driver_opts"] = json!({"type": "nfs"});
    stage.host(2).containers.push(writer("shop", "worker", "shop_data", "/data"));
    assert!(hint(&stage).contains("--remove-orphans"));
    stage.host(1).containers.push(writer("shop", "web", "shop_data", "/data"));
    assert_eq!(stage.up(), "web!@1");
}

#[test]
fn another_project_may_share_a_directory_unless_it_looks_like_the_same_program() {
    let mut stage = Stage::new(json!({"db": {"volumes": [bind("/srv/data", false)]}}));
    stage.host(1).paths.insert("/srv/data".into());
    stage.host(1).others =
        vec![writer("backup", "all", "/srv", "/source"), writer("agent", "host", "/", "/host")];
    assert_eq!(stage.notes(), "the container backup-all-1 on host-1 can write to /srv/data, too");
    stage.host(1).real_paths.insert("/link".into(), "/srv".into());
    stage.host(1).others.push(writer("blog", "db", "/link/data", "/mnt/srv/data"));
    assert!(hint(&stage).contains("`overlayctl compose -p blog down db`"));
    stage.set("db", "labels", json!({"overlay.volumes": "shared"}));
    assert_eq!(stage.up(), "db+1@1");
}

#[test]
fn a_directory_that_is_renamed_with_its_project_gets_no_second_writer() {
    let link = "/var/lib/overlay-compose/former/data/data";
    let mut stage = Stage::new(json!({"db": {"volumes": [bind("/home/ann/shop/data", false)]}}));
    stage.host(1).paths.insert("/home/ann/shop/data".into());
    stage.host(1).others.push(writer("former", "db", link, "/mnt/home/ann/shop/data"));
    assert!(!stage.notes().contains("former"));
    stage.host(1).broken_links.insert(link.into());
    assert!(hint(&stage).contains("-p former down db"));
}

#[test]
fn a_tool_makes_data_only_of_what_it_can_share() {
    for (written, deploy, is_data) in [
        ("./certs", json!({}), true),
        ("../shop/certs/live", json!({"replicas": 2}), true),
        ("./certs", json!({"mode": "global"}), false),
        (".", json!({}), false),
        ("./other", json!({}), false),
    ] {
        let stage = Stage::new(json!({
            "web": {"volumes": [bind("/home/ann/shop/certs/live", true)], "deploy": deploy},
            "tool": {"volumes": [bind(written, false)], "profiles": ["tools"]},
        }));
        assert_eq!(stage.project().unwrap().data_folders().len(), usize::from(is_data), "{written}");
    }
}

#[test]
fn a_move_does_not_split_the_data_of_a_tool() {
    let mut stage = Stage::new(
        json!({"db": {"volumes": [volume("data")]}, "tool": {"volumes": [volume("data"), volume("files")]}}),
    );
    stage.up();
    stage.down();
    stage.set("tool", "profiles", json!(["tools"]));
    let request = MoveRequest { service: "db", target: 1, replaces_old_copy: false };
    assert!(
        plan_move(&stage.project().unwrap(), &stage.cluster, request)
            .unwrap_err()
            .hint()
            .contains("--profile")
    );
}

#[test]
fn an_anonymous_volume_that_cannot_come_back_stops_the_start() {
    let name = "a".repeat(64);
    let mut stage = Stage::new(json!({"db": {"deploy": on(1)}}));
    stage.host(1).images.insert("app".into(), image("a", json!({"Config": {"Volumes": {"/data/": {}}}})));
    stage.cluster.hosts[0]
        .footprint
        .note_anonymous(ComposeContainer::anonymous_volumes_of([&writer("shop", "db", &name, "/data")]));
    assert!(stage.refusal().ends_with("and no longer has it"));
    stage.host(1).volumes.insert(name.clone());
    assert!(stage.notes().contains("it gets its anonymous volume at /data on host-1 again"));
    stage.set("db", "volumes", json!([{"type": "volume", "source": "data", "target": "/data"}]));
    assert!(stage.refusal().ends_with("where the file now has another mount"));
    stage.set("db", "volumes", json!([]));
    stage.document["services"]["db"]["deploy"]["replicas"] = 2.into();
    assert!(stage.refusal().contains("only a single container"));
    stage.host(1).empty_volumes.insert(name);
    assert_eq!(stage.up(), "db+2@1");
}

#[test]
fn a_service_that_borrows_volumes_gets_only_its_own_again() {
    let [lent, own] = ["a", "b"].map(|digit| digit.repeat(64));
    let mut stage = Stage::new(json!({
        "app": {},
        "db": {"volumes_from": ["app"], "volumes": [{"type": "volume", "target": "/own"}]},
    }));
    stage.host(1).images.insert("app".into(), image("a", json!({"Config": {"Volumes": {"/lent": {}}}})));
    for (service, name, path) in [("app", &lent, "/lent"), ("db", &lent, "/lent"), ("db", &own, "/own")] {
        stage.cluster.hosts[0]
            .footprint
            .note_anonymous(ComposeContainer::anonymous_volumes_of([&writer("shop", service, name, path)]));
        stage.host(1).volumes.insert(name.clone());
    }
    let passed = stage.with_plan(|_, plan| plan.services[1].hosts[&0].anonymous.clone()).unwrap();
    assert_eq!(Vec::from_iter(passed.into_iter().map(|it| it.name)), [own]);
    assert!(!stage.notes().contains("WITHOUT"), "{}", stage.notes());
}

/// A host with this label, which was written with the serial number 5, and with this file.
fn with_records(label: &str, file: Option<Value>) -> SurveyedHost {
    let mut host = Stage::new(json!({})).cluster.hosts.remove(0);
    host.take_labels(
        &[("overlay.compose.shop".into(), label.into()), ("overlay.record.shop".into(), "5".into())].into(),
    );
    host.read_records("shop", &file.map(|it| format!("/shop.json\t{it}")).unwrap_or_default());
    host
}

#[test]
fn the_label_counts_unless_the_host_has_a_later_write() {
    let anonymous = json!([{"service": "db", "path": "/data", "name": "a"}]);
    for (serial, runs, volumes) in [(4, false, 0), (5, false, 1), (6, true, 1)] {
        let file = json!({"serial": serial, "footprint": {"services": ["db"], "anonymous": anonymous}});
        // Version 0.3.0 has taken the project down, and has left the serial number alone.
        let SurveyedHost { footprint, record, .. } = with_records(r#"{"former": ["db"]}"#, Some(file));
        assert_eq!((footprint.services.contains("db"), footprint.anonymous.len()), (runs, volumes));
        assert!(record.is_behind);
    }
}

#[test]
fn a_record_that_cannot_be_read_is_not_taken_for_none() {
    let file = |serial: u64| Some(json!({"serial": serial, "footprint": {"services": ["db"]}}));
    for (label, file) in [("{", None), ("{", file(4)), ("{}", Some(json!("cut")))] {
        assert!(with_records(label, file).record.damage.is_some());
    }
    let mended = with_records("{", file(5));
    assert!(mended.record.damage.is_none() && mended.footprint.services.contains("db"));
}
