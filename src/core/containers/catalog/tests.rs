use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{
    Availability, CONTAINER_LABEL, ContainerInfo, ContainerState, Endpoint, EndpointId, ExposedPort, Health,
    HealthState, LabelPrefixes, Labels, Protocol,
};
use serde_json::{Value, json};

use super::*;
use crate::cluster::facts::Presence;
use crate::fixtures::{self, World, node_id};

/// Node 1 has the plain endpoint c1, a backend of the service s1. Node 2 has Docker's container c2, which is also in the
/// internal network `back`, as c3.
struct Cluster {
    world: World,
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn docker_id() -> String {
    "d0".repeat(32)
}

impl Cluster {
    fn new() -> Self {
        let mut world = World::new();
        let mut back = fixtures::create(2, "back", &["10.2.0.0/24"]);
        back.options.internal = true;
        let (front, back) = (world.network("mynet"), fixtures::network(&mut world.intent, back).unwrap());
        let service = fixtures::create_service(1, "s1", &[1], &[fixtures::publish("8080", 81)]);
        fixtures::service(&mut world.intent, service).unwrap();
        let mut plain = fixtures::attachment(1, &front, [10, 1, 0, 11]);
        plain.endpoint.labels = labels(&[("prometheus.job", "plain"), ("password", "secret")]);
        plain.endpoint.service = fixtures::membership(1, 1);
        world.add_local(plain);
        for (n, network, ip) in [(2, &front, [10, 1, 0, 12]), (3, &back, [10, 2, 0, 12])] {
            let mut attachment = fixtures::attachment(n, network, ip);
            attachment.endpoint.labels = labels(&[(CONTAINER_LABEL, &docker_id())]);
            attachment.endpoint.container_info = Some(ContainerInfo {
                id: docker_id(),
                exposed: vec![ExposedPort { port: 80, protocol: Protocol::Tcp }],
                labels: labels(&[("traefik.enable", "true"), ("traefik.rule", "a=b")]),
                ..ContainerInfo::default()
            });
            world.add_remote(2, attachment);
        }
        Self { world }
    }

    fn remote(&mut self, n: u8) -> &mut Endpoint {
        let endpoints = &mut self.world.view.node_view_mut(node_id(2)).endpoints;
        endpoints.get_mut(&EndpointId::from_bytes([n; 16])).unwrap()
    }

    fn info(&mut self, n: u8) -> &mut ContainerInfo {
        self.remote(n).container_info.as_mut().unwrap()
    }

    fn catalog_after(&self, previous: &Catalog) -> Catalog {
        let World { me, intent, view, attachments, .. } = &self.world;
        let prefixes = &LabelPrefixes::default();
        Catalog::new(&CatalogInput { me: *me, intent, view, attachments, prefixes }, previous)
    }

    fn catalog(&self) -> Catalog {
        self.catalog_after(&Catalog::default())
    }

    fn get(&self, url: &str) -> Result<Value, DockerApiError> {
        let (path, parameters) = url.split_once('?').unwrap_or((url, ""));
        let Request::Query(query) = Request::parse("GET", path, parameters)? else { panic!("{url}") };
        Ok(serde_json::from_str(&query.answer(&self.catalog())?.collect::<String>()).unwrap())
    }

    fn names(&self, parameters: &str) -> String {
        let list = self.get(&format!("/containers/json?{parameters}")).unwrap();
        list.as_array().unwrap().iter().map(|container| container["Names"][0].as_str().unwrap()).collect()
    }
}

#[test]
fn a_container_with_two_endpoints_is_one_container() {
    let cluster = Cluster::new();
    assert_eq!(cluster.names("all=1&limit=0"), "/c1/c2");
    let listed = &cluster.get("/v1.44/containers/json").unwrap()[1];
    assert_eq!((&listed["Id"], &listed["HostConfig"]["NetworkMode"]), (&json!(docker_id()), &json!("mynet")));
    assert_eq!(listed["Ports"], json!([{"PrivatePort": 80, "Type": "tcp"}]));
    let expected = json!({"traefik.enable": "true", "traefik.rule": "a=b", "overlay.node": "host-2"});
    assert_eq!(listed["Labels"], expected);
    for reference in [&docker_id(), "d0d0", "c2"] {
        let details = cluster.get(&format!("/v1.24/containers/{reference}/json")).unwrap();
        let networks = &details["NetworkSettings"]["Networks"];
        assert_eq!(
            [&networks["mynet"]["IPAddress"], &networks["back"]["IPAddress"]],
            ["10.1.0.12", "10.2.0.12"]
        );
        assert_eq!(networks["back"]["NetworkID"], cluster.get("/networks/back").unwrap()["Id"]);
        assert_eq!(details["NetworkSettings"]["Ports"], json!({"80/tcp": null}));
        assert_eq!(details["Config"]["Labels"], expected);
    }
}

#[test]
fn a_plain_endpoint_has_the_chosen_labels_and_the_ports_of_its_service() {
    let listed = &Cluster::new().get("/containers/json").unwrap()[0];
    assert_eq!(listed["Labels"], json!({"prometheus.job": "plain", "overlay.node": "host-1"}));
    assert_eq!(listed["Ports"][0]["PrivatePort"], 81);
}

#[test]
fn containers_that_only_a_label_tells_about_are_offered() {
    for (label, id, ports) in [
        (CONTAINER_LABEL, docker_id(), 0),
        ("podman.container", docker_id(), 1),
        ("cni.container", "a/b".into(), 1),
    ] {
        let mut cluster = Cluster::new();
        for n in [2, 3] {
            let endpoint = cluster.remote(n);
            (endpoint.container_info, endpoint.labels) = (None, labels(&[(label, &id)]));
            endpoint.service = fixtures::membership(1, 1);
        }
        assert_eq!(cluster.names(""), "/c1/c2");
        let listed = &cluster.get("/containers/json").unwrap()[1];
        assert_eq!(listed["Ports"].as_array().unwrap().len(), ports, "{label}");
        cluster.get(&format!("/containers/{}/json", listed["Id"].as_str().unwrap())).unwrap();
    }
}

#[test]
fn containers_of_cloned_hosts_get_different_ids() {
    let mut cluster = Cluster::new();
    let mut clone = fixtures::attachment(4, &cluster.world.network("mynet"), [10, 1, 0, 14]);
    clone.endpoint.labels = labels(&[(CONTAINER_LABEL, &docker_id())]);
    cluster.world.add_remote(3, clone);
    assert_eq!(cluster.names(""), "/c1/c4/c2");
}

#[test]
fn a_container_that_must_get_no_clients_is_not_offered() {
    let changes: [fn(&mut Cluster); 8] = [
        |cluster| cluster.info(2).state = ContainerState::Stopping,
        |cluster| cluster.info(3).state = ContainerState::Paused,
        |cluster| cluster.info(3).omitted_label_bytes = Some(20_000),
        |cluster| cluster.world.view.set_presence(node_id(2), Presence::Silent),
        |cluster| cluster.world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap().shuts_down = true,
        |cluster| drop(cluster.world.intent.nodes.remove(&node_id(2))),
        |cluster| cluster.world.intent.nodes.get_mut(&node_id(2)).unwrap().availability = Availability::Drain,
        |cluster| {
            cluster.remote(2).service = fixtures::membership(1, 1);
            let service = cluster.world.intent.services.values_mut().next().unwrap();
            service.drained.insert(EndpointId::from_bytes([2; 16]), 1);
        },
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut cluster = Cluster::new();
        change(&mut cluster);
        assert_eq!(cluster.names("all=1"), "/c1", "change {number}");
        assert_eq!(cluster.get("/containers/c2/json").unwrap_err().http_status(), 404);
    }
}

#[test]
fn the_health_is_the_worst_of_all_checks() {
    let mut cluster = Cluster::new();
    let health = |cluster: &Cluster| cluster.get("/containers/c2/json").unwrap()["State"]["Health"].clone();
    assert_eq!(health(&cluster), Value::Null);
    cluster.info(2).health = Some(HealthState::Healthy);
    assert_eq!(health(&cluster)["Status"], "healthy");
    cluster.remote(3).service = fixtures::membership(1, 1);
    cluster.remote(3).service.as_mut().unwrap().health = Some(Health::starting(0));
    assert_eq!(health(&cluster)["Status"], "starting");
}

#[test]
fn filters_choose_as_in_docker() {
    let cluster = Cluster::new();
    for (filters, names) in [
        ("{}", "/c1/c2"),
        (r#"{"label":{"traefik.enable%3Dtrue":true}}"#, "/c2"),
        (r#"{"label":["traefik.enable","traefik.rule=a=b"]}"#, "/c2"),
        (r#"{"label":["traefik.enable","prometheus.job"]}"#, ""),
        (r#"{"label":["password"]}"#, ""),
        (r#"{"name":["^/c1$","^c2"]}"#, "/c1/c2"),
        (r#"{"name":["2"],"id":["d0"],"status":["running","paused"],"health":["none"]}"#, "/c2"),
        (r#"{"status":["exited"]}"#, ""),
        (r#"{"network":["back"],"id":[]}"#, "/c2"),
        (r#"{"expose":["81-90/tcp","80/udp"]}"#, "/c1"),
    ] {
        assert_eq!(cluster.names(&format!("filters={filters}")), names, "{filters}");
    }
    assert_eq!((cluster.names("limit=1"), cluster.names("limit=-1")), ("/c1".into(), "/c1/c2".into()));
    let networks = cluster.get(r#"/networks?filters={"name":["ba"],"driver":["overlayd"]}"#).unwrap();
    assert_eq!((&networks[0]["Internal"], &networks[1]), (&json!(true), &Value::Null));
}

#[test]
fn everything_else_is_refused_with_a_hint() {
    let long = format!(r#"filters={{"id":["{}"]}}"#, "0".repeat(9000));
    for (method, path, parameters, status) in [
        ("POST", "/v1.44/containers/c2/stop", "", 405),
        ("DELETE", "/networks/back", "", 405),
        ("GET", "/containers/c2/logs", "", 404),
        ("GET", "/v1.44/services", "", 404),
        ("GET", "/containers/json", r#"filters={"ancestor":["nginx"]}"#, 400),
        ("GET", "/containers/json", r#"filters={"name":["("]}"#, 400),
        ("GET", "/containers/json", r#"filters={"name":["((a{99}){99}){99}"]}"#, 400),
        ("GET", "/containers/json", "filters=[", 400),
        ("GET", "/containers/json", &long, 400),
        ("GET", "/containers/json", "limit=many", 400),
        ("GET", "/events", "until=-1", 400),
    ] {
        let error = Request::parse(method, path, parameters).unwrap_err();
        assert!(error.http_status() == status && error.message().contains("hint: "), "{path}: {error}");
    }
}

fn actions(filters: &str, old: &Catalog, new: &Catalog) -> Vec<String> {
    let Ok(Request::Events(subscription)) =
        Request::parse("GET", "/v1.51/events", &format!("filters={filters}"))
    else {
        panic!("{filters}")
    };
    let describe = |line: String| {
        let event: Value = serde_json::from_str(line.strip_suffix('\n').unwrap()).unwrap();
        format!("{} {}", event["Action"], event["Actor"]["Attributes"]["name"]).replace('"', "")
    };
    subscription.events(old, new, Duration::ZERO).map(describe).collect()
}

#[test]
fn each_change_gives_an_event_that_proxies_act_on() {
    let mut cluster = Cluster::new();
    let mut known = Catalog::default();
    let mut expect = |cluster: &Cluster, expected: &[&str]| {
        let new = cluster.catalog_after(&known);
        assert_eq!(actions(r#"{"type":{"container":true}}"#, &known, &new), expected);
        known = new;
    };
    expect(&cluster, &["start c1", "start c2"]);
    expect(&cluster, &[]);
    cluster.info(2).health = Some(HealthState::Unhealthy);
    expect(&cluster, &["health_status: unhealthy c2"]);
    cluster.remote(2).ip4 = Some([10, 1, 0, 99].into());
    expect(&cluster, &["start c2"]);
    cluster.info(2).state = ContainerState::Stopping;
    expect(&cluster, &["die c2"]);
}

#[test]
fn events_are_filtered_and_unchanged_containers_are_shared() {
    let mut cluster = Cluster::new();
    let old = cluster.catalog();
    cluster.info(2).health = Some(HealthState::Healthy);
    let new = cluster.catalog_after(&old);
    assert!(Arc::ptr_eq(old.containers.values().next().unwrap(), new.containers.values().next().unwrap()));
    for (filters, count) in [
        (r#"{"event":["start","health_status"],"scope":["swarm","local"],"container":["c2"]}"#, 1),
        (r#"{"event":["health_status: healthy"],"label":["traefik.enable"]}"#, 1),
        (r#"{"event":["die"]}"#, 0),
        (r#"{"type":["network"]}"#, 0),
        (r#"{"label":["prometheus.job"]}"#, 0),
    ] {
        assert_eq!(actions(filters, &old, &new).len(), count, "{filters}");
    }
}

#[test]
fn containers_outside_the_constraints_of_their_service_or_networks_are_not_offered() {
    let mut cluster = Cluster::new();
    cluster.remote(2).service = fixtures::membership(1, 1);
    let intent = &mut cluster.world.intent;
    intent.services.values_mut().for_each(|service| service.options.constraints = fixtures::zone_a());
    fixtures::set_zone(intent, 1, "a");
    assert_eq!(cluster.names(""), "/c1");
    let managers = ["node.role!=manager".parse().unwrap()];
    cluster
        .world
        .intent
        .networks
        .values_mut()
        .for_each(|it| it.options.constraints = managers.clone().into());
    assert_eq!(cluster.names(""), "");
}

#[test]
fn an_outdated_container_is_offered_only_if_no_current_one_serves() {
    let mut cluster = Cluster::new();
    let current = EndpointId::from_bytes([1; 16]);
    fixtures::set_release(&mut cluster.world.attachments.get_mut(&current).unwrap().endpoint, "r2/amd64/a");
    for n in [2, 3] {
        fixtures::set_release(cluster.remote(n), "r1/amd64/a");
    }
    assert_eq!(cluster.names(""), "/c1/c2");
    fixtures::set_mark(&mut cluster.world.intent, 2, "r2/amd64/a");
    assert_eq!(cluster.names(""), "/c1");
    let membership = cluster.world.attachments.get_mut(&current).unwrap().endpoint.service.as_mut();
    membership.unwrap().health = Some(Health::starting(0));
    assert_eq!(cluster.names(""), "/c1/c2");
}

#[test]
fn a_backend_that_is_ejected_or_on_a_lossy_or_unattended_node_is_unhealthy_unless_it_is_the_last() {
    let suspicions: [fn(&mut World); 3] = [
        |world| world.view.set_presence(node_id(2), Presence::Unattended),
        |world| world.view.lossy = [node_id(2)].into(),
        |world| {
            let fact = world.view.node_view_mut(node_id(2)).fact.as_mut().unwrap();
            fact.ejected.insert(EndpointId::from_bytes([2; 16]));
        },
    ];
    let health = |cluster: &Cluster| cluster.catalog().containers[&docker_id()].health;
    for suspect in suspicions {
        let mut cluster = Cluster::new();
        cluster.remote(2).service = fixtures::membership(1, 1);
        assert_eq!(health(&cluster), None);
        suspect(&mut cluster.world);
        assert_eq!(health(&cluster), Some(HealthState::Unhealthy));
        cluster.world.attachments = Default::default();
        assert_eq!(health(&cluster), None);
    }
}
