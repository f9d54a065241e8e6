//! Scripts and configurations that were written for earlier releases keep working.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};
use overlay_harness::{Lab, Node, Topology};
use serde_json::{Value, json};

#[test]
fn the_forms_of_earlier_releases_work() {
    Lab::run(Topology::of(1).config("egress_ports = \"61000-65535\"\n"), |lab| {
        let [node] = lab.nodes();
        node.start()?;
        ensure!(node.log().contains("egress_ports has no effect"), "{}", node.log());
        expect_exit_codes(node, &[("status", 0), ("status --wait --timeout 0", 1), ("network ls", 1)])?;
        node.init_cluster()?;
        expect_exit_codes(node, &[("status --wait", 0), ("network inspect missing", 1)])?;
        networks(node)?;
        services(node)?;
        refusals(node)?;
        ensure!(api(node, "POST /v1/flows", &json!({"protocol": "icmp"}))?["total"] == 0);
        ensure!(ctl(node, "flow ls --protocol icmp -o json")? == json!([]));
        Ok(())
    });
}

#[test]
fn a_log_filter_selects_a_module_by_its_name() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, _] = lab.nodes();
        let config = std::fs::read_to_string(n1.config())?;
        let others = config.lines().filter(|line| !line.starts_with("log ="));
        let lines: Vec<_> = [r#"log = "overlayd::managers=info""#].into_iter().chain(others).collect();
        std::fs::write(n1.config(), lines.join("\n"))?;
        lab.form_cluster()?;
        let log = n1.log();
        ensure!(log.contains("a node joined") && !log.contains("localapi"), "{log}");
        Ok(())
    });
}

fn networks(node: &Node) -> Result<()> {
    let options = json!({"mtu": 1300, "internal": true, "allow_overlap": true});
    let responses = [
        api(node, "POST /v1/networks", &merged(json!({"name": "red"}), &options))?,
        api(node, "GET /v1/networks", &json!({}))?,
        api(node, "GET /v1/local/networks", &json!({}))?,
        api(node, "GET /v1/networks/red", &json!({}))?,
        api(node, "DELETE /v1/networks/red", &json!({}))?,
        ctl(node, "network create red --opt mtu=1300 --internal --allow-overlap -o json")?,
        ctl(node, "network ls -o json")?,
        ctl(node, "network inspect red")?,
    ];
    expect_both_forms(&responses, &options)
}

fn services(node: &Node) -> Result<()> {
    api(node, "POST /v1/networks", &json!({"name": "blue"}))?;
    let options = json!({
        "endpoint_mode": "dnsrr", "source_ip": "snat", "affinity": "client-ip:5",
        "stop_grace_period": "3s", "unavailable": "drop",
    });
    let service = json!({"name": "web", "networks": ["blue"]});
    api(node, "POST /v1/services", &service)?;
    let responses = [
        api(node, "POST /v1/services/web", &options)?,
        api(node, "DELETE /v1/services/web", &json!({}))?,
        api(node, "POST /v1/services", &merged(service, &options))?,
        api(node, "GET /v1/services", &json!({}))?,
        api(node, "GET /v1/services/web", &json!({}))?,
        ctl(node, "service ls -o json")?,
        ctl(node, "service inspect web")?,
    ];
    expect_both_forms(&responses, &options)?;

    let created =
        ctl(node, "service create db --network blue -p 5432:5432 --unavailable serve-anyway -o json")?;
    let responses = [created, api(node, "GET /v1/services/db", &json!({}))?];
    expect_both_forms(&responses, &json!({"unavailable": "serve-anyway"}))?;
    ensure!(
        responses.iter().all(|it| it["publish"][0].get("address") == Some(&Value::Null)),
        "{responses:?}"
    );
    Ok(())
}

fn refusals(node: &Node) -> Result<()> {
    let contradiction = json!({"source_ip": "snat", "options": {"source_ip": "preserve"}});
    for (route, body, field, words) in [
        (
            "networks",
            json!({"name": "x", "internal": true, "options": {"internal": false}}),
            "hint",
            "options.internal",
        ),
        (
            "services",
            merged(json!({"name": "x", "networks": ["blue"]}), &contradiction),
            "hint",
            "options.source_ip",
        ),
        ("services/web", contradiction, "hint", "options.source_ip"),
        ("networks", json!({"name": "x", "options": {"mut": 1300}}), "error", "unknown field `options.mut`"),
        ("services/web", json!({"sourceip": "snat"}), "error", "unknown field `sourceip`"),
    ] {
        let error = request(node, &format!("POST /v1/{route}"), &body)?;
        ensure!(error["code"] == "invalid" && error[field].to_string().contains(words), "{body}: {error}");
    }
    Ok(())
}

/// Each response is an object, or a list that starts with it.
fn expect_both_forms(responses: &[Value], options: &Value) -> Result<()> {
    for object in responses.iter().map(|response| response.get(0).unwrap_or(response)) {
        for (name, value) in options.as_object().context("no options")? {
            ensure!(object[name] == *value && object["options"][name] == *value, "{name} in {object}");
        }
    }
    Ok(())
}

fn expect_exit_codes(node: &Node, lines: &[(&str, i32)]) -> Result<()> {
    for (line, code) in lines {
        let output = node.ctl_output(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(output.status.code() == Some(*code), "{line}: {output:?}");
    }
    Ok(())
}

fn merged(mut object: Value, more: &Value) -> Value {
    for (name, value) in more.as_object().into_iter().flatten() {
        object[name] = value.clone();
    }
    object
}

fn ctl(node: &Node, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&node.ctl(&line.split(' ').collect::<Vec<_>>())?)?)
}

fn api(node: &Node, route: &str, body: &Value) -> Result<Value> {
    let response = request(node, route, body)?;
    ensure!(response.get("error").is_none(), "{route} {body}: {response}");
    Ok(response)
}

fn request(node: &Node, route: &str, body: &Value) -> Result<Value> {
    let (mut stream, body, mut response) =
        (UnixStream::connect(node.socket())?, body.to_string(), String::new());
    write!(
        stream,
        "{route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    stream.read_to_string(&mut response)?;
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").context("the response has no body")?.1)?)
}
