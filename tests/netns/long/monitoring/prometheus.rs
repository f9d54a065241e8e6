//! Prometheus scrapes a cluster with the manual's configuration and the package's rules.

use std::fs::{self, File};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{Lab, Netns, Topology, binaries, command, eventually};
use serde_json::Value;

use super::Application;
use crate::datapath::reachability::filter;
use crate::diagnosis::dashboard::{Running, get};
use crate::steps::create_network;

/// The alerts that are tested wait for a minute.
const ALERT_TIMEOUT: Duration = Duration::from_secs(150);

#[test]
fn prometheus_gets_clean_metrics_fires_alerts_and_answers_grafanas_queries() {
    Lab::run(Topology::of(3).config("dashboard_listen = \"[::]:7948\"\n"), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let mut application = Application::start(lab)?;
        let _prometheus = start_prometheus(lab)?;
        let expect = |promql: &str, timeout| {
            eventually(&format!("{promql} returns data"), timeout, || query(n1.netns(), promql))
        };
        expect(
            "sum(overlay_ready) == 3 and sum(overlay_findings) == 0 and sum(overlay_peer_up) == 6",
            READY_TIMEOUT,
        )?;
        application.use_it()?;
        expect(r#"sum(rate(overlay_backend_connections_total{service="web"}[1m])) > 0"#, READY_TIMEOUT)?;
        expect("sum(overlay_raft_leader) == 1 unless on() ALERTS{alertstate='firing'}", READY_TIMEOUT)?;

        filter(lab, n2, n3)?;
        application.servers.clear();
        let firing =
            |labels| expect(&format!("count(ALERTS{{alertstate='firing', {labels}}}) == 1"), ALERT_TIMEOUT);
        firing("alertname='OverlayFault', kind='data_port_blocked'")?;
        firing("alertname='OverlayServiceDown', service='web'")?;
        expect("overlay_peer_up{node='n2', peer='n3'} == 0", READY_TIMEOUT)?;
        ensure!(is_closed(application.external.client(), Protocol::Tcp, application.target)?);
        expect("overlay_service_dropped_packets_total{node='n1', service='web'} > 0", READY_TIMEOUT)?;

        for node in [n1, n2] {
            let file = lab.folder().join("metrics");
            fs::write(&file, get(node.netns(), "http://localhost:7948/metrics", &[])?)?;
            let mut promtool = Command::new("/usr/bin/promtool");
            let output = promtool.args(["check", "metrics"]).stdin(File::open(&file)?).output()?;
            ensure!(output.status.success(), "{output:?}");
        }
        let rules: Value =
            serde_json::from_str(&get(n1.netns(), "http://127.0.0.1:9090/api/v1/rules", &[])?)?;
        for rule in rules["data"]["groups"][0]["rules"].as_array().context("no rules")? {
            ensure!(rule["health"] == "ok" && !rule.to_string().contains("error expanding"), "{rule}");
        }
        grafana_queries()?.iter().try_for_each(|promql| expect(promql, READY_TIMEOUT))?;

        lab.switch()?.output(Command::new("nft").arg("flush ruleset"))?;
        expect("absent(ALERTS{kind='data_port_blocked'})", ALERT_TIMEOUT)
    });
}

#[test]
fn a_frozen_redis_raises_an_alert_while_nobody_runs_doctor() {
    Lab::run(Topology::of(3).config("dashboard_listen = \"[::]:7948\"\n").without_capture(), |lab| {
        let nodes @ [n1, n2, _] = lab.nodes();
        lab.form_cluster()?;
        create_network(n1, "blue", &[], &nodes)?;
        let (app, redis) = (lab.attach(n1, "blue", "app", &[])?, lab.attach(n2, "blue", "redis", &[])?);
        let mut server = Command::new("/usr/bin/redis-server");
        server.args(["--protected-mode", "no", "--pidfile", "redis.pid", "--logfile", "redis.log"]);
        let _server = Running::start(&redis.netns, server.current_dir(lab.folder()))?;
        let ping = format!("echo PING | nc -W 1 -w 1 {} 6379 | grep -q PONG", redis.ip4());
        eventually("Redis answers", READY_TIMEOUT, || {
            app.netns.output(Command::new("sh").args(["-c", &ping]))
        })?;
        let _client = Running::start(
            &app.netns,
            Command::new("sh").args(["-c", &format!("while sleep 0.2; do {ping}; done")]),
        )?;
        let _prometheus = start_prometheus(lab)?;
        eventually("all is well", READY_TIMEOUT, || {
            query(n1.netns(), "sum(overlay_ready) == 3 and sum(overlay_findings) == 0")
        })?;

        let pid = fs::read_to_string(lab.folder().join("redis.pid"))?;
        command::output(Command::new("kill").args(["-STOP", pid.trim()]))?;
        let frozen = Instant::now();
        eventually("the alert fires", Duration::from_mins(3), || {
            query(
                n1.netns(),
                "ALERTS{alertstate='firing', alertname='OverlayFault', kind='requests_unanswered'}",
            )
        })?;
        println!("the alert fired after {:.0?}", frozen.elapsed());
        Ok(())
    });
}

#[test]
fn a_service_without_a_backend_is_an_alert_unless_that_is_wanted() {
    let cases = binaries::workspace().join("tests/netns/long/monitoring/alerts_test.yml");
    command::output(Command::new("/usr/bin/promtool").args(["test", "rules"]).arg(cases)).unwrap();
}

fn start_prometheus(lab: &Lab) -> Result<Running> {
    let manual = fs::read_to_string(binaries::workspace().join("docs/how-to/dashboard.md"))?;
    let config =
        manual.split("```").find_map(|block| block.strip_prefix("yaml")).context("no configuration")?;
    let shipped = binaries::workspace().join("packaging/monitoring");
    let mut config = config.replace("/usr/share/overlay/monitoring", &shipped.display().to_string());
    for (number, node) in (1..).zip(lab.all_nodes()) {
        config = config.replace(&format!("\"192.0.2.{number}:"), &format!("\"{}:", node.addr()));
    }
    let file = lab.folder().join("prometheus.yml");
    fs::write(&file, config + "global: {scrape_interval: 2s, evaluation_interval: 2s}\n")?;
    // This also checks the rules.
    command::output(Command::new("/usr/bin/promtool").args(["check", "config", "--lint-fatal"]).arg(&file))?;
    let mut prometheus = Command::new("/usr/bin/prometheus");
    prometheus.arg("--config.file").arg(file).arg("--storage.tsdb.path").arg(lab.folder().join("tsdb"));
    prometheus
        .arg("--web.listen-address=127.0.0.1:9090")
        .stderr(File::create(lab.folder().join("prometheus.log"))?);
    Running::start(lab.all_nodes()[0].netns(), &mut prometheus)
}

/// Fails unless the query returns data.
fn query(netns: &Netns, promql: &str) -> Result<()> {
    let answer =
        get(netns, "http://127.0.0.1:9090/api/v1/query", &["--data-urlencode", &format!("query={promql}")])?;
    ensure!(serde_json::from_str::<Value>(&answer)?["data"]["result"][0].is_object(), "{answer}");
    Ok(())
}

/// The queries of all panels, with the default values of the variables.
fn grafana_queries() -> Result<Vec<String>> {
    let dashboard: Value =
        serde_json::from_str(include_str!("../../../../packaging/monitoring/grafana.json"))?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.map(|target| {
        let promql = target["expr"].as_str().context("no query")?;
        Ok(promql.replace("$__rate_interval", "1m").replace("$node", ".*").replace("$service", ".*"))
    });
    queries.collect()
}
