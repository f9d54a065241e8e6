//! The keys of a file, its hooks, and the plans of `stop`, `start` and `restart`.

use std::collections::BTreeSet;

use super::*;

fn remarks(stage: &Stage, services: &[&str]) -> Vec<String> {
    stage.project().unwrap().notes(&services.iter().map(ToString::to_string).collect())
}

#[test]
fn an_unknown_key_is_refused() {
    let known =
        json!({"command": null, "x-mine": 1, "labels": {"any": "thing"}, "deploy": {"resources": {}}});
    let mut stage = Stage::new(json!({"web": known}));
    assert_eq!(stage.up(), "web+1@1");
    for (key, value, place) in [
        ("teleport", json!(true), "teleport"),
        ("deploy", json!({"update_config": {"canary": 2}}), "deploy.update_config.canary"),
        (
            "volumes",
            json!([{"type": "tmpfs", "target": "/t", "tmpfs": {"swap": false}}]),
            "volumes.tmpfs.swap",
        ),
    ] {
        let refusal = Stage::new(json!({"web": {key: value}})).refusal();
        assert!(
            refusal.starts_with(&format!("services.web.{place}: this overlayctl does not know")),
            "{refusal}"
        );
    }
    stage.document["networks"]["default"]["colour"] = json!("red");
    assert!(stage.refusal().starts_with("networks.default.colour: "));
    stage.document["networks"]["default"]["colour"] = Value::Null;
    stage.document["jobs"] = json!({"nightly": {}});
    assert!(stage.refusal().starts_with("jobs: "));
}

#[test]
fn a_key_that_works_differently_is_named_only_for_such_values() {
    let settings = |action: &str, attach: bool, host: &str| json!({"attach": attach, "extra_hosts": [host], "deploy": {"update_config": {"failure_action": action}}});
    let differing = settings("continue", false, "h=host-gateway");
    let stage =
        Stage::new(json!({"a": differing, "b": differing, "c": settings("pause", true, "h=192.0.2.1")}));
    let notes = remarks(&stage, &["a", "b", "c"]);
    assert!(notes.len() == 3 && notes.iter().all(|note| note.starts_with("a and b: ")), "{notes:?}");
    assert!(remarks(&stage, &["c"]).is_empty());
}

#[test]
fn a_key_that_cannot_work_is_refused() {
    let refusal = |settings: Value| Stage::new(json!({"web": settings})).refusal();
    assert!(refusal(json!({"provider": {"type": "cloud"}})).starts_with("services.web.provider: "));
    let hooks = json!({"pre_start": [{"command": ["true"]}, {"per_replica": true}]});
    assert!(refusal(hooks).starts_with("services.web.pre_start.per_replica: "));
}

#[test]
fn only_the_keys_of_the_table_are_classified() {
    let known = ["services.*.deploy.mode", "services.*.build.anything", "services.*.ulimits.*.soft", "name"];
    assert!(known.into_iter().all(is_classified));
    let unknown = ["jobs", "services.*.deploy.new", "services.*.pre_stop.new", "services.*.dns.new"];
    assert!(!unknown.into_iter().any(is_classified));
}

#[test]
fn what_only_commands_need_replaces_no_container() {
    let path = json!({"type": "bind", "source": "/mnt", "target": "/m", "read_only": true});
    let hooks = json!([{"command": ["echo", "$1"], "environment": {"PASSWORD": "hush"}}]);
    let web =
        json!({"volumes": [path], "pre_stop": hooks, "pre_start": hooks, "label_file": ["/home/ann/l"]});
    let mut stage = Stage::new(json!({"web": web, "db": {}}));
    stage.up();
    stage.set("web", "depends_on", json!({"db": {"condition": "service_healthy", "restart": true}}));
    stage.document["services"]["web"]["volumes"][0]["bind"] = json!({"create_host_path": false});
    assert_eq!(stage.up(), "");

    let file = stage.rendered("web");
    let web = &file["services"]["web"];
    assert_eq!((web.get("pre_start"), web.get("label_file")), (None, None));
    assert_eq!(web["volumes"][0]["bind"]["create_host_path"], false);
    assert_eq!(web["labels"]["overlay.compose.depends-on"], "db:service_healthy:true:true,");
    assert!(!web["labels"].to_string().contains("hush"));
    assert_eq!(Hook::of_rendered(&file.to_string(), "web", "pre_stop").unwrap()[0].command, ["echo", "$1"]);

    stage.set("web", "pre_start", json!([{"command": ["true"]}]));
    assert_eq!(stage.up(), "web~@1");
}

#[test]
fn compose_gets_in_a_form_that_it_reads_what_it_has_printed_in_another() {
    let limits = json!({"core": {}, "nproc": {"hard": 5}, "nofile": 9});
    let blkio = json!({"weight": 10, "device_read_bps": [{"Path": "/dev/sda", "Rate": "1024"}]});
    let stage = Stage::new(json!({"web": {"ulimits": limits, "blkio_config": blkio}}));
    let web = stage.rendered("web")["services"]["web"].take();
    assert_eq!(
        web["ulimits"],
        json!({"core": {"soft": 0, "hard": 0}, "nproc": {"soft": 0, "hard": 5}, "nofile": 9})
    );
    assert_eq!(web["blkio_config"]["device_read_bps"], json!([{"path": "/dev/sda", "rate": "1024"}]));
    assert!(remarks(&stage, &["web"]).is_empty());
}

#[test]
fn a_mount_can_name_the_image_of_a_service() {
    let mount = json!({"type": "image", "source": "assets", "target": "/www"});
    let stage = Stage::new(json!({"assets": {"image": "assets:2"}, "web": {"volumes": [mount]}}));
    assert_eq!(stage.project().unwrap().services["web"].setting("volumes")[0]["source"], "assets:2");
}

/// A container whose id is its name. Its service is that name without digits. The status `failed` is `exited` with the code 1.
fn container(name: &str, status: &str, labels: Value, mounts: Value) -> ComposeContainer {
    let mut all = json!({SERVICE_LABEL: name.trim_end_matches(char::is_numeric), REVISION_LABEL: "1"});
    all.as_object_mut().unwrap().extend(serde_json::from_value::<serde_json::Map<_, _>>(labels).unwrap());
    let state =
        json!({"Status": status.replace("failed", "exited"), "ExitCode": i32::from(status == "failed")});
    let mut container = json!({"Id": name, "Name": name, "State": state, "Config": {"Labels": all}});
    container["Mounts"] = mounts;
    serde_json::from_value(container).unwrap()
}

#[test]
fn a_hook_gets_variables_volumes_and_networks_and_no_names() {
    let stage = Stage::new(json!({"web": {
        "environment": {"A": "1", "B": "2"},
        "entrypoint": ["serve"],
        "ports": [port(80, 80)],
        "container_name": "web",
        "labels": {"overlay.tag.role": "app", "traefik.enable": "true"},
        "networks": {"default": {"aliases": ["www"], "ipv4_address": "10.0.0.9", "gw_priority": 5}},
        "pre_start": [{"image": "tools", "command": ["echo", "$B"], "environment": {"B": "3"}, "user": "7"}],
    }}));
    let (project, created) = (stage.project().unwrap(), container("web1", "created", json!({}), json!([])));
    assert_eq!(Vec::from_iter(&project.services["web"].hook_images), ["tools"]);
    let hook = PreStart { hook: &project.services["web"].pre_start[0], number: 0, created: &created };
    let mut file: Value =
        serde_json::from_str(&hook.file(&stage.rendered("web").to_string()).unwrap()).unwrap();
    assert!(file["services"]["web"]["labels"].as_object_mut().unwrap().remove(HOOK_LABEL).is_some());
    let expected = json!({
        "networks": {"default": {"name": "shop_default", "external": true}},
        "services": {"web": {
            "image": "tools",
            "command": ["echo", "$$B"],
            "user": "7",
            "privileged": false,
            "environment": {"A": "1", "B": "3"},
            "labels": {"overlay.tag.role": "app"},
            "volumes_from": ["container:web1"],
            "networks": {"default": {"gw_priority": 5}},
            "healthcheck": {"disable": true},
        }},
    });
    assert_eq!(file, expected);
}

#[test]
fn a_hook_runs_once_for_a_release() {
    let anonymous = |digit: &str| json!([{"Type": "volume", "Name": digit.repeat(64)}]);
    let (hook, created) = (Hook::default(), container("web1", "created", json!({}), anonymous("a")));
    let next = container("web2", "created", json!({REVISION_LABEL: "2"}), anonymous("a"));
    let run = |created, number, status: &str, volume: &str| {
        let file = PreStart { hook: &hook, number, created }.file(r#"{"services": {"web": {}}}"#).unwrap();
        let labels = serde_json::from_str::<Value>(&file).unwrap()["services"]["web"]["labels"].take();
        container("web9", status, labels, anonymous(volume))
    };
    let second = PreStart { hook: &hook, number: 1, created: &created };
    let cases = [
        (run(&created, 1, "running", "a"), true, false),
        (run(&created, 1, "exited", "a"), true, true),
        (run(&created, 1, "failed", "a"), false, true),
        (run(&created, 1, "created", "a"), false, true),
        (run(&created, 1, "exited", "b"), false, true),
        (run(&created, 0, "exited", "a"), false, false),
        (run(&created, 2, "exited", "a"), false, true),
        (run(&next, 0, "exited", "a"), false, true),
        (run(&next, 1, "running", "a"), false, false),
    ];
    for (other, counts, goes) in cases {
        assert_eq!((second.is_done_by(&other), second.supersedes(&other)), (counts, goes), "{other:?}");
    }
}

/// `web` restarts with `db`, and waits for the job `migrate`. `tool` is of an inactive profile.
fn shop(status: &str) -> (Stage, Dependencies) {
    let mut stage = Stage::new(json!({
        "db": {},
        "migrate": {"depends_on": {"db": {"condition": "service_healthy"}}},
        "web": {"depends_on": {"db": {"restart": true}, "migrate": {"condition": "service_completed_successfully"}}},
        "edge": {"depends_on": {"web": {}}},
    }));
    for (host, name) in [(1, "edge1"), (2, "db1"), (1, "migrate1"), (1, "web1"), (2, "web2"), (3, "tool1")] {
        let service = name.trim_end_matches(char::is_numeric);
        let labels = if service == "tool" {
            json!({})
        } else {
            stage.rendered(service)["services"][service]["labels"].take()
        };
        let mounts = if service == "db" { json!([{"Type": "volume", "RW": true}]) } else { json!([]) };
        let status = if service == "migrate" { "exited" } else { status };
        stage.host(host).containers.push(container(name, status, labels, mounts));
        stage.cluster.hosts[host - 1].footprint.services.insert(service.to_owned());
    }
    stage.cluster.hosts[1].footprint.data.insert("db".to_owned(), BTreeSet::new());
    let file = Dependencies::read(&stage.document.to_string());
    (stage, file)
}

/// The containers in their order, and then the failures. `web0` and `db0` are outdated.
fn switch(stage: &Stage, file: Option<&Dependencies>, verb: Verb, names: &[&str]) -> String {
    let names = Vec::from_iter(names.iter().map(ToString::to_string));
    let (hosts, outdated) = (&stage.cluster.hosts, &BTreeSet::from(["web0".to_owned(), "db0".to_owned()]));
    let plan =
        Switch { verb, names: &names, with_related: true, file, is_file_a_guess: false, hosts, outdated }
            .plan();
    let containers = plan.levels.iter().flatten().flat_map(|turn| {
        turn.containers
            .iter()
            .map(|(_, it)| format!("{}{}", it.id, if turn.has_substitute { "*" } else { "" }))
    });
    Vec::from_iter(containers.chain(plan.failures.iter().map(|it| format!("({})", it.cause)))).join(" ")
}

#[test]
fn stop_start_and_restart_follow_the_dependencies() {
    let ((running, file), (stopped, _)) = (shop("running"), shop("exited"));
    for file in [Some(&file), None] {
        assert_eq!(switch(&running, file, Verb::Stop, &["db", "edge"]), "edge1 db1");
        assert_eq!(switch(&running, file, Verb::Restart, &["db"]), "db1 web1 web2");
        assert_eq!(switch(&running, file, Verb::Restart, &[]), "db1 tool1 web1 web2 edge1");
        assert_eq!(switch(&stopped, file, Verb::Start, &["web"]), "db1 web1 web2");
        assert_eq!(switch(&stopped, file, Verb::Start, &["migrate"]), "db1 migrate1");
    }
    assert_eq!(switch(&running, Some(&file), Verb::Stop, &[]), "edge1 web1 web2 db1");
    assert_eq!(switch(&running, None, Verb::Stop, &[]), "edge1 web1 web2 db1 tool1");

    let changed = Dependencies::read(r#"{"services": {"db": {}, "web": {}}}"#);
    assert_eq!(switch(&running, Some(&changed), Verb::Restart, &["db"]), "db1");
}

#[test]
fn a_host_that_does_not_answer_fails_only_the_commands_that_concern_it() {
    let (mut stage, _) = shop("running");
    stage.lose(2, true);
    let failure = "(host-2 has containers of web, and does not answer: it is off)";
    assert_eq!(switch(&stage, None, Verb::Stop, &["web"]), format!("web1* {failure}"));
    assert_eq!(switch(&stage, None, Verb::Stop, &["edge"]), "edge1");
}

#[test]
fn start_brings_back_nothing_that_was_left_behind() {
    let with = |host: usize, name: &str, status: &str, has_data: bool| {
        let (mut stage, _) = shop("exited");
        let mounts = json!([{"Type": "volume", "RW": true}]);
        stage.host(host).containers.push(container(name, status, json!({REVISION_LABEL: "2"}), mounts));
        stage.cluster.hosts[host - 1]
            .footprint
            .data
            .extend(has_data.then(|| ("db".to_owned(), BTreeSet::new())));
        stage
    };
    let start = |stage: &Stage| switch(stage, None, Verb::Start, &["db"]);
    assert_eq!(switch(&with(3, "web0", "exited", false), None, Verb::Start, &["web"]), "db1 web1 web2");
    assert_eq!(start(&with(3, "db0", "exited", true)), "db1");
    assert_eq!(start(&with(3, "db2", "exited", false)), "db1");
    assert!(
        start(&with(3, "db2", "exited", true))
            .starts_with("(db1 on host-2 is not started: host-3 may have newer")
    );
    assert!(
        start(&with(2, "db2", "created", true)).starts_with("(db1 on host-2 is not started: a later release")
    );

    let mut moved = with(3, "db2", "exited", true);
    let mark = json!({"state": "old", "peer": "host-3", "services": ["db"]});
    moved.cluster.hosts[1].footprint.moves.extend([serde_json::from_value::<MoveMark>(mark).unwrap()]);
    assert_eq!(start(&moved), "db2");
    moved.host(3).containers.clear();
    assert!(start(&moved).contains("only the old copy"));
}

#[test]
fn output_that_is_no_json_is_not_taken_for_an_empty_file() {
    let config = r#"{"name": "shop", "services": {"web": {"image": "app"}}}"#;
    for (config, unresolved) in [("name: shop", ""), (config, "name: shop")] {
        let error = Project::read(config, unresolved, Path::new("/")).unwrap_err();
        assert!(error.to_string().contains("Compose has printed no JSON"), "{error}");
    }
}

#[test]
fn an_empty_restriction_is_refused_unless_it_is_deployed() {
    let stage = Stage::new(json!({"web": {"labels": {"mine": "", "overlay.allow-from": ""}}}));
    assert!(stage.refusal().starts_with("services.web.labels: the label overlay.allow-from is empty"));
    let as_deployed = overlay_core::services::manifest::Strictness::AsWritten;
    Project::read_as(&stage.document.to_string(), "", "/p".as_ref(), as_deployed, &[].into()).unwrap();
}

#[test]
fn an_empty_name_stands_for_no_service() {
    let project = Stage::new(json!({"web": {}})).project().unwrap();
    project.named_or_all(&[String::new()]).unwrap_err();
}
