//! Golden packets for client affinity: a client's new flows go to the same backend for a while, even if the flows of
//! new clients go to another one.

use std::net::IpAddr;

use aya::maps::{HashMap, MapData};
use etherparse::TcpHeader;
use overlay_abi::services::{self, AffinityKey};
use overlay_abi::{gateway_mac, map};
use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{BackendEntry, Program, ServiceAction, ServiceEntry};

use crate::frames::{IpPacket, frame};
use crate::lab::{address, ip};
use crate::node::{Case, Expect, REDIRECT, mac};
use crate::services::{TestServices, backend_slot, service_slot, vip};

const SERVICE: u8 = 1;
const PORT: u16 = 8000;
/// The backend of the client's first flow, which is on a peer. New clients go to the second backend, which is local.
const FIRST_BACKEND: usize = 2;
const SECOND_BACKEND: usize = 1;
/// How long a client keeps its backend, in seconds.
const AFFINITY_SECONDS: u64 = 1000;
/// More time than a run of this test takes, in seconds.
const SLACK: u64 = 500;

/// How a client reaches the service: by a published port or by the virtual address.
#[derive(Clone, Copy, Debug)]
enum Entry {
    Port,
    Vip,
}

const ENTRIES: [(Entry, bool); 4] =
    [(Entry::Port, false), (Entry::Port, true), (Entry::Vip, false), (Entry::Vip, true)];

/// A node that sent a client's first flow to `FIRST_BACKEND` and sends new clients to `SECOND_BACKEND`.
fn services_with_affinity(entry_point: Entry, v6: bool) -> TestServices {
    let affinity: Affinity = format!("client-ip:{AFFINITY_SECONDS}").parse().unwrap();
    let mut services = TestServices::growing();
    services.add_service(SERVICE, &[SECOND_BACKEND, FIRST_BACKEND], affinity);
    services.add_host_address(ip("198.51.100.1"));
    services.add_host_address(ip("2001:db8:1::1"));
    set_backend_of_new_clients(&mut services, FIRST_BACKEND, affinity);
    assert_eq!(backend_of_new_flow(&mut services, entry_point, v6, 40_000), FIRST_BACKEND);
    set_backend_of_new_clients(&mut services, SECOND_BACKEND, affinity);
    services
}

/// Makes `endpoint` the backend of new clients.
fn set_backend_of_new_clients(services: &mut TestServices, endpoint: usize, affinity: Affinity) {
    services.set_vip_backends(SERVICE, &[endpoint]);
    services.publish(SERVICE, &[endpoint], PORT, 80);
    let entry = services.node.data_path.observe_services().unwrap().services[&service_slot(SERVICE)];
    let entry = ServiceEntry { affinity, ..entry };
    services.apply(&ServiceAction::PutService(service_slot(SERVICE), entry));
}

/// Starts a new flow of the client and returns its backend.
fn backend_of_new_flow(services: &mut TestServices, entry_point: Entry, v6: bool, port: u16) -> usize {
    send(services, entry_point, v6, |from, to| IpPacket::datagram((from, port), to, b"x"))
}

fn send(
    services: &mut TestServices,
    entry_point: Entry,
    v6: bool,
    packet: impl Fn(IpAddr, (IpAddr, u16)) -> IpPacket,
) -> usize {
    let (program, case) = match entry_point {
        Entry::Port => {
            let from = ip(if v6 { "2001:db8:f::9" } else { "203.0.113.9" });
            let to = ip(if v6 { "2001:db8:1::1" } else { "198.51.100.1" });
            let sent = frame(mac(8), mac(9), &packet(from, (to, PORT)));
            (Program::TcUnderlay, Case::new("client packet", "under0", sent, Expect::Pass))
        }
        Entry::Vip => {
            let sent = packet(address(0, v6), (vip(SERVICE, v6), 80));
            let sent = frame(mac(0), gateway_mac(100), &sent);
            (Program::TcEndpoint, Case::new("endpoint's packet", "ep0", sent, Expect::Pass))
        }
    };
    let output = services.node.run(program, &case, &case.packet);
    assert_eq!(output.verdict, REDIRECT, "dropped: {:?}", output.dropped);
    if output.packet[..6] == mac(SECOND_BACKEND) { SECOND_BACKEND } else { FIRST_BACKEND }
}

#[test]
fn a_client_keeps_its_backend_for_the_configured_time() {
    for (entry_point, v6) in ENTRIES {
        let mut services = services_with_affinity(entry_point, v6);
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_001),
            FIRST_BACKEND,
            "{entry_point:?}"
        );
        age_affinity(&services, AFFINITY_SECONDS - SLACK);
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_002),
            FIRST_BACKEND,
            "{entry_point:?}"
        );
        // That flow restarted the time.
        age_affinity(&services, AFFINITY_SECONDS - SLACK);
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_003),
            FIRST_BACKEND,
            "{entry_point:?}"
        );
        age_affinity(&services, AFFINITY_SECONDS);
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_004),
            SECOND_BACKEND,
            "{entry_point:?}"
        );
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_005),
            SECOND_BACKEND,
            "{entry_point:?}"
        );
    }
}

#[test]
fn a_client_gets_another_backend_if_its_own_takes_no_new_flows() {
    for (entry_point, v6) in ENTRIES {
        let changes: [fn(&mut TestServices); 3] = [
            |services| services.apply(&ServiceAction::DeleteBackend(backend_slot(FIRST_BACKEND))),
            // The endpoint now belongs to another service.
            |services| services.set_backend(SERVICE + 1, FIRST_BACKEND),
            |services| {
                let entry = services.node.data_path.observe_services().unwrap().backends
                    [&backend_slot(FIRST_BACKEND)];
                let drained = BackendEntry { accepts: false, ..entry };
                services.apply(&ServiceAction::PutBackend(backend_slot(FIRST_BACKEND), drained));
            },
        ];
        for change in changes {
            let mut services = services_with_affinity(entry_point, v6);
            change(&mut services);
            assert_eq!(
                backend_of_new_flow(&mut services, entry_point, v6, 40_001),
                SECOND_BACKEND,
                "{entry_point:?}"
            );
        }
    }
}

#[test]
fn without_affinity_a_client_has_no_fixed_backend() {
    for (entry_point, v6) in ENTRIES {
        let mut services = services_with_affinity(entry_point, v6);
        set_backend_of_new_clients(&mut services, SECOND_BACKEND, Affinity::None);
        assert_eq!(
            backend_of_new_flow(&mut services, entry_point, v6, 40_001),
            SECOND_BACKEND,
            "{entry_point:?}"
        );
    }
}

#[test]
fn a_syn_alone_stores_no_affinity() {
    for v6 in [false, true] {
        let mut services = services_with_affinity(Entry::Port, v6);
        let keys: Vec<_> = affinity_map(&services).keys().map(Result::unwrap).collect();
        keys.iter().for_each(|key| affinity_map(&services).remove(key).unwrap());
        let segment =
            |change: fn(&mut TcpHeader)| move |from, to| IpPacket::segment((from, 40_001), to, b"", change);
        send(&mut services, Entry::Port, v6, segment(|header| header.syn = true));
        assert_eq!(affinity_map(&services).keys().count(), 0);
        send(&mut services, Entry::Port, v6, segment(|header| header.ack = true));
        assert_eq!(affinity_map(&services).keys().count(), 1);
    }
}

fn affinity_map(services: &TestServices) -> HashMap<MapData, AffinityKey, services::Affinity> {
    services.node.open_map(map::AFFINITY)
}

/// Changes the affinity table so that each client's latest flow seems to have started `seconds` earlier.
fn age_affinity(services: &TestServices, seconds: u64) {
    let mut map = affinity_map(services);
    let entries: Vec<_> = map.iter().map(Result::unwrap).collect();
    for (key, affinity) in entries {
        let seen = affinity.seen.wrapping_sub(seconds * 1_000_000_000);
        map.insert(key, services::Affinity { seen, ..affinity }, 0).unwrap();
    }
}
