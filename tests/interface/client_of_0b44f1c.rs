//! A program that was written against the package `overlay` of 0b44f1c. It builds each request as that release's `overlayctl`
//! and its Docker driver do, with struct literals that list every field.
//!
//! Never adapt this file to a change. If it does not compile, users' programs do not either: a later field belongs in a new type.

use std::collections::BTreeSet;

use overlay::api::{
    AddressQuery, Apply, BackendUpdate, Backup, Capture, ClusterInit, ClusterJoin, ClusterLeave,
    ClusterRestore, ClusterSetAddress, ClusterUpdate, ConfirmRequest, DoctorRequest, EncryptionChange,
    EndpointAttach, EndpointUpdate, EventKind, EventQuery, FlowFlush, FlowQuery, JoinTokenQuery,
    NetworkCreate, NodeRemove, NodeRole, NodeUpdate, ServiceCreate, ServiceUpdate, TraceQuery, Unpublish,
};
use overlay::flows::FlowProtocol;
use overlay::model::{
    Availability, DefaultRoute, Labels, NetworkOptions, Protocol, Role, Seconds, ServiceOptions,
    ServiceOptionsChange, SourceIp,
};
use serde_json::json;

/// Each module of 0b44f1c, with names from it.
#[expect(unused_imports, reason = "they only have to exist")]
mod paths {
    use overlay::address::{Addresses as _, Fingerprint as _, Host as _, MachineIds as _, Standing as _};
    use overlay::api::former::{
        FlowQueryBody as _, NetworkBody as _, NetworkCreateBody as _, ProtocolFilter as _, ServiceBody as _,
        ServiceCreateBody as _, ServiceUpdateBody as _, adapt_services_for_overlayctl as _,
        approximate_for_3b8f79e as _,
    };
    use overlay::attach::{
        AttachContext as _, AttachDecision as _, AttachError as _, Random as _, ResolvedEndpoint as _,
        UnusedGrants as _, forget_drain as _, is_replaced as _, plan as _, reclaim as _, replaces as _,
        resolve_backend as _, resolve_endpoint as _, update as _,
    };
    use overlay::backends::{
        Fitness as _, changed_primaries as _, fitness as _, fitness_for as _, is_published as _,
    };
    use overlay::codec::{DecodeError as _, EncodeError as _, decode as _, decode_exact as _, encode as _};
    use overlay::config::{
        Config as _, ConfigError as _, FlowTimeouts as _, LogFilter as _, MeshHook as _, Overrides as _,
    };
    use overlay::dashboard::{
        History as _, NodeReport as _, Path as _, Rate as _, Recent as _, STEP as _, STEPS as _, Sums as _,
        Survey as _, is_own_host as _,
    };
    use overlay::declared::{
        Conflict as _, Members as _, Plan as _, check as _, check_constraints as _, ignored as _,
        is_within_labels as _, missing as _, plan as _, release as _,
    };
    use overlay::docker_api::{
        API_VERSION as _, Answer as _, Catalog as _, CatalogInput as _, DockerApiError as _, Query as _,
        Request as _, Subscription as _, version as _,
    };
    use overlay::doctor::{
        BURST as _, Certificate as _, Depth as _, Disk as _, EndpointObservation as _, Examination as _,
        HeldPort as _, History as _, HostObservation as _, Interface as _, Listener as _, SAMPLE as _,
        Usage as _, clock_ahead as _, diagnose as _, diagnose_without_agent as _, loss_percent as _,
        of_lone_host as _, peers_to_probe as _,
    };
    use overlay::error::{ApiError as _, ErrorCode as _};
    use overlay::events::{
        ClusterState as _, DnsQuery as _, Fate as _, Filter as _, Headers as _, History as _, Origin as _,
        PacketEvent as _, Roster as _, protocol as _, tcp as _,
    };
    use overlay::facts::{
        BUCKET_COUNT as _, CheckedVteps as _, Delta as _, FactStore as _, GrantedView as _, Knock as _,
        MAX_ANNOUNCED as _, MAX_UNREACHED as _, MergeOutcome as _, NodeFact as _, NodeView as _, Path as _,
        Presence as _, Pull as _, RETENTION as _, Record as _, RecordKey as _, Report as _, Symptom as _,
        UngrantedEndpoints as _, Version as _, View as _, differing_buckets as _, fnv1a as _,
    };
    use overlay::firewall::{
        Blocker as _, Family as _, Place as _, Route as _, RuleId as _, Table as _, iptables as _,
        nftables as _,
    };
    use overlay::flows::{
        Backend as _, BackendIndex as _, FlowEntry as _, FlowFilter as _, FlowOwner as _, FlowProtocol as _,
        FlowScope as _, FlowState as _, FlowUser as _, RecentFlows as _,
    };
    use overlay::health::{
        Checks as _, Failure as _, Probe as _, Tracker as _, awaited_udp_ports as _, before_checks as _,
        checked_port as _,
    };
    use overlay::hex::{decode as _, encode as _};
    use overlay::intent::{
        AdmitNode as _, Batch as _, BatchPart as _, Block as _, CaKeys as _, Claim as _, Cluster as _,
        Command as _, Constrained as _, CreateNetwork as _, CreateService as _, DrainState as _,
        Encryption as _, EncryptionError as _, GossipKeys as _, GrantBlock as _, GrantMac as _, Grants as _,
        Intent as _, IntentDelta as _, IntentError as _, InvalidRevision as _, Leftovers as _,
        MAX_MANAGERS as _, NodeChange as _, Recovered as _, RecoveryReport as _, ReleaseBlock as _,
        Reply as _, Revision as _, SecretString as _, Secrets as _, ServiceChange as _, ServiceError as _,
        SetTunnel as _, State as _, TrustError as _, UnmetConstraint as _, UpdateNetwork as _, Witness as _,
        WrongBase as _, apply as _, recover as _,
    };
    use overlay::lb::{
        BackendSlot as _, Generation as _, MaglevBackend as _, MaglevBackends as _, MaglevTable as _,
        Region as _, ServiceSlot as _, Slot as _, SlotAllocator as _, TableAllocator as _, id_of_port as _,
        maglev as _, regions as _, slots as _,
    };
    use overlay::manifest::{
        Manifest as _, Plan as _, check_network as _, check_service as _, decode as _, differs as _,
        export as _, plan as _, read as _,
    };
    use overlay::model::{
        Affinity as _, AllowFrom as _, Attachment as _, Availability as _, CONNECTION_LABEL as _,
        CONTAINER_LABEL as _, Constraint as _, ContainerInfo as _, ContainerState as _, DefaultRoute as _,
        Endpoint as _, EndpointId as _, EndpointMode as _, ExposedPort as _, Health as _, HealthCheck as _,
        HealthState as _, HostAddress as _, Invalid as _, LabelPrefixes as _, Labels as _, Level as _,
        MacAddr as _, ManagerAddress as _, Name as _, Nat as _, NetnsId as _, NetnsRef as _, Network as _,
        NetworkId as _, NetworkOptions as _, Node as _, NodeId as _, PREFER_LABEL as _, PortRange as _,
        Preference as _, Protocol as _, Publish as _, PublishMode as _, ReservedAddress as _,
        ReturnPath as _, Role as _, Seconds as _, Service as _, ServiceDeclaration as _, ServiceId as _,
        ServiceMembership as _, ServiceOptions as _, ServiceOptionsChange as _, Severity as _, SourceIp as _,
        Subnet as _, Tunnel as _, TunnelKey as _, TunnelStage as _, Unavailable as _, UnderlayFamily as _,
        UnsupportedLevel as _, Vip as _, Vni as _, Weight as _, by_family as _, check_ifname as _,
        parse_duration as _,
    };
    use overlay::names::{
        Asker as _, Directory as _, DockerConnection as _, DockerContainer as _, DockerContainers as _,
        NameServer as _, Owners as _, ResolvConf as _, ServicePort as _, SharedName as _, shared_names as _,
    };
    use overlay::preference::{keep_preferred as _, nodes_to_measure as _};
    use overlay::reachability::{
        Distances as _, Hearsay as _, Liveness as _, Peer as _, Reachability as _, ReachabilityReport as _,
        Reply as _, Requests as _, RoundTrips as _, SMALL_ECHO as _, WATCHED_PEERS as _,
    };
    use overlay::reconcile::{
        desired as _, host_access as _, links as _, mesh as _, plan as _, scope as _, tables as _,
    };
    use overlay::redact::{REDACTED as _, json as _, log as _, settings as _, text as _};
    use overlay::removal::{DockerAnswer as _, Keep as _, Need as _, check as _, commands as _, need as _};
    use overlay::stack::{
        Converted as _, Deployment as _, Environment as _, RESERVED_NETWORKS as _, StackError as _,
        convert as _,
    };
    use overlay::trace::{
        FIRST_PROBE_PORT as _, Host as _, Inspection as _, Inspections as _, Lookup as _, Outcome as _,
        Path as _, Plan as _, Probe as _, Report as _, Sender as _, Sent as _, Sightings as _, Source as _,
        Target as _, visible_to as _,
    };
    use overlay::traffic::{Counts as _, Traffic as _};
    use overlay::tunnel::{
        Device as _, Peer as _, Peers as _, SecretKey as _, Step as _, UNUSED_ADDRESS as _,
        device_address as _, mtu as _, uapi as _, without_session as _,
    };
    use overlay::yaml::MAX_FILE_BYTES as _;
}

/// Checks that a request has the JSON that the agent of 0b44f1c takes.
macro_rules! sends {
    ($request:expr, $json:tt) => {
        assert_eq!(json!($request), json!($json));
    };
}

#[test]
fn requests_about_the_cluster() -> anyhow::Result<()> {
    let (advertise_addr, listen_addr, manager) = (None, None, "192.0.2.1:2377".parse()?);
    sends!(
        ClusterInit { advertise_addr, listen_addr, cert_lifetime: None, force_new_cluster: false, encrypt: true },
        {"advertise_addr": null, "listen_addr": null, "cert_lifetime": null, "force_new_cluster": false, "encrypt": true}
    );
    sends!(
        ClusterJoin { token: "T".into(), manager, advertise_addr, listen_addr },
        {"token": "T", "manager": "192.0.2.1:2377", "advertise_addr": null, "listen_addr": null}
    );
    sends!(JoinTokenQuery { role: Role::Worker, rotate: true }, {"role": "worker", "rotate": true});
    sends!(ClusterLeave { force: true }, {"force": true});
    sends!(ClusterSetAddress { advertise_addr, listen_addr, manager: Some(manager) }, {"manager": "192.0.2.1:2377"});
    sends!(ClusterUpdate { worker_ports: Some(vec!["80-90".parse()?]) }, {"worker_ports": ["80-90"]});
    sends!(AddressQuery { address: "eth0".parse()?, peer: None }, {"address": "eth0", "peer": null});
    sends!(EncryptionChange { on: true }, {"on": true});
    let [version, cluster, sha256, state] = ["0.1.0", "c", "00", "{}"].map(String::from);
    let backup = Backup { format: Backup::FORMAT, version, taken_at: 7, cluster, sha256, state };
    sends!(ClusterRestore { backup, advertise_addr, listen_addr }, {
        "backup": {"format": 1, "version": "0.1.0", "taken_at": 7, "cluster": "c", "sha256": "00", "state": "{}"},
        "advertise_addr": null, "listen_addr": null,
    });
    sends!(
        NodeUpdate { availability: Some(Availability::Drain), labels_rm: vec![], labels_add: Labels::new() },
        {"availability": "drain", "labels_rm": [], "labels_add": {}}
    );
    sends!(NodeRole { role: Role::Manager }, {"role": "manager"});
    sends!(NodeRemove { force: true }, {"force": true});
    Ok(())
}

#[test]
fn requests_about_networks_and_endpoints() -> anyhow::Result<()> {
    let options = NetworkOptions {
        internal: true,
        metadata: false,
        allow_overlap: false,
        constraints: BTreeSet::new(),
        ..NetworkOptions::default()
    };
    let request = NetworkCreate {
        name: "blue".parse()?,
        subnets: vec![],
        gateways: vec![],
        options,
        labels: Labels::new(),
    };
    sends!(request, {
        "name": "blue", "subnets": [], "gateways": [], "labels": {},
        "options": {"mtu": null, "internal": true, "metadata": false, "allow_overlap": false},
    });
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
    sends!(request, {
        "netns": "web1", "container": null, "network": "blue", "name": "web1", "ip": null, "ip6": null, "mac": null,
        "ifname": null, "aliases": [], "labels": {}, "forward": false, "service": null, "weight": null, "publish": [],
    });
    sends!(
        EndpointUpdate { name: None, aliases: None, service: None, container_info: None, handed_over: true },
        {"name": null, "aliases": null, "service": null, "handed_over": true}
    );
    Ok(())
}

#[test]
fn requests_about_services() -> anyhow::Result<()> {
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
    let options =
        ServiceOptions { constraints: BTreeSet::new(), ..ServiceOptions::default().with(change.clone()) };
    let request = ServiceCreate {
        name: "web".parse()?,
        networks: vec!["blue".into()],
        publish: vec![],
        options,
        labels: Labels::new(),
    };
    sends!(request, {
        "name": "web", "networks": ["blue"], "publish": [], "labels": {},
        "options": {
            "endpoint_mode": "vip", "source_ip": "snat", "return_path": "auto", "allow_from": "any", "affinity": "none",
            "stop_grace_period": "10s", "unavailable": "reject", "health": "ports", "health_interval": "1s",
            "health_timeout": "1s", "health_retries": 3, "health_start_period": "30s",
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
        labels_rm: vec![],
    };
    sends!(request, {
        "networks_add": [], "networks_rm": [], "publish_add": [], "publish_rm": [{"published": "80", "protocol": "tcp"}],
        "labels_add": {}, "labels_rm": [],
        "options": {
            "endpoint_mode": null, "source_ip": "snat", "return_path": null, "allow_from": null, "affinity": null,
            "stop_grace_period": null, "unavailable": null, "health": null, "health_interval": null,
            "health_timeout": null, "health_retries": null, "health_start_period": null,
        },
    });
    sends!(BackendUpdate { drained: true }, {"drained": true});
    sends!(ConfirmRequest { version: 7, wait: Seconds(2) }, {"version": 7, "wait": "2s"});
    sends!(
        Apply { file: "a.yaml".into(), content: "{}".into(), name: None, prune: false, dry_run: true },
        {"file": "a.yaml", "content": "{}", "prune": false, "dry_run": true}
    );
    Ok(())
}

#[test]
fn requests_for_diagnosis() {
    sends!(DoctorRequest { repair: true }, {"repair": true});
    sends!(Capture { snapshot_length: Some(96) }, {"snapshot_length": 96});
    sends!(TraceQuery { from: "web1".into(), to: "db:5432".into() }, {"from": "web1", "to": "db:5432"});
    let request = EventQuery {
        kinds: vec![EventKind::Drop],
        endpoint: None,
        service: None,
        network: None,
        node: None,
        since_seconds: None,
        follow: true,
    };
    sends!(request, {"kinds": ["drop"], "follow": true});
    sends!(
        FlowQuery { service: None, backend: None, protocol: Some(FlowProtocol::Udp), limit: 10 },
        {"service": null, "backend": null, "protocol": "udp", "limit": 10}
    );
    sends!(FlowFlush { all: true, service: None, backend: None }, {"all": true, "service": null, "backend": null});
}
