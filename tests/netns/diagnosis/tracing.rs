//! `overlayctl trace` follows real packets, and `overlayctl monitor` shows them. More cases are in `long/tracing.rs`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Stdio};

use anyhow::{Context as _, Result, ensure};
use overlay_api::{Event, EventKind, Trace, TraceVerdict};
use overlay_harness::{EchoServer, ExternalNetwork, Lab, Node, Topology, eventually};

use crate::services::mesh::{attach_backend, cluster_with_client, create_service};
use crate::steps::TIMEOUT;

#[test]
fn trace_follows_a_packet_and_monitor_shows_it() {
    Lab::run(Topology::of(2), |lab| trace_and_monitor(lab, &cluster_with_client(lab)?));
}

#[test]
fn a_client_asks_a_named_node_at_its_address_of_the_same_family() {
    Lab::run(Topology::of(2), |lab| {
        let external = cluster_with_client(lab)?;
        let [manager, _] = lab.nodes();
        create_service(manager, "db", 8080)?;
        let _db1 = attach_backend(lab, manager, "db", "db1", "1")?;
        for to in ["n2:8080", ":8080", "db"] {
            let ends = format!("{} {to}", external.address(true));
            expect(manager, &ends, TraceVerdict::Ok, &["n1 delivers it to db1"])?;
        }
        Ok(())
    });
}

/// The lab's two nodes are a cluster with the network `blue`.
pub(crate) fn trace_and_monitor(lab: &Lab, external: &ExternalNetwork) -> Result<()> {
    let [manager, worker] = lab.nodes();
    let client = external.address(false).to_string();
    manager.ctl(&["network", "create", "red", "--subnet", "10.78.0.0/24"])?;
    create_service(manager, "db", 8080)?;
    let _db1 = attach_backend(lab, worker, "db", "db1", "1")?;
    let web1 = lab.attach(manager, "blue", "web1", &[])?;
    let _far = lab.attach(manager, "red", "far", &[])?;
    let _local = EchoServer::start_on(&web1.netns, "web1", "127.0.0.1:81".parse()?)?;
    let monitor = Monitor::start(lab, manager, &["--service", "db"])?;

    let steps = [
        "db is 10.77.0.",
        "selects db1 on n2",
        "n2 receives it from n1",
        "db1 listens on",
        "web1 has the reply",
    ];
    expect(manager, "web1 db:80", TraceVerdict::Ok, &steps)?;
    monitor.wait_for(EventKind::Dns, "n1", "web1 asks for db (A): 10.77.0.")?;
    monitor.wait_for(EventKind::Flow, "n1", "-> db:80, to db1 on n2")?;
    monitor.wait_for(EventKind::Flow, "n2", "-> db1:80")?;
    expect(manager, "db1 web1:81", TraceVerdict::Failed, &["listens only on 127.0.0.1:81"])?;
    expect(manager, "web1 db1:82", TraceVerdict::Failed, &["it listens on port 80"])?;
    expect(
        manager,
        "web1 far",
        TraceVerdict::Failed,
        &["far is in the network red, but web1 is only in blue"],
    )?;

    web1.netns.ip("link set eth0 address 02:00:5e:10:00:07")?;
    for ends in ["web1 db:80", "db1 web1"] {
        expect(manager, ends, TraceVerdict::Failed, &["web1 has changed its MAC address"])?;
    }
    web1.netns.ip(&format!("link set eth0 address {}", web1.row.endpoint.mac))?;

    // A worker follows its own packets, and no others.
    expect(worker, "db1 web1", TraceVerdict::Ok, &["n1 delivers it to web1"])?;
    expect(worker, "web1 db:80", TraceVerdict::Unknown, &["n2 is a worker, and may not"])?;

    let published = format!("{client} :8080");
    expect(manager, &published, TraceVerdict::Ok, &["n2 delivers it to db1"])?;
    manager.ctl(&["service", "update", "db", "--allow-from", "10.0.0.0/8"])?;
    expect(manager, &published, TraceVerdict::Failed, &[&format!("and refuses {client}")])?;
    monitor.wait_for(EventKind::Drop, "n1", "-> n1:8080, service db: not_allowed")?;

    worker.ctl(&["endpoint", "detach", "db1"])?;
    monitor.wait_for(EventKind::Change, "n2", "backend db1 of db in blue is gone: it was detached")?;
    let past = manager.ctl(&["monitor", "--since", "1h", "--endpoint", "db1"])?;
    ensure!(past.contains("db1 of db in blue is gone") && !past.contains("web1"), "{past}");
    Ok(())
}

/// Waits until `trace FROM TO` has this verdict, its exit code, and these words in its summary or its steps.
pub(crate) fn expect(at: &Node, ends: &str, verdict: TraceVerdict, words: &[&str]) -> Result<Trace> {
    let arguments: Vec<_> = ["trace", "-o", "json"].into_iter().chain(ends.split(' ')).collect();
    eventually(&format!("trace {ends} on {} is {verdict}, with {words:?}", at.name()), 3 * TIMEOUT, || {
        let output = at.ctl_output(&arguments)?;
        let text = String::from_utf8(output.stdout)?;
        let trace: Trace = serde_json::from_str(&text)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        ensure!(trace.verdict == verdict && words.iter().all(|word| text.contains(word)), "{text}");
        ensure!(output.status.success() == (verdict == TraceVerdict::Ok), "{}", output.status);
        Ok(trace)
    })
}

/// A running `overlayctl monitor`.
pub(crate) struct Monitor {
    pub(crate) process: Child,
    events: PathBuf,
    notices: PathBuf,
}

impl Monitor {
    /// Starts it, and waits until the nodes watch.
    pub(crate) fn start(lab: &Lab, at: &Node, flags: &[&str]) -> Result<Self> {
        let file = |kind| lab.folder().join(format!("monitor-{}{}.{kind}", at.name(), flags.concat()));
        let (events, notices) = (file("events"), file("notices"));
        let mut command = at.overlayctl()?;
        command.args(["monitor", "-o", "json"]).args(flags);
        command.stdin(Stdio::null()).stdout(File::create(&events)?).stderr(File::create(&notices)?);
        let monitor = Self { process: command.spawn()?, events, notices };
        monitor.wait_for_notice("watching")?;
        Ok(monitor)
    }

    pub(crate) fn wait_for_notice(&self, words: &str) -> Result<()> {
        eventually(&format!("the monitor says {words:?}"), 3 * TIMEOUT, || {
            let notices = fs::read_to_string(&self.notices)?;
            ensure!(notices.contains(words), "{notices}");
            Ok(())
        })
    }

    /// The events so far.
    pub(crate) fn events(&self) -> Result<Vec<Event>> {
        let text = fs::read_to_string(&self.events)?;
        let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        Ok(whole.map(serde_json::from_str).collect::<Result<_, _>>()?)
    }

    pub(crate) fn wait_for(&self, kind: EventKind, node: &str, words: &str) -> Result<()> {
        eventually(&format!("the monitor shows a {kind} on {node} with {words:?}"), 3 * TIMEOUT, || {
            let mut events = self.events()?;
            events.retain(|event| event.kind == kind && event.hostname.as_deref() == Some(node));
            let messages: Vec<_> = events.into_iter().map(|event| event.message).collect();
            ensure!(messages.iter().any(|message| message.contains(words)), "{messages:#?}");
            Ok(())
        })
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
