//! A program that was written against the package `overlay` of 173ed4e. It builds a request for each route as that release allowed:
//! with a struct literal that lists every field, or with the constructor and the fields of a `#[non_exhaustive]` type.
//!
//! Never adapt this file to a change. If it does not compile, users' programs do not either: a later field belongs in a new type.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use overlay::api::http::Extended;
use overlay::api::routes::*;
use overlay::api::{
    AddressQuery, Apply, BackendUpdate, Backup, Capture, ClusterInit, ClusterJoin, ClusterLeave,
    ClusterRestore, ClusterSetAddress, ClusterUpdate, ConfirmRequest, ConnectionQuery, ContainerAdmit,
    ContainerJoin, ContainerOffer, ContainerSpec, ContainerStep, DirectedRule, DoctorRequest,
    EncryptionChange, EndpointAttach, EndpointUpdate, EndpointsConfirm, EventKind, EventQuery, FlowFlush,
    FlowProtocol, FlowQuery, JoinTokenQuery, LockAction, LockRequest, ManagerQuery, NetworkCreate,
    NetworkExpose, NetworkUpdate, NodeRemove, NodeRole, NodeUpdate, PolicyChange, ServiceCreate,
    ServiceUpdate, SuggestionQuery, TraceQuery, Unpublish,
};
use overlay::model::{
    Announcement, Availability, Bandwidth, ClusterOptions, ContainerInfo, ContainerState, DefaultRoute,
    Direction, EGRESS_LABEL, EndpointId, ExposedPort, FloatingAddress, HealthState, ImageLabels, Labels,
    ManagerHost, Multicast, NetworkId, NetworkOptions, Peer, Policy, PolicyMode, Ports, Preference, Protocol,
    Role, Rule, Seconds, Selector, SelectorKey, ServiceDeclaration, ServiceOptions, ServiceOptionsChange,
    SharedAddress, SourceIp, Term, VIP_LABEL,
};
use serde_json::{Value, json};

/// The modules of `overlay::api`, with their names. Its own names are in `recorded`.
#[expect(unused_imports, reason = "they only have to exist")]
mod paths {
    use overlay::api::http::{
        Call as _, CallError as _, Content as _, Description as _, Empty as _, Json as _, JsonLines as _,
        Method as _, Pcapng as _, RequestBody as _, Route as _, RouteInfo as _, Upgrade as _,
        parse_body as _,
    };
    use overlay::api::model::{
        Affinity as _, AllowFrom as _, AllowedPorts as _, Announcement as _, Attachment as _,
        Availability as _, Bandwidth as _, CONNECTION_LABEL as _, CONTAINER_LABEL as _, ClusterOption as _,
        ClusterOptions as _, Constraint as _, ContainerInfo as _, ContainerState as _, DefaultRoute as _,
        Direction as _, DnsPattern as _, EGRESS_LABEL as _, Endpoint as _, EndpointId as _,
        EndpointMode as _, ExposedPort as _, FIRST_LABEL as _, FloatingAddress as _, HOST_LABEL as _,
        Health as _, HealthCheck as _, HealthState as _, HostAddress as _, IDENTITY_LABEL as _,
        IFNAME_PREFIX_LABEL as _, IFNAME_PREFIX_OPTION as _, INHERITED_LABEL as _, ImageLabels as _,
        Invalid as _, LEASE_LABEL as _, LabelPrefixes as _, Labels as _, Level as _, MacAddr as _,
        ManagerAddress as _, ManagerHost as _, MoveReason as _, Multicast as _, Name as _, Nat as _,
        NetnsId as _, NetnsRef as _, Network as _, NetworkId as _, NetworkOptions as _, Node as _,
        NodeId as _, PREFER_LABEL as _, Peer as _, Policy as _, PolicyMode as _, PortRange as _, Ports as _,
        Preference as _, Protocol as _, Publish as _, PublishMode as _, ReservedAddress as _,
        ReturnPath as _, Role as _, Rule as _, STATIC_LABEL as _, Seconds as _, Selector as _,
        SelectorKey as _, Service as _, ServiceDeclaration as _, ServiceId as _, ServiceMembership as _,
        ServiceOptions as _, ServiceOptionsChange as _, Severity as _, SharedAddress as _, SourceIp as _,
        Subnet as _, TAG_LABEL as _, Term as _, Tunnel as _, TunnelKey as _, TunnelStage as _,
        Unavailable as _, UnderlayFamily as _, UnsupportedLevel as _, VIP_LABEL as _, Vip as _, Vni as _,
        WILDCARDS_LABEL as _, Weight as _, by_family as _, check_ifname as _, check_ifname_prefix as _,
        parse_duration as _, split_protocol as _,
    };
    use overlay::api::routes::all as _;
    use overlay::api::text::{
        Hinted as _, MAX_CAUSE as _, for_terminal as _, list as _, shorten as _, shorten_lines as _,
        split_chain as _, split_hint as _,
    };
}

/// Checks that a request has the method, the path and the JSON that the agent of 173ed4e takes.
macro_rules! sends {
    ($call:expr, $line:literal) => {
        let call = $call;
        assert_eq!(format!("{} {}", call.method, call.target), $line);
        assert!(call.body.is_empty(), "{} has a body", $line);
    };
    ($call:expr, $line:literal, $json:tt) => {
        let call = $call;
        assert_eq!(format!("{} {}", call.method, call.target), $line);
        assert_eq!(serde_json::from_slice::<Value>(&call.body)?, json!($json), "{}", $line);
    };
}

/// The text of the id whose bytes are all 1.
const ID: &str = "01010101010101010101010101010101";

fn labels() -> Labels {
    Labels::from([("a".to_owned(), "b".to_owned())])
}

#[test]
fn requests_without_arguments() -> Result<()> {
    sends!(BACKUP.request(), "GET /v1/cluster/backup");
    sends!(CLUSTER_OPTIONS.request(), "GET /v1/cluster/options");
    sends!(CA_ROTATION.request(), "GET /v1/cluster/ca");
    sends!(ROTATE_CA.request(), "POST /v1/cluster/ca", {});
    sends!(GOSSIP_KEY_ROTATION.request(), "GET /v1/cluster/key");
    sends!(ROTATE_GOSSIP_KEY.request(), "POST /v1/cluster/key", {});
    sends!(DASHBOARD.request(), "GET /v1/dashboard");
    sends!(CONNECT_TO_DASHBOARD.request(), "GET /v1/dashboard/connection");
    sends!(LIST_NODE_DETAILS.request(), "GET /v1/node-details");
    sends!(ENDPOINT_SOCKETS.request("x"), "GET /v1/endpoints/x/sockets");
    sends!(ENCRYPTION_PROGRESS.request(), "GET /v1/cluster/encryption");
    sends!(ROTATE_TUNNEL_KEY.request(), "POST /v1/local/rotate-key", {});
    sends!(LIST_ENDPOINTS.request(), "GET /v1/endpoints");
    sends!(LIST_LOCAL_ENDPOINTS.request(), "GET /v1/local/endpoints");
    sends!(INSPECT_ENDPOINT.request("x"), "GET /v1/endpoints/x");
    sends!(DETACH_ENDPOINT.request("x"), "DELETE /v1/endpoints/x");
    sends!(ENDPOINT_INTERFACE.request("x"), "GET /v1/endpoints/x/interface");
    sends!(UNEXPOSE_NETWORK.request("x"), "DELETE /v1/networks/x/exposure");
    sends!(PREPARE_PROXY.request("x"), "POST /v1/proxy/x", {});
    sends!(CONNECT_BY_PROXY.request("x"), "POST /v1/proxy/x/connection", {});
    sends!(LIST_FLOATING.request(), "GET /v1/floating-addresses");
    sends!(INSPECT_FLOATING.request("x"), "GET /v1/floating-addresses/x");
    sends!(REMOVE_FLOATING.request("x"), "DELETE /v1/floating-addresses/x");
    sends!(LIST_NETWORKS.request(), "GET /v1/networks");
    sends!(LIST_LOCAL_NETWORKS.request(), "GET /v1/local/networks");
    sends!(INSPECT_NETWORK.request("x"), "GET /v1/networks/x");
    sends!(REMOVE_NETWORK.request("x"), "DELETE /v1/networks/x");
    sends!(REMOVE_UNUSED_NETWORK.request("x"), "POST /v1/networks/x/remove-unused", {});
    sends!(LIST_NODES.request(), "GET /v1/nodes");
    sends!(INSPECT_NODE.request("x"), "GET /v1/nodes/x");
    sends!(PREPARE_SHUTDOWN.request(), "POST /v1/local/prepare-shutdown", {});
    sends!(LIST_POLICIES.request(), "GET /v1/policies");
    sends!(INSPECT_POLICY.request("x"), "GET /v1/policies/x");
    sends!(REMOVE_POLICY.request("x"), "DELETE /v1/policies/x");
    sends!(LIST_SERVICES.request(), "GET /v1/services");
    sends!(INSPECT_SERVICE.request("x"), "GET /v1/services/x");
    sends!(REMOVE_SERVICE.request("x"), "DELETE /v1/services/x");
    sends!(STATS.request(), "GET /v1/stats");
    sends!(SERVICE_STATS.request("x"), "GET /v1/stats/x");
    sends!(CONNECTION_STATS.request(), "GET /v1/connection-stats");
    sends!(STATUS.request(), "GET /v1/status");
    Ok(())
}

#[test]
fn requests_about_the_cluster() -> Result<()> {
    let advertise_addr = Some("192.0.2.2".parse()?);
    let listen_addr = None;
    let manager = "192.0.2.1:2377".parse()?;
    let mut more = ClusterOptions::default();
    more.worker_ports = Some("80-90".parse()?);
    more.image_labels = Some(ImageLabels::Use);
    let base = ClusterInit {
        advertise_addr,
        listen_addr,
        cert_lifetime: None,
        force_new_cluster: false,
        encrypt: true,
    };
    let init = Extended { base, more };
    let of_init = json!({
        "advertise_addr": "192.0.2.2", "listen_addr": null, "cert_lifetime": null, "force_new_cluster": false, "encrypt": true,
        "worker_ports": ["80-90"], "image_labels": "use",
    });
    sends!(INIT_CLUSTER.request(&init), "POST /v1/cluster/init", of_init);
    sends!(CHECK_INIT.request(&init), "POST /v1/cluster/check-init", of_init);
    let join = ClusterJoin { token: "T".into(), manager, advertise_addr, listen_addr };
    let of_join = json!({"token": "T", "manager": "192.0.2.1:2377", "advertise_addr": "192.0.2.2", "listen_addr": null});
    sends!(JOIN_CLUSTER.request(&join), "POST /v1/cluster/join", of_join);
    sends!(CHECK_JOIN.request(&join), "POST /v1/cluster/check-join", of_join);
    let request = JoinTokenQuery { role: Role::Worker, rotate: true };
    sends!(JOIN_TOKEN.request(&request), "POST /v1/cluster/join-token", {"role": "worker", "rotate": true});
    sends!(LEAVE_CLUSTER.request(&ClusterLeave { force: true }), "POST /v1/cluster/leave", {"force": true});
    let request = ClusterSetAddress { advertise_addr, listen_addr, manager: Some(manager) };
    sends!(SET_ADDRESS.request(&request), "POST /v1/cluster/set-address", {
        "advertise_addr": "192.0.2.2", "manager": "192.0.2.1:2377",
    });
    let base = ClusterUpdate { worker_ports: Some(vec!["80-90".parse()?]) };
    let request = Extended { base, more: ClusterOptions::of_new_cluster() };
    sends!(UPDATE_CLUSTER.request(&request), "POST /v1/cluster/update", {"worker_ports": ["80-90"], "image_labels": "ignore"});
    let request = AddressQuery { address: "eth0".parse()?, peer: None };
    sends!(FIND_ADDRESS.request(&request), "POST /v1/local/address", {"address": "eth0", "peer": null});
    let request = ManagerQuery::new(ManagerHost::Name("n1.example.com".into(), 2378));
    sends!(FIND_MANAGER.request(&request), "POST /v1/local/manager-address", {"manager": "n1.example.com:2378"});
    sends!(CHANGE_ENCRYPTION.request(&EncryptionChange { on: true }), "POST /v1/cluster/encryption", {"on": true});
    let [version, cluster, sha256, state] = ["0.2.0", "c", "00", "{}"].map(String::from);
    let backup = Backup { format: 5, version, taken_at: 7, cluster, sha256, state };
    sends!(RESTORE_CLUSTER.request(&ClusterRestore { backup, advertise_addr, listen_addr }), "POST /v1/cluster/restore", {
        "backup": {"format": 5, "version": "0.2.0", "taken_at": 7, "cluster": "c", "sha256": "00", "state": "{}"},
        "advertise_addr": "192.0.2.2", "listen_addr": null,
    });
    let request =
        NodeUpdate { availability: Some(Availability::Drain), labels_rm: vec![], labels_add: labels() };
    sends!(UPDATE_NODE.request("n2", &request), "POST /v1/nodes/n2", {
        "availability": "drain", "labels_rm": [], "labels_add": {"a": "b"},
    });
    sends!(SET_NODE_ROLE.request("n2", &NodeRole { role: Role::Manager }), "POST /v1/nodes/n2/role", {"role": "manager"});
    sends!(REMOVE_NODE.request("n2", &NodeRemove { force: true }), "DELETE /v1/nodes/n2", {"force": true});
    Ok(())
}

#[test]
fn requests_about_networks() -> Result<()> {
    let mut labels = Labels::new();
    Multicast::add_labels(&mut labels, true, [SharedAddress("10.7.0.250".parse()?, "lb".parse()?)]);
    let options = NetworkOptions {
        mtu: Some(1400),
        internal: true,
        metadata: false,
        allow_overlap: false,
        constraints: BTreeSet::new(),
    };
    let request = NetworkCreate {
        name: "blue".parse()?,
        subnets: vec!["10.7.0.0/24".parse()?],
        gateways: vec![],
        options,
        labels,
    };
    sends!(CREATE_NETWORK.request(&request), "POST /v1/networks", {
        "name": "blue", "subnets": ["10.7.0.0/24"], "gateways": [],
        "labels": {"overlay.multicast": "true", "overlay.shared-addresses": "10.7.0.250=lb"},
        "options": {"mtu": 1400, "internal": true, "metadata": false, "allow_overlap": false},
    });
    let mut request = NetworkUpdate::default();
    request.multicast = Some(true);
    request.shared_addresses_add = BTreeMap::from([("10.7.0.251".parse()?, "lb".parse()?)]);
    request.shared_addresses_rm = BTreeSet::from(["10.7.0.250".parse()?]);
    sends!(UPDATE_NETWORK.request("blue", &request), "POST /v1/networks/blue/update", {
        "multicast": true, "shared_addresses_add": {"10.7.0.251": "lb"}, "shared_addresses_rm": ["10.7.0.250"],
    });
    let mut request = NetworkExpose::default();
    request.allow_from = BTreeSet::from(["192.0.2.0/24".parse()?]);
    sends!(EXPOSE_NETWORK.request("blue", &request), "POST /v1/networks/blue/exposure", {"allow_from": ["192.0.2.0/24"]});
    Ok(())
}

#[test]
fn requests_about_endpoints() -> Result<()> {
    let request = EndpointAttach {
        netns: "web1".into(),
        container: None,
        network: "blue".into(),
        name: "web1".parse()?,
        ip: None,
        ip6: None,
        mac: None,
        ifname: None,
        aliases: vec![],
        labels: Labels::new(),
        forward: false,
        service: None,
        weight: None,
        publish: vec![],
        container_info: None,
        handover: false,
        default_route: DefaultRoute::Fallback,
    };
    assert_eq!(request, EndpointAttach::new("web1", "blue", "web1".parse()?));
    sends!(ATTACH_ENDPOINT.request(&request), "POST /v1/endpoints", {
        "netns": "web1", "container": null, "network": "blue", "name": "web1", "ip": null, "ip6": null, "mac": null,
        "ifname": null, "aliases": [], "labels": {}, "forward": false, "service": null, "weight": null, "publish": [],
    });
    let container_info = Some(ContainerInfo {
        id: "c1".into(),
        state: ContainerState::Running,
        health: Some(HealthState::Healthy),
        dns_names: vec!["web".into()],
        exposed: vec![ExposedPort { port: 80, protocol: Protocol::Tcp }],
        labels: labels(),
        declaration: None,
        omitted_label_bytes: None,
    });
    let request =
        EndpointUpdate { name: None, aliases: None, service: None, container_info, handed_over: true };
    sends!(UPDATE_ENDPOINT.request("blue/web1", &request), "POST /v1/endpoints/blue%2Fweb1", {
        "name": null, "aliases": null, "service": null, "handed_over": true,
        "container_info": {
            "id": "c1", "state": "running", "health": "healthy", "dns_names": ["web"],
            "exposed": [{"port": 80, "protocol": "tcp"}], "labels": {"a": "b"},
        },
    });
    Ok(())
}

#[test]
fn requests_of_dockers_driver() -> Result<()> {
    let network = NetworkId::from_bytes([1; 16]);
    let connection = || "e1".to_owned();
    let mut spec = ContainerSpec::new("c1".into(), "web1".parse()?);
    spec.declaration = Some(ServiceDeclaration {
        service: "web".parse()?,
        publish: BTreeSet::new(),
        networks: BTreeSet::from(["blue".parse()?]),
        project: Some("shop".into()),
        prefer: Preference::Local,
    });
    spec.labels = labels();
    spec.gateway_priorities = BTreeMap::from([("blue".to_owned(), 1)]);
    let mut offer = ContainerOffer::new(network, false);
    offer.chosen = Some("10.7.0.5".parse()?);
    offer.name = Some("web1".into());
    offer.candidates = vec!["c1".into()];
    offer.candidate_names = BTreeMap::from([("c1".to_owned(), "web1".to_owned())]);
    let mut admit = ContainerAdmit::new(connection(), vec!["10.7.0.5".parse()?]);
    admit.network = Some(network);
    admit.mac = Some("02:00:00:00:00:44".parse()?);
    admit.ifname = Some("eth0".into());
    admit.without_ipv6 = true;
    admit.host_ports = Vec::new();
    admit.spec = None;
    let mut join = ContainerJoin::new(connection(), "c1".into(), "/run/netns/c1".into());
    join.runtime_udp_ports = Some(vec![53]);
    join.spec = Some(spec);
    let change =
        EndpointUpdate { name: None, aliases: None, service: None, container_info: None, handed_over: false };
    let steps = [
        ContainerStep::Offer(offer),
        ContainerStep::Cancel { network },
        ContainerStep::Admit(admit),
        ContainerStep::Join(join),
        ContainerStep::HandOver { connection: connection() },
        ContainerStep::Describe { connection: connection(), change: Box::new(change), labels: labels() },
        ContainerStep::Disconnect { connection: connection() },
        ContainerStep::Forget { endpoints: vec![EndpointId::from_bytes([1; 16])] },
    ];
    let bodies = [
        json!({"offer": {
            "network": ID, "ipv6": false, "chosen": "10.7.0.5", "name": "web1", "candidates": ["c1"],
            "candidate_names": {"c1": "web1"},
        }}),
        json!({"cancel": {"network": ID}}),
        json!({"admit": {
            "connection": "e1", "addresses": ["10.7.0.5"], "network": ID, "mac": "02:00:00:00:00:44", "ifname": "eth0",
            "without_ipv6": true, "host_ports": [], "spec": null,
        }}),
        json!({"join": {
            "connection": "e1", "container": "c1", "netns": "/run/netns/c1", "runtime_udp_ports": [53],
            "spec": {
                "id": "c1", "name": "web1", "labels": {"a": "b"}, "gateway_priorities": {"blue": 1},
                "declaration": {"service": "web", "publish": [], "networks": ["blue"], "project": "shop", "prefer": "local"},
            },
        }}),
        json!({"hand_over": {"connection": "e1"}}),
        json!({"describe": {
            "connection": "e1", "labels": {"a": "b"},
            "change": {"name": null, "aliases": null, "service": null, "handed_over": false},
        }}),
        json!({"disconnect": {"connection": "e1"}}),
        json!({"forget": {"endpoints": [ID]}}),
    ];
    for (step, body) in steps.iter().zip(bodies) {
        sends!(TAKE_CONTAINER_STEP.request(step), "POST /v1/local/container-steps", body);
    }
    Ok(())
}

#[test]
fn requests_about_services() -> Result<()> {
    let change = ServiceOptionsChange {
        endpoint_mode: None,
        source_ip: Some(SourceIp::Snat),
        return_path: None,
        allow_from: None,
        affinity: None,
        stop_grace_period: None,
        unavailable: None,
        health: None,
        health_interval: None,
        health_timeout: None,
        health_retries: None,
        health_start_period: None,
        prefer: None,
        constraints: None,
    };
    let usual = ServiceOptions::default().with(change.clone());
    let options = ServiceOptions {
        endpoint_mode: usual.endpoint_mode,
        source_ip: usual.source_ip,
        return_path: usual.return_path,
        allow_from: usual.allow_from,
        affinity: usual.affinity,
        stop_grace_period: usual.stop_grace_period,
        unavailable: usual.unavailable,
        health: usual.health,
        health_interval: usual.health_interval,
        health_timeout: usual.health_timeout,
        health_retries: usual.health_retries,
        health_start_period: usual.health_start_period,
        prefer: Preference::Nearest,
        constraints: BTreeSet::new(),
    };
    let labels = Labels::from([
        (VIP_LABEL.to_owned(), "10.7.0.99".to_owned()),
        (EGRESS_LABEL.to_owned(), "front".to_owned()),
        (Bandwidth::label(Direction::In).to_owned(), Bandwidth::new(500_000)?.to_string()),
        (Bandwidth::label(Direction::Out).to_owned(), "10mbit".parse::<Bandwidth>()?.to_string()),
    ]);
    let request = ServiceCreate {
        name: "web".parse()?,
        networks: vec!["blue".into()],
        publish: vec![],
        options,
        labels,
    };
    sends!(CREATE_SERVICE.request(&request), "POST /v1/services", {
        "name": "web", "networks": ["blue"], "publish": [],
        "labels": {
            "overlay.vip": "10.7.0.99", "overlay.egress": "front", "overlay.bandwidth.in": "500kbit",
            "overlay.bandwidth.out": "10mbit",
        },
        "options": {
            "endpoint_mode": "vip", "source_ip": "snat", "return_path": "auto", "allow_from": "any", "affinity": "none",
            "stop_grace_period": "10s", "unavailable": "reject", "health": "ports", "health_interval": "1s",
            "health_timeout": "1s", "health_retries": 3, "health_start_period": "30s", "prefer": "nearest",
        },
    });
    let request = ServiceUpdate {
        networks_add: vec![],
        networks_rm: vec![],
        publish_add: vec![],
        publish_rm: vec![Unpublish { published: "80".parse()?, protocol: Protocol::Tcp }],
        options: change,
        constraints_add: vec![],
        constraints_rm: vec![],
        labels_add: Labels::new(),
        labels_rm: vec![EGRESS_LABEL.to_owned()],
    };
    sends!(UPDATE_SERVICE.request("web", &request), "POST /v1/services/web", {
        "networks_add": [], "networks_rm": [], "publish_add": [], "publish_rm": [{"published": "80", "protocol": "tcp"}],
        "labels_add": {}, "labels_rm": ["overlay.egress"],
        "options": {
            "endpoint_mode": null, "source_ip": "snat", "return_path": null, "allow_from": null, "affinity": null,
            "stop_grace_period": null, "unavailable": null, "health": null, "health_interval": null,
            "health_timeout": null, "health_retries": null, "health_start_period": null,
        },
    });
    let request = BackendUpdate { drained: true };
    sends!(UPDATE_BACKEND.request("web.web1", &request), "POST /v1/backends/web.web1", {"drained": true});
    let request = ConfirmRequest { version: 7, wait: Seconds(2) };
    sends!(CONFIRM.request(&request), "POST /v1/confirm", {"version": 7, "wait": "2s"});
    let request =
        Apply { file: "a.yaml".into(), content: "{}".into(), name: None, prune: false, dry_run: true };
    sends!(APPLY.request(&request), "POST /v1/apply", {"file": "a.yaml", "content": "{}", "prune": false, "dry_run": true});
    Ok(())
}

#[test]
fn requests_of_deployments() -> Result<()> {
    sends!(CHECK_PORTS.request(&vec!["8080:80".parse()?]), "POST /v1/check-ports", [
        {"published": "8080", "target": 80, "protocol": "tcp", "mode": "ingress", "address": null},
    ]);
    for (action, word) in
        [(LockAction::Take, "take"), (LockAction::Renew, "renew"), (LockAction::Release, "release")]
    {
        let request = LockRequest::new("shop".parse()?, "me".into(), action);
        sends!(CHANGE_LOCK.request(&request), "POST /v1/locks", {"name": "shop", "holder": "me", "action": word});
    }
    let request = EndpointsConfirm::new(vec![EndpointId::from_bytes([1; 16])], true);
    sends!(CONFIRM_ENDPOINTS.request(&request), "POST /v1/confirm-endpoints", {"endpoints": [ID], "serving": true});
    Ok(())
}

#[test]
fn requests_about_policies() -> Result<()> {
    let selector = Selector::from_iter([Term::is(SelectorKey::Project, "shop")]);
    let rule = Rule::new(
        Peer::Containers("service=web".parse()?),
        Some(BTreeSet::from([Ports::one(Ports::UDP, 53)])),
    );
    let mut policy = Policy::new("db".parse()?, selector.clone(), PolicyMode::Enforce);
    policy.incoming = Some(vec![rule.clone()]);
    policy.outgoing = Some(vec![Rule::new(Peer::Dns("*.example.com".parse()?), None)]);
    policy.labels = labels();
    sends!(CREATE_POLICY.request(&policy), "POST /v1/policies", {
        "name": "db", "for": "project=shop", "mode": "enforce", "labels": {"a": "b"},
        "in": [{"peer": "service=web", "ports": ["53/udp"]}], "out": [{"peer": "dns:*.example.com"}],
    });
    let mut change = PolicyChange::default();
    change.selector = Some(selector.clone());
    change.mode = Some(PolicyMode::Audit);
    change.rules_rm = vec![DirectedRule::new(Direction::In, rule)];
    change.rules_add = vec![DirectedRule::new(Direction::Out, Rule::new(Peer::Outside, None))];
    sends!(UPDATE_POLICY.request("db", &change), "POST /v1/policies/db", {
        "for": "project=shop", "mode": "audit",
        "rules_rm": [{"direction": "in", "rule": {"peer": "service=web", "ports": ["53/udp"]}}],
        "rules_add": [{"direction": "out", "rule": {"peer": "outside"}}],
    });
    let request = TraceQuery { from: "web1".into(), to: "db:5432".into() };
    sends!(CHECK_POLICIES.request(&request), "POST /v1/policy-check", {"from": "web1", "to": "db:5432"});
    let mut request = SuggestionQuery::default();
    request.selector = selector.clone();
    request.mode = PolicyMode::Audit;
    sends!(SUGGEST_POLICIES.request(&request), "POST /v1/policy-suggestion", {"selector": "project=shop", "mode": "audit"});
    let mut request = ConnectionQuery::default();
    request.selector = selector;
    sends!(LIST_CONNECTIONS.request(&request), "POST /v1/connections", {"selector": "project=shop"});
    Ok(())
}

#[test]
fn requests_about_floating_addresses() -> Result<()> {
    let mut address = FloatingAddress::new("front".parse()?, ["192.0.2.50".parse()?], Announcement::Bgp);
    address.constraints = BTreeSet::from(["node.role==manager".parse()?]);
    address.labels = labels();
    sends!(CREATE_FLOATING.request(&address), "POST /v1/floating-addresses", {
        "name": "front", "ips": ["192.0.2.50"], "announce": "bgp", "constraints": ["node.role==manager"], "labels": {"a": "b"},
    });
    Ok(())
}

#[test]
fn requests_for_diagnosis() -> Result<()> {
    sends!(DOCTOR.request(&DoctorRequest { repair: true }), "POST /v1/doctor", {"repair": true});
    let request = Capture { snapshot_length: Some(96) };
    sends!(CAPTURE.request("web1", &request), "POST /v1/endpoints/web1/capture", {"snapshot_length": 96});
    let request = TraceQuery { from: "web1".into(), to: "db:5432".into() };
    sends!(TRACE.request(&request), "POST /v1/trace", {"from": "web1", "to": "db:5432"});
    let request = EventQuery {
        kinds: vec![EventKind::Drop],
        endpoint: None,
        service: None,
        network: None,
        node: None,
        since_seconds: None,
        follow: true,
    };
    sends!(EVENTS.request(&request), "POST /v1/events", {"kinds": ["drop"], "follow": true});
    let request = FlowQuery { service: None, backend: None, protocol: Some(FlowProtocol::Udp), limit: 10 };
    sends!(LIST_FLOWS.request(&request), "POST /v1/flows", {"service": null, "backend": null, "protocol": "udp", "limit": 10});
    let request = FlowFlush { all: true, service: None, backend: None };
    sends!(FLUSH_FLOWS.request(&request), "POST /v1/flows/flush", {"all": true, "service": null, "backend": null});
    Ok(())
}
