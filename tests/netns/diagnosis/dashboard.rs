//! The dashboard's server and the metrics. The tests with a browser and with Prometheus are in `long/monitoring`.

use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use overlay_api::model::Protocol;
use overlay_harness::client::Conversation;
use overlay_harness::dns::DnsClient;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, Netns, Node, Topology, binaries, eventually};
use serde_json::Value;

use crate::steps::{TIMEOUT, create_network};

#[test]
fn the_dashboard_shows_all_nodes_and_the_metrics_one_and_neither_a_secret() {
    let settings = "dashboard_listen = \"0.0.0.0:7948\"\ndashboard_hosts = [\"status.example.org\"]\n";
    Lab::run(Topology::of(2).config(settings), |lab| {
        let [n1, n2] = lab.nodes();
        let token = lab.form_cluster_of(&[n1, n2])?;
        create_network(n1, "blue", &["--label", "password=hunter2"], &[n1, n2])?;
        n1.ctl(&["service", "create", "web", "--network", "blue", "--label", "password=hunter2"])?;
        let backend = lab.attach(n1, "blue", "a", &["--service", "web", "--label", "password=hunter2"])?;
        let _server = EchoServer::start(&backend.netns, "a", 80)?;
        let client = lab.attach(n2, "blue", "client", &[])?;
        let resolver = SocketAddr::new(n2.network("blue")?.network.subnets[0].gateway, 53);
        let _open = eventually("the client reaches the service", READY_TIMEOUT, || {
            let addresses = DnsClient::new(&client.netns, resolver, TIMEOUT / 5)?.addresses("web")?;
            let vip = SocketAddr::new((*addresses.first().context("no address")?).into(), 80);
            let mut conversation =
                client.netns.run(|| Conversation::open(Protocol::Tcp, vip, TIMEOUT / 5))?;
            conversation.ask(b"?")?;
            Ok(conversation)
        })?;

        let url = n2.ctl(&["dashboard"])?.trim().to_owned();
        ensure!(url == format!("http://{}:7948/", n2.addr()), "{url}");
        eventually("the client's node has counted it", READY_TIMEOUT, || {
            let metrics = get(n1.netns(), &format!("{url}metrics"), &[])?;
            let backend = r#"{node="n2",service="web",backend="a",backend_node="n1"}"#;
            for series in [
                &format!("overlay_backend_connections_total{backend}"),
                &format!("overlay_backend_open_connections{backend}"),
                r#"overlay_dns_queries_total{node="n2",result="answered"}"#,
                r#"overlay_map_entries{node="n2",map="flows"}"#,
                r#"overlay_peer_mtu_bytes{node="n2",peer="n1"}"#,
                r#"overlay_certificate_expiry_timestamp_seconds{node="n2",certificate="node"}"#,
            ] {
                let value =
                    metrics.lines().find_map(|line| line.strip_prefix(series)?.trim().parse::<f64>().ok());
                ensure!(value.is_some_and(|value| value >= 1.0), "{series} in {metrics}");
            }
            Ok(())
        })?;

        // The manager has forwarded nothing itself.
        let desk = lab.namespace("desk")?;
        let (_command, url) = open_dashboard(&desk, n1, &["--listen", "127.0.0.1:0"])?;
        let ask = |path: &str, flags: &[&str]| get(&desk, &format!("{url}{path}"), flags);
        eventually("the page has the other node's traffic and paths", READY_TIMEOUT, || {
            let overview: Value = serde_json::from_str(&ask("overview.json", &[])?)?;
            ensure!(overview["services"][0]["backends"][0]["open"].as_u64() >= Some(1), "{overview}");
            let paths: Value = serde_json::from_str(&ask("paths.json", &[])?)?;
            ensure!(paths["rows"][1][0][0] == true, "{paths}");
            Ok(())
        })?;
        let (address, _) = url.trim_end_matches('/').rsplit_once('/').context("the address has no token")?;
        for path in ["", "overview.json", &format!("{}/overview.json", "0".repeat(32))] {
            let error = format!(
                "{:#}",
                get(&desk, &format!("{address}/{path}"), &[]).err().context("it is answered")?
            );
            ensure!(error.contains("error: 403") && error.contains("lacks the token"), "{error}");
        }
        for path in ["", "metrics", "overview.json", "paths.json", "endpoints.json", "map.json"] {
            let text = ask(path, &["--header", "Host: status.example.org"])?;
            ensure!(
                ![token.trim(), "hunter2", "-----BEGIN"].iter().any(|secret| text.contains(secret)),
                "{text}"
            );
        }
        for (path, flags, status) in [
            ("metrics", &["--header", "Host: other.example.org"][..], "403"),
            ("overview.json", &["--request", "POST"], "405"),
            ("v1/cluster/backup", &[], "404"),
        ] {
            let error = format!("{:#}", ask(path, flags).err().context("it is answered")?);
            ensure!(error.contains(&format!("error: {status}")) && error.contains("hint: "), "{error}");
        }
        Ok(())
    });
}

/// A program that is killed with its children when the test ends.
pub(crate) struct Running(Child);

impl Running {
    pub(crate) fn start(netns: &Netns, command: &mut Command) -> Result<Self> {
        netns.start(command.stdin(Stdio::null()).process_group(0)).map(Self)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        let _ = self.0.wait();
    }
}

/// Runs `overlayctl dashboard` for a node in another namespace, and returns the address that it prints.
pub(crate) fn open_dashboard(netns: &Netns, node: &Node, flags: &[&str]) -> Result<(Running, String)> {
    let mut command = Command::new(binaries::overlayctl()?);
    command.arg("--socket").arg(node.socket()).arg("dashboard").args(flags);
    let mut running = Running::start(netns, command.stdout(Stdio::piped()).stderr(Stdio::null()))?;
    let line = BufReader::new(running.0.stdout.as_mut().context("no output")?).lines().next();
    Ok((running, line.context("overlayctl dashboard has failed")??))
}

/// Returns the body of a response. The error has the status and the body.
pub(crate) fn get(netns: &Netns, url: &str, flags: &[&str]) -> Result<String> {
    let options = ["--silent", "--show-error", "--fail-with-body", "--noproxy", "*", "--max-time", "60"];
    netns.output(Command::new("curl").args(options).args(flags).arg(url))
}
