//! Turns one [`Reading`] of a node into Prometheus's text format. Each scrape starts from nothing, so a backend that is gone
//! leaves no series behind. `declared` has the names, the labels and the bounds.

mod connections;
pub(super) mod declared;
mod families;
mod reading;
#[cfg(test)]
mod tests;

use overlay_api::{BackendState, Counts, Majority, PathRow, Severity};

use self::families::Families;
pub(crate) use self::reading::{BackendReading, Managers, Reading, ServiceReading, SubnetReading};

/// Returns the text of `/metrics`.
pub(crate) fn encode(reading: &Reading) -> Result<String, std::fmt::Error> {
    let mut out = Families::new(&reading.node);
    node(&mut out, reading);
    findings(&mut out, reading);
    floating(&mut out, reading);
    peers(&mut out, reading);
    services(&mut out, reading);
    backends(&mut out, reading);
    connections::add(&mut out, reading);
    tables(&mut out, reading);
    if let Some(managers) = &reading.managers {
        self::managers(&mut out, managers);
    }
    out.encode()
}

fn node(out: &mut Families, reading: &Reading) {
    out.gauge(&declared::BUILD_INFO).set([&reading.version], 1.0);
    out.single(&declared::READY, reading.ready.into());
    out.single(&declared::ENCRYPTED, reading.is_encrypted.into());
    out.single(&declared::NODES, reading.nodes as f64);
    out.single(&declared::NODES_ALIVE, reading.nodes_alive as f64);
    out.single(&declared::ENDPOINTS, reading.endpoints as f64);
    let drops = out.counter(&declared::DROPPED);
    reading.drops.iter().for_each(|(reason, packets)| drops.add([reason], *packets));
    let lookups = out.counter(&declared::CACHE_LOOKUPS);
    lookups.add(["hit"], reading.cache.hits);
    lookups.add(["miss"], reading.cache.misses);
    out.counter(&declared::REPAIRS).add([], reading.repairs);
    let dns = out.counter(&declared::DNS_QUERIES);
    reading.dns.iter().for_each(|(result, queries)| dns.add([result], *queries));
    let expiry = out.gauge(&declared::CERTIFICATE_EXPIRY);
    reading.certificates.iter().for_each(|(of, at)| expiry.set([of], *at as f64));
}

fn findings(out: &mut Families, reading: &Reading) {
    let name = |severity| match severity {
        Severity::Warning => "warning",
        Severity::Error => "error",
    };
    let counts = out.gauge(&declared::FINDINGS);
    for severity in [Severity::Warning, Severity::Error] {
        counts.set(
            [name(severity)],
            reading.findings.iter().filter(|it| it.severity == severity).count() as f64,
        );
    }
    let each = out.gauge(&declared::FINDING);
    for finding in out.limit(&declared::MAX_FINDINGS, &reading.findings, |it| it.severity != Severity::Error)
    {
        let place = &finding.place;
        let [network, service] =
            [&place.network, &place.service].map(|name| name.as_deref().unwrap_or_default());
        each.set([&finding.kind, name(finding.severity), &place.nodes.join(","), network, service], 1.0);
    }
}

fn floating(out: &mut Families, reading: &Reading) {
    let (announced, moved) = (out.gauge(&declared::FLOATING_ANNOUNCED), out.gauge(&declared::FLOATING_MOVED));
    for row in &reading.floating {
        let name = row.address.name.as_str();
        announced.set([name], row.nodes.contains(&reading.node).into());
        if let Some((reason, at)) = row.reason.zip(row.moved_at) {
            moved.set([name, reason.as_str()], at as f64);
        }
    }
}

fn peers(out: &mut Families, reading: &Reading) {
    let up = out.gauge(&declared::PEER_UP);
    let round_trip = out.gauge(&declared::PEER_ROUND_TRIP);
    let loss = out.gauge(&declared::PEER_LOSS);
    let mtu = out.gauge(&declared::PEER_MTU);
    let handshake = out.gauge(&declared::PEER_HANDSHAKE);
    // Each node begins with the names after its own, so that every node of a large cluster is somebody's peer.
    let order = |path: &&PathRow| {
        let is_well = path.answers != Some(false) && path.loss.is_none_or(|loss| loss == 0.0);
        (is_well, path.to < reading.node, path.to.clone())
    };
    for path in out.limit(&declared::MAX_PEERS, &reading.paths, order) {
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
    let backends = out.gauge(&declared::SERVICE_BACKENDS);
    for service in out.limit(&declared::MAX_SERVICES, &reading.services, |it| it.name.as_str()) {
        for state in ["active", "starting", "unhealthy", "drained"] {
            let count = service.backends.iter().filter(|backend| name(backend.state) == state).count();
            backends.set([&service.name, state], count as f64);
        }
    }
    let idle = out.gauge(&declared::SERVICE_IDLE);
    for service in
        out.limit(&declared::MAX_IDLE, reading.services.iter().filter(|it| it.is_idle), |it| it.name.as_str())
    {
        idle.set([&service.name], 1.0);
    }
    let drops = out.counter(&declared::SERVICE_DROPPED);
    let all =
        reading.services.iter().flat_map(|service| service.drops.iter().map(|drops| (&service.name, drops)));
    for (service, (reason, packets)) in out.limit(&declared::MAX_SERVICE_DROPS, all, |it| *it) {
        drops.add([service, reason], *packets);
    }
}

fn backends(out: &mut Families, reading: &Reading) {
    let up = out.gauge(&declared::BACKEND_UP);
    let open = out.gauge(&declared::BACKEND_OPEN);
    let flows = out.counter(&declared::BACKEND_CONNECTIONS);
    let packets = out.counter(&declared::BACKEND_PACKETS);
    let bytes = out.counter(&declared::BACKEND_BYTES);
    let all =
        reading.services.iter().flat_map(|service| service.backends.iter().map(|it| (&service.name, it)));
    let order = |(service, backend): &(&String, &BackendReading)| {
        (backend.node != reading.node, backend.counts == Counts::default(), (*service).clone())
    };
    for (service, backend) in out.limit(&declared::MAX_BACKENDS, all, order) {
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
    let used = out.gauge(&declared::SUBNET_USED);
    let size = out.gauge(&declared::SUBNET_SIZE);
    let free_permille = |subnet: &&SubnetReading| (1000.0 - 1000.0 * subnet.used as f64 / subnet.size) as u32;
    for subnet in out.limit(&declared::MAX_SUBNETS, &reading.subnets, free_permille) {
        let net = subnet.net.to_string();
        used.set([&subnet.network, &net], subnet.used as f64);
        size.set([&subnet.network, &net], subnet.size);
    }
    let entries = out.gauge(&declared::MAP_ENTRIES);
    let capacity = out.gauge(&declared::MAP_CAPACITY);
    for map in &reading.maps {
        let name = map.name.to_lowercase();
        entries.set([&name], map.entries as f64);
        capacity.set([&name], map.capacity.into());
    }
    let removed = out.counter(&declared::REMOVED_FLOWS);
    for (reason, flows) in &reading.removed_flows {
        removed.add([reason], *flows);
    }
    out.counter(&declared::EVICTED_FLOWS).add([], reading.evicted_flows);
    out.counter(&declared::RECLAIMED_FLOWS).add([], reading.shortages.reclaimed);
    out.counter(&declared::WAITING_FLOWS).add([], reading.shortages.waited);
    out.counter(&declared::DISPLACED_FLOWS).add([], reading.shortages.displaced);
    out.counter(&declared::RECLAIMED_PORTS).add([], reading.shortages.ports);
}

fn managers(out: &mut Families, managers: &Managers) {
    out.single(&declared::MANAGER_REACHABLE, managers.reachable.into());
    out.single(&declared::INTENT_VERSION, managers.intent_version as f64);
    if managers.majority != Majority::Unknown {
        let answers = managers.majority == Majority::Answers;
        out.single(&declared::RAFT_MAJORITY, answers.into());
    }
    if let Some((leads, term, voters)) = managers.raft {
        out.single(&declared::RAFT_LEADER, leads.into());
        out.single(&declared::RAFT_TERM, term as f64);
        out.single(&declared::RAFT_VOTERS, voters as f64);
    }
}
