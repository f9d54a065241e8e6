use overlay_api::model::{ServiceId, ServiceOptions};
use overlay_core::cluster::model::Service;

use super::*;

#[test]
fn ports_are_public_unless_they_only_make_sense_on_one_host() {
    let range =
        (9000..9010).map(|port| json!({"published": port.to_string(), "target": port, "protocol": "udp"}));
    let own = [
        json!({"host_ip": "127.0.0.1", "published": "81", "target": 80}),
        json!({"mode": "host", "published": "82", "target": 80}),
        json!({"published": "7000-7002", "target": 80}),
        json!({"published": "83", "target": 83, "protocol": "sctp"}),
        json!({"target": 90}),
    ];
    let all = [port(8080, 80), port(8081, 81), json!({"host_ip": "::", "published": "8080", "target": 80})];
    let stage = Stage::new(
        json!({"web": {"ports": Vec::from_iter(all.into_iter().chain(range).chain(own.clone()))}}),
    );
    let web = &stage.rendered("web")["services"]["web"];
    assert_eq!(web["labels"]["overlay.publish"], "8080:80/tcp,8081:81/tcp,9000-9009:9000-9009/udp");
    assert_eq!((&web["labels"]["overlay.service"], &web["ports"]), (&json!("shop_web"), &json!(own)));
}

#[test]
fn compose_gets_the_users_settings_with_the_hosts_paths() {
    let mut stage = Stage::new(json!({
        "web": {
            "environment": {"PRICE": "5$ or $HOME"},
            "build": {"context": "."},
            "links": ["db:database"],
            "depends_on": {"db": {"condition": "service_started", "restart": true}},
            "volumes": [bind("/home/ann/shop/conf", true), bind("/etc/localtime", true)],
            "secrets": [{"source": "key"}],
            "deploy": {"replicas": 2, "resources": {"limits": {"cpus": 0.5}}},
        },
        "db": {"volumes": [volume("data")]},
    }));
    stage.document["secrets"] =
        json!({"key": {"file": "/home/ann/key"}, "other": {"file": "/home/ann/other"}});
    stage.cluster.copies = [("/home/ann/shop/conf", "c0"), ("/home/ann/key", "5e")]
        .map(|(path, sum)| (path.into(), sum.into()))
        .into();
    insta::assert_snapshot!(format!("{:#}\n{:#}", stage.rendered("web"), stage.rendered("db")));
    stage.up();
    stage.set("db", "command", json!(["new"]));
    assert_eq!(stage.up(), "db!@1", "a link is only a name");
    stage.cluster.copies.insert("/home/ann/key".into(), "5f".into());
    assert_eq!(stage.up(), "web~@1 web~@2");
}

#[test]
fn what_cannot_work_is_refused_with_its_service_and_key() {
    let fixed = json!({"default": {"ipv4_address": "10.5.0.3"}});
    for (settings, start) in [
        (
            json!({"network_mode": "container:other"}),
            "services.web.network_mode: other is not of this project",
        ),
        (json!({"volumes_from": ["container:other:ro"]}), "services.web.volumes_from: other is not"),
        (
            json!({"networks": fixed, "deploy": {"mode": "global"}}),
            "services.web.networks: several containers",
        ),
        (
            json!({"deploy": {"mode": "replicated-job"}}),
            "services.web.deploy.mode: replicated-job needs Swarm",
        ),
        (json!({"deploy": {"replicas": u64::MAX}}), "services.web.deploy.replicas: a service has at most"),
        (
            json!({"deploy": {"placement": {"constraints": ["zone=a"]}}}),
            "services.web.deploy.placement.constraints",
        ),
        (json!({"secrets": [{"source": "key"}]}), "services.web.secrets: key is external"),
        (json!({"ports": [port(80, 80), port(80, 81)]}), "services.web.ports: web publishes port 80/tcp too"),
        (
            json!({"ports": Vec::from_iter((1..=101).map(|it| port(it, 80)))}),
            "services.web.ports: a service publishes at most",
        ),
        (json!({"volumes": [volume("files")]}), "services.web.volumes: no host has shop_files"),
        (json!({"networks": {"proxy": null}}), "networks.proxy.external: the cluster has no network proxy"),
    ] {
        let mut stage = Stage::new(json!({"web": settings}));
        stage.document["secrets"] = json!({"key": {"external": true}});
        stage.document["volumes"]["files"]["external"] = true.into();
        stage.document["networks"]["proxy"] = json!({"name": "proxy", "external": true});
        assert!(stage.refusal().starts_with(start), "{}", stage.refusal());
    }
}

#[test]
fn a_network_of_one_host_keeps_its_services_there_and_blocks_the_clusters() {
    let mut stage = Stage::new(
        json!({"web": {"networks": {"proxy": null}, "ports": [port(80, 80)], "deploy": {"replicas": 2}}}),
    );
    stage.document["networks"]["proxy"] = json!({"name": "proxy", "external": true});
    stage.host(2).networks.extend(["proxy", "shop_default"].map(String::from));
    assert_eq!(stage.rendered("web")["services"]["web"]["ports"], json!([port(80, 80)]));
    assert_eq!(stage.up(), "web+2@2");
    stage.set("web", "networks", json!({"default": null}));
    assert_eq!(stage.refusal(), "networks.default: Docker on host-2 has a network shop_default of its own");
}

#[test]
fn of_several_files_the_one_with_the_setting_is_named() {
    let error = ComposeError::of_service("web", "deploy.mode", "", "");
    let files = ["services: {web: {deploy: {mode: x}}}", "services: {web: {image: a}}", "{"];
    assert_eq!(files.map(|file| error.depth_in(file.as_bytes())), [4, 2, 0]);
}

#[test]
fn a_port_moves_to_another_service_once_its_old_containers_can_go() {
    let with_port = json!({"ports": [port(8080, 80)]});
    let mut stage = Stage::new(json!({"web": with_port}));
    stage.up();
    let (key, value) = Service::FOLLOWS_LABELS;
    stage.cluster.services.push(Service {
        id: ServiceId::from_bytes([1; 16]),
        name: "shop_web".parse().unwrap(),
        networks: Default::default(),
        publish: vec!["8080:80".parse().unwrap()],
        options: ServiceOptions::default(),
        vips: Vec::new(),
        drained: BTreeMap::new(),
        labels: BTreeMap::from([(key.to_owned(), value.to_owned())]),
        awaited: None,
        takes_aliases: false,
    });
    let order = |stage: &Stage| {
        let line = |it: &ServicePlan<'_>| format!("{}{:?}", it.service.name, it.takes_ports_of);
        stage
            .with_plan(|_, plan| plan.services.iter().map(line).collect::<String>())
            .unwrap_or_else(|it| it.hint().to_owned())
    };

    stage.set("web", "ports", json!([]));
    assert_eq!(stage.notes(), "8080/tcp is no longer public");
    stage.document["services"] = json!({"edge": with_port, "web": {}});
    assert_eq!(order(&stage), r#"web{}edge{"web"}"#);
    stage.set("web", "depends_on", json!({"edge": {}}));
    assert!(order(&stage).contains("compose down web"));
    stage.document["services"] = json!({"edge": with_port});
    assert!(order(&stage).contains("--remove-orphans"));
    stage.removed = &["web"];
    assert_eq!(order(&stage), r#"edge{"web"}"#);
}

pub(super) const CONF: &str = "/home/ann/shop/conf";

/// The sums of files such as `a=1`, in which a digit stands for the content. The name `.` is that of a single file.
pub(super) fn sums(files: &str) -> FileSums {
    let line = |(name, content): (&str, &str)| {
        format!("{}  {}{name}\n", content.repeat(64), if name == "." { "" } else { "./" })
    };
    FileSums::read(&files.split(' ').filter_map(|file| file.split_once('=')).map(line).collect::<String>())
}

/// `web` runs, and writes to `./conf`. `other` reads one file in it. The user's files with the name `db` are not text.
fn with_copy(record: Option<&str>, on_host: &str, own: &str) -> Stage {
    let mut stage = Stage::new(json!({
        "other": {"volumes": [bind("/home/ann/shop/conf/other", true)]},
        "web": {"volumes": [bind(CONF, false)]},
    }));
    stage.up();
    let (found, binary) = (sums(on_host), ["db".into()].into());
    let copied = Copied { record: record.map(sums), count: found.paths().count(), found, is_locked: false };
    stage.host(1).copied.insert(CONF.into(), copied);
    stage.cluster.seeds.insert(CONF.into(), Seed { sums: Some(sums(own)), binary, ..Seed::default() });
    stage
}

#[test]
fn a_copy_that_is_as_recorded_gets_the_edit() {
    for (copied, own, after) in [(".=1", ".=2", ".=2"), ("a=1 b=1 c=1", "a=1 b=2 new=3", "a=1 b=2 c=1 new=3")]
    {
        let mut stage = with_copy(Some(copied), copied, own);
        let edit = stage.with_plan(|_, plan| plan.services[1].hosts[&0].folders[0].edit.clone());
        let edit = edit.unwrap().unwrap();
        assert_eq!((edit.record.to_string(), edit.containers.len()), (sums(after).to_string(), 1));
        assert_eq!(FileSums::read(&edit.record.to_string()), edit.record);
        assert_eq!(stage.up(), "web!@1");

        let mut killed = with_copy(Some(after), after, own);
        killed.host(1).stale.extend(edit.containers);
        assert_eq!((killed.up(), killed.up()), ("web!@1".to_owned(), String::new()));
    }
    assert_eq!(with_copy(Some("other=1"), "other=1", "other=2").up(), "other~@1 web!@1");
}

#[test]
fn each_file_is_judged_and_one_that_both_sides_have_changed_is_refused() {
    for (on_host, own) in [("a=1 b=1 rows=3", "a=2 b=1"), ("a=1 b=3", "a=2 b=1"), ("a=1", "a=2 b=1")] {
        let mut stage = with_copy(Some("a=1 b=1"), on_host, own);
        let edit = stage.with_plan(|_, plan| plan.services[1].hosts[&0].folders[0].edit.clone());
        assert_eq!(edit.unwrap().unwrap().files, sums("a=2"));
        assert_eq!(stage.up(), "web!@1");
    }
    for (record, on_host, own) in
        [(".=1", ".=3", ".=2"), ("a=1", "a=1 new=3", "a=1 new=2"), ("a=1", "", "a=2")]
    {
        assert!(with_copy(Some(record), on_host, own).refusal().contains("it has been written to"));
    }
}

#[test]
fn what_may_be_data_is_only_named() {
    for (record, on_host, own, why) in [
        (None, "a=1", "a=2", "nothing records what was copied"),
        (Some("a=1 db=1"), "a=1 db=3", "a=2 db=2", "may be data"),
        (Some(""), "", "rows=2", "may be data"),
        (Some(".gitignore=1"), ".gitignore=1", ".gitignore=1 rows=2", "may be data"),
        (Some("a=1"), "a=1", "a=2 db=2", "may be data"),
        (Some("a=1"), "a=1", ".=2", "only regular files"),
        (Some("a=1 b=1"), "a=1 b=1", "a=1", "you no longer have ./conf/b"),
    ] {
        let mut stage = with_copy(record, on_host, own);
        let notes = stage.with_plan(|_, plan| plan.notes.join("\n")).unwrap();
        assert!(notes.contains(why), "{record:?} {on_host} {own}: {notes}");
        assert_eq!(stage.up(), "");
    }
    for (record, on_host, own) in
        [(None, "a=1", "a=1"), (Some("a=1"), "a=2", "a=1"), (Some("a=1"), "a=1", "")]
    {
        assert!(with_copy(record, on_host, own).with_plan(|_, plan| plan.notes.is_empty()).unwrap());
    }
}

#[test]
fn a_snap_gets_no_service_with_files_of_the_project() {
    let mut stage = Stage::new(json!({"web": {"deploy": on(2)}}));
    let snap = json!({"Architecture": "x86_64", "DockerRootDir": "/var/snap/docker/common/var-lib-docker"});
    stage.host(2).engine = serde_json::from_value(snap).unwrap();
    stage.with_plan(|_, _| ()).unwrap();
    for is_read_only in [false, true] {
        stage.set("web", "volumes", json!([bind("/home/ann/shop/site", is_read_only)]));
        assert!(stage.refusal().contains("Docker is a snap on host-2"));
    }
    stage.set("web", "deploy", on(1));
    assert_eq!(stage.up(), "web+1@1");
}
