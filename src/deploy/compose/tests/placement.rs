use overlay_api::model::Availability;
use proptest::prelude::*;

use super::*;

#[test]
fn replicas_spread_and_nothing_moves_without_a_reason() {
    let mut stage = Stage::new(
        json!({"web": {"deploy": {"replicas": 2}}, "cache": {}, "agent": {"deploy": {"mode": "global"}}}),
    );
    assert_eq!(stage.up(), "agent+1@1 agent+1@2 agent+1@3 cache+1@1 web+1@1 web+1@2");
    assert_eq!(stage.up(), "");
    stage.set("web", "deploy", json!({"replicas": 10}));
    assert_eq!(stage.up(), "web+3@1 web+2@2 web+3@3");
    stage.set("web", "deploy", json!({"replicas": 2}));
    stage.up();
    stage.set("web", "command", json!(["new"]));
    assert_eq!(stage.up(), "web~@1 web~@2");
    stage.cluster.hosts.reverse();
    assert_eq!(stage.up(), "", "another host is named with -H");
}

#[test]
fn constraints_are_those_of_swarm() {
    let constraints = |list: Value| json!({"mode": "global", "placement": {"constraints": list}});
    let mut stage = Stage::new(
        json!({"web": {"deploy": constraints(json!(["node.role!=manager", "node.platform.os==linux"]))}}),
    );
    assert_eq!(stage.up(), "web+1@2 web+1@3");
    stage.host(1).engine =
        serde_json::from_value(json!({"Architecture": "aarch64", "Labels": ["disk=ssd"]})).unwrap();
    stage.set(
        "web",
        "deploy",
        constraints(json!(["node.platform.arch==arm64", "engine.labels.disk == ssd"])),
    );
    assert_eq!(stage.up(), "web+1@1 web-@2 web-@3");
    stage.set("web", "deploy", constraints(json!(["node.labels.zone==a"])));
    assert_eq!(
        stage.refusal(),
        "services.web.deploy.placement.constraints: no host meets node.labels.zone==a"
    );
    stage.set("web", "deploy", json!({"replicas": 4, "placement": {"max_replicas_per_node": 1}}));
    assert!(
        stage.refusal().ends_with("max_replicas_per_node: 4 containers do not fit on 3 hosts with 1 each")
    );
}

#[test]
fn a_host_that_is_drained_or_dead_is_replaced_and_one_that_still_serves_is_not() {
    let mut stage = Stage::new(json!({"web": {"deploy": {"replicas": 2}}}));
    stage.up();
    stage.cluster.hosts[0].node.availability = Availability::Drain;
    assert_eq!(stage.up(), "web-@1 web+1@3");
    stage.lose(2, true);
    assert_eq!(stage.refusal(), "services.web: it needs host-2, which cannot be used: it is off");
    stage.lose(2, false);
    assert_eq!(stage.up(), "web+1@3");
}

#[test]
fn replicas_without_data_spread_again_when_they_are_replaced() {
    let uneven = |volumes: Value| {
        let deploy = json!({"replicas": 3, "placement": {"max_replicas_per_node": 2}});
        let mut stage = Stage::new(json!({"web": {"deploy": deploy, "volumes": volumes}}));
        stage.cluster.hosts[2].node.availability = Availability::Drain;
        assert_eq!(stage.up(), "web+2@1 web+1@2");
        stage.cluster.hosts[2].node.availability = Availability::Active;
        assert_eq!(stage.up(), "");
        stage.set("web", "command", json!(["new"]));
        stage
    };
    let mut stage = uneven(json!([]));
    assert_eq!(stage.up(), "web~@1 web-@1 web~@2 web+1@3");
    assert_eq!(stage.up(), "");

    for data in [volume("data"), json!({"type": "volume", "target": "/cache"})] {
        assert_eq!(uneven(json!([data])).up(), "web!@1 web!@2");
    }
    let blockers: [fn(&mut Stage); 4] = [
        |stage| stage.lose(3, false),
        |stage| stage.cluster.hosts[2].node.availability = Availability::Pause,
        |stage| {
            stage.set("web", "volumes", json!([bind("/etc/shop", true)]));
            (1..=2).for_each(|n| _ = stage.host(n).paths.insert("/etc/shop".into()));
        },
        |stage| {
            stage.cluster.images.insert("app".into(), image("own", json!({})));
            stage.set("web", "build", json!({"context": "/home/ann/shop"}));
            stage.host(3).engine = serde_json::from_value(json!({"Architecture": "aarch64"})).unwrap();
        },
    ];
    for (number, blocker) in blockers.into_iter().enumerate() {
        let mut stage = uneven(json!([]));
        blocker(&mut stage);
        assert_eq!(stage.up(), "web~@1 web~@1 web~@2", "{number}");
    }
}

#[test]
fn only_what_forbids_two_containers_stops_the_old_one_first() {
    let local = json!([{"host_ip": "127.0.0.1", "published": "81", "target": 80}]);
    for (key, value, why) in [
        ("ports", json!([port(8080, 80), {"target": 90}]), None),
        ("volumes", json!([bind("/home/ann/shop/conf", true), bind("/var/run/docker.sock", false)]), None),
        ("volumes", json!([volume("data")]), Some("it writes to shop_data")),
        ("volumes", json!([bind("/home/ann/shop/data", false)]), Some("it writes to ./data")),
        ("volumes", json!([{"type": "volume", "target": "/cache"}]), Some("it has a volume at /cache")),
        ("container_name", json!("web"), Some("it has a container_name")),
        ("networks", json!({"default": {"ipv4_address": "10.5.0.3"}}), Some("it has the address 10.5.0.3")),
        ("ports", local, Some("it has port 81 of its host")),
        ("network_mode", json!("host"), Some("it has its host's network")),
        ("deploy", json!({"update_config": {"order": "stop-first"}}), Some("the file says stop-first")),
    ] {
        let mut stage = Stage::new(json!({"web": {key: value}}));
        stage.up();
        stage.set("web", "command", json!(["new"]));
        assert_eq!(stage.with_plan(|_, plan| plan.services[0].stops_first.clone()).unwrap().as_deref(), why);
        assert_eq!(stage.up(), if why.is_some() { "web!@1" } else { "web~@1" });
    }
}

#[test]
fn a_container_goes_and_stays_with_the_one_that_it_has_joined() {
    let mut stage = Stage::new(json!({"app": {"network_mode": "service:vpn"}, "vpn": {"deploy": on(3)}}));
    assert_eq!(stage.up(), "vpn+1@3 app+1@3");
    assert_eq!(stage.rendered("app")["services"]["app"]["network_mode"], "container:1234");
    stage.set("vpn", "command", json!(["new"]));
    assert_eq!(stage.up(), "vpn!@3 app!@3");
    stage.set("app", "deploy", on(2));
    assert!(stage.refusal().contains("no host that suits the rest meets node.hostname==host-3"));
}

#[test]
fn the_users_own_image_counts_and_otherwise_the_newest() {
    let mut stage = Stage::new(json!({"web": {"deploy": {"replicas": 2}}}));
    let sources = |stage: &Stage| {
        stage
            .with_plan(|_, plan| Vec::from_iter(plan.services[0].hosts.values().map(|it| it.image.clone())))
            .unwrap()
    };
    assert_eq!(sources(&stage), [ImageSource::Registry, ImageSource::Registry]);
    let pulled = |layer: &str, year| {
        image(
            layer,
            json!({"RepoDigests": [format!("app@{layer}")], "Created": format!("{year}-01-01T00:00:00Z")}),
        )
    };
    stage.cluster.hosts[1].node.manager = true;
    stage.cluster.images.insert("app".into(), pulled("old", 2024));
    stage.host(2).images.insert("app".into(), pulled("new", 2025));
    let of_host = ImageSource::Copy { from: Holder::Host(1), digest: Some("app@new".into()) };
    assert_eq!(sources(&stage), [of_host, ImageSource::Present]);

    // Another version of Docker prints the same image in another way.
    stage
        .host(1)
        .images
        .insert("app".into(), image("new", json!({"Id": "other", "Config": {"Cmd": null, "User": ""}})));
    stage.up();
    assert_eq!(stage.up(), "");
    stage.cluster.images.insert("app".into(), image("own", json!({})));
    assert_eq!(sources(&stage), vec![ImageSource::Copy { from: Holder::User, digest: None }; 2]);
    assert_eq!(stage.up(), "web~@1 web~@2");
}

#[test]
fn a_large_cluster_is_asked_only_where_it_matters() {
    let mut stage = Stage::new(json!({"web": {"deploy": {"replicas": 2}}}));
    stage.cluster.hosts[1..].iter_mut().for_each(|host| host.access = Access::Unasked);
    assert_eq!(stage.with_plan(|_, plan| plan.unasked.clone()).unwrap(), [1].into());
    stage.set("db", "volumes", json!([volume("data")]));
    assert_eq!(stage.with_plan(|_, plan| plan.unasked.clone()).unwrap(), [1, 2].into());
}

#[test]
fn single_services_go_to_the_data_that_plain_compose_has_left() {
    let local = json!([{"host_ip": "127.0.0.1", "published": "4000", "target": 80}]);
    let mut stage = Stage::new(json!({
        "cache": {"volumes": [bind("/home/ann/shop/cache", false)]},
        "streaming": {"ports": local},
        "web": {"volumes": [volume("data")]},
    }));
    stage.host(2).volumes.insert("shop_data".into());
    stage.host(2).former_folders.insert("/home/ann/shop".into());
    stage.host(1).paths.insert("/home/ann/shop/cache".into());
    stage.host(1).empty_paths.insert("/home/ann/shop/cache".into());
    assert_eq!(stage.up(), "cache+1@2 streaming+1@2 web+1@2");
}

#[test]
fn a_service_comes_back_after_down_and_a_new_one_joins_the_data() {
    let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")], "deploy": on(2)}, "web": {}}));
    assert_eq!(stage.up_until(1), "db+1@2 web+1@1");
    assert_eq!(stage.up(), "web+1@1");
    let down = Teardown { project: "shop", file: &KnownFile::Missing, services: &[], volumes: false };
    let plan = HostTeardown::default();
    let footprints = down.footprints_after(&stage.cluster.hosts, &(0..3).map(|host| (host, &plan)).collect());
    stage.down();
    for (host, footprint) in stage.cluster.hosts.iter_mut().zip(footprints) {
        host.change(HostChange::Footprint(footprint.into(), 1));
        host.read_records("shop", "");
    }
    stage.set("worker", "command", json!(["work"]));
    assert_eq!(stage.up(), "db+1@2 web+1@1 worker+1@2");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn after_any_interruptions_one_run_completes_and_the_next_changes_nothing(
        runs in prop::collection::vec((0..7_usize, 0..3_u8, 0..12_usize), 1..6),
    ) {
        let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}, "web": {}}));
        for (replicas, version, steps) in &runs {
            stage.set("web", "deploy", json!({"replicas": replicas}));
            ["db", "web"].into_iter().for_each(|service| stage.set(service, "command", json!([version.to_string()])));
            stage.up_until(*steps);
            stage.cluster.hosts.rotate_left(1);
        }
        stage.up();
        prop_assert_eq!(stage.up(), "");
        let count = |service| stage.cluster.hosts.iter().flat_map(|host| host.containers_of(service)).count();
        prop_assert_eq!((count("db"), count("web")), (1, runs[runs.len() - 1].0));
        prop_assert_eq!(stage.cluster.hosts.iter().filter(|it| !it.survey().unwrap().volumes.is_empty()).count(), 1);
    }
}

#[test]
fn new_data_goes_to_an_ephemeral_worker_only_if_the_constraints_leave_no_other_host() {
    let with_drained = |drained: &[usize]| {
        let mut stage = Stage::new(json!({"db": {"volumes": [volume("data")]}}));
        stage.cluster.hosts[1].node.ephemeral = "10m".parse().ok();
        drained.iter().for_each(|host| stage.cluster.hosts[*host].node.availability = Availability::Drain);
        stage
    };
    assert_eq!(with_drained(&[0]).up(), "db+1@3");
    let mut stage = with_drained(&[0, 2]);
    assert!(stage.refusal().contains("it needs host-1"));
    stage.set("db", "deploy", on(2));
    assert_eq!(stage.up(), "db+1@2");
}

#[test]
fn a_preference_spreads_replicas_over_the_values_of_a_label() {
    let mut stage = Stage::new(json!({"web": {"scale": 2}}));
    for (host, zone) in stage.cluster.hosts.iter_mut().zip(["a", "a", "b"]) {
        host.node.labels.insert("zone".to_owned(), zone.to_owned());
    }
    assert_eq!(stage.up(), "web+1@1 web+1@2");
    let spread = |label: &str| json!({"placement": {"preferences": [{"spread": label}]}});
    stage.set("web", "deploy", spread("node.labels.zone"));
    assert_eq!((stage.up().as_str(), stage.up().as_str()), ("web-@2 web+1@3", ""));
    stage.set("web", "scale", json!(6));
    assert_eq!(stage.up(), "web+1@1 web+1@2 web+2@3");
    stage.set("web", "command", json!("other"));
    assert_eq!(stage.up(), "web~@1 web~@1 web~@2 web~@3 web~@3 web~@3");
    stage.set("web", "scale", json!(2));
    assert_eq!(stage.up(), "web-@1 web-@2 web-@3 web-@3");
    stage.set("web", "deploy", spread("zone"));
    assert!(stage.refusal().contains("no label of a node"));
}
