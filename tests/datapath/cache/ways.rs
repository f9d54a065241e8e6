//! Which packets the cache serves, and which always take the slow path.

use overlay_api::model::Affinity;
use overlay_core::datapath::reconcile::tables::{GuardEntry, PolicyAction, Program, Source, TableAction};
use overlayd_kernel::bpf::PacketKinds;

use super::REPETITIONS;
use super::traffic::{ACK, FIN, LOCAL, Packet, REMOTE, RST, SYN, WAYS, Way, add_policies, guard, services};
use crate::netns::eventually;
use crate::node::{Case, Expect, REDIRECT, TestNode};

/// Sends the packet far more often than an entry needs, and expects no hit.
fn assert_slow(node: &mut TestNode, (program, case): (Program, Case), why: &str) {
    assert!((0..2 * REPETITIONS).all(|_| !node.run_compared(program, &case).1), "{why} was a hit");
}

#[test]
fn each_way_has_hits_with_and_without_policies() {
    for (underlay6, has_policies) in [(false, false), (false, true), (true, true)] {
        let node = &mut services(underlay6).node;
        if has_policies {
            add_policies(node);
        }
        for (v6, flags) in [(false, Some(ACK)), (true, Some(ACK)), (false, None), (true, None)] {
            for way in WAYS {
                // A direct connection from the same port has got it first, and the replies are those to the virtual address.
                let client_port = if matches!(way, Way::Direct(_)) { 40_001 } else { 40_000 };
                Packet { underlay6, v6, flags, client_port, ..Packet::new(way) }.warm_up(node);
            }
        }
    }
}

#[test]
fn an_entry_serves_packets_of_any_size_and_with_any_marks() {
    let node = &mut services(false).node;
    for (way, v6) in WAYS.into_iter().flat_map(|way| [(way, false), (way, true)]) {
        // The kernel removes no headers from a merged packet of a test run.
        let is_from_peer = Packet::new(way).case().0 == Program::TcUnderlay;
        let (payload, gso_size) = if is_from_peer { (21, 0) } else { (2500, 1000) };
        let first = Packet { v6, payload, gso_size, ..Packet::new(way) };
        let single = Packet { gso_size: 0, payload: 0, ..first };
        for other in [single, Packet { payload: 1301, ecn: 2, ..single }, Packet { ecn: 3, ttl: 1, ..first }]
        {
            eventually(&format!("a hit of {other:?} on the entry of another packet"), || {
                first.warm_up(node);
                other.send(node).1
            });
        }
    }
}

#[test]
fn each_golden_packet_is_also_sent_as_a_hit() {
    let node = &mut services(false).node;
    for flags in [Some(ACK), None] {
        let (program, case) = Packet { flags, ..Packet::new(Way::Vip(LOCAL)) }.case();
        let sent = node.run(program, &case, &case.packet);
        let case = Case { expect: Expect::Redirect(sent.packet, sent.mark), ..case };
        eventually("a hit within one check", || {
            node.data_path.apply_policy(&PolicyAction::Judge(false)).unwrap();
            let hits = node.data_path.cache_hits().unwrap();
            node.check_once(program, &case);
            node.data_path.cache_hits().unwrap() > hits
        });
    }
}

#[test]
fn unusual_packets_of_a_cached_connection_take_the_slow_path() {
    let node = &mut services(false).node;
    for way in [Way::Direct(REMOTE), Way::Reply(REMOTE)] {
        let usual = Packet::new(way);
        let mut cases = vec![
            (usual.changed_case(|ip| ip.options = vec![1; 4]), "a packet with options"),
            (usual.changed_case(|ip| ip.more_fragments = true), "a first fragment"),
            (usual.changed_case(|ip| ip.fragment_offset = 1), "a later fragment"),
        ];
        cases.extend([SYN, RST].map(|flag| (Packet { flags: Some(flag | ACK), ..usual }.case(), "a flag")));
        let mut largest = usual;
        if matches!(way, Way::Direct(_)) {
            largest = Packet { payload: 3000, gso_size: 1410, ..usual };
            cases.push((Packet { payload: 1411, ..usual }.case(), "a packet that is too big"));
            cases.push((
                Packet { payload: 3000, gso_size: 1411, ..usual }.case(),
                "a segment that is too big",
            ));
        }
        for (case, why) in cases {
            largest.warm_up(node);
            assert_slow(node, case, why);
        }
    }
}

/// Sends the first packets of many connections, and returns how many were hits.
fn hits_of_short_connections(node: &mut TestNode, packet: Packet) -> usize {
    (41_000..41_200).filter(|port| Packet { client_port: *port, ..packet }.send(node).1).count()
}

#[test]
fn short_connections_share_the_entry_of_their_pair_unless_they_need_flows() {
    for flags in [Some(ACK), Some(ACK | FIN)] {
        let node = &mut services(false).node;
        let [direct, reply, vip] = [Way::Direct(REMOTE), Way::Reply(REMOTE), Way::Vip(REMOTE)]
            .map(|way| Packet { flags, ..Packet::new(way) });
        eventually("the pair has its entry", || hits_of_short_connections(node, direct) == 200);
        assert_eq!([reply, vip].map(|packet| hits_of_short_connections(node, packet)), [0, 0]);
        add_policies(node);
        assert_eq!(hits_of_short_connections(node, direct), 0);
    }
}

#[test]
fn the_entry_of_a_single_packet_does_not_deliver_a_merged_one_to_an_endpoint_that_forwards() {
    let node = &mut services(false).node;
    let device = node.netns.ifindex("ep0");
    let source = Source { forward: true, ..node.data_path.observe().unwrap().sources[&device] };
    node.data_path.apply(&TableAction::PutSource(device, source)).unwrap();
    let single = Packet::new(Way::Reply(REMOTE));
    single.warm_up(node);
    assert_slow(node, Packet { payload: 2000, gso_size: 1000, ..single }.case(), "a merged packet");
}

#[test]
fn limits_and_the_hosts_own_endpoints_take_the_slow_path() {
    let node = &mut services(false).node;
    add_policies(node);
    let device = node.netns.ifindex("ep0");
    let limited = PolicyAction::PutGuard(device, GuardEntry { is_limited: true, ..guard(device) });
    node.data_path.apply_policy(&limited).unwrap();
    for way in [Way::Direct(REMOTE), Way::Vip(LOCAL), Way::Reply(LOCAL), Way::Reply(REMOTE)] {
        assert_slow(node, Packet::new(way).case(), "a packet with a limit");
    }

    let unrecorded = PolicyAction::PutGuard(device, GuardEntry { is_recorded: false, ..guard(device) });
    node.data_path.apply_policy(&unrecorded).unwrap();
    let reply = Packet::new(Way::Reply(REMOTE));
    reply.warm_up(node);
    let source = Source { is_host: true, ..node.data_path.observe().unwrap().sources[&device] };
    node.data_path.apply(&TableAction::PutSource(device, source)).unwrap();
    assert_slow(node, reply.case(), "a packet for the host");
}

#[test]
fn a_backend_that_asks_its_own_service_takes_the_slow_path() {
    let mut services = services(false);
    services.add_service(3, &[0], Affinity::None);
    let packet = Packet::new(Way::Vip(3));
    assert_eq!(packet.send(&mut services.node).0.verdict, REDIRECT);
    assert_slow(&mut services.node, packet.case(), "a packet that returns");
}

#[test]
fn all_packets_take_the_slow_path_while_the_agent_wants_events() {
    let node = &mut services(false).node;
    let packet = Packet::new(Way::Vip(REMOTE));
    let mut events = node.data_path.packet_events().unwrap();
    packet.warm_up(node);
    events.ask_for(PacketKinds { flows: true, ..PacketKinds::default() }, None).unwrap();
    assert!(!packet.send(node).1);
    events.ask_for(PacketKinds::default(), None).unwrap();
    packet.warm_up(node);
}
