//! Tests of complete commands, from the command line to the output, with a fake agent that sends prepared responses.

mod filters;

use std::os::unix::fs::PermissionsExt as _;

use clap::Parser;
use overlay_api::model::{ClusterOption, ClusterOptions};

use crate::cli::{self, Cli};
use crate::client::tests::{FakeAgent, http};
use crate::error::Error;

/// The result of a command.
struct Outcome {
    result: Result<(), Error>,
    stdout: String,
    progress: String,
    /// The first line of each request.
    requests: Vec<String>,
    /// The last request's body.
    body: String,
}

fn run(line: &str, responses: Vec<String>) -> Outcome {
    let agent = FakeAgent::with_responses(responses);
    let socket = agent.socket();
    let words = ["overlayctl", "--socket", socket.to_str().unwrap()].into_iter().chain(line.split(' '));
    let (mut stdout, mut progress) = (Vec::new(), Vec::new());
    let result = cli::run(&Cli::try_parse_from(words).unwrap(), &mut stdout, &mut progress);
    let requests = agent.requests();
    let body = requests.last().and_then(|request| request.split("\r\n\r\n").nth(1)).unwrap_or_default();
    Outcome {
        result,
        stdout: String::from_utf8(stdout).unwrap(),
        progress: String::from_utf8(progress).unwrap(),
        body: body.to_owned(),
        requests: requests.iter().filter_map(|request| Some(request.lines().next()?.to_owned())).collect(),
    }
}

fn network(name: &str) -> String {
    http(
        200,
        &format!(
            r#"{{"id":"{}","name":"{name}","vni":"4096","subnets":[],
            "options":{{"mtu":null,"internal":false,"metadata":false,"allow_overlap":false}},"labels":{{}}}}"#,
            "4d".repeat(16)
        ),
    )
}

fn endpoint_json(name: &str, local: &str) -> String {
    format!(
        r#"{{"id":"{}","network":"{}","name":"{name}","mac":"02:00:00:00:00:01","ip4":"10.1.0.2","ip6":null,
        "aliases":[],"labels":{{}},"network_name":"mynet","node":"{}","hostname":"web-1"{local}}}"#,
        "5e".repeat(16),
        "4d".repeat(16),
        "2b".repeat(16)
    )
}

fn status(ready: bool, waiting_for: &str) -> String {
    http(200, &status_json(ready, waiting_for))
}

pub(crate) fn status_json(ready: bool, waiting_for: &str) -> String {
    format!(
        r#"{{"version":"0.1.0","node":null,"hostname":"web-1","ready":{ready},"waiting_for":[{waiting_for}],
            "manager":null,"intent_version":0,"nodes_alive":0,"nodes_total":0,"networks":0,"endpoints_local":0,
            "endpoints_total":0,"underlay":null,"failures":[],"drops":{{}}}}"#
    )
}

#[test]
fn cluster_recover_fails_if_a_worker_is_not_told() {
    let id = "2b".repeat(16);
    let nodes = |manager: &str| {
        format!(
            r#"[{{"id":"{id}","hostname":"web-1","this":false,"status":"down","availability":"active","manager":{manager},
            "addr":"10.0.0.1","version":"0.7.0","labels":{{}},"gossip_port":7946,"api_port":2377,"data_port":4789,"underlay":[]}}]"#
        )
    };
    let recover = |manager: &str, waiting_for: &str| {
        let recovered =
            format!(r#"{{"trust":{{"ca":"5d","manager":"10.0.0.2:2377"}},"waiting_for":[{waiting_for}]}}"#);
        let answers = [nodes(manager), recovered, nodes("null")];
        run("cluster recover --no-ssh", answers.map(|answer| http(200, &answer)).into())
    };
    let Outcome { result, stdout, .. } = recover("null", &format!("{id:?}"));
    assert!(stdout.starts_with("These nodes do not follow this manager yet:\n  web-1\n"), "{stdout}");
    assert!(stdout.contains("\n    overlayctl cluster trust --ca 5d 10.0.0.2:2377\n"), "{stdout}");
    let report = result.unwrap_err().report();
    assert!(
        report.starts_with("error: the recovery is not complete") && report.contains("\nhint: "),
        "{report}"
    );

    let only_the_lost_manager = recover(r#""unreachable""#, &format!("{id:?}"));
    assert!(only_the_lost_manager.result.is_ok());
    assert_eq!(only_the_lost_manager.stdout, stdout);

    let outcome = recover("null", "");
    assert!(outcome.result.is_ok());
    assert_eq!(outcome.stdout, "All nodes trust this manager's CA.\n");
}

#[test]
fn network_create_sends_all_arguments() {
    let outcome = run(
        "network create mynet --subnet 10.1.0.0/16 --gateway 10.1.0.9 --opt mtu=1400 --label a=b --internal",
        vec![network("mynet")],
    );
    assert!(outcome.result.is_ok());
    assert_eq!(outcome.stdout, "4d".repeat(16) + "\n");
    assert_eq!(
        outcome.body,
        r#"{"name":"mynet","subnets":["10.1.0.0/16"],"gateways":["10.1.0.9"],"options":{"mtu":1400,"internal":true,"metadata":false,"allow_overlap":false},"labels":{"a":"b"}}"#
    );
}

#[test]
fn network_rm_continues_after_an_error_of_the_agent() {
    let error = http(404, r#"{"code":"not_found","error":"no network is called \"b\"","hint":"look"}"#);
    let outcome = run("network rm a b c", vec![network("a"), error, network("c")]);
    assert_eq!(outcome.stdout, "a\nc\n");
    assert_eq!(outcome.result.unwrap_err().report(), "error: no network is called \"b\"\nhint: look\n");
}

#[test]
fn network_rm_stops_if_the_connection_breaks() {
    let outcome = run("network rm a b c", vec![network("a"), String::new()]);
    assert_eq!(outcome.stdout, "a\n");
    let Err(Error::Several(errors)) = outcome.result else { panic!("{:?}", outcome.result) };
    assert!(matches!(errors[..], [Error::Truncated { .. }]), "{errors:?}");
}

#[test]
fn endpoint_attach_can_print_the_endpoint_as_json() {
    let outcome = run(
        "endpoint attach --netns blue --network mynet --name web --mac 02:00:00:00:00:01 --alias www --forward --service web --weight 7 --format json",
        vec![http(200, &endpoint_json("web", ""))],
    );
    assert!(outcome.result.is_ok());
    assert_eq!(
        outcome.body,
        r#"{"netns":"blue","container":null,"network":"mynet","name":"web","ip":null,"ip6":null,"mac":"02:00:00:00:00:01","ifname":null,"aliases":["www"],"labels":{},"forward":true,"service":"web","weight":7,"publish":[]}"#
    );
    assert!(outcome.stdout.contains(r#""ip4": "10.1.0.2""#), "{}", outcome.stdout);
}

#[test]
fn endpoint_ls_can_show_only_local_endpoints() {
    let local = r#","local":{"netns":"/run/netns/blue","ifname":"eth0","host_ifname":"ovl0"}"#;
    let rows = format!("[{},{}]", endpoint_json("here", local), endpoint_json("there", ""));
    let outcome = run("endpoint ls --local", vec![http(200, &rows)]);
    assert!(outcome.stdout.contains("here") && !outcome.stdout.contains("there"), "{}", outcome.stdout);
}

#[test]
fn the_limit_of_flow_ls_counts_the_flows_that_pass_the_filters() {
    let flows = [(1, "10.0.0.1"), (2, "[fd00::2]"), (3, "10.0.0.3"), (4, "10.0.0.4")].map(|(port, address)| {
        format!(
            r#"{{"scope":"vip","protocol":"udp","from":"{address}:{port}","to":"10.9.0.1:53","backend_gone":false,
            "state":"new","idle_seconds":0}}"#
        )
    });
    let list = http(200, &format!(r#"{{"flows":[{}],"total":4}}"#, flows.join(",")));
    let outcome = run("flow ls -f address=10.0.0.0/24 -f port!=1 -f state=NEW --limit 1", vec![list]);
    assert!(outcome.body.contains(r#""limit":100000"#), "{}", outcome.body);
    assert!(
        outcome.stdout.lines().count() == 2 && outcome.stdout.contains("10.0.0.3:3"),
        "{}",
        outcome.stdout
    );
    assert!(outcome.progress.starts_with("1 of 2 flows shown"), "{}", outcome.progress);
}

#[test]
fn an_endpoint_can_be_named_with_its_network() {
    let outcome = run("endpoint detach mynet/web", vec![http(200, &endpoint_json("web", ""))]);
    assert_eq!(outcome.requests, ["DELETE /v1/endpoints/mynet%2Fweb HTTP/1.0"]);
    assert_eq!(outcome.stdout, "mynet/web\n");
}

fn service(warnings: &str) -> String {
    let id = "8c".repeat(16);
    http(
        200,
        &format!(
            r#"{{"id":"{id}","name":"web","networks":[],"publish":[],"options":{{"endpoint_mode":"vip",
            "source_ip":"preserve","return_path":"auto","allow_from":"any","affinity":"none","stop_grace_period":"10s","unavailable":"reject"}},"vips":[],"drained":{{}},"labels":{{}},
            "warnings":[{warnings}]}}"#
        ),
    )
}

#[test]
fn service_create_sends_all_arguments_and_prints_warnings() {
    let outcome = run(
        "service create web --network a --network b -p 8080:80 -p published=53,target=5353,protocol=udp,mode=host --source-ip snat --affinity client-ip --stop-grace-period 1m30s -l a=b",
        vec![service(r#""the node n3 is down""#)],
    );
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    assert_eq!(outcome.stdout, "8c".repeat(16) + "\n");
    assert_eq!(outcome.progress, "warning: the node n3 is down\n");
    assert_eq!(
        outcome.body,
        r#"{"name":"web","networks":["a","b"],"publish":[{"published":"8080","target":80,"protocol":"tcp","mode":"ingress","address":null},{"published":"53","target":5353,"protocol":"udp","mode":"host","address":null}],"options":{"endpoint_mode":"vip","source_ip":"snat","return_path":"auto","allow_from":"any","affinity":"client-ip:10800","stop_grace_period":"1m30s","unavailable":"reject","health":"ports","health_interval":"1s","health_timeout":"1s","health_retries":3,"health_start_period":"30s"},"labels":{"a":"b"}}"#
    );
}

#[test]
fn service_update_sends_only_the_given_settings() {
    let outcome =
        run("service update web --publish-rm 53/udp --affinity none --label-rm a", vec![service("")]);
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    assert_eq!(outcome.requests, ["POST /v1/services/web HTTP/1.0"]);
    assert_eq!(
        outcome.body,
        r#"{"networks_add":[],"networks_rm":[],"publish_add":[],"publish_rm":[{"published":"53","protocol":"udp"}],"options":{"endpoint_mode":null,"source_ip":null,"return_path":null,"allow_from":null,"affinity":"none","stop_grace_period":null,"unavailable":null,"health":null,"health_interval":null,"health_timeout":null,"health_retries":null,"health_start_period":null},"labels_add":{},"labels_rm":["a"]}"#
    );
}

fn confirmed(confirmed: &str, missing: &str, down: &str) -> String {
    http(200, &format!(r#"{{"confirmed":[{confirmed}],"missing":[{missing}],"down":[{down}]}}"#))
}

const UNRESPONSIVE_NODE: &str = r#"{"hostname":"n3","cause":"no answer"}"#;

fn drain(flags: &str, responses: impl IntoIterator<Item = String>) -> Outcome {
    let version = http(200, r#"{"version":7}"#);
    run(&format!("service drain web.web1 --wait{flags}"), [version].into_iter().chain(responses).collect())
}

#[test]
fn service_drain_waits_until_all_nodes_have_confirmed() {
    let all = confirmed(r#""n1","n3""#, "", r#""n4""#);
    let outcome = drain("", [confirmed(r#""n1""#, UNRESPONSIVE_NODE, r#""n4""#), all]);
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    assert_eq!(outcome.stdout, "web.web1\n");
    assert_eq!(
        outcome.progress,
        "waiting for n3 (no answer)\nwarning: n4 is down and has not confirmed the change\n\
         hint: a node gets the change when it returns; `overlayctl node prune` removes the workers that are gone for good\n"
    );
    assert_eq!(outcome.requests[0], "POST /v1/backends/web.web1 HTTP/1.0");
    assert_eq!(outcome.body, r#"{"version":7,"wait":"1s"}"#);
}

#[test]
fn a_node_that_goes_down_during_the_wait_still_counts_as_missing() {
    let declared_down = confirmed(r#""n1""#, "", r#""n3""#);
    let end = http(500, r#"{"code":"internal","error":"broken"}"#);
    let outcome = drain("", [confirmed(r#""n1""#, UNRESPONSIVE_NODE, ""), declared_down, end]);
    assert!(matches!(outcome.result, Err(Error::Api(_))), "{:?}", outcome.result);
    assert_eq!(
        outcome.progress,
        "waiting for n3 (no answer)\nwaiting for n3 (it went down during the wait)\n"
    );
}

#[test]
fn service_drain_names_the_missing_nodes_after_the_timeout() {
    let outcome = drain(" --timeout 0", [confirmed(r#""n1""#, UNRESPONSIVE_NODE, "")]);
    let Err(Error::Unconfirmed { missing, .. }) = outcome.result else { panic!("{:?}", outcome.result) };
    assert_eq!(missing, ["n3 (no answer)"]);
    assert_eq!(outcome.stdout, "");
}

#[test]
fn service_stats_names_the_nodes_whose_counters_are_missing() {
    let stats = http(200, &format!(r#"{{"services":[],"missing":[{UNRESPONSIVE_NODE}],"down":["n4"]}}"#));
    let outcome = run("service stats web -o json", vec![stats]);
    assert_eq!(outcome.requests, ["GET /v1/stats/web HTTP/1.0"]);
    assert_eq!(outcome.stdout, "[]\n");
    assert_eq!(
        outcome.progress,
        "warning: the counters of n3 are missing: no answer\nwarning: the counters of n4 are missing: it is down\n"
    );
}

#[test]
fn service_stats_watch_ends_if_the_connection_breaks() {
    let stats = || http(200, r#"{"services":[],"missing":[],"down":[]}"#);
    let responses = (0..3).flat_map(|_| [stats(), http(200, "{}")]).chain([String::new()]);
    let outcome = run("service stats --watch --interval 0", responses.collect());
    assert!(matches!(outcome.result, Err(Error::Truncated { .. })), "{:?}", outcome.result);
    assert_eq!(outcome.stdout.matches("PACKETS/S").count(), 2, "{}", outcome.stdout);
}

#[test]
fn flow_ls_says_if_there_are_more_flows() {
    let line = "flow ls --service web --protocol udp --limit 1";
    let outcome = run(line, vec![http(200, r#"{"flows":[],"total":7}"#)]);
    assert!(outcome.result.is_ok(), "{:?}", outcome.result);
    assert_eq!(outcome.requests, ["POST /v1/flows HTTP/1.0"]);
    assert_eq!(outcome.body, r#"{"service":"web","backend":null,"protocol":"udp","limit":1}"#);
    assert!(outcome.progress.starts_with("0 of 7 flows shown, "), "{}", outcome.progress);
    let outcome = run("flow ls", vec![http(200, r#"{"flows":[],"total":0}"#)]);
    assert_eq!(outcome.progress, "");
}

#[test]
fn flow_flush_prints_the_number_of_deleted_flows() {
    let outcome = run("flow flush --backend web.web1", vec![http(200, r#"{"flows":3}"#)]);
    assert_eq!(outcome.requests, ["POST /v1/flows/flush HTTP/1.0"]);
    assert_eq!(outcome.body, r#"{"all":false,"service":null,"backend":"web.web1"}"#);
    assert_eq!(outcome.stdout, "3\n");
}

#[test]
fn status_wait_prints_each_change_once() {
    let waiting = || status(false, r#""the manager","facts""#);
    let unavailable = http(503, r#"{"code":"unavailable","error":"starting"}"#);
    let outcome = run(
        "status --wait",
        vec![unavailable, waiting(), waiting(), status(false, r#""facts""#), status(true, "")],
    );
    assert!(outcome.result.is_ok());
    assert_eq!(
        outcome.progress,
        "waiting for overlayd to respond (starting)\nwaiting for the manager; facts\nwaiting for facts\n"
    );
    assert!(outcome.stdout.contains("ready"), "{}", outcome.stdout);
}

#[test]
fn status_wait_reports_what_is_missing_after_the_timeout() {
    let outcome = run("status --wait --timeout 1", vec![status(false, r#""facts""#)]);
    let Err(Error::NotReady { missing, .. }) = outcome.result else { panic!("{:?}", outcome.result) };
    assert!(!missing.is_empty());
}

#[test]
fn status_wait_ends_with_a_permanent_error() {
    let internal = http(500, r#"{"code":"internal","error":"broken"}"#);
    let outcome = run("status --wait", vec![internal]);
    assert!(matches!(outcome.result, Err(Error::Api(_))), "{:?}", outcome.result);
}

#[test]
fn a_route_or_a_field_that_the_agent_does_not_know_asks_for_its_upgrade() {
    let unknown_field =
        overlay_api::http::parse_body::<overlay_api::ClusterLeave>(br#"{"clear_text":"any"}"#);
    for (refusal, is_too_old) in [
        (serde_json::to_string(&unknown_field.unwrap_err()).unwrap().as_str(), true),
        (r#"{"code":"not_found","error":"the local API has no path POST /v1/cluster/update"}"#, true),
        (r#"{"code":"invalid","error":"no such choice"}"#, false),
    ] {
        let error = run("cluster update --clear-text any", vec![http(400, refusal)]).result.unwrap_err();
        assert_eq!(error.report().contains("overlayctl node upgrade"), is_too_old, "{}", error.report());
    }
}

#[test]
fn each_option_of_the_cluster_has_its_flags_and_its_line_in_the_status() {
    for &ClusterOption { key, flag, example, shown_as: (subject, words), .. } in ClusterOptions::ALL {
        let json = serde_json::to_string(&ClusterOptions::parse(key, example).unwrap()).unwrap();
        let outcome = run(&format!("cluster update --{flag} {example}"), vec![http(200, "{}")]);
        assert_eq!((&outcome.body, outcome.stdout), (&json, format!("{subject} {words}: {example}\n")));
        let outcome = run(&format!("cluster init --{flag} {example}"), vec![http(200, "{}")]);
        assert!(outcome.body.ends_with(&json[1..]), "{}", outcome.body);
        for refused in ["update".to_owned(), format!("init --force-new-cluster --{flag} {example}")] {
            Cli::try_parse_from(format!("overlayctl cluster {refused}").split(' ')).unwrap_err();
        }

        let of_member = status(true, "").split_once("\r\n\r\n{").unwrap().1.to_owned();
        let of_member = http(200, &format!(r#"{{"level":8,{of_member}"#));
        let shown = run("status", vec![of_member, http(200, &json)]).stdout;
        assert!(shown.contains(&format!("{:<11}{words}: {example}\n", format!("{subject}:"))), "{shown}");
    }
}

#[test]
fn a_completion_script_asks_overlayctl_or_has_the_commands_and_flags() {
    for (shell, text) in [
        ("bash", " complete -- "),
        ("fish", " complete -- "),
        ("zsh", " complete -- "),
        ("elvish", "--advertise-addr"),
        ("powershell", "--advertise-addr"),
    ] {
        assert!(run(&format!("completion {shell}"), vec![]).stdout.contains(text), "{shell}");
    }
}

fn rotation(under_way: bool, waiting_for: &[&str]) -> String {
    let waiting_for = serde_json::to_string(waiting_for).unwrap();
    http(200, &format!(r#"{{"newest":"2","under_way":{under_way},"waiting_for":{waiting_for}}}"#))
}

#[test]
fn a_rotation_waits_and_names_the_missing_nodes() {
    let responses = vec![
        rotation(true, &["web-2", "web-3"]),
        rotation(true, &["web-3"]),
        rotation(true, &["web-3"]),
        rotation(false, &[]),
    ];
    let outcome = run("cluster key rotate", responses);
    outcome.result.unwrap();
    let lines: Vec<_> = outcome.progress.lines().collect();
    assert!(
        matches!(lines[..], ["waiting for web-2 and web-3", hint, "waiting for web-3"] if hint.starts_with("hint: ")),
        "{lines:?}"
    );
    assert_eq!(outcome.stdout, "2\n");
    assert_eq!(outcome.requests[0], "POST /v1/cluster/key HTTP/1.0");
    assert_eq!(outcome.requests[1], "GET /v1/cluster/key HTTP/1.0");

    let outcome = run("cluster ca rotate --detach", vec![rotation(true, &["web-2"])]);
    outcome.result.unwrap();
    assert_eq!((outcome.stdout.as_str(), outcome.requests.len()), ("2\n", 1));
}

const BACKUP: &str =
    r#"{"format":1,"version":"0.1.0","taken_at":7,"cluster":"c","sha256":"ab","state":"{}"}"#;

#[test]
fn a_backup_is_private_and_overwrites_no_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.json");
    let line = format!("cluster backup {}", file.display());
    let outcome = run(&line, vec![http(200, BACKUP)]);
    outcome.result.unwrap();
    assert_eq!(outcome.stdout, format!("{}\n", file.display()));
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    let exists = run(&line, vec![http(200, BACKUP)]).result.unwrap_err();
    assert!(exists.hint().unwrap().contains("another name"), "{exists}");

    let restored = http(
        200,
        r#"{"node":"2b2b2b2b2b2b2b2b2b2b2b2b2b2b2b2b","join_token":"T","manager":"10.0.0.1:2377"}"#,
    );
    let written = std::fs::read_to_string(&file).unwrap();
    let of_windows = format!("\u{feff}{}", written.replace('\n', "\r\n"));
    let of_powershell: Vec<u8> = of_windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for text in [of_windows.into(), of_powershell, written.into()] {
        std::fs::write(&file, text).unwrap();
        let outcome = run(&format!("cluster restore {}", file.display()), vec![restored.clone()]);
        outcome.result.unwrap();
        let body: serde_json::Value = serde_json::from_str(&outcome.body).unwrap();
        assert_eq!(body["backup"], serde_json::from_str::<serde_json::Value>(BACKUP).unwrap());
    }

    std::fs::write(&file, "{}").unwrap();
    let error = run(&format!("cluster restore {}", file.display()), vec![]).result.unwrap_err();
    assert!(matches!(error, Error::InvalidBackup { .. }), "{error}");
}

#[test]
fn node_rm_continues_after_an_error_of_the_agent() {
    let row = r#"{"id":"2b2b2b2b2b2b2b2b2b2b2b2b2b2b2b2b","hostname":"web-2","this":false,"status":"down",
        "availability":"active","manager":null,"addr":"10.0.0.2","version":"0.1.0"}"#;
    let conflict = r#"{"code":"conflict","error":"web-1 is alive","hint":"use --force"}"#;
    let outcome = run("node rm --force web-1 web-2", vec![http(409, conflict), http(200, row)]);
    assert!(matches!(outcome.result, Err(Error::Several(_))));
    assert_eq!(outcome.stdout, "web-2\n");
    assert_eq!(outcome.requests[1], "DELETE /v1/nodes/web-2 HTTP/1.0");
    assert_eq!(outcome.body, r#"{"force":true}"#);
}

#[test]
fn a_possibly_outdated_response_causes_a_warning() {
    let fresh = http(200, "[]");
    let stale = fresh.replacen("\r\n", "\r\nOverlay-Stale: no majority of managers is reachable\r\n", 1);
    let outcome = run("network ls", vec![stale]);
    outcome.result.unwrap();
    let warning = "warning: this data may be outdated: no majority of managers is reachable\n";
    assert_eq!(outcome.progress, warning);
    assert_eq!(run("network ls", vec![fresh]).progress, "");
}

#[test]
fn network_create_warns_of_the_names_that_docker_reserves() {
    for (name, is_reserved) in
        [("default", true), ("host", true), ("bridge", true), ("none", true), ("mynet", false)]
    {
        let outcome = run(&format!("network create {name}"), vec![network(name)]);
        assert!(outcome.result.is_ok());
        assert_eq!(outcome.progress.starts_with("warning: Docker reserves"), is_reserved, "{name}");
    }
}

#[test]
fn convert_stack_says_which_name_it_has_chosen() {
    let parent = tempfile::tempdir().unwrap();
    let file = parent.path().join("blog/stack.yml");
    std::fs::create_dir(parent.path().join("blog")).unwrap();
    std::fs::write(&file, "services: {web: {image: nginx}}").unwrap();
    let chosen = run(&format!("convert-stack {}", file.display()), vec![]);
    assert!(chosen.stdout.contains("network create blog_default\n"), "{}", chosen.stdout);
    assert!(chosen.progress.contains("the stack is named blog"), "{}", chosen.progress);
    let given = run(&format!("convert-stack --name shop {}", file.display()), vec![]);
    assert!(given.stdout.contains("network create shop_default\n"), "{}", given.stdout);
    assert_eq!(given.progress, "");
}

#[test]
fn convert_stack_merges_files_and_finds_env_files_beside_the_first() {
    let folder = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).unwrap();
        folder.path().join(name).display().to_string()
    };
    write("live.env", "MODE=live");
    let base = write("a.yml", "services: {web: {image: nginx, environment: [MODE=test]}}");
    let live = write("b.yml", "services: {web: {env_file: live.env}}");
    let merged = run(&format!("convert-stack --name shop {base} {live}"), vec![]).stdout;
    assert!(merged.contains("live.env") && !merged.contains("MODE"), "{merged}");
}

#[test]
fn the_token_may_be_in_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let line = format!("cluster join --token-file {} 10.0.0.1", file.path().display());
    assert!(run(&line, Vec::new()).result.unwrap_err().to_string().contains("expected a join token"));
    std::fs::write(&file, "\u{feff}T\r\n").unwrap();
    let outcome =
        run(&line, vec![http(200, &format!(r#"{{"node":"{}","role":"worker"}}"#, "2b".repeat(16)))]);
    assert!(outcome.result.is_ok() && outcome.body.contains(r#""token":"T""#), "{}", outcome.body);
}

#[test]
fn a_network_that_another_host_creates_meanwhile_exists_already() {
    let exists = http(409, r#"{"code":"conflict","error":"a network called a exists already"}"#);
    let list = http(200, &format!("[{}]", network("a").split("\r\n\r\n").nth(1).unwrap()));
    let outcome = run("network create a --if-not-exists", vec![http(200, "[]"), exists, list]);
    outcome.result.unwrap();
    assert_eq!(outcome.progress, "unchanged: the network a exists already\n");
    assert_eq!(outcome.stdout, "4d".repeat(16) + "\n");
}
