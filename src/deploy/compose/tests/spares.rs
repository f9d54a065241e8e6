//! Which services get spares, where, and what those are made from.

use overlay_core::spares::SPARE_LABEL;

use super::*;

fn web(spares: &str) -> Stage {
    let mut stage = Stage::new(json!({"web": {"labels": {"overlay.spares": spares}, "restart": "always"}}));
    (1..=3).for_each(|n| drop(stage.host(n).images.insert("app".to_owned(), image("1", json!({})))));
    stage
}

impl Stage {
    /// Carries out the plan with its spares, and returns their changes, as in `+2`, and its note: `+` creates, `-` removes.
    fn up_with_spares(&mut self) -> String {
        let planned = self.with_plan(|_, plan| {
            let web = plan.services.iter().find(|it| it.service.name == "web").unwrap();
            (web.spares.clone(), web.revision.clone(), web.spare_note.clone())
        });
        let ((spares, revision, note), mut told) = (planned.unwrap(), Vec::new());
        self.up();
        for (index, spare) in spares {
            self.cluster.hosts[index].change(HostChange::Spare("web".into(), spare.assignment.clone()));
            told.extend((!spare.old.is_empty()).then(|| format!("-{}", index + 1)));
            told.extend(spare.creates().then(|| format!("+{}", index + 1)));
            if let Access::Answered(survey) = &mut self.cluster.hosts[index].access {
                let image = survey.images["app"].fingerprint();
                let labels = json!({SERVICE_LABEL: "web", REVISION_LABEL: revision, IMAGE_LABEL: image, SPARE_LABEL: "spare"});
                let new = json!({"Id": format!("spare{index}"), "Name": "/spare", "State": {"Status": "created"}, "Config": {"Labels": labels}});
                survey.spares =
                    Vec::from_iter(spare.assignment.map(|_| serde_json::from_value(new).unwrap()));
            }
        }
        told.extend(note);
        told.join(" ")
    }

    fn failover(&self, container: &ComposeContainer) -> Failover {
        let hosts = &self.cluster.hosts;
        Failover::of("shop", hosts, &RequiredServices::read("shop", hosts), container)
    }

    fn homes(&self, n: usize) -> Vec<NodeId> {
        self.cluster.hosts[n - 1]
            .project("shop")
            .spares
            .remove("web")
            .unwrap_or_default()
            .homes
            .into_keys()
            .collect()
    }
}

#[test]
fn spares_follow_each_release_and_their_number_replaces_nothing() {
    let mut stage = web("0");
    assert_eq!(stage.up_with_spares(), "");
    stage.set("web", "labels", json!({"overlay.spares": " 1"}));
    assert_eq!(stage.with_plan(|_, plan| plan.services[0].has_changes()), Ok(false));
    assert_eq!(stage.up_with_spares(), "+2");
    assert_eq!(stage.with_plan(|_, plan| plan.services[0].spares[&1].has_changes()), Ok(false));
    assert_eq!(stage.homes(2), [node(1).id]);

    stage.set("web", "environment", json!({"RELEASE": "2"}));
    assert_eq!(stage.up_with_spares(), "-2 +2");
    stage.cluster.images.insert("app".to_owned(), image("2", json!({})));
    let recipients = stage.with_plan(|project, plan| {
        Vec::from_iter(deliveries(project, &stage.cluster, plan).iter().map(|it| it.host))
    });
    assert_eq!(recipients, Ok(vec![0, 1]));
    stage.cluster.images.clear();

    stage.host(2).spares.clear();
    assert_eq!(stage.up_with_spares(), "+2", "it was pruned");
    stage.set("web", "labels", json!({"overlay.spares": "3"}));
    assert!(stage.up_with_spares().starts_with("+3 it gets only 2 of 3 spares"));
    stage.set("web", "labels", Value::Null);
    assert_eq!(stage.with_plan(|_, plan| plan.services[0].has_changes()), Ok(false));
    assert_eq!(stage.up_with_spares(), "-2 -3");
    assert!(stage.homes(2).is_empty() && stage.homes(3).is_empty());
}

#[test]
fn a_spare_gives_way_to_a_regular_container_and_serves_until_then() {
    for (status, expected) in [("running", "web~@2"), ("created", "web+1@2 web-@2")] {
        let mut stage = web("true");
        stage.up_with_spares();
        stage.lose(1, false);
        status.clone_into(&mut stage.host(2).spares[0].state.status);
        let spare = stage.host(2).spares[0].clone();
        let stands_in_for = stage.failover(&spare).stands_in_for;
        assert_eq!(stands_in_for, Vec::from_iter((status == "running").then_some("host-1")));
        let before = stage.cluster.clone();
        assert_eq!(stage.up(), expected);
        stage.cluster = before;
        assert_eq!(stage.up_with_spares(), "+3");
        assert_eq!((stage.homes(2), stage.homes(3)), (vec![], vec![node(2).id]));
    }
}

#[test]
fn a_host_that_is_away_loses_its_assignment_and_a_container_survives_only_with_a_spare() {
    let mut stage = web("1");
    stage.up_with_spares();
    let container = stage.host(1).containers[0].clone();
    let survives = |stage: &Stage| stage.failover(&container).survives_host;
    assert_eq!(survives(&stage), Some(true));
    stage.lose(2, false);
    assert_eq!(survives(&stage), Some(false));
    assert_eq!(stage.up_with_spares(), "+3");
    assert!(stage.homes(2).is_empty());
    assert_eq!(survives(&stage), Some(false), "host-3 would be alone");
}

#[test]
fn the_plan_says_why_a_service_gets_no_spare() {
    for (key, value, cause) in [
        ("volumes", json!([volume("data")]), "it has data in shop_data"),
        ("volumes", json!([{"type": "volume", "target": "/data"}]), "it has a volume at /data"),
        ("container_name", json!("web"), "it has a container_name"),
        ("network_mode", json!("host"), "it is in a network of one host"),
        ("post_start", json!([{"command": ["warm"]}]), "no node runs its post_start"),
        ("deploy", json!({"mode": "global"}), "it runs on every host"),
        ("deploy", json!({"replicas": 3}), "no further host"),
        ("deploy", on(1), "no further host"),
    ] {
        let mut stage = web("1");
        stage.set("web", key, value);
        let told = stage.up_with_spares();
        assert!(told.starts_with(&format!("it gets no spare, because {cause}")), "{told}");
    }
    let mut stage = web("1");
    stage.cluster.hosts[1].node.availability = Availability::Drain;
    assert_eq!(stage.up_with_spares(), "+3");
    stage.cluster.hosts.remove(1);
    assert!(stage.up_with_spares().starts_with("-2 it gets no spare, because spares need three hosts"));

    let mut stage = web("2");
    stage.set("web", "volumes", json!([bind("/etc/shop", true)]));
    [1, 3].into_iter().for_each(|n| _ = stage.host(n).paths.insert("/etc/shop".into()));
    assert!(stage.up_with_spares().starts_with("+3 it gets only 1 of 2"));
}

#[test]
fn a_wrong_label_is_refused() {
    for text in ["-1", "1.5", "two", "yes", ""] {
        assert!(web(text).refusal().contains("is not a number of spares"), "{text}");
    }
    for key in ["overlay.spare", "Overlay.Spares", "overlay_spares", "overlay.holds", "overlay-hold"] {
        let misspelt = Stage::new(json!({"web": {"labels": {key: "false"}}}));
        assert!(misspelt.refusal().contains(&format!("{key} is unknown")));
    }
    for key in ["overlay.spares", "overlay.spare", "overlay.hold"] {
        let as_in_swarm = Stage::new(json!({"web": {"deploy": {"labels": {key: "false"}}}}));
        assert!(as_in_swarm.refusal().contains(&format!("{key} has no effect below deploy")));
    }
    let hold = Stage::new(json!({"web": {"labels": {"overlay.hold": "off"}}}));
    assert!(hold.refusal().contains("is neither true nor false"));
}

#[test]
fn docker_never_starts_a_spare_and_it_gets_the_files_that_compose_would_write() {
    let mut stage = web("1");
    stage.set("web", "deploy", json!({"restart_policy": {"condition": "any"}}));
    stage.set(
        "web",
        "secrets",
        json!([{"source": "token", "uid": "70", "mode": "0400"}, {"source": "token", "target": "other"}]),
    );
    stage.set("web", "configs", json!([{"source": "motd", "target": "/etc/motd", "mode": 0o640}]));
    stage.document["secrets"] = json!({"token": {"environment": "TOKEN"}});
    stage.document["configs"] = json!({"motd": {"content": "hello"}});
    let spare: Value = serde_json::from_str(
        &as_spare(&stage.rendered("web").to_string(), "web", "name", stage.host(2)).unwrap(),
    )
    .unwrap();
    let settings = &spare["services"]["web"];
    assert!(settings["restart"] == "no" && settings["deploy"]["restart_policy"].is_null(), "{settings}");
    assert!(settings["labels"][SPARE_LABEL] == "name" && settings["labels"]["overlay.spares"].is_null());

    let project = stage.project().unwrap();
    let files =
        project.injected_files(&project.services["web"], &[("TOKEN".to_owned(), "secret".to_owned())].into());
    let expected = [
        ("/etc/motd", "hello", 0o640, None),
        ("/run/secrets/token", "secret", 0o400, Some([70, 0])),
        ("/run/secrets/other", "secret", 0o444, None),
    ];
    assert_eq!(Vec::from_iter(files.iter().map(|it| (&*it.path, &*it.content, it.mode, it.owner))), expected);
}

#[test]
fn a_service_on_one_host_without_a_spare_is_named() {
    let mut stage = web("1");
    stage.set("db", "volumes", json!([volume("data")]));
    stage.set("proxy", "deploy", json!({"replicas": 2}));
    stage.up_with_spares();
    for host in &mut stage.cluster.hosts {
        host.store_footprint();
    }
    let named = |hosts: &[SurveyedHost]| without_failover(&projects_of(hosts));
    assert_eq!(named(&stage.cluster.hosts), ["shop/db on host-1"]);
    assert_eq!(named(&stage.cluster.hosts[..1]), [""; 0]);
}

#[test]
fn a_spare_is_checked_often_until_it_serves() {
    let check = |docker: &str, of_file: Value, of_image: Value| {
        let mut stage = web("1");
        stage.set("web", "healthcheck", of_file);
        let rendered = stage.rendered("web").to_string();
        let host = stage.host(2);
        host.engine = serde_json::from_value(json!({"ServerVersion": docker})).unwrap();
        host.images.insert("app".to_owned(), image("1", json!({"Config": {"Healthcheck": of_image}})));
        let mut spare: Value =
            serde_json::from_str(&as_spare(&rendered, "web", "name", host).unwrap()).unwrap();
        spare["services"]["web"]["healthcheck"].take()
    };
    let test = || json!({"Test": ["CMD", "true"]});
    let early = json!({"start_period": "10m", "start_interval": "500ms"});
    assert_eq!(check("28.5.2", json!({}), test()), early);
    assert_eq!(check("28.5.2", json!({"start_period": "1s"}), test()), early);
    assert_eq!(check("28.5.2", json!({}), Value::Null), Value::Null);
    assert_eq!(check("28.5.2", json!({"disable": true}), test()), json!({"disable": true}));
    assert_eq!(check("20.10.24", json!({}), test()), json!({"interval": "2s", "retries": 45}));
    assert_eq!(check("20.10.24", json!({"interval": "1m0s", "retries": 1}), test())["retries"], 30);
    assert_eq!(check("20.10.24", json!({"interval": "500ms"}), test()), json!({"interval": "500ms"}));
}

#[test]
fn an_idle_spare_with_the_default_intervals_is_replaced() {
    for (start_interval, expected) in [(0, "-2 +2"), (500_000_000, "")] {
        let mut stage = web("1");
        stage.up_with_spares();
        let spare = &mut stage.host(2).spares[0];
        let labels = BTreeMap::from(
            [SERVICE_LABEL, REVISION_LABEL, IMAGE_LABEL, SPARE_LABEL].map(|key| (key, spare.label(key))),
        );
        let check = json!({"Test": ["CMD", "true"], "StartInterval": start_interval});
        let inspected = json!({"Name": "/spare", "Config": {"Labels": labels, "Healthcheck": check}});
        *spare = serde_json::from_value(inspected).unwrap();
        assert_eq!(stage.up_with_spares(), expected);
    }
}

#[test]
fn a_container_survives_its_host_only_with_all_that_it_needs_there() {
    let container = |service: &str, status: &str, needs: &str| -> ComposeContainer {
        let labels =
            json!({SERVICE_LABEL: service, REVISION_LABEL: "1", "overlay.compose.depends-on": needs});
        serde_json::from_value(
            json!({"Id": service, "State": {"Status": status}, "Config": {"Labels": labels}}),
        )
        .unwrap()
    };
    for (needs, hosts_of_db, survives) in [
        ("db", &[1][..], false),
        ("db", &[3], true),
        ("db", &[1, 3], true),
        ("db:service_started:false:false", &[1], true),
        ("api", &[1], false),
        ("migrate:service_completed_successfully", &[1], false),
        ("migrate:service_completed_successfully", &[3], true),
    ] {
        let mut stage = web("1");
        stage.up_with_spares();
        let web = container("web", "running", needs);
        stage.host(1).containers = vec![web.clone(), container("migrate", "exited", "db")];
        // The labels of two releases may lead in a circle.
        stage.host(2).containers.push(container("api", "running", "db,web"));
        hosts_of_db.iter().for_each(|n| stage.host(*n).containers.push(container("db", "running", ",")));
        assert_eq!(stage.failover(&web).survives_host, Some(survives), "{needs} {hosts_of_db:?}");
    }
}

#[test]
fn a_container_that_no_agent_sees_may_have_outlived_docker() {
    let mut stage = Stage::new(json!({"web": {"network_mode": "host"}}));
    stage.up();
    let host = &mut stage.cluster.hosts[0];
    host.access = host.without_docker("shop", "its Docker is down".to_owned(), &[]);
    assert!(stage.refusal().contains("its Docker is down, and web may still run there"));
}
