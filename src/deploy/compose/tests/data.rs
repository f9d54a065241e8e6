use super::*;

fn stores() -> [Value; 3] {
    [volume("data"), bind("/home/ann/shop/data", false), bind("/srv/data", false)]
}

#[test]
fn a_service_comes_back_to_its_data() {
    for store in stores() {
        let mut stage = Stage::new(json!({"db": {"volumes": [store], "deploy": on(2)}}));
        assert!(stage.notes().contains("is new on host-2"));
        stage.up();
        stage.down();
        stage.set("db", "deploy", on(3));
        assert!(stage.refusal().ends_with("its data is on host-2, where it may not run"), "{store}");
        stage.set("db", "deploy", json!({}));
        assert_eq!((stage.notes(), stage.up()), (String::new(), "db+1@2".to_owned()));
    }
}

#[test]
fn nothing_starts_in_place_of_data_whose_host_does_not_answer() {
    for (store, is_down) in stores().into_iter().flat_map(|store| [(store.clone(), false), (store, true)]) {
        let mut stage = Stage::new(json!({"db": {"volumes": [store]}}));
        stage.up();
        if is_down {
            stage.down();
        }
        stage.lose(1, false);
        assert_eq!(
            stage.refusal(),
            "services.db.volumes: its data is on host-1, which does not answer: it is off"
        );
        stage.document["services"] = json!({"renamed": {"volumes": [store]}});
        assert!(stage.refusal().contains("its data is on host-1"));
    }
}

#[test]
fn the_volume_of_an_image_is_data_too() {
    let mut stage = Stage::new(json!({"db": {}}));
    stage
        .host(1)
        .images
        .insert("app".into(), image("a", json!({"Config": {"Volumes": {"/var/lib/db": {}}}})));
    stage.up();
    stage.set("db", "command", json!(["new"]));
    assert_eq!(stage.up(), "db!@1");
    stage.set("db", "deploy", on(2));
    assert!(stage.refusal().contains("its data is on host-1"));
    stage.lose(1, false);
    assert!(stage.refusal().contains("which does not answer"), "no host that answers has the image");
}

#[test]
fn the_user_chooses_among_several_copies() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    (2..=3).for_each(|host| stage.host(host).volumes.extend(["shop_data".into()]));
    assert_eq!(stage.refusal(), "services.db.volumes: host-2 and host-3 each have data of it");
    stage.set("db", "deploy", on(3));
    assert_eq!(stage.notes(), "it uses its data on host-3; what is on host-2 stays there unused");
    stage.up();
    stage.down();
    stage.set("db", "deploy", json!({}));
    assert_eq!(stage.up(), "db+1@3");
}

#[test]
fn those_who_share_data_stay_together() {
    let mut stage = Stage::new(json!({
        "app": {"volumes": [bind("/home/ann/shop/data", false)], "deploy": on(2)},
        "web": {"volumes": [bind("/home/ann/shop/data/public", true), volume("files")], "deploy": {"replicas": 2}},
        "backup": {"volumes": [volume("files")]},
    }));
    assert!(stage.notes().contains("all its containers run on host-2, because of shop_files"));
    assert_eq!(stage.up(), "app+1@2 backup+1@2 web+2@2");
    assert_eq!(
        stage.rendered("web")["services"]["web"]["volumes"][0]["source"],
        format!("{FOLDER}/data/data/public")
    );
    stage.set("backup", "deploy", json!({"mode": "global"}));
    assert_eq!(
        stage.refusal(),
        "services.backup.deploy.mode: it runs on several hosts, but shares shop_files with web"
    );
}

#[test]
fn volumes_on_two_hosts_cannot_come_together() {
    let mut stage = Stage::new(
        json!({"a": {"volumes": [volume("data")]}, "b": {"volumes": [volume("files")], "deploy": on(2)}}),
    );
    stage.up();
    stage.set("b", "volumes", json!([volume("data"), volume("files")]));
    assert!(stage.refusal().ends_with("shop_data is on host-1, and the rest of its data on host-2"));
}

#[test]
fn data_on_each_host_takes_the_files_word_and_a_lost_host_is_not_replaced() {
    let deploy = json!({"replicas": 2, "placement": {"max_replicas_per_node": 1}});
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")], "deploy": deploy}}));
    assert!(stage.notes().contains("each of its hosts has data of its own"));
    assert_eq!(stage.rendered("db")["services"]["db"]["labels"]["overlay.volumes"], "per-host");
    assert_eq!(stage.up(), "db+1@1 db+1@2");
    stage.lose(2, false);
    assert!(stage.notes().contains("nothing starts in place of its container on host-2"));
    assert_eq!(stage.up(), "");
}

#[test]
fn a_volume_on_a_file_server_ties_nobody() {
    let mut stage = Stage::new(json!({"web": {"volumes": [volume("data")], "deploy": {"replicas": 2}}}));
    stage.document["volumes"]["data"]["driver_opts"] = json!({"type": "nfs"});
    assert_eq!(stage.up(), "web+1@1 web+1@2");
}

#[test]
fn a_folder_that_plain_compose_has_left_on_a_host_is_used_where_it_is() {
    let mut stage = Stage::new(json!({"db": {"volumes": [bind("/home/ann/shop/data", false)]}}));
    stage.host(3).paths.insert("/home/ann/shop/data".into());
    let folders = stage.with_plan(|_, plan| plan.services[0].hosts[&2].folders.clone()).unwrap();
    assert_eq!(folders[0].existing.as_deref(), Some(Path::new("/home/ann/shop/data")));
}
