//! What the plugin sends to the agent and returns to the runtime, without an agent.

use overlay_api::EndpointAttach;

use super::*;

const ENVIRONMENT: [(&str, &str); 5] = [
    ("CNI_COMMAND", "ADD"),
    ("CNI_CONTAINERID", "8f3c1f0e5a5b4c6d8f3c1f0e5a5b4c6d8f3c1f0e5a5b4c6d8f3c1f0e5a5b4c6d"),
    ("CNI_IFNAME", "eth0"),
    ("CNI_NETNS", "/run/netns/blue"),
    ("CNI_ARGS", "IgnoreUnknown=1;K8S_POD_NAME=web"),
];

/// Looks up a variable in `changed`, and then in [`ENVIRONMENT`].
fn variable(changed: &[(&str, &str)], name: &str) -> Option<String> {
    let value = changed.iter().chain(&ENVIRONMENT).find(|(key, _)| *key == name);
    value.map(|(_, value)| (*value).to_owned())
}

fn request(changed: &[(&str, &str)], config: &Value) -> Result<EndpointAttach, Failure> {
    let config = Config::parse(&config.to_string())?;
    let container = Container::from_variables(&|name| variable(changed, name))?;
    request::attach(&config, &container, container.name())
}

fn failure(changed: &[(&str, &str)], config: &str) -> Failure {
    execute(&|name| variable(changed, name), config).unwrap_err()
}

#[test]
fn an_endpoint_gets_the_name_that_the_user_chose_or_the_containers_id() {
    let config = json!({ "cniVersion": "1.1.0", "name": "mynet" });
    let name = |changed: &[(&str, &str)]| request(changed, &config).unwrap().name.to_string();
    assert_eq!(name(&[]), "web");
    assert_eq!(name(&[("CNI_ARGS", "K8S_POD_NAME=web;OVERLAY_NAME=www")]), "www");
    assert_eq!(name(&[("CNI_ARGS", "NERDCTL_CNI_DHCP_HOSTNAME=db")]), "db");
    assert_eq!(name(&[("CNI_ARGS", "")]), "8f3c1f0e5a5b");
    let with_namespace = format!("default-{}", ENVIRONMENT[1].1);
    assert_eq!(name(&[("CNI_ARGS", ""), ("CNI_CONTAINERID", &with_namespace)]), "8f3c1f0e5a5b");
    let uuid = "0a1b2c3d-4e5f-6a7b-8c9d-0e1f2a3b4c5d";
    assert_eq!(name(&[("CNI_ARGS", ""), ("CNI_CONTAINERID", uuid)]), uuid);
}

#[test]
fn wishes_of_the_runtime_reach_the_agent_in_each_form() {
    let by_capabilities = json!({
        "cniVersion": "1.0.0", "name": "mynet", "network": "other", "service": "shop",
        "runtimeConfig": {
            "ips": ["10.7.0.9/24", "fd07::9"], "mac": "02:00:00:00:00:09", "aliases": ["www", "WEB"],
        },
    });
    let wanted = request(&[], &by_capabilities).unwrap();
    assert_eq!((wanted.network.as_str(), wanted.service.as_deref()), ("other", Some("shop")));
    assert_eq!(wanted.ip, Some([10, 7, 0, 9].into()));
    assert_eq!(wanted.ip6, Some("fd07::9".parse().unwrap()));
    assert_eq!(wanted.mac, Some("02:00:00:00:00:09".parse().unwrap()));
    assert_eq!(wanted.aliases, ["www".parse().unwrap()]);

    let podmans = json!({
        "cniVersion": "0.4.0", "name": "mynet",
        "runtimeConfig": { "ips": null, "portMappings": null, "aliases": { "mynet": ["www"], "other": null } },
    });
    let arguments = [("CNI_ARGS", "K8S_POD_NAME=web;IP=10.7.0.9,fd07::9;MAC=02:00:00:00:00:09")];
    let wanted = request(&arguments, &podmans).unwrap();
    assert_eq!(wanted.ip, Some([10, 7, 0, 9].into()));
    assert_eq!(wanted.mac, Some("02:00:00:00:00:09".parse().unwrap()));
    assert_eq!(wanted.aliases, ["www".parse().unwrap()]);
}

#[test]
fn tags_and_the_lowest_limits_come_from_all_sources() {
    let config = json!({
        "name": "mynet", "ingressRate": 5_000_000, "egressRate": 0, "ingressBurst": 1,
        "args": { "cni": { "labels": [{ "key": "overlay.tag.zone", "value": "a" }, { "key": "app" }] } },
        "runtimeConfig": {
            "bandwidth": { "IngressRate": 9_000_000, "egressRate": 3_000_000 },
            "io.kubernetes.cri.pod-annotations": { "overlay.tag.team": "shop", "overlay.identity": "a/b" },
        },
    });
    let arguments = [("CNI_ARGS", "overlay.tag.role=web;overlay.bandwidth.out=2mbit")];
    let labels = request(&arguments, &config).unwrap().labels;
    let chosen =
        labels.iter().filter_map(|(key, it)| Some(format!("{}={it}", key.strip_prefix("overlay.")?)));
    assert_eq!(
        Vec::from_iter(chosen),
        ["bandwidth.in=5mbit", "bandwidth.out=2mbit", "tag.role=web", "tag.team=shop", "tag.zone=a"]
    );
    assert!(request(&[], &json!({ "name": "mynet", "args": ["of another plugin"] })).is_ok());

    let refusal = |arguments, config: &Value| {
        request(&[("CNI_ARGS", arguments)], config).unwrap_err().to_json().to_string()
    };
    for (arguments, cause) in [
        ("overlay.tag.zone=b", "is both"),
        ("overlay.tag.role=a b", "is not a tag"),
        ("overlay.bandwidth.in=10M", "is not a bandwidth"),
        ("overlay.bandwidth=1mbit", "has no label"),
        ("overlay.allow-from=192.0.2.7", "has no label"),
    ] {
        assert!(refusal(arguments, &config).contains(cause), "{arguments}");
    }
    assert!(refusal("", &json!({ "name": "mynet", "egressRate": 10 })).contains("egressRate: 10bit is out"));
}

#[test]
fn a_port_on_the_address_of_a_family_is_closed_for_the_other() {
    let port =
        |number: u16, address: &str| json!({ "hostPort": number, "containerPort": 80, "hostIP": address });
    let ports = [port(80, ""), port(81, "0.0.0.0"), port(82, "::")];
    let labels =
        request(&[], &json!({ "name": "mynet", "runtimeConfig": { "portMappings": ports } })).unwrap().labels;
    assert_eq!(labels[overlay_core::services::families::LABEL], "81/tcp/ipv6,82/tcp/ipv4");
}

#[test]
fn the_runtimes_resolvers_count_in_each_spelling() {
    for dns in [
        json!({ "servers": ["10.7.0.53"], "searches": ["shop"], "options": ["ndots:2"] }),
        json!({ "Servers": ["10.7.0.53"], "Searches": ["shop"], "Options": ["ndots:2"] }),
    ] {
        let config = json!({ "name": "mynet", "dns": null, "runtimeConfig": { "dns": dns } });
        let dns = Config::parse(&config.to_string()).unwrap().runtime_config.dns;
        assert_eq!([dns.servers, dns.searches, dns.options], [["10.7.0.53"], ["shop"], ["ndots:2"]]);
    }
}

#[test]
fn a_second_interface_gets_a_name_of_its_own() {
    let config = |sandbox: &str| {
        let bridge = json!({ "interfaces": [{ "name": "eth0", "sandbox": sandbox }] });
        json!({ "cniVersion": "1.0.0", "name": "mynet", "prevResult": bridge })
    };
    assert_eq!(request(&[], &config("/run/netns/blue")).unwrap().ifname, None);
    assert_eq!(request(&[], &config("")).unwrap().ifname.as_deref(), Some("eth0"));
}

#[test]
fn errors_have_the_codes_of_the_specification() {
    let valid = r#"{"cniVersion":"1.1.0","name":"mynet","socket":"/no/such/socket"}"#;
    for (changed, config, code) in [
        (("CNI_COMMAND", "JUMP"), valid, 4),
        (("CNI_CONTAINERID", ""), valid, 4),
        (("CNI_NETNS", ""), valid, 4),
        (("CNI_COMMAND", "ADD"), "{", 6),
        (("CNI_COMMAND", "ADD"), r#"{"cniVersion":"0.2.0","name":"mynet"}"#, 1),
        (("CNI_COMMAND", "ADD"), r#"{"cniVersion":"1.1.0"}"#, 7),
        (("CNI_COMMAND", "ADD"), valid, 11),
        (("CNI_COMMAND", "DEL"), valid, 11),
        (("CNI_COMMAND", "STATUS"), valid, 50),
    ] {
        let failure = failure(&[changed], config);
        assert_eq!(failure.code as u32, code, "{changed:?} {config}: {failure:?}");
    }
}

#[test]
fn the_version_command_needs_no_network() {
    let answer = execute(&|name| variable(&[("CNI_COMMAND", "VERSION")], name), r#"{"cniVersion":"1.0.0"}"#);
    assert_eq!(
        answer.unwrap(),
        Some(json!({ "supportedVersions": ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"] }))
    );
}

#[test]
fn garbage_collection_keeps_what_the_runtime_names() {
    let is_valid = |key: &str, valid: Value| {
        let config = json!({ "cniVersion": "1.1.0", "name": "mynet", key: valid }).to_string();
        Config::parse(&config).unwrap().is_valid("c1", "eth0").ok()
    };
    let c1 = json!([{ "containerID": "c1", "ifname": "eth0" }]);
    assert_eq!(is_valid("cni.dev/valid-attachments", c1.clone()), Some(true));
    assert_eq!(is_valid("cni.dev/attachments", c1), Some(true));
    assert_eq!(
        is_valid("cni.dev/valid-attachments", json!([{ "containerID": "c2", "ifname": "eth0" }])),
        Some(false)
    );
    assert_eq!(is_valid("cni.dev/valid-attachments", Value::Null), Some(false));
    assert_eq!(is_valid("other", Value::Null), None);
}

#[test]
fn a_weight_reaches_the_agent_as_a_label() {
    let config = json!({ "cniVersion": "1.1.0", "name": "mynet" });
    assert_eq!(request(&[("CNI_ARGS", "overlay.weight=0")], &config).unwrap().labels["overlay.weight"], "0");
    request(&[("CNI_ARGS", "overlay.weight=1001")], &config).unwrap_err();
}

#[test]
fn an_empty_restriction_is_refused() {
    let with = |key: &str, value: Value| json!({ "cniVersion": "1.1.0", "name": "mynet", key: value });
    for key in ["ingressRate", "egressRate"] {
        request(&[], &with(key, Value::Null)).unwrap_err();
    }
    let harmless = with("runtimeConfig", json!({ "bandwidth": null }));
    request(&[], &harmless).unwrap();
    for key in ["overlay.egress", "overlay.bandwidth.in", "overlay.tag.role"] {
        request(&[("CNI_ARGS", &format!("{key}="))], &harmless).unwrap_err();
        request(&[], &with("args", json!({ "cni": { "labels": [{ "key": key, "value": null }] } })))
            .unwrap_err();
    }
}

#[test]
fn only_a_pod_that_opts_in_and_may_do_so_needs_the_agent() {
    let result = json!({ "ips": [{ "address": "10.244.0.2/24" }], "unknown": 1 });
    let run = |command: &str, namespace: &str, annotations: &Value| {
        let config = json!({
            "cniVersion": "0.3.1", "name": "pods", "socket": "/nonexistent", "podNamespaces": ["shop"],
            "prevResult": result, "runtimeConfig": { "io.kubernetes.cri.pod-annotations": annotations },
        });
        let arguments = format!("K8S_POD_NAME=web;K8S_POD_NAMESPACE={namespace}");
        let changed = [("CNI_COMMAND", command), ("CNI_ARGS", arguments.as_str())];
        execute(&|name| variable(&changed, name), &config.to_string()).map_err(|failure| failure.code)
    };
    for other in [Value::Null, json!({ "overlay.network": "", "overlay.tags": 1 })] {
        assert_eq!(run("ADD", "shop", &other), Ok(Some(result.clone())));
    }
    for command in ["DEL", "CHECK", "STATUS", "GC"] {
        assert_eq!(run(command, "shop", &Value::Null), Ok(None));
    }
    let opts_in = json!({ "overlay.network": "mynet" });
    assert_eq!(run("ADD", "shop", &opts_in), Err(Code::TryAgain));
    assert_eq!(run("DEL", "shop", &opts_in), Err(Code::TryAgain));
    for namespace in ["blog", ""] {
        assert_eq!(run("ADD", namespace, &opts_in), Err(Code::Config));
        assert_eq!(run("DEL", namespace, &opts_in), Ok(None));
    }
    assert_eq!(run("ADD", "shop", &json!({ "overlay.service": "web" })), Err(Code::Config));
}
