//! Invalid requests and an invalid configuration: the agent reports a clear error, changes nothing and keeps working.

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;

use anyhow::{Context as _, Result, ensure};
use overlay_api::ApiError;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Node, Topology};

use crate::steps::{TIMEOUT, create_network};

/// More bytes than the agent accepts in the body of a request.
const TOO_LARGE: usize = 3 << 20;

#[test]
fn invalid_requests_to_the_local_api_change_nothing() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &[n1])?;
        lab.attach(n1, "blue", "web", &[])?;
        let (before, pid) = (visible_state(n1)?, n1.pid()?);
        expect_invalid_bodies_refused(n1)?;
        for request in malformed_requests() {
            // The agent may close the connection before it has received the complete request. If it answers, the answer
            // is an error.
            let response = exchange(n1, &request).unwrap_or_default();
            let status = response.split(' ').nth(1).unwrap_or("400");
            ensure!(status.starts_with('4'), "the response to {:?} is {response}", start(&request));
        }
        // Idle connections do not block other clients.
        let _idle: Vec<_> = (0..200).map(|_| Ok(UnixStream::connect(n1.socket())?)).collect::<Result<_>>()?;
        ensure!(visible_state(n1)? == before, "before: {before}\nafter: {}", visible_state(n1)?);
        ensure!(n1.pid()? == pid && !n1.log().contains("panicked"), "{}", n1.log());
        // Valid requests still work.
        n1.ctl(&["endpoint", "detach", "web"])?;
        n1.ctl(&["network", "rm", "blue"]).map(drop)
    });
}

#[test]
fn errors_in_the_configuration_file_are_named() {
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        let pins = n1.pins();
        let valid = std::fs::read_to_string(n1.config())?;
        for (line, words) in [
            ("datta_port = 4790", &["datta_port", "did you mean `data_port`", "hint: "][..]),
            ("data_port = 70000", &["data_port"]),
            ("data_port = \"4789\"", &["data_port"]),
            ("data_port = 7946\napi_port = 7946", &["7946", "hint: "]),
            ("vxlan_device = \"a-name-that-is-too-long\"", &["vxlan_device"]),
            ("socket = \"elsewhere\"", &["duplicate key"]),
            ("[services]\nall = true", &["services", "hint: "]),
            ("data_port = ", &["line"]),
            ("\u{0}\u{1}", &["line"]),
        ] {
            std::fs::write(n1.config(), format!("{valid}{line}\n"))?;
            let (succeeded, output) = n1.run_agent(&[])?;
            ensure!(!succeeded && !output.contains("panicked"), "{line:?}: {output}");
            for word in [&["error: "], words].concat() {
                ensure!(output.contains(word), "the error for {line:?} does not contain {word:?}: {output}");
            }
        }
        ensure!(!n1.state_dir().exists() && n1.pins() == pins, "the agent pinned {:?}", n1.pins());
        ensure!(n1.netns().interfaces()? == ["eth0", "lo"], "{:?}", n1.netns().interfaces()?);
        std::fs::write(n1.config(), valid)?;
        lab.form_cluster()?;
        n1.wait_ready(READY_TIMEOUT)
    });
}

/// Sends requests whose body is invalid. The response to each must be an error of the API.
fn expect_invalid_bodies_refused(node: &Node) -> Result<()> {
    let long = "a".repeat(100_000);
    let create = |fields: &str| ("/v1/networks", format!("{{\"name\":\"red\",{fields}}}").into_bytes());
    let attach = |netns: &str, name: &str| {
        let body = serde_json::json!({ "netns": netns, "network": "blue", "name": name });
        ("/v1/endpoints", body.to_string().into_bytes())
    };
    for (path, body) in [
        ("/v1/networks", b"{".to_vec()),
        ("/v1/networks", b"[]".to_vec()),
        ("/v1/networks", b"null".to_vec()),
        ("/v1/networks", b"\xff\xfe{}".to_vec()),
        ("/v1/networks", "[".repeat(500_000).into_bytes()),
        ("/v1/networks", vec![b' '; TOO_LARGE]),
        create("\"colour\":\"red\""),
        create("\"name\":\"green\""),
        create("\"options\":{\"mtu\":4294967296}"),
        create("\"options\":{\"mtu\":-1}"),
        create("\"options\":{\"mtu\":1}"),
        create("\"options\":{\"colour\":\"red\"}"),
        create("\"subnets\":[\"10.0.0.0/33\"]"),
        create("\"subnets\":[\"0.0.0.0/0\"]"),
        create("\"gateways\":[\"10.1.1.1\"]"),
        create("\"labels\":3"),
        ("/v1/networks", format!("{{\"name\":\"{long}\"}}").into_bytes()),
        ("/v1/networks", b"{\"name\":\"../red\"}".to_vec()),
        attach("/etc/passwd", "x"),
        attach("../../etc/passwd", "x"),
        attach("/run/netns/none\u{0}", "x"),
        attach(&long, "x"),
        attach("none", &long),
        attach("none", ""),
        ("/v1/endpoints", b"{\"netns\":\"none\",\"network\":\"blue\",\"name\":\"x\",\"pid\":1}".to_vec()),
        ("/v1/cluster/init", b"{\"advertise_addr\":\"localhost\"}".to_vec()),
        ("/v1/cluster/join", b"{\"token\":\"\",\"manager\":\"::1\"}".to_vec()),
    ] {
        let response = post(node, path, &body).with_context(|| format!("{path} {:?}", start(&body)))?;
        let error = api_error(&response).with_context(|| format!("{path} {:?}: {response}", start(&body)))?;
        ensure!(!error.error.is_empty(), "{response}");
    }
    Ok(())
}

/// Bytes that are no HTTP request, or a request that the API does not have.
fn malformed_requests() -> Vec<Vec<u8>> {
    let request = |head: &str| format!("{head}\r\nHost: localhost\r\n").into_bytes();
    vec![
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03".to_vec(),
        vec![0; 100_000],
        b"GET\r\n\r\n".to_vec(),
        request("GET /v1/nothing HTTP/1.1"),
        request("DELETE /v1/networks HTTP/1.1"),
        request("DELETE /v1/networks/%00%ff HTTP/1.1"),
        request("DELETE /v1/endpoints/..%2f..%2fweb HTTP/1.1"),
        request(&format!("GET /{} HTTP/1.1", "a".repeat(1 << 20))),
        request("POST /v1/networks HTTP/1.1\r\nContent-Length: 18446744073709551616"),
        request("POST /v1/networks HTTP/1.1\r\nContent-Length: -1"),
        request("POST /v1/networks HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff1\r\n"),
        request(&format!("GET /v1/status HTTP/1.1\r\nX: {}", "a".repeat(1 << 20))),
        request(&format!("GET /v1/status HTTP/1.1{}", "\r\nX: y".repeat(10_000))),
    ]
    .into_iter()
    .map(|head| [head, b"Connection: close\r\n\r\n".to_vec()].concat())
    .collect()
}

fn post(node: &Node, path: &str, body: &[u8]) -> Result<String> {
    let head = format!("POST {path} HTTP/1.0\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n", body.len());
    let mut stream = UnixStream::connect(node.socket())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    // The agent may answer and close the connection before it has read the complete request.
    let _ = stream.write_all(&[head.as_bytes(), body].concat());
    read_to_end(stream)
}

/// Sends a request that may be incomplete, closes the sending side, and reads the complete response.
fn exchange(node: &Node, request: &[u8]) -> Result<String> {
    let mut stream = UnixStream::connect(node.socket())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let _ = stream.write_all(request);
    let _ = stream.shutdown(Shutdown::Write);
    read_to_end(stream)
}

fn read_to_end(mut stream: UnixStream) -> Result<String> {
    let mut response = Vec::new();
    let result = stream.read_to_end(&mut response);
    if response.is_empty() {
        result?;
    }
    Ok(String::from_utf8_lossy(&response).into_owned())
}

/// The error in a response, which must have a status of 4xx.
fn api_error(response: &str) -> Result<ApiError> {
    let (head, body) = response.split_once("\r\n\r\n").context("the response is not HTTP")?;
    ensure!(head.split(' ').nth(1).is_some_and(|status| status.starts_with('4')), "the status is not 4xx");
    serde_json::from_str(body).context("the body is not an `ApiError`")
}

/// Everything that the node shows of its state, except for values that change by themselves.
fn visible_state(node: &Node) -> Result<String> {
    let mut all = String::new();
    for kind in ["network", "node", "endpoint"] {
        all += &node.ctl(&[kind, "ls", "-o", "json"])?;
    }
    all += &node.ctl(&["network", "inspect", "blue"])?;
    all += &node.netns().interfaces()?.join(" ");
    Ok(all)
}

/// The first 100 bytes as text.
fn start(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(100)]).into_owned()
}
