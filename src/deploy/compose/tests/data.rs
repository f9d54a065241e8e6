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
fn a_constraint_leads_back_to_a_former_volume() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("files")], "deploy": on(2)}}));
    stage.up();
    let mount = json!([{"Type": "volume", "Name": "shop_files", "Destination": "/files", "RW": true}]);
    stage.host(2).containers[0].mounts = serde_json::from_value(mount).unwrap();
    stage.host(1).volumes.insert("shop_data".into());
    stage.document["services"]["db"] = json!({"volumes": [volume("data")]});
    assert!(stage.with_plan(|_, _| ()).unwrap_err().hint().contains("node.hostname==host-1"));
    stage.set("db", "deploy", on(1));
    assert_eq!(stage.up(), "db+1@1 db-@2");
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
fn no_container_starts_on_a_volume_with_other_settings_than_the_files() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    let made_by = |stage: &mut Stage, project: &str| {
        let volume =
            json!({"Driver": "local", "Options": {"device": "/dev/a"}, "Labels": {PROJECT_LABEL: project}});
        stage.host(1).volume_drivers.insert("shop_data".into(), serde_json::from_value(volume).unwrap());
    };
    stage.up();
    made_by(&mut stage, "other");
    assert_eq!(stage.notes(), "");
    made_by(&mut stage, "shop");
    assert!(stage.notes().contains("differs from the file in driver_opts.device"));
    stage.document["volumes"]["data"]["driver_opts"] = json!({"device": "/dev/b"});
    assert!(stage.refusal().starts_with("volumes.data: shop_data on host-1 differs"));
    stage.document["volumes"]["data"]["driver_opts"] = json!({"device": "/dev/a"});
    assert_eq!(stage.up(), "db!@1");
    stage.document["volumes"]["data"]["driver"] = json!("cloud");
    assert!(stage.refusal().contains("in driver,"));
    stage.document["volumes"]["data"]["name"] = json!("shop_new");
    assert_eq!(stage.up(), "db!@1");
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

/// What a plan with `--start-empty` for all services says of them.
fn notes_with_start_empty(stage: &Stage) -> Result<String, ComposeError> {
    let project = stage.project()?;
    let services = project.named_or_all(&["*".to_owned()])?;
    let options = UpOptions { start_empty: services.clone(), services, ..UpOptions::default() };
    let notes = plan(&project, &stage.cluster, &options)?.services.into_iter().flat_map(|it| it.notes);
    Ok(Vec::from_iter(notes).join("\n"))
}

/// The plan is refused with this cause, and the flag of its hint works.
#[track_caller]
fn expect_doubt(stage: &Stage, cause: &str) {
    let error = stage.with_plan(|_, _| ()).unwrap_err();
    assert!(error.to_string().contains(cause), "{error}");
    assert!(error.hint().contains("--start-empty db"), "{}", error.hint());
    assert!(notes_with_start_empty(stage).unwrap().contains("as --start-empty allows"));
}

fn add_empty(stage: &mut Stage, host: usize, path: &str) {
    stage.host(host).paths.insert(path.into());
    stage.host(host).empty_paths.insert(path.into());
}

/// A container of plain Compose in `/opt/shop`, with one bind mount.
fn plain(service: &str, source: &str, target: &str, is_writable: bool) -> ComposeContainer {
    let container = json!({
        "Id": service,
        "State": {"Status": "running"},
        "Config": {"Labels": {SERVICE_LABEL: service, FOLDER_LABEL: "/opt/shop"}},
        "Mounts": [{"Type": "bind", "Source": source, "Destination": target, "RW": is_writable}],
    });
    serde_json::from_value(container).unwrap()
}

#[test]
fn a_host_that_does_not_answer_may_have_any_data_without_a_record() {
    let per_host = json!({"replicas": 2, "placement": {"max_replicas_per_node": 1}});
    for store in stores().into_iter().chain([json!({"type": "volume", "target": "/data"})]) {
        for deploy in [json!({}), on(1), json!({"mode": "global"}), per_host.clone()] {
            let mut stage = Stage::new(json!({"db": {"volumes": [store], "deploy": deploy}}));
            let answer = stage.cluster.hosts[2].access.clone();
            stage.lose(3, true);
            expect_doubt(&stage, "but its data may be elsewhere: host-3 does not answer (it is off)");

            stage.cluster.hosts[2].access = Access::Unasked;
            assert_eq!(stage.with_plan(|_, plan| plan.unasked.clone()).unwrap(), [2].into());
            stage.cluster.hosts[2].access = answer;
            stage.up();
            stage.lose(3, false);
            stage.set("db", "command", json!(["new"]));
            assert!(stage.up().starts_with("db!@1"), "a record is enough for {store} and {deploy}");
        }
    }
}

#[test]
fn a_host_that_is_off_stops_only_new_data() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    stage.up_until(0);
    stage.lose(3, false);
    stage.set("web", "volumes", json!([bind("/var/log", false)]));
    assert_eq!(stage.up(), "db+1@1 web+1@1", "the run that was killed has asked all hosts");
    stage.set("db", "volumes", json!([volume("data"), volume("files")]));
    expect_doubt(&stage, "host-3 does not answer");
}

#[test]
fn data_without_a_record_may_be_an_older_copy() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    stage.host(1).volumes.insert("shop_data".into());
    stage.lose(2, false);
    expect_doubt(&stage, "host-2 does not answer");
    stage.set("db", "deploy", on(1));
    assert_eq!(stage.notes(), "");
    stage.host(1).empty_volumes.insert("shop_data".into());
    expect_doubt(&stage, "host-2 does not answer");
}

#[test]
fn an_empty_folder_or_volume_is_no_data() {
    for (store, path) in stores().into_iter().zip(["", "/home/ann/shop/data", "/srv/data"]) {
        let mut stage = Stage::new(json!({"db": {"volumes": [store], "deploy": on(1)}}));
        (1..=2).for_each(|host| stage.host(host).volumes.extend(["shop_data".into()]));
        stage.host(1).empty_volumes.insert("shop_data".into());
        add_empty(&mut stage, 1, path);
        stage.host(2).paths.insert(path.into());
        expect_doubt(&stage, "it would start on host-1, but its data may be elsewhere: host-2 has");
        stage.set("db", "deploy", json!({}));
        assert_eq!(stage.up(), "db+1@2");
    }
}

#[test]
fn data_that_its_host_has_lost_does_not_begin_anew() {
    for (store, deploy) in stores().into_iter().zip([json!({}), on(2), json!({"mode": "global"})]) {
        let mut stage = Stage::new(json!({"db": {"volumes": [store], "deploy": on(2)}}));
        stage.up();
        stage.down();
        stage.host(2).volumes.clear();
        stage.host(2).paths.clear();
        stage.set("db", "deploy", deploy);
        expect_doubt(&stage, "host-2 has had");
    }
}

#[test]
fn a_replica_does_not_leave_its_data_behind() {
    let deploy = |other: &str| {
        let constraints = [format!("node.hostname!={other}")];
        json!({"replicas": 2, "placement": {"max_replicas_per_node": 1, "constraints": constraints}})
    };
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")], "deploy": deploy("host-3")}}));
    stage.up();
    stage.set("db", "deploy", deploy("host-2"));
    expect_doubt(&stage, "it would start on host-3, but its data may be elsewhere: host-2 has shop_data");
}

#[test]
fn data_may_be_where_this_user_or_this_file_does_not_look() {
    let stage = || Stage::new(json!({"db": {"volumes": [bind("/home/ann/shop/data", false)]}}));
    let mut hidden = stage();
    hidden.host(2).hidden_paths.insert("/home/ann/shop/data".into());
    expect_doubt(&hidden, "root cannot look into /home/ann/shop/data on host-2");

    let mut moved = stage();
    moved.host(2).former_folders.insert("/opt/shop".into());
    moved.host(2).paths.insert("/opt/shop/data".into());
    expect_doubt(&moved, "host-2 has /opt/shop/data");

    let mut unknown = stage();
    unknown.set("cache", "volumes", json!([volume("files")]));
    unknown.host(2).volumes.insert("shop_files".into());
    expect_doubt(
        &unknown,
        "Compose has made shop_files on host-2, and has had ./data in an unknown directory",
    );

    let mut at_home = Stage::new(json!({"db": {"volumes": [bind("/home/ann/data", false)]}}));
    at_home.host(2).containers.push(plain("db", "/root/data", "/mnt/home/ann/data", true));
    expect_doubt(&at_home, "its container on host-2 has /root/data in place of /home/ann/data");
}

#[test]
fn a_read_only_mount_does_not_hide_where_the_data_is() {
    for (read, has_writer) in
        ["", "/data", "/data/dumps"].into_iter().flat_map(|it| [(it, true), (it, false)])
    {
        let own = format!("/home/ann/shop{read}");
        let mut stage = Stage::new(json!({
            "backup": {"volumes": [bind(&own, true)]},
            "db": {"volumes": [bind("/home/ann/shop/data", false)]},
        }));
        let host = stage.host(2);
        host.paths.insert("/opt/shop/data".into());
        host.containers.push(plain("backup", &format!("/opt/shop{read}"), &format!("/mnt{own}"), false));
        host.containers
            .extend(has_writer.then(|| plain("db", "/opt/shop/data", "/mnt/home/ann/shop/data", true)));
        let folders = |_: &Project, plan: &ProjectPlan<'_>| {
            Vec::from_iter(plan.services.iter().flat_map(|it| it.hosts[&1].folders.clone()))
        };
        let folders = stage.with_plan(folders).unwrap();
        assert!(!folders.is_empty());
        assert!(folders.iter().all(|it| it.existing == Some("/opt/shop/data".into())), "{read}: {folders:?}");
    }
}

#[test]
fn the_users_own_files_follow_a_constraint() {
    let mut stage =
        Stage::new(json!({"db": {"volumes": [bind("/home/ann/shop/conf", false)], "deploy": on(2)}}));
    stage.host(1).is_local = true;
    stage.host(1).paths.insert("/home/ann/shop/conf".into());
    assert_eq!(stage.up(), "db+1@2");
}

#[test]
fn a_host_that_comes_back_with_the_real_data_is_named() {
    for store in stores() {
        let mut stage = Stage::new(json!({"db": {"volumes": [store], "deploy": on(3)}}));
        stage.up();
        stage.set("db", "deploy", json!({}));
        let mut lost = stage.cluster.hosts[2].clone();
        stage.lose(3, false);
        assert!(notes_with_start_empty(&stage).unwrap().contains("host-3 does not answer"));
        stage.cluster.hosts.pop();
        assert_eq!(stage.up(), "db+1@1");

        lost.footprint = Footprint::default();
        stage.cluster.hosts.push(lost);
        stage.host(3).containers.clear();
        let unused = stage.with_plan(|_, plan| plan.services[0].unused_data.clone()).unwrap();
        assert_eq!(
            unused.as_deref(),
            Some("it uses its data on host-1; what is on host-3 stays there unused")
        );
    }
}

#[test]
fn a_copy_that_a_move_has_marked_is_never_the_data() {
    for state in [CopyState::Old, CopyState::Incomplete] {
        let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")], "deploy": on(2)}}));
        stage.up();
        stage.down();
        let (services, stores) = (["db".to_owned()].into(), ["shop_data".to_owned()].into());
        let mark = MoveMark { state, peer: "host-2".into(), services, stores, running: [].into() };
        let cause = mark.cause("host-1");
        stage.cluster.hosts[0].footprint.moves.push(mark);
        stage.host(1).volumes.insert("shop_data".into());
        stage.set("db", "deploy", on(1));
        assert!(stage.refusal().ends_with(&cause) && notes_with_start_empty(&stage).is_err());
        stage.set("db", "deploy", json!({}));
        assert_eq!(stage.notes(), "");
        stage.lose(2, false);
        assert!(stage.refusal().contains("its data is on host-2, which does not answer"));
        stage.cluster.hosts.remove(1);
        assert!(stage.refusal().ends_with(&cause));
    }
}

#[test]
fn the_plan_names_the_data_that_a_renamed_volume_leaves_behind() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
    stage.up();
    let mount = json!({"Type": "volume", "RW": true, "Name": "shop_data", "Destination": "/data"});
    stage.host(1).containers[0].mounts = vec![serde_json::from_value(mount).unwrap()];
    stage.set("db", "volumes", json!([volume("data"), volume("files")]));
    assert!(!stage.notes().contains("WITHOUT"));
    stage.set("db", "volumes", json!([{"type": "volume", "source": "files", "target": "/data"}]));
    assert!(stage.notes().contains("/data becomes the new shop_files, and shop_data stays unused on host-1"));
}
