//! Commands and options that the agent does not know.

use super::*;

const OF_98B5DFD: &str = "0.1.0";
const OF_0B44F1C: &str = "0.1.0+0b44f1c.level4";
const OF_173ED4E: &str = "0.2.0+173ed4e.level5";

const GET_STATUS: &str = "GET /v1/status HTTP/1.0";

fn status_of(version: &str) -> String {
    http(200, &status_json(true, "").replace("0.1.0", version))
}

fn refusal(code: &str) -> String {
    http(400, &format!(r#"{{"code":"{code}","error":"the agent's own words"}}"#))
}

/// The command fails for its option, and has asked for nothing but the version.
fn assert_refused(line: &str, option: &str) {
    let outcome = run(line, vec![status_of(OF_0B44F1C)]);
    assert_eq!(outcome.requests, [GET_STATUS], "{line}");
    let report = outcome.result.unwrap_err().report();
    for words in [option, OF_0B44F1C, "needs 0.2.0", "hint: upgrade Overlay on web-1"] {
        assert!(report.contains(words), "{line}: {report}");
    }
}

#[test]
fn an_option_that_the_agent_would_ignore_is_not_sent() {
    let attach = "endpoint attach --netns blue --network a --name web";
    for (command, flags, option) in [
        ("network create a", "--multicast", "--multicast"),
        ("network create a", "--multicast --shared-address 10.1.0.9=lb", "and --shared-address"),
        ("network create a", "--label overlay.multicast=TRUE", "overlay.multicast"),
        ("network create a", "--opt com.docker.network.container_iface_prefix=eth", "container_iface_prefix"),
        ("service create web --network a", "--vip 10.1.0.99", "--vip"),
        ("service create web --network a", "--egress nowhere", "--egress"),
        ("service create web --network a", "--bandwidth-in 1mbit", "--bandwidth-in"),
        ("service create web --network a", "--label overlay.await=80", "overlay.await"),
        ("service update a/b", "--bandwidth-out 1mbit", "--bandwidth-out"),
        ("service update web", "--reset-after 1m", "--reset-after"),
        ("service update web", "--label-add overlay.vip=10.1.0.99", "overlay.vip"),
        (attach, "--alias *.app.test", "--alias"),
        (attach, "--label overlay.tag.role=db", "overlay.tag.role"),
        (attach, "--label overlay.egress=front", "overlay.egress"),
        (attach, "--label overlay.bandwidth.out=1mbit", "overlay.bandwidth.out"),
    ] {
        assert_refused(&format!("{command} {flags}"), option);
    }
}

#[test]
fn a_manifest_with_such_an_option_is_not_sent() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for (manifest, option) in [
        ("networks: {a: {multicast: false}}", "networks.multicast"),
        ("networks: {a: {labels: [overlay.multicast=true]}}", "overlay.multicast"),
        ("networks: {a: {driver_opts: {com.docker.network.driver.mtu: 1300}}}", "networks.driver_opts"),
        ("services: {web: {networks: [a], bandwidth-out: 1mbit}}", "services.bandwidth_out"),
        ("x-common: &common {networks: [a], egress: front}\nservices: {web: *common}", "services.egress"),
        ("services: {web: {networks: [a], labels: {overlay.vip: 10.1.0.99}}}", "overlay.vip"),
        ("policies: {db: {for: service=db, in: []}}", "policies"),
        ("addresses: {}", "floating IPs"),
    ] {
        std::fs::write(&file, manifest).unwrap();
        assert_refused(&format!("apply --dry-run -f {}", file.path().display()), option);
    }
}

#[test]
fn a_label_that_an_older_agent_has_stored_does_not_count_as_the_option() {
    let stored = network("a").replace(r#""labels":{}"#, r#""labels":{"overlay.multicast":"true"}"#);
    let list = http(200, &format!("[{}]", stored.split_once("\r\n\r\n").unwrap().1));
    let outcome = run("network create a --multicast --if-not-exists", vec![list, status_of(OF_0B44F1C)]);
    assert!(outcome.result.unwrap_err().to_string().contains("too old for --multicast"));
}

#[test]
fn only_a_version_that_is_known_to_be_new_enough_gets_the_request() {
    let line = "network create a --multicast";
    for version in [OF_173ED4E, "0.10.0+1a2b3c4-dirty-00ff.level5", "1.0.0-rc1", crate::VERSION.as_str()] {
        run(line, vec![status_of(version), network("a")]).result.unwrap();
    }
    for (response, words) in [
        (status_of(OF_98B5DFD), "is too old"),
        (status_of("0.1.0+1a2b3c4.level5"), "is too old"),
        (status_of("nightly"), "the unknown version \"nightly\""),
        (status_of(""), "the unknown version"),
        (refusal("internal"), "the agent's own words"),
        (String::new(), "incomplete"),
    ] {
        let error = run(line, vec![response]).result.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
}

#[test]
fn a_request_that_every_agent_understands_does_not_ask_for_the_version() {
    for line in [
        "network create a --label overlay.multicast=false --label overlay.mine=1",
        "network create a --constraint node.role==worker",
    ] {
        run(line, vec![network("a")]).result.unwrap();
    }
    for line in [
        "service update web --vip auto --egress none --bandwidth-in none --label-rm overlay.reset-after",
        "service create web --network a --label team=overlay.vip",
    ] {
        let outcome = run(line, vec![refusal("not_found")]);
        assert!(outcome.requests[0].starts_with("POST /v1/services"), "{line}");
    }
    assert_eq!(run("policy ls -q", vec![refusal("not_found")]).result.ok(), Some(()));
}

#[test]
fn a_route_or_a_field_that_the_agent_refuses_gets_the_version_that_it_needs() {
    for (line, code, version, words) in [
        ("network update a --multicast", "not_found", OF_0B44F1C, "needs 0.2.0"),
        ("cluster update --image-labels use", "invalid", OF_0B44F1C, "too old for --image-labels"),
        ("cluster init --worker-ports 80", "invalid", OF_0B44F1C, "--worker-ports"),
        ("service update web --prefer local", "invalid", OF_98B5DFD, "needs 0.1.0+0b44f1c"),
        ("monitor", "not_found", OF_98B5DFD, "too old for `monitor`"),
        ("service update web --prefer local", "not_found", OF_0B44F1C, "the agent's own words"),
        ("network update a --multicast", "not_found", OF_173ED4E, "the agent's own words"),
        ("network update a --multicast", "not_found", "nightly", "the agent's own words"),
    ] {
        let error = run(line, vec![refusal(code), status_of(version)]).result.unwrap_err();
        assert!(error.to_string().contains(words), "{line}: {error}");
    }
}

#[test]
fn an_option_without_a_level_warns_of_older_nodes() {
    let node = |hostname: &str, version: &str| {
        format!(
            r#"{{"id":"{}","hostname":"{hostname}","this":false,"status":"down","availability":"active",
            "manager":null,"addr":"10.0.0.2","version":"{version}"}}"#,
            "2b".repeat(16)
        )
    };
    let nodes = http(200, &format!("[{},{}]", node("web-1", OF_173ED4E), node("web-2", OF_0B44F1C)));
    let line = "network create a --opt com.docker.network.container_iface_prefix=eth";
    let outcome = run(line, vec![status_of(OF_173ED4E), nodes, network("a")]);
    outcome.result.unwrap();
    assert!(outcome.progress.contains("has no effect on web-2 so far"), "{}", outcome.progress);
}

#[test]
fn an_agent_that_cannot_tell_what_a_change_of_policies_does_makes_it_but_no_dry_run() {
    let row = http(200, r#"{"name":"db","for":"service=db","in":[],"containers":1,"warnings":[]}"#);
    let lacks_route = || vec![refusal("not_found"), status_of(OF_173ED4E)];
    for line in
        ["policy create db --for service=db --in none", "policy update db --mode audit", "policy rm db"]
    {
        let outcome = run(line, [lacks_route(), vec![row.clone()]].concat());
        outcome.result.unwrap();
        assert_eq!(outcome.stdout, "db\n");
        assert!(outcome.progress.contains("it is unknown which connections"), "{}", outcome.progress);
        let error = run(&format!("{line} --dry-run"), lacks_route()).result.unwrap_err();
        assert!(error.to_string().contains("needs 0.3.0"), "{error}");
    }
}
