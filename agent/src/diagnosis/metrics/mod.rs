//! Turns one [`Reading`] of a node into Prometheus's text format. Each scrape starts from nothing, so a backend that is gone
//! leaves no series behind. The names and labels are an interface: `docs/monitoring.md` lists them.

mod families;
mod reading;
#[cfg(test)]
mod tests;

use overlay_api::{BackendState, Counts, Majority, PathRow, Severity};

use self::families::Families;
pub(crate) use self::reading::{BackendReading, Managers, Reading, ServiceReading, SubnetReading};

/// The most objects of each kind that get series. Together, they keep a node below the bound that the manual states.
const MAX_FINDINGS: usize = 100;
const MAX_PEERS: usize = 128;
const MAX_SERVICES: usize = 500;
const MAX_SERVICE_DROPS: usize = 500;
const MAX_BACKENDS: usize = 1000;
const MAX_SUBNETS: usize = 250;

/// Returns the text of `/metrics`.
pub(crate) fn encode(reading: &Reading) -> Result<String, std::fmt::Error> {
    let mut out = Families::new(&reading.node);
    node(&mut out, reading);
    findings(&mut out, reading);
    peers(&mut out, reading);
    services(&mut out, reading);
    backends(&mut out, reading);
    tables(&mut out, reading);
    if let Some(managers) = &reading.managers {
        self::managers(&mut out, managers);
    }
    out.encode()
}

fn node(out: &mut Families, reading: &Reading) {
    out.gauge("build_info", "The version of the agent", ["version"]).set([&reading.version], 1.0);
    out.single("ready", "Whether the node is ready", reading.ready.into());
    out.single("encrypted", "Whether all nodes encrypt their packets", reading.is_encrypted.into());
    out.single("nodes", "Nodes in the cluster", reading.nodes as f64);
    out.single("nodes_alive", "Nodes whose agents are alive", reading.nodes_alive as f64);
    out.single("endpoints", "Endpoints on this node", reading.endpoints as f64);
    let drops = out.counter("dropped_packets", "Packets that this node has dropped", ["reason"]);
    reading.drops.iter().for_each(|(reason, packets)| drops.add([reason], *packets));
    let dns = out.counter("dns_queries", "DNS queries of this node's endpoints", ["result"]);
    reading.dns.iter().for_each(|(result, queries)| dns.add([result], *queries));
    let expiry =
        out.gauge("certificate_expiry_timestamp_seconds", "When a certificate ends", ["certificate"]);
    reading.certificates.iter().for_each(|(of, at)| expiry.set([of], *at as f64));
}

fn findings(out: &mut Families, reading: &Reading) {
    let name = |severity| match severity {
        Severity::Warning => "warning",
        Severity::Error => "error",
    };
    let counts = out.gauge("findings", "Faults in the cluster that this node knows of", ["severity"]);
    for severity in [Severity::Warning, Severity::Error] {
        counts.set(
            [name(severity)],
            reading.findings.iter().filter(|it| it.severity == severity).count() as f64,
        );
    }
    let labels = ["kind", "severity", "at", "network", "service"];
    let each = out.gauge("finding", "A fault in the cluster; overlayctl doctor explains it", labels);
    for finding in out.limit("findings", MAX_FINDINGS, &reading.findings, |it| it.severity != Severity::Error)
    {
        let place = &finding.place;
        let [network, service] =
            [&place.network, &place.service].map(|name| name.as_deref().unwrap_or_default());
        each.set([&finding.kind, name(finding.severity), &place.nodes.join(","), network, service], 1.0);
    }
}

fn peers(out: &mut Families, reading: &Reading) {
    let up = out.gauge("peer_up", "Whether a peer's data path answers", ["peer"]);
    let round_trip = out.gauge("peer_round_trip_seconds", "The latest round trip to a peer", ["peer"]);
    let loss =
        out.gauge("peer_loss_ratio", "The share of the recent echo requests without a reply", ["peer"]);
    let mtu = out.gauge("peer_mtu_bytes", "The largest IP packet that reaches a peer", ["peer"]);
    let handshake =
        out.gauge("peer_handshake_timestamp_seconds", "The latest handshake in the tunnel", ["peer"]);
    // Each node begins with the names after its own, so that every node of a large cluster is somebody's peer.
    let order = |path: &&PathRow| {
        let is_well = path.answers != Some(false) && path.loss.is_none_or(|loss| loss == 0.0);
        (is_well, path.to < reading.node, path.to.clone())
    };
    for path in out.limit("peers", MAX_PEERS, &reading.paths, order) {
        let values = [
            (&up, path.answers.map(f64::from)),
            (&round_trip, path.round_trip_us.map(|micros| f64::from(micros) / 1e6)),
            (&loss, path.loss.map(|loss| (f64::from(loss) * 1e4).round() / 1e4)),
            (&mtu, path.mtu.map(f64::from)),
            (&handshake, reading.handshakes.get(&path.to).map(|at| *at as f64)),
        ];
        for (gauge, value) in values {
            value.into_iter().for_each(|value| gauge.set([&path.to], value));
        }
    }
}

fn services(out: &mut Families, reading: &Reading) {
    let name = |state| match state {
        BackendState::Active => "active",
        BackendState::Starting => "starting",
        BackendState::Unhealthy => "unhealthy",
        BackendState::Draining
        | BackendState::Drained
        | BackendState::NodeDraining
        | BackendState::NodeDrained => "drained",
    };
    let backends =
        out.gauge("service_backends", "The backends of a service on all nodes", ["service", "state"]);
    for service in out.limit("services", MAX_SERVICES, &reading.services, |it| it.name.as_str()) {
        for state in ["active", "starting", "unhealthy", "drained"] {
            let count = service.backends.iter().filter(|backend| name(backend.state) == state).count();
            backends.set([&service.name, state], count as f64);
        }
    }
    let help = "Packets for a service that this node has dropped";
    let drops = out.counter("service_dropped_packets", help, ["service", "reason"]);
    let all =
        reading.services.iter().flat_map(|service| service.drops.iter().map(|drops| (&service.name, drops)));
    for (service, (reason, packets)) in out.limit("service_drops", MAX_SERVICE_DROPS, all, |it| *it) {
        drops.add([service, reason], *packets);
    }
}

fn backends(out: &mut Families, reading: &Reading) {
    let labels = ["service", "backend", "backend_node"];
    let up = out.gauge("backend_up", "Whether a backend on this node takes new connections", labels);
    let open = out.gauge(
        "backend_open_connections",
        "Open connections that this node forwards to a backend",
        labels,
    );
    let flows =
        out.counter("backend_connections", "Connections that this node has forwarded to a backend", labels);
    let packets = out.counter("backend_packets", "Packets that this node has forwarded to a backend", labels);
    let bytes = out.counter("backend_bytes", "Bytes that this node has forwarded to a backend", labels);
    let all =
        reading.services.iter().flat_map(|service| service.backends.iter().map(|it| (&service.name, it)));
    let order = |(service, backend): &(&String, &BackendReading)| {
        (backend.node != reading.node, backend.counts == Counts::default(), (*service).clone())
    };
    for (service, backend) in out.limit("backends", MAX_BACKENDS, all, order) {
        let values = [service.as_str(), &backend.name, &backend.node];
        if backend.node == reading.node {
            up.set(values, (backend.state == BackendState::Active).into());
        }
        open.set(values, backend.open as f64);
        flows.add(values, backend.counts.flows);
        packets.add(values, backend.counts.packets);
        bytes.add(values, backend.counts.bytes);
    }
}

fn tables(out: &mut Families, reading: &Reading) {
    let labels = ["network", "subnet"];
    let used = out.gauge("subnet_addresses_used", "Addresses of endpoints and services in a subnet", labels);
    let size =
        out.gauge("subnet_addresses", "Addresses that endpoints and services can have in a subnet", labels);
    let free_permille = |subnet: &&SubnetReading| (1000.0 - 1000.0 * subnet.used as f64 / subnet.size) as u32;
    for subnet in out.limit("subnets", MAX_SUBNETS, &reading.subnets, free_permille) {
        let net = subnet.net.to_string();
        used.set([&subnet.network, &net], subnet.used as f64);
        size.set([&subnet.network, &net], subnet.size);
    }
    let entries = out.gauge("map_entries", "Entries in a BPF map", ["map"]);
    let capacity = out.gauge("map_capacity", "Entries that a BPF map has room for", ["map"]);
    for map in &reading.maps {
        let name = map.name.to_lowercase();
        entries.set([&name], map.entries as f64);
        capacity.set([&name], map.capacity.into());
    }
    let help = "Flows in use that were forgotten because the flow table was full";
    out.counter("evicted_flows", help, []).add([], reading.evicted_flows);
}

fn managers(out: &mut Families, managers: &Managers) {
    out.single("manager_reachable", "Whether this node follows a manager", managers.reachable.into());
    out.single(
        "intent_version",
        "The version of the managers' state on this node",
        managers.intent_version as f64,
    );
    if managers.majority != Majority::Unknown {
        let answers = managers.majority == Majority::Answers;
        out.single("raft_majority", "Whether a majority of the managers answers", answers.into());
    }
    if let Some((leads, term, voters)) = managers.raft {
        out.single("raft_leader", "Whether this manager is the leader", leads.into());
        out.single("raft_term", "The Raft term, which rises with each election", term as f64);
        out.single("raft_voters", "Managers that vote", voters as f64);
    }
}
