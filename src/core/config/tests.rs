use super::*;

fn refused(text: &str) -> String {
    let error = Config::from_toml(text).unwrap_err();
    format!("{error}\nhint: {}", error.hint())
}

#[test]
fn an_empty_file_gives_the_defaults() {
    assert_eq!(Config::from_toml(""), Ok(Config::default()));
}

#[test]
fn egress_ports_is_accepted_with_a_warning() {
    let config = Config::from_toml("egress_ports = \"61000-65535\"").unwrap();
    assert!(config.warnings().any(|warning| warning.cause.contains("egress_ports has no effect")));
    assert_eq!(Config::default().warnings().count(), 0);
}

#[test]
fn files_from_other_editors_are_read_or_refused_with_the_cause() {
    let config = Config::from_toml("\u{feff}data_port = 1\r\n\r\n[idle]\nudp = 2 # s\r\n").unwrap();
    assert_eq!((config.data_port, config.idle.udp), (1, 2));
    for (text, hint) in [
        ("log =\u{a0}\"info\"", "no-break space"),
        ("log = “info”", "straight quotes"),
        ("```toml\nlog = \"info\"\n```", "code fence"),
        ("dns_ttl = 1\rdata_port = 1\r", "LF or CRLF"),
    ] {
        assert!(refused(text).contains(hint), "{}", refused(text));
    }
    let hint = |text| Config::from_toml(text).unwrap_err().hint();
    assert_eq!(hint("data_port = true\r\nlog = \"info\"\r\n"), hint("data_port = true"));
}

#[test]
fn the_list_of_keys_matches_the_struct() {
    let full = Config {
        hostname: Some("host".to_owned()),
        advertise_addr: Some("192.0.2.1".parse().unwrap()),
        join_listen_addr: Some("eth0".parse().unwrap()),
        max_flows: Some(4096),
        health_listen: Some("0.0.0.0:7947".parse().unwrap()),
        dashboard_listen: Some("0.0.0.0:7948".parse().unwrap()),
        socket_group: Some("overlay".to_owned()),
        docker_api_socket: Some("/run/proxy/docker.sock".into()),
        docker_api_group: Some("proxy".to_owned()),
        ..Config::default()
    };
    let table = toml::Table::try_from(&full).unwrap();
    // TOML leaves out a setting that has no value, and JSON does not.
    let json = serde_json::to_string(&Config::default()).unwrap().replace("null", "0");
    let mut all = keys(&serde_json::from_str(&json).unwrap());
    all.retain(|key| key != WITHOUT_EFFECT);
    all.sort_unstable();
    assert_eq!(all, Config::keys());
    assert_eq!(Config::from_toml(&table.to_string()), Ok(full));
}

#[test]
fn the_dashboard_needs_a_port_of_its_own_and_plain_names() {
    assert!(refused("dashboard_listen = '0.0.0.0:0'").contains("dashboard_listen is 0"));
    assert!(refused("dashboard_listen = '[::]:2377'").contains("api_port and dashboard_listen"));
    for host in ["", "*", "http://a.example", "a.example:80"] {
        assert!(refused(&format!("dashboard_hosts = ['{host}']")).contains("hint: "), "{host}");
    }
    Config::from_toml("dashboard_hosts = ['n1', 'status.example.org.']").unwrap();
}

#[test]
fn each_agent_has_a_folder_of_its_own_for_dockers_api() {
    for (text, path) in [
        ("", "/run/overlay-docker/docker.sock"),
        ("socket = '/run/one.sock'", "/run/one-docker/docker.sock"),
        ("socket = '/run/two'", "/run/two-docker/docker.sock"),
        ("socket = '/run/two'\ndocker_api_socket = '/srv/api.sock'", "/srv/api.sock"),
    ] {
        assert_eq!(Config::from_toml(text).unwrap().docker_api_path(), PathBuf::from(path));
    }
    assert_eq!(
        refused("docker_api_socket = ''"),
        "docker_api_socket is empty\nhint: give docker_api_socket a value, or leave the setting out"
    );
    assert!(refused(&format!("docker_api_socket = '/{}'", "x".repeat(107))).contains("108 bytes"));
}

/// The file that the Debian package installs shows some settings, each in a comment.
#[test]
fn the_packaged_file_shows_valid_settings_and_true_defaults() {
    let packaged = include_str!("../../../packaging/overlayd.toml");
    assert_eq!(Config::from_toml(packaged), Ok(Config::default()));
    let shown: String = packaged
        .lines()
        .filter_map(|line| line.strip_prefix('#'))
        .filter(|line| !line.starts_with(' '))
        .fold(String::new(), |text, line| text + line + "\n");
    let shown = Config::from_toml(&shown).unwrap();
    let examples = Config {
        hostname: shown.hostname.clone(),
        advertise_addr: shown.advertise_addr.clone(),
        max_flows: shown.max_flows,
        socket_group: shown.socket_group.clone(),
        unpublished_devices: shown.unpublished_devices.clone(),
        ..Config::default()
    };
    assert_eq!(shown, examples);
    assert_ne!(shown.hostname, None, "no line was read");
}

#[test]
fn the_error_for_an_unknown_key_suggests_a_similar_one() {
    let hint = format!("hint: the keys are {}", Config::keys().join(", "));
    assert_eq!(refused("dataport = 1"), format!("unknown key `dataport`; did you mean `data_port`?\n{hint}"));
    assert!(hint.contains("idle.tcp_established, idle.tcp_fin") && !hint.contains("egress_ports"), "{hint}");
    assert!(refused("hello = 1").starts_with("unknown key `hello`\nhint: "));
    assert!(refused("veth-prefix = 1").contains("did you mean `veth_prefix`?"));
    assert!(
        refused("[idle]\nudp = 1\ntcp_sin = 1")
            .starts_with("unknown key `idle.tcp_sin`; did you mean `idle.tcp_syn`?")
    );
    assert!(refused("log.level = 1").contains("unknown key `log.level`"));
}

#[test]
fn syntax_and_type_errors_show_the_line() {
    insta::assert_snapshot!(refused("log = \"info\"\ndata_port = \"x\""), @r#"
    TOML parse error at line 2, column 13
      |
    2 | data_port = "x"
      |             ^^^
    invalid type: string "x", expected u16
    hint: write each setting once, as in data_port = 4789, log = "info" or unpublished_devices = ["eth1"]; a number has neither quotes nor a unit
    "#);
    insta::assert_snapshot!(refused("data_port = 65536"), @r#"
    TOML parse error at line 1, column 13
      |
    1 | data_port = 65536
      |             ^^^^^
    invalid value: integer `65536`, expected u16
    hint: write each setting once, as in data_port = 4789, log = "info" or unpublished_devices = ["eth1"]; a number has neither quotes nor a unit
    "#);
    insta::assert_snapshot!(refused("idle = 5"), @r#"
    TOML parse error at line 1, column 8
      |
    1 | idle = 5
      |        ^
    invalid type: integer `5`, expected struct FlowTimeouts
    hint: write each setting once, as in data_port = 4789, log = "info" or unpublished_devices = ["eth1"]; a number has neither quotes nor a unit
    "#);
    insta::assert_snapshot!(refused("data_port ="), @r#"
    TOML parse error at line 1, column 12
      |
    1 | data_port =
      |            ^
    string values must be quoted, expected literal string
    hint: write each setting once, as in data_port = 4789, log = "info" or unpublished_devices = ["eth1"]; a number has neither quotes nor a unit
    "#);
}

#[test]
fn invalid_values_are_refused() {
    let long = format!("socket = \"/{}\"", "x".repeat(107));
    let messages = [
        "api_port = 0",
        "data_port = 7946",
        "api_port = 7946",
        "vxlan_device = \"sixteen-bytes-xx\"",
        "vxlan_device = \"a/b\"",
        "veth_prefix = \"\"",
        "veth_prefix = \"fives\"",
        "veth_prefix = \"a b\"",
        "veth_prefix = \"veth\"",
        "advertise_addr = \"0.0.0.0\"",
        "dns_zone = \"my_zone..\"",
        "state_dir = \"\"",
        "unpublished_devices = [\"a b*\"]",
        "[idle]\nudp_stream = 0",
        &long,
    ]
    .map(|text| refused(text).replace(&"x".repeat(107), "…"));
    insta::assert_snapshot!(messages.join("\n"), @r#"
    api_port is 0: a port is from 1 to 65535
    hint: give api_port a port, or leave the setting out
    data_port and gossip_port are both UDP port 7946
    hint: give gossip_port another port
    gossip_port and api_port are both TCP port 7946
    hint: give api_port another port
    vxlan_device: "sixteen-bytes-xx" is not a valid interface name: it must have 1 to 15 bytes
    hint: correct the name, or leave vxlan_device out
    vxlan_device: "a/b" is not a valid interface name: it must not contain '/', ':', '%' or white space
    hint: correct the name, or leave vxlan_device out
    veth_prefix is "": it must have 1 to 4 bytes, because 11 of the 15 bytes of a device name are for the endpoint's id
    hint: choose 1 to 4 letters that no other software uses, like "ovl"
    veth_prefix is "fives": it must have 1 to 4 bytes, because 11 of the 15 bytes of a device name are for the endpoint's id
    hint: choose 1 to 4 letters that no other software uses, like "ovl"
    veth_prefix is "a b": an interface name can't start with it
    hint: choose 1 to 4 letters that no other software uses, like "ovl"
    veth_prefix is "veth": other software uses this prefix
    hint: choose 1 to 4 letters that no other software uses, like "ovl"
    advertise_addr is 0.0.0.0, which other nodes can't reach
    hint: use the address of an interface of this machine that the other nodes can reach
    dns_zone is "my_zone..", which is not a domain name, or is too long
    hint: use letters, digits and '-', in parts that dots separate, and at most 119 characters
    state_dir is empty
    hint: give state_dir a value, or leave the setting out
    unpublished_devices: "a b" is not a valid interface name: it must not contain '/', ':', '%' or white space
    hint: correct the name, or leave unpublished_devices out
    idle.udp_stream is 0: a flow would end before its first reply
    hint: give it at least 1 second, or leave the setting out
    the socket's path /… has 108 bytes, but the kernel accepts at most 107
    hint: choose a shorter path
    "#);
}

#[test]
fn max_flows_has_a_range() {
    for (flows, is_valid) in [(0, false), (1024, true), (16_777_216, true), (16_777_217, false)] {
        assert_eq!(Config::from_toml(&format!("max_flows = {flows}")).is_ok(), is_valid, "{flows}");
    }
    insta::assert_snapshot!(refused("max_flows = 1023"), @r"
    max_flows is 1023: it must be from 1024 to 16777216
    hint: a flow takes about 165 bytes; without max_flows, the host's memory decides
    ");
}

#[test]
fn one_timeout_can_be_set_without_the_others() {
    let config = Config::from_toml("[idle]\nudp = 7").unwrap();
    assert_eq!(config.idle, FlowTimeouts { udp: 7, ..FlowTimeouts::default() });
}

#[test]
fn the_data_port_and_the_api_port_may_be_equal() {
    assert!(Config::from_toml("data_port = 2377").is_ok());
}

#[test]
fn flags_override_the_file_and_are_validated() {
    let config = Config::from_toml("data_port = 4790\nlog = \"debug\"").unwrap();
    let overrides = Overrides { data_port: Some(4791), ..Overrides::default() };
    let merged = overrides.apply(config.clone()).unwrap();
    assert_eq!(merged, Config { data_port: 4791, ..config.clone() });
    let clash = Overrides { data_port: Some(7946), ..Overrides::default() };
    assert_eq!(
        clash.apply(config).unwrap_err().to_string(),
        "data_port and gossip_port are both UDP port 7946"
    );
}

#[test]
fn times_have_units_or_not() {
    let with_units =
        Config::from_toml("dns_ttl = '5s'\nrestart_hold = '2m'\n[idle]\nudp = '7'\ntcp_established = '1d'");
    let plain =
        Config::from_toml("dns_ttl = 5\nrestart_hold = 120\n[idle]\nudp = 7\ntcp_established = 86400");
    assert_eq!(with_units.unwrap(), plain.unwrap());
    for (text, cause) in
        [("restart_hold = '24h'", "range"), ("dns_ttl = -1", "range"), ("dns_ttl = 'soon'", "30s")]
    {
        assert!(refused(text).contains(cause), "{}", refused(text));
    }
}
