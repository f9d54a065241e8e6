//! A restriction in a file is obeyed, or refused before anything changes.

use overlay_api::model::ServiceId;
use overlay_core::cluster::model::Service;
use overlay_core::containers::docker_ports::HOST_BINDING;
use overlay_core::services::manifest::Strictness;

use super::*;

fn at(address: &str, published: u16) -> Value {
    json!({"mode": "ingress", "host_ip": address, "published": published.to_string(), "target": 80, "protocol": "tcp"})
}

fn with_network(web: Value, key: &str, value: Value) -> Stage {
    let mut stage = Stage::new(json!({}));
    stage.document["services"]["web"] = web;
    stage.document["networks"]["default"][key] = value;
    stage
}

/// The ports of `web` on all hosts, and those that Docker opens.
fn ports(stage: &Stage) -> (String, Vec<String>) {
    let web = stage.rendered("web")["services"]["web"].take();
    let own = stage.with_plan(|_, plan| plan.services[0].own_host_ports()).unwrap();
    (web["labels"]["overlay.publish"].as_str().unwrap_or_default().to_owned(), own)
}

#[test]
fn a_network_gives_its_address_to_the_ports_that_have_none() {
    let web = json!({"ports": [port(5432, 80), at("192.0.2.1", 81), at("0.0.0.0", 82)]});
    let bound = |address: &str| with_network(web.clone(), "driver_opts", json!({HOST_BINDING: address}));
    let (everywhere, own) = ports(&bound("127.0.0.1"));
    assert_eq!(everywhere, "0.0.0.0:82:80/tcp");
    assert_eq!(own, ["127.0.0.1:5432:80/tcp", "192.0.2.1:81:80/tcp"]);
    assert_eq!(ports(&bound("0.0.0.0")).0, "0.0.0.0:82:80/tcp,5432:80/tcp");
    for slip in ["", "localhost"] {
        assert!(bound(slip).refusal().ends_with("it is no IP address"));
    }

    let mut two = bound("127.0.0.1");
    two.document["networks"]["back"] =
        json!({"name": "shop_back", "driver_opts": {HOST_BINDING: "192.0.2.1"}});
    two.set("web", "networks", json!({"default": null, "back": null}));
    assert!(two.refusal().ends_with("different addresses"));
}

#[test]
fn a_port_is_open_only_for_the_family_of_its_address() {
    let web = json!({"ports": [at("0.0.0.0", 80), at("::", 80), at("0.0.0.0", 8089), at("::", 8189)]});
    let (everywhere, own) = ports(&with_network(web.clone(), "enable_ipv6", json!(true)));
    assert_eq!((everywhere.as_str(), own.len()), ("80:80/tcp,0.0.0.0:8089:80/tcp,[::]:8189:80/tcp", 0));

    let mut without_ipv6 = Stage::new(json!({"web": web}));
    assert_eq!(ports(&without_ipv6), (everywhere, own));
    without_ipv6.cluster.lacks_nat64 = true;
    assert!(without_ipv6.refusal().contains("needs level 8"));
}

#[test]
fn a_label_that_would_restrict_nothing_is_refused() {
    let list = json!({"overlay.allow-from": "192.0.2.7"});
    for (web, place) in [
        (json!({"labels": {"overlay.allow-form": "192.0.2.7"}}), "labels"),
        (json!({"deploy": {"labels": list}}), "deploy.labels"),
        (json!({"deploy": {"labels": {"overlay.bandwith.out": "1mbit"}}}), "deploy.labels"),
        (json!({"build": {"labels": list}}), "build.labels"),
        (json!({"annotations": list}), "annotations"),
        (json!({"labels": list, "network_mode": "host"}), "labels"),
        (json!({"ports": [{"target": 80, "published": "80", "mode": "Host"}]}), "ports.mode"),
        (json!({"ports": [at("localhost", 80)]}), "ports.host_ip"),
    ] {
        let refusal = Stage::new(json!({"web": web})).refusal();
        assert!(refusal.starts_with(&format!("services.web.{place}: ")), "{refusal}");
    }
    assert!(
        with_network(json!({}), "labels", list.clone()).refusal().starts_with("networks.default.labels: ")
    );
    let web = json!({"labels": list, "deploy": {"labels": {"team": "a", "overlay.weight": "1"}}});
    assert_eq!(Stage::new(json!({"web": web})).up(), "web+1@1");
}

#[test]
fn an_encrypted_network_needs_a_cluster_that_encrypts() {
    let stage = |value: &str| with_network(json!({}), "driver_opts", json!({"encrypted": value}));
    for mut stage in ["", "true"].map(stage) {
        assert!(stage.refusal().starts_with("networks.default.driver_opts.encrypted: "));
        stage.cluster.is_encrypted = true;
        assert_eq!(stage.up(), "web+1@1");
    }
    assert_eq!(stage("false").up(), "web+1@1");
}

#[test]
fn each_option_of_a_bridge_is_harmless_or_refused() {
    for (option, harmless, refused) in [
        ("bridge.enable_icc", Some("true"), Some("false")),
        ("bridge.enable_ip_masquerade", Some("1"), Some("0")),
        ("bridge.inhibit_ipv4", Some("False"), Some("true")),
        ("bridge.gateway_mode_ipv4", Some("nat"), Some("routed")),
        ("bridge.gateway_mode_ipv6", Some("nat-unprotected"), Some("routed")),
        ("bridge.name", Some("br0"), None),
        ("bridge.trusted_host_interfaces", Some("eth1"), None),
        ("driver.mtu", Some("1400"), Some("large")),
        ("host_ipv4", None, Some("192.0.2.1")),
        ("host_ipv6", None, Some("2001:db8::1")),
        ("bridge.host_binding_ip4", None, Some("127.0.0.1")),
    ] {
        let key = format!("com.docker.network.{option}");
        let stage = |value: &str| with_network(json!({}), "driver_opts", json!({&key: value}));
        assert!(harmless.is_none_or(|value| stage(value).up() == "web+1@1"), "{option}");
        assert!(
            refused.is_none_or(|value| stage(value).refusal().starts_with("networks.default.driver_opts"))
        );
    }
}

#[test]
fn a_setting_of_a_network_is_refused_unless_compose_gets_it_or_it_has_been_deployed() {
    for (key, value) in [
        ("enable_ipv4", json!(false)),
        ("ipam", json!({"driver": "dhcp"})),
        ("ipam", json!({"config": [{"subnet": "10.1.0.0/24", "ip_range": "10.1.0.0/28"}]})),
        ("ipam", json!({"config": [{"subnet": "10.1.0.0/24", "aux_addresses": {"router": "10.1.0.2"}}]})),
        ("driver_opts", json!({"parent": "eth0"})),
    ] {
        let mut stage = with_network(json!({}), key, value);
        assert!(stage.refusal().starts_with(&format!("networks.default.{key}")));
        Project::read_as(&stage.document.to_string(), "", "/p".as_ref(), Strictness::AsWritten, &[].into())
            .unwrap();
        stage.document["networks"]["default"]["driver"] = json!("macvlan");
        stage.project().unwrap();
    }
}

#[test]
fn the_address_of_a_network_holds_for_other_projects_until_the_network_goes() {
    let id = overlay_api::model::NetworkId::from_bytes([1; 16]);
    let labels = json!({HOST_BINDING: "127.0.0.1"});
    let network =
        json!({"id": id, "name": "mynet", "vni": "4097", "subnets": [], "options": {}, "labels": labels});
    let network = serde_json::from_value(network).unwrap();
    let mut stage = with_network(json!({"ports": [port(80, 80)]}), "name", json!("mynet"));
    stage.cluster.networks.push(network);
    assert!(stage.refusal().ends_with("exists with other settings"));
    stage.document["networks"]["default"]["external"] = json!(true);
    assert!(stage.refusal().contains("binds ports to 127.0.0.1"));
    stage.set("web", "ports", json!([at("127.0.0.1", 80)]));
    assert_eq!(stage.up(), "web+1@1");
}

#[test]
fn a_port_needs_an_address_where_a_hosts_docker_would_give_it_one() {
    let refusal = |change: fn(&mut HostSurvey), ports: Value| {
        let mut stage = Stage::new(json!({"web": {"ports": ports}}));
        stage.document["networks"]["own"] = json!({"name": "lobr", "external": true});
        stage.set("web", "networks", json!({"default": null, "own": null}));
        stage.host(1).networks.insert("lobr".to_owned());
        change(stage.host(1));
        stage.with_plan(|_, _| ()).err().map(|error| error.to_string())
    };
    fn bind(host: &mut HostSurvey, network: &str, address: &str) {
        host.port_addresses.insert(network.to_owned(), address.to_owned());
    }
    let bindings: [fn(&mut HostSurvey); 3] = [
        |host| bind(host, "lobr", "127.0.0.1"),
        |host| bind(host, "bridge", "127.0.0.1"),
        |host| host.default_port_address = Some("127.0.0.1".to_owned()),
    ];
    for change in bindings {
        assert!(refusal(change, json!([port(80, 80)])).unwrap().contains("binds ports to 127.0.0.1"));
        assert_eq!(refusal(change, json!([at("0.0.0.0", 80)])), None);
    }
    assert_eq!(refusal(|host| bind(host, "bridge", "0.0.0.0"), json!([port(80, 80)])), None);
    assert_eq!(refusal(|host| bind(host, "another", "127.0.0.1"), json!([port(80, 80)])), None);
}

#[test]
fn a_port_that_an_operator_has_made_public_is_not_bound_to_an_address() {
    let mut stage = Stage::new(json!({"web": {"ports": [at("127.0.0.1", 5432)]}}));
    let (key, value) = Service::FOLLOWS_LABELS;
    stage.cluster.services.push(Service {
        id: ServiceId::from_bytes([1; 16]),
        name: "shop_web".parse().unwrap(),
        networks: Default::default(),
        publish: vec!["5432:80".parse().unwrap()],
        options: Default::default(),
        vips: Vec::new(),
        drained: BTreeMap::new(),
        labels: BTreeMap::from([(key.to_owned(), value.to_owned())]),
        awaited: None,
        takes_aliases: false,
    });
    assert!(stage.notes().contains("5432/tcp is no longer public"));
    stage.cluster.services[0].labels.insert(Service::OPERATORS_PORTS.to_owned(), "5432/tcp".to_owned());
    assert!(stage.refusal().ends_with("but an operator has made it public"));
    stage.set("web", "ports", json!([at("127.0.0.1", 5433)]));
    assert_eq!(stage.up(), "web+1@1");
}

#[test]
fn a_weight_is_refused_while_a_node_would_ignore_it() {
    let mut stage = Stage::new(json!({"web": {"labels": {"overlay.weight": "0"}}}));
    assert!(stage.refusal().contains("ignores overlay.weight"));
    let version = overlay_api::model::Level::version_of_build("0");
    stage.cluster.hosts.iter_mut().for_each(|host| host.node.version.clone_from(&version));
    assert_eq!(stage.up(), "web+1@1");
}
