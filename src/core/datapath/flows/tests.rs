use overlay_api::model::Weight;

use super::*;
use crate::datapath::reconcile::tables::BackendLocation;
use crate::services::lb::Slot as _;

fn service(byte: u8) -> ServiceId {
    ServiceId::from_bytes([byte; 16])
}

fn endpoint(byte: u8) -> EndpointId {
    EndpointId::from_bytes([byte; 16])
}

fn slot(number: u32) -> BackendSlot {
    BackendSlot::new(number).unwrap()
}

fn entry(byte: u8) -> BackendEntry {
    BackendEntry {
        service: ServiceSlot::new(byte.into()).unwrap(),
        endpoint: endpoint(byte),
        generation: Generation::of(service(byte), endpoint(byte)),
        vni: Vni::new(100).unwrap(),
        mac: "02:00:00:00:00:01".parse().unwrap(),
        ip4: Some([10, 1, 0, byte].into()),
        ip6: None,
        location: BackendLocation::Local { ifindex: 7 },
        weight: Weight::default(),
        accepts: true,
        vip_only: false,
    }
}

/// Service 1 with endpoint 1 in slot 1, and service 2 with endpoint 2 in slot 2.
fn backends() -> BackendIndex {
    let services = [1, 2].map(|byte| (ServiceSlot::new(byte.into()).unwrap(), service(byte)));
    let entries = [1, 2].map(|byte| (slot(byte.into()), entry(byte)));
    BackendIndex::new(&services.into(), &entries.into())
}

fn flow(scope: FlowScope, backend: Option<(BackendSlot, Generation)>) -> FlowEntry {
    FlowEntry {
        idle: Duration::ZERO,
        scope,
        protocol: FlowProtocol::Tcp,
        vni: Vni::new(100).ok(),
        from: "10.1.0.2:80".parse().unwrap(),
        to: "192.0.2.9:40000".parse().unwrap(),
        translated: None,
        via: None,
        backend,
        state: FlowState::Established,
    }
}

#[test]
fn flows_belong_to_the_backend_that_they_hold_or_come_from() {
    let backends = backends();
    let first = FlowOwner::Backend(Backend { service: service(1), endpoint: endpoint(1) });
    let second = FlowOwner::Backend(Backend { service: service(2), endpoint: endpoint(2) });
    let kept = |byte: u8| Some((slot(byte.into()), entry(1).generation));
    for (flow, owner) in [
        (flow(FlowScope::Ingress, kept(1)), first),
        (flow(FlowScope::Vip, kept(1)), first),
        (flow(FlowScope::Ingress, kept(2)), FlowOwner::RemovedBackend),
        (flow(FlowScope::Ingress, kept(3)), FlowOwner::RemovedBackend),
        (flow(FlowScope::Reply, None), second),
        (flow(FlowScope::VipReply, None), second),
        (FlowEntry { vni: Vni::new(101).ok(), ..flow(FlowScope::Reply, None) }, FlowOwner::RemovedBackend),
        (flow(FlowScope::SnatReply, None), FlowOwner::NoService),
    ] {
        assert_eq!(backends.owner(&flow), owner, "{flow:?}");
    }
}

#[test]
fn a_filter_matches_flows_that_meet_all_of_its_conditions() {
    let owner = FlowOwner::Backend(Backend { service: service(1), endpoint: endpoint(1) });
    let flow = flow(FlowScope::Ingress, None);
    let all = FlowFilter::default();
    for (filter, of_backend, of_nobody) in [
        (all, true, true),
        (FlowFilter { protocol: Some(FlowProtocol::Tcp), ..all }, true, true),
        (FlowFilter { protocol: Some(FlowProtocol::Udp), ..all }, false, false),
        (FlowFilter { service: Some(service(1)), ..all }, true, false),
        (FlowFilter { service: Some(service(2)), ..all }, false, false),
        (FlowFilter { backend: Some(endpoint(1)), ..all }, true, false),
        (FlowFilter { backend: Some(endpoint(1)), service: Some(service(2)), ..all }, false, false),
    ] {
        assert_eq!(filter.matches(&flow, owner), of_backend, "{filter:?}");
        assert_eq!(filter.matches(&flow, FlowOwner::NoService), of_nobody, "{filter:?}");
        assert_eq!(filter.matches(&flow, FlowOwner::RemovedBackend), of_nobody, "{filter:?}");
    }
}

#[test]
fn only_the_flows_with_the_latest_packets_are_collected() {
    let mut recent = RecentFlows::new(2);
    for idle in [3, 1, 4, 2] {
        recent.add(FlowEntry { idle: Duration::from_secs(idle), ..flow(FlowScope::Ingress, None) });
    }
    assert_eq!(recent.flows().map(|flow| flow.idle.as_secs()).collect::<Vec<_>>(), [1, 2]);
    assert_eq!(recent.total(), 4);
}

#[test]
fn a_flow_expires_after_the_timeout_of_its_state() {
    let idle = FlowTimeouts { tcp_syn: 1, tcp_established: 2, tcp_fin: 3, tcp_rst: 4, udp: 5, udp_stream: 6 };
    let states = [
        FlowState::Syn,
        FlowState::Established,
        FlowState::Fin,
        FlowState::Rst,
        FlowState::New,
        FlowState::Stream,
    ];
    for (state, limit) in states.into_iter().zip(1..) {
        let of = |idle| FlowEntry { state, idle, ..flow(FlowScope::Ingress, None) };
        assert!(of(Duration::from_secs(limit) - Duration::from_nanos(1)).is_live(&idle), "{state:?}");
        assert!(!of(Duration::from_secs(limit)).is_live(&idle), "{state:?}");
    }
}

#[test]
fn half_open_reset_and_expired_flows_do_not_need_their_slots() {
    let idle = FlowTimeouts::default();
    for (state, is_needed) in [
        (FlowState::Syn, false),
        (FlowState::Established, true),
        (FlowState::Fin, true),
        (FlowState::Rst, false),
        (FlowState::New, true),
        (FlowState::Stream, true),
    ] {
        let mut count = FlowCount::default();
        count.add_plain(state, Duration::ZERO, &idle);
        count.add_plain(state, Duration::MAX, &idle);
        assert_eq!(count.needed, u64::from(is_needed), "{state:?}");
    }
}

#[test]
fn a_connection_is_counted_as_open_once_and_an_expired_flow_not_at_all() {
    let (idle, backends, mut count) = (FlowTimeouts::default(), backends(), FlowCount::default());
    let ingress = flow(FlowScope::Ingress, Some((slot(1), entry(1).generation)));
    let (half_open, expired) =
        (FlowEntry { state: FlowState::Syn, ..ingress }, FlowEntry { idle: Duration::MAX, ..ingress });
    for flow in [ingress, flow(FlowScope::Reply, None), half_open, expired] {
        count.add(&flow, &idle, &backends);
    }
    let open = [(Backend { service: service(1), endpoint: endpoint(1) }, 1)].into();
    assert_eq!(count, FlowCount { live: 3, needed: 2, open });
}
