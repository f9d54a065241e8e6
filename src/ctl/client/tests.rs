//! Tests of the client with a fake agent on a Unix socket, which sends one prepared HTTP response on each connection.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread::{self, JoinHandle};

use overlay_api::http::Extended;
use overlay_api::{ApiError, ClusterInit, Dashboard, ErrorCode, routes};
use tempfile::TempDir;

use super::*;

/// A fake agent. It sends the prepared responses, one on each connection, and records the requests.
pub(crate) struct FakeAgent {
    folder: TempDir,
    thread: JoinHandle<Vec<String>>,
}

impl FakeAgent {
    pub(crate) fn with_responses(responses: Vec<String>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let listener = UnixListener::bind(folder.path().join("agent.sock")).unwrap();
        let thread = thread::spawn(move || {
            let exchange = |response: String| {
                let (stream, _) = listener.accept().unwrap();
                let request = read_request(&stream);
                (&stream).write_all(response.as_bytes()).unwrap();
                request
            };
            responses.into_iter().map(exchange).collect()
        });
        Self { folder, thread }
    }

    pub(crate) fn socket(&self) -> PathBuf {
        self.folder.path().join("agent.sock")
    }

    /// Waits until all responses were sent, and returns the requests.
    pub(crate) fn requests(self) -> Vec<String> {
        self.thread.join().unwrap()
    }
}

/// Builds a complete HTTP response.
pub(crate) fn http(status: u16, body: &str) -> String {
    format!("HTTP/1.0 {status} Whatever\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

fn read_request(stream: &UnixStream) -> String {
    let mut reader = BufReader::new(stream);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        assert_ne!(
            reader.read_line(&mut request).unwrap(),
            0,
            "the request has an incomplete head: {request}"
        );
    }
    let length = request.lines().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
    let mut body = vec![0; length.parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    request + &String::from_utf8(body).unwrap()
}

/// Sends a GET request to an agent that returns `response`.
fn get(response: impl Into<String>) -> Result<Dashboard, Error> {
    let agent = FakeAgent::with_responses(vec![response.into()]);
    let result = Client::new(&agent.socket()).call(routes::DASHBOARD.request());
    agent.requests();
    result
}

#[test]
fn a_post_request_and_its_response() {
    let node = "ab".repeat(16);
    let agent = FakeAgent::with_responses(vec![http(
        200,
        &format!(r#"{{"node":"{node}","join_token":"T","manager":"[fd00::1]:2377"}}"#),
    )]);
    let base = ClusterInit { advertise_addr: Some("fd00::1".parse().unwrap()), ..ClusterInit::default() };
    let request = Extended { base, more: Default::default() };
    let cluster = Client::new(&agent.socket()).call(routes::INIT_CLUSTER.request(&request)).unwrap();
    assert_eq!(cluster.manager, "[fd00::1]:2377".parse().unwrap());
    insta::assert_snapshot!(agent.requests().concat().replace('\r', ""), @r#"
    POST /v1/cluster/init HTTP/1.0
    Host: overlayd
    User-Agent: overlayctl
    Connection: close
    Content-Type: application/json
    Content-Length: 94

    {"advertise_addr":"fd00::1","listen_addr":null,"cert_lifetime":null,"force_new_cluster":false}
    "#);
}

#[test]
fn references_are_percent_encoded() {
    assert_eq!(
        routes::INSPECT_ENDPOINT.request("my net/wéb-1_.~?#%").target,
        "/v1/endpoints/my%20net%2Fw%C3%A9b-1_.~%3F%23%25"
    );
}

#[test]
fn a_response_without_a_content_length_ends_with_the_connection() {
    assert_eq!(get("HTTP/1.1 200 OK\r\n\r\n{\"url\":\"x\"}").unwrap().url.unwrap(), "x");
}

#[test]
fn an_error_of_the_agent_keeps_its_message_and_hint() {
    let body = r#"{"code":"not_found","error":"no network is called \"x\"","hint":"list them"}"#;
    let Err(Error::Api(error)) = get(http(404, body)) else { panic!("not an error of the agent") };
    assert_eq!(error, ApiError::new(ErrorCode::NotFound, "no network is called \"x\"").hint("list them"));
}

#[test]
fn an_incomplete_response_is_an_error() {
    let complete = http(200, r#"{"url":"x"}"#);
    for length in 0..complete.len() {
        let error = get(&complete[..length]).unwrap_err();
        assert!(matches!(error, Error::Truncated { received } if received == length), "{length}: {error}");
    }
    assert!(get(complete).is_ok());
}

#[test]
fn a_response_that_is_not_from_an_agent_is_an_error() {
    for (response, expected) in [
        ("SSH-2.0-OpenSSH_9.9\r\n".to_owned(), "not HTTP"),
        (http(404, ""), "HTTP status 404 for GET /v1/dashboard"),
        (http(200, "<html>"), "expected value"),
        (http(200, r#"{"url":["not a text"]}"#), "invalid type"),
    ] {
        let error = get(response).unwrap_err();
        assert!(matches!(&error, Error::InvalidResponse { cause } if cause.contains(expected)), "{error}");
    }
}

#[test]
fn an_agent_that_does_not_run() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("agent.sock");
    let error = || Client::new(&socket).call(routes::DASHBOARD.request()).unwrap_err();

    assert!(matches!(error(), Error::NotRunning { source, .. } if source.kind() == io::ErrorKind::NotFound));

    drop(UnixListener::bind(&socket).unwrap());
    assert!(
        matches!(error(), Error::NotRunning { source, .. } if source.kind() == io::ErrorKind::ConnectionRefused)
    );
}

#[test]
fn an_agent_that_does_not_respond() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("agent.sock");
    let _listener = UnixListener::bind(&socket).unwrap();
    let client = Client::new(&socket).with_timeout(Duration::ZERO);
    assert!(matches!(client.call(routes::DASHBOARD.request()), Err(Error::TimedOut { .. })));
}

#[test]
fn an_agent_that_gives_its_status_is_not_blamed_for_a_request_that_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("agent.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let manager = r#""manager":{"addr":"10.0.0.1:2377","reachable":false}"#;
    let status = crate::tests::status_json(false, "").replace(r#""manager":null"#, manager);
    thread::spawn(move || {
        let (_unanswered, (mut second, _)) = (listener.accept().unwrap(), listener.accept().unwrap());
        read_request(&second);
        second.write_all(http(200, &status).as_bytes()).unwrap();
    });
    let error =
        Client::new(&socket).with_timeout(WATCH_INTERVAL).call(routes::LIST_NODES.request()).unwrap_err();
    assert!(error.report().starts_with("error: the manager at 10.0.0.1:2377 does not answer"), "{error}");
}
