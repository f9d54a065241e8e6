//! Nodes of the last release share a cluster with today's. Each build has a manager and a worker, and each manager asks both nodes of the
//! other build. So every request between nodes, and every feature of level 5, crosses between the builds in both directions.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use overlay_api::model::Protocol;
use overlay_api::{
    ConnectionQuery, DoctorRequest, EndpointsConfirm, EventKind, FlowQuery, LockAction, LockRequest,
    TraceVerdict, Verdict, routes,
};
use overlay_harness::client::{Conversation, ExpectedSource, is_closed};
use overlay_harness::lab::READY_TIMEOUT;
use overlay_harness::{
    EchoServer, ExternalNetwork, LAST_RELEASE, Lab, LabEndpoint, Node, Topology, Tunnel, binaries,
    eventually, goodput, release,
};
use serde_json::Value;

use super::agreed_state;
use crate::diagnosis::dashboard::{get, open_dashboard};
use crate::diagnosis::tracing::{Monitor, expect};
use crate::multicast::{GROUPS, comes_to_reach, join_all};
use crate::services::mesh::{
    RunningBackend, TARGET_PORT, attach_backend, cluster_with_client, wait_for_backends,
};
use crate::steps::{ListeningProcess, TIMEOUT, expect_error, pairs, wait_for_ping};

/// What each backend may receive, in bits per second.
const BANDWIDTH: f64 = 4e6;

/// The port of a server outside.
const PARTNER_PORT: u16 = 443;

#[test]
fn nodes_of_the_last_release_share_a_cluster() {
    Lab::run(Topology::of(4).without_capture(), |lab| {
        let [n1, n2, n3, n4] = lab.nodes();
        let program = release(LAST_RELEASE)?.join("overlayd");
        for node in [n1, n3] {
            node.install(program.clone());
        }
        let _tunnels = Tunnel::on_all(lab)?;
        let external = cluster_with_client(lab)?;
        lab.stop_flooding()?;
        let _partner = EchoServer::start(external.client(), "partner", PARTNER_PORT)?;
        ensure!(n1.status()?.version != n2.status()?.version, "the nodes have the same build");
        run(n1, "node promote n2")?;
        run(n2, "network update blue --multicast")?;

        let crossings = [
            Crossing { lab, number: 1, node: n1, manager: n2, worker: n4 },
            Crossing { lab, number: 2, node: n2, manager: n1, worker: n3 },
            Crossing { lab, number: 3, node: n3, manager: n2, worker: n4 },
            Crossing { lab, number: 4, node: n4, manager: n1, worker: n3 },
        ];
        crossings.iter().try_for_each(Crossing::create_address)?;
        crossings.iter().try_for_each(Crossing::create_service)?;
        let backends = crossings.iter().map(Crossing::attach_backend).collect::<Result<Vec<_>>>()?;
        let clients = crossings.iter().map(Crossing::attach_client).collect::<Result<Vec<_>>>()?;
        for (crossing, backend) in crossings.iter().zip(&backends) {
            let client_on = |node: &Node| {
                clients.iter().find(|client| client.row.hostname == node.name()).context("no client")
            };
            let client = client_on(crossing.manager)?;
            crossing.serves_and_leaves(&external, &backend.endpoint)?;
            crossing.limits_bandwidth(client, &backend.endpoint)?;
            crossing.shows_a_connection(client)?;
            crossing.traces()?;
            crossing.helps_to_deploy(&backend.endpoint)?;
            crossing.enforces_and_records(client, client_on(crossing.worker)?)?;
        }
        for group in GROUPS {
            for (sender, receiver) in pairs(&clients) {
                comes_to_reach(&sender.netns, group, &join_all(&[receiver], group)?)?;
            }
        }
        for manager in [n1, n2] {
            hears_from_all_nodes(lab, manager)?;
        }

        run(n1, "cluster encryption on")?;
        pairs(&clients).try_for_each(|(from, to)| wait_for_ping(from, to))?;
        another_manager_keeps_a_lock(n2)?;
        another_manager_keeps_a_lock(n1)?;
        agreed_state(lab, &[n1, n2])?;
        the_rise_keeps_the_options(lab, [n1, n2, n3])
    });
}

/// Users see the same services and networks, although the managers store fields in the place of their labels.
fn the_rise_keeps_the_options(lab: &Lab, [older, newer, worker]: [&Node; 3]) -> Result<()> {
    let shown = |node: &Node| {
        let services = node.ask(&routes::LIST_SERVICES.request())?.into_iter().map(|row| row.service.labels);
        let networks = node.ask(&routes::LIST_NETWORKS.request())?.into_iter().map(|network| network.labels);
        anyhow::Ok(Vec::from_iter(services.chain(networks)))
    };
    let before = shown(older)?;
    ensure!(before.iter().map(|labels| labels.len()).eq([3, 3, 3, 3, 1]), "{before:?}");
    for node in [older, worker] {
        node.stop()?;
        node.install(binaries::overlayd()?);
        node.start()?;
        node.wait_ready(READY_TIMEOUT)?;
    }
    eventually("the level rises", READY_TIMEOUT, || run(newer, "cluster update --level 8"))?;
    let stored = agreed_state(lab, &[older, newer])?.intent;
    ensure!(stored.services.values().all(|it| it.labels.is_empty() && it.options.egress.0.is_some()));
    ensure!(stored.networks.values().all(|it| it.labels.is_empty() && it.multicast.is_some()));
    ensure!(shown(older)? == before && shown(worker)? == before);
    Ok(())
}

/// A node, and the two nodes of the other build. The node has a floating address, a client, and the only backend of a service.
struct Crossing<'a> {
    lab: &'a Lab,
    /// The number in the node's name.
    number: u8,
    node: &'a Node,
    manager: &'a Node,
    worker: &'a Node,
}

impl Crossing<'_> {
    fn service(&self) -> String {
        format!("web-{}", self.node.name())
    }

    fn backend(&self) -> String {
        format!("backend-{}", self.node.name())
    }

    fn vip(&self) -> SocketAddr {
        (Ipv4Addr::new(10, 77, 0, 10 + self.number), TARGET_PORT).into()
    }

    fn published(&self) -> SocketAddr {
        SocketAddr::new(floating_address(self.node), 8080 + u16::from(self.number))
    }

    /// The constraint lets the manager ask only the node whether the address is free on its LAN.
    fn create_address(&self) -> Result<()> {
        let name = self.node.name();
        let create =
            |ip: IpAddr| format!("address create front-{name} {ip} --constraint node.hostname=={name}");
        let refusal = format!("is in use: on the LAN of {name}");
        let router = Ipv4Addr::new(198, 51, 100, 254).into();
        expect_error(self.manager, &Vec::from_iter(create(router).split(' ')), &[&refusal])?;
        run(self.manager, &create(floating_address(self.node)))?;
        eventually(&format!("{name} announces its address"), 3 * TIMEOUT, || {
            let row = self.manager.ask(&routes::INSPECT_FLOATING.request(&format!("front-{name}")))?;
            ensure!(row.nodes == [name], "{row:?}");
            Ok(())
        })
    }

    /// The service leaves from the address of the manager, which has the other build than its backend.
    fn create_service(&self) -> Result<()> {
        let create = format!("service create {} --network blue", self.service());
        let publish = format!("--publish {}:{TARGET_PORT}", self.published().port());
        let options = format!("--vip {} --egress front-{}", self.vip().ip(), self.manager.name());
        run(self.manager, &format!("{create} {publish} {options} --bandwidth-in {BANDWIDTH}bit"))
    }

    fn attach_backend(&self) -> Result<RunningBackend> {
        attach_backend(self.lab, self.node, &self.service(), &self.backend(), "1")
    }

    fn attach_client(&self) -> Result<LabEndpoint> {
        let tag = format!("overlay.tag.on={}", self.node.name());
        self.lab.attach(self.node, "blue", &format!("client-{}", self.node.name()), &["--label", &tag])
    }

    fn serves_and_leaves(&self, external: &ExternalNetwork, backend: &LabEndpoint) -> Result<()> {
        let front = floating_address(self.manager);
        let targets = [self.published(), SocketAddr::new(front, self.published().port())];
        wait_for_backends(external, &targets.map(|target| (Protocol::Tcp, target)), &[&self.backend()])?;
        let partner = SocketAddr::new(external.address(false), PARTNER_PORT);
        eventually(&format!("{} leaves from {front}", self.backend()), 3 * TIMEOUT, || {
            let conversation =
                backend.netns.run(|| Conversation::open(Protocol::Tcp, partner, TIMEOUT / 5))?;
            conversation.expecting(ExpectedSource::Address(front)).exchange(b"?").map(drop)
        })
    }

    /// A stream gets its limit, the burst, and one merged packet.
    fn limits_bandwidth(&self, client: &LabEndpoint, backend: &LabEndpoint) -> Result<()> {
        wait_for_ping(client, backend)?;
        let rate = goodput(&client.netns, (&backend.netns, backend.ip4()), "cubic", Duration::from_secs(1))?;
        ensure!(rate > 0.0 && rate < 1.5 * BANDWIDTH, "{} receives {rate} bits a second", self.backend());
        Ok(())
    }

    /// `monitor` and `flow ls` on the manager show a connection to the chosen virtual address.
    fn shows_a_connection(&self, client: &LabEndpoint) -> Result<()> {
        let monitor = Monitor::start(self.lab, self.manager, &["--service", &self.service()])?;
        let _open = eventually(&format!("{} answers", self.vip()), TIMEOUT, || converse(client, self.vip()))?;
        monitor.wait_for(
            EventKind::Flow,
            self.node.name(),
            &format!("-> {}:{TARGET_PORT}", self.backend()),
        )?;
        let query = FlowQuery { service: Some(self.service()), ..FlowQuery::default() };
        let flows = self.manager.ask(&routes::LIST_FLOWS.request(&query))?.flows;
        ensure!(flows.iter().any(|flow| flow.to == self.vip()), "{flows:#?}");
        Ok(())
    }

    fn traces(&self) -> Result<()> {
        let name = self.node.name();
        let other = self.manager.name();
        let to_backend = format!("client-{other} {}:{TARGET_PORT}", self.service());
        let steps = [format!("{name} receives it from {other}"), format!("{} listens on", self.backend())];
        expect(self.manager, &to_backend, TraceVerdict::Ok, &[&steps[0], &steps[1]])?;

        // The node looks the name up, and sends the probe. It does neither for a worker.
        let from_node = format!("client-{name} client-{other}");
        expect(self.manager, &from_node, TraceVerdict::Ok, &[&format!("client-{name} has the reply")])?;
        let refusal = format!("{} is a worker, and may not", self.worker.name());
        expect(self.worker, &from_node, TraceVerdict::Unknown, &[&refusal])?;

        self.node.netns().ip("route add unreachable 192.0.2.99")?;
        let outside = format!("client-{name} 192.0.2.99:80");
        expect(self.manager, &outside, TraceVerdict::Failed, &["the host has no route to the outside"])?;
        self.node.netns().ip("route delete unreachable 192.0.2.99").map(drop)
    }

    /// `compose up` asks whether a port is free, and whether all nodes know a backend.
    fn helps_to_deploy(&self, backend: &LabEndpoint) -> Result<()> {
        let process = ListeningProcess::start(self.node.netns(), "TCP-LISTEN:9000")?;
        let create = ["service", "create", "taken", "--network", "blue", "--publish", "9000:80"];
        expect_error(self.manager, &create, &[self.node.name(), &process.to_string()])?;
        let request = EndpointsConfirm::new(vec![backend.row.endpoint.id], true);
        eventually("all nodes know the backend", TIMEOUT, || {
            let confirmed = self.manager.ask(&routes::CONFIRM_ENDPOINTS.request(&request))?;
            ensure!(confirmed.missing.is_empty(), "{confirmed:?}");
            Ok(())
        })
    }

    /// Only the node records these connections, because the policy selects only its backend.
    fn enforces_and_records(&self, allowed: &LabEndpoint, denied: &LabEndpoint) -> Result<()> {
        let service = self.service();
        let selector = format!("service={service}");
        let rule = format!("tag.on={} port {TARGET_PORT}", self.manager.name());
        self.manager.ctl(&["policy", "create", &service, "--for", &selector, "--in", &rule, "--wait"])?;
        converse(allowed, self.vip())?;
        ensure!(is_closed(&denied.netns, Protocol::Tcp, self.vip())?, "{} is open", self.vip());
        let mut query = ConnectionQuery::default();
        query.selector = selector.parse()?;
        eventually(&format!("{} has the node's records", self.manager.name()), TIMEOUT, || {
            let found = self.manager.ask(&routes::LIST_CONNECTIONS.request(&query))?;
            let has = |verdict| found.connections.iter().any(|it| it.verdict == verdict);
            ensure!(has(Verdict::Allowed) && has(Verdict::Denied) && found.warnings.is_empty(), "{found:#?}");
            Ok(())
        })
    }
}

/// `doctor`, `service stats`, the dashboard and the removal of a network each ask all nodes.
fn hears_from_all_nodes(lab: &Lab, manager: &Node) -> Result<()> {
    eventually("all nodes examine themselves", 4 * TIMEOUT, || {
        let diagnosis = manager.ask(&routes::DOCTOR.request(&DoctorRequest::default()))?;
        // A constraint keeps each floating address on one node.
        let is_expected = diagnosis.findings.iter().all(|it| it.kind == "address_without_standby");
        ensure!(diagnosis.examined == 4 && is_expected, "{diagnosis:#?}");
        Ok(())
    })?;
    eventually("all nodes give their counters", TIMEOUT, || {
        let stats = manager.ask(&routes::STATS.request())?;
        ensure!(stats.missing.is_empty() && stats.down.is_empty(), "{stats:#?}");
        Ok(())
    })?;

    let desk = lab.namespace(&format!("desk-{}", manager.name()))?;
    let (_command, url) = open_dashboard(&desk, manager, &["--listen", "127.0.0.1:0"])?;
    eventually("the dashboard has the paths of all nodes", READY_TIMEOUT, || {
        // The request for the overview makes the agent ask the nodes.
        get(&desk, &format!("{url}overview.json"), &[])?;
        let paths: Value = serde_json::from_str(&get(&desk, &format!("{url}paths.json"), &[])?)?;
        ensure!((0..4).all(|from| paths["rows"][from][(from + 1) % 4][0] == true), "{paths}");
        Ok(())
    })?;

    run(manager, "network create unused")?;
    eventually("all nodes say that they do not need the network", TIMEOUT, || {
        manager.ask(&routes::REMOVE_UNUSED_NETWORK.request("unused")).map(drop)
    })
}

/// A manager that restarts forgets its locks. So only the other manager can tell it who has taken one before.
fn another_manager_keeps_a_lock(manager: &Node) -> Result<()> {
    // On a busy machine, the lock may run out during the restart.
    eventually("the other manager keeps the lock", 3 * READY_TIMEOUT, || {
        let name = format!("project{}", rand::random::<u32>());
        let change = |holder: &str, action| {
            let request = LockRequest::new(name.parse()?, holder.to_owned(), action);
            let response = eventually("the managers answer", TIMEOUT, || {
                manager.ask(&routes::CHANGE_LOCK.request(&request))
            })?;
            anyhow::Ok(response.held_by)
        };
        ensure!(change("first", LockAction::Take)?.is_none());
        manager.stop()?;
        manager.start()?;
        let held_by = change("second", LockAction::Take)?;
        ensure!(held_by.as_deref() == Some("first"), "the holder is {held_by:?}");
        Ok(())
    })?;
    manager.wait_ready(READY_TIMEOUT)
}

/// A free address of the LAN for this node to announce.
fn floating_address(node: &Node) -> IpAddr {
    match node.address(false) {
        IpAddr::V4(own) => Ipv4Addr::from_bits(own.to_bits() + 50).into(),
        IpAddr::V6(_) => unreachable!("the address is of IPv4"),
    }
}

fn converse(client: &LabEndpoint, server: SocketAddr) -> Result<Conversation> {
    let mut conversation = client.netns.run(|| Conversation::open(Protocol::Tcp, server, TIMEOUT / 2))?;
    conversation.ask(b"?")?;
    Ok(conversation)
}

fn run(node: &Node, arguments: &str) -> Result<()> {
    node.ctl(&Vec::from_iter(arguments.split(' '))).map(drop)
}
