//! The page follows what happens in a cluster, without a reload.

use std::net::SocketAddr;
use std::process::Command;

use anyhow::{Result, ensure};
use overlay_api::model::Protocol;
use overlay_harness::client::is_closed;
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{EchoServer, Lab, Node, Topology, eventually};

use super::Application;
use super::browser::Browser;
use crate::datapath::reachability::filter;
use crate::diagnosis::dashboard::open_dashboard;
use crate::services::mesh::TARGET_PORT;

/// A host name that must stay text.
const MARKUP: &str = "<i>n3</i>&amp;";
/// The key, as WebDriver names it.
const ENTER: &str = "\u{e007}";

#[test]
fn the_page_changes_when_a_backend_dies_or_a_path_breaks() {
    Lab::run(Topology::of(3), |lab| {
        let [n1, n2, n3] = lab.nodes();
        let mut application = Application::start(lab)?;
        let sockets = n2.netns().output(Command::new("ss").arg("-Hltn"))?;
        ensure!(sockets.lines().all(|line| line.contains(":2377 ") || line.contains(":7946 ")), "{sockets}");
        let desk = lab.namespace("desk")?;
        let (_command, url) = open_dashboard(&desk, n2, &[])?;
        ensure!(url.starts_with("http://127.0.0.1:7948/"), "{url}");
        let browser = Browser::start(&desk, lab.folder())?;
        browser.open(&url)?;
        browser.wait_for("h1", "No faults found")?;
        browser.wait_for(".service", "3 of 3 backends active")?;
        browser.wait_for(".matrix", " ms")?;
        eventually("the plot has the traffic through another node", READY_TIMEOUT, || {
            application.use_it()?;
            ensure!(browser.text("figure.traffic")?.contains("peak"));
            Ok(())
        })?;

        n1.ctl(&["address", "create", "front", "198.51.100.50", "--constraint", "node.hostname==n2"])?;
        browser.wait_for("#addresses td:nth-child(4)", "n2")?;
        browser.wait_for("#addresses td:nth-child(5)", "New")?;
        n1.ctl(&["address", "rm", "front"])?;

        application.servers.pop();
        browser.wait_for(".service tr.error", "web-3")?;
        browser.wait_for(".service", "2 of 3 backends active")?;
        browser.wait_for(".finding", "web-3")?;

        let fits = |part: &str| {
            browser.run(&format!("return [...document.querySelectorAll('{part} .scroll')].every(it => it.scrollWidth <= it.clientWidth)"))
        };
        ensure!(fits("#services")? == true);
        ensure!(browser.run("return document.getElementById('services').offsetTop < 600")? == true);

        filter(lab, n1, n3)?;
        browser.wait_for(".matrix .dead", "no answer")?;
        browser.wait_for(".finding[data-kind=data_port_blocked]", "4789")?;
        lab.switch()?.output(Command::new("nft").arg("flush ruleset"))?;

        let endpoints = n1.network("blue")?.endpoints;
        browser.type_into("#search", &endpoints[1].endpoint.ip4.expect("an address").to_string())?;
        browser.wait_for("#results tbody", "web-2")?;
        browser.open(&format!("{url}#"))?;

        rename(n3, MARKUP)?;
        browser.wait_for("#cluster", MARKUP)?;
        browser.wait_for("#paths", MARKUP)?;
        browser.expect_no_errors()?;

        n1.kill()?;
        browser.wait_for("#paths", "n1: its agent is away")?;
        n2.kill()?;
        browser.wait_for("#outage", "does not answer")?;
        n2.start()?;
        eventually("the page recovers", READY_TIMEOUT, || {
            ensure!(browser.text("#outage")?.is_empty());
            Ok(())
        })?;

        browser.use_phone()?;
        ensure!(fits("#cluster")? == true);

        browser.run(include_str!("large_cluster.js"))?;
        browser.wait_for("#cluster .tile:first-child", "node-217")?;
        browser.wait_for("#paths tbody tr:first-child", "No answer")?;
        let is_legible =
            "return document.body.scrollWidth <= innerWidth && document.querySelectorAll('*').length < 5000";
        ensure!(browser.run(is_legible)? == true);
        Ok(())
    });
}

#[test]
fn the_page_maps_who_talks_to_whom() {
    Lab::run(Topology::of(2), |lab| {
        let [n1, n2] = lab.nodes();
        let application = Application::start(lab)?;
        let desk = lab.namespace("desk")?;
        let (_command, url) = open_dashboard(&desk, n1, &[])?;
        let browser = Browser::start(&desk, lab.folder())?;
        browser.open(&url)?;
        browser.wait_for(".matrix", " ms")?;
        browser.click("#map h2")?;
        browser.wait_for("#map", "No connections are recorded. To see them, run overlayctl policy learn")?;

        let job = lab.attach(n2, "blue", "job", &[])?;
        let endpoints = n1.network("blue")?.endpoints;
        let backend = endpoints.iter().find(|row| row.endpoint.name.as_str() == "web-1").expect("a backend");
        let backend = SocketAddr::new(backend.endpoint.ip4.expect("an address").into(), TARGET_PORT);
        n1.ctl(&["policy", "learn", "all", "--wait"])?;
        n1.ctl(&["policy", "create", "job", "--for", "name=job", "--out", "none", "--wait"])?;
        application.use_it()?;
        ensure!(is_closed(&job.netns, Protocol::Tcp, backend)?);
        browser.wait_for("#map .label.ok", &format!("outside → web\n{TARGET_PORT} · "))?;
        browser.wait_for("#map .label.error", "job → web")?;
        browser.wait_for("#map .label.error text", "denied")?;
        browser.wait_for("#map tbody tr:first-child", "Denied")?;

        let shows = |names: &str| {
            eventually(&format!("the map has only {names}"), READY_TIMEOUT, || {
                let shown = browser.text("#map .party .title")?;
                ensure!(shown == names, "{shown}");
                Ok(())
            })
        };
        browser.type_into("#map .party[data-party=outside]", ENTER)?;
        shows("outside,web")?;
        browser.run("history.back()")?;
        browser.wait_for("#map .party", "job")?;
        browser.click("#map [name=denied]")?;
        shows("job,web")?;

        rename(n2, MARKUP)?;
        browser.wait_for("#cluster", MARKUP)?;
        n2.kill()?;
        browser.wait_for("#map .warnings", MARKUP)?;

        // A map that is not on the screen asks for nothing. One request may still be on its way.
        browser.run("document.getElementById('map').hidden = true; performance.clearResourceTimings()")?;
        let requests = |name: &str| {
            let all = "performance.getEntriesByType('resource')";
            let found =
                browser.run(&format!("return {all}.filter(it => it.name.includes('{name}')).length"))?;
            anyhow::Ok(found.as_u64().expect("a number"))
        };
        eventually("the rest of the page goes on", 3 * READY_TIMEOUT, || {
            ensure!(requests("overview.json")? >= 5);
            Ok(())
        })?;
        ensure!(requests("map.json")? <= 1);
        browser.expect_no_errors()
    });
}

#[test]
fn a_wide_map_can_be_read_on_a_phone() {
    const CLIENTS: [&str; 6] = ["recommend", "WWW-mailer", "payment", "checkout", "warehouse", "summary"];
    Lab::run(Topology::of(1), |lab| {
        let [n1] = lab.nodes();
        lab.form_cluster()?;
        n1.ctl(&["network", "create", "blue"])?;
        let server = lab.attach(n1, "blue", "db", &[])?;
        let _server = EchoServer::start(&server.netns, "db", 80)?;
        n1.ctl(&["policy", "learn", "all", "--wait"])?;
        let mut previous = SocketAddr::new(server.ip4(), 80);
        let database = previous;
        let mut running = Vec::new();
        for name in CLIENTS {
            let client = lab.attach(n1, "blue", name, &[])?;
            for to in [database, previous] {
                ensure!(!is_closed(&client.netns, Protocol::Tcp, to)?);
            }
            previous = SocketAddr::new(client.ip4(), 80);
            running.push((EchoServer::start(&client.netns, name, 80)?, client));
        }
        let desk = lab.namespace("desk")?;
        let (_command, url) = open_dashboard(&desk, n1, &[])?;
        let browser = Browser::start(&desk, lab.folder())?;
        browser.use_phone()?;
        browser.open(&url)?;
        browser.wait_for("h1", "fault")?;
        browser.click("#map h2")?;
        for name in CLIENTS {
            browser.wait_for("#map .party .title", name)?;
        }
        let smallest_text = || {
            let script = "return Math.min(...[...document.querySelectorAll('.picture text')]
                .map(it => parseFloat(getComputedStyle(it).fontSize) * it.getScreenCTM().a))";
            anyhow::Ok(browser.run(script)?.as_f64().expect("a number"))
        };
        ensure!(smallest_text()? > 9.9, "{}", smallest_text()?);
        ensure!(browser.run("return document.body.scrollWidth <= 360")? == true);
        browser.click("#map [name=fit]")?;
        ensure!(smallest_text()? < 9.9);
        browser.expect_no_errors()
    });
}

fn rename(node: &Node, name: &str) -> Result<()> {
    node.stop()?;
    let config = std::fs::read_to_string(node.config())?;
    std::fs::write(node.config(), config.replacen(&format!("{:?}", node.name()), &format!("{name:?}"), 1))?;
    node.start()
}
