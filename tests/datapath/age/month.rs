//! A month of clients that end in every way.

use overlay_abi::services::{scope, state};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::connection::End::{Client, Server};
use super::connection::{
    ACK, Connection, DATA, FIN, HANDSHAKE, HOUR, Node, PUSH, REQUEST, RST, SLEEP, SYN, Script, WAYS, Way,
};
use crate::golden_mesh::{FIRST_PORT, node_ip};
use crate::netns::FLOWS;

/// The states of conntrack (net/netfilter/nf_conntrack_proto_tcp.c) that a connection reaches before its handshake is complete.
const ATTEMPTS: [(&str, Script); 5] = [
    ("SYN_SENT", &[(Client, SYN), (Client, SYN)]),
    ("SYN_SENT2", &[(Client, SYN), (Server, SYN)]),
    ("SYN_RECV", &[(Client, SYN), (Server, SYN | ACK), (Server, SYN | ACK)]),
    ("picked up", &[(Client, DATA)]),
    ("invalid", &[(Client, FIN)]),
];
/// Those that it reaches afterwards, from either side.
const ENDINGS: [(&str, Script); 12] = [
    ("ESTABLISHED", &[]),
    ("UNACK", &[(Server, DATA)]),
    ("UNACK", &[(Client, DATA)]),
    ("FIN_WAIT", &[(Server, FIN)]),
    ("FIN_WAIT", &[(Client, FIN)]),
    ("CLOSE_WAIT", SLEEP),
    ("CLOSE_WAIT", &[(Client, FIN), (Server, ACK)]),
    ("LAST_ACK", &[(Server, FIN), (Client, ACK), (Client, FIN)]),
    ("LAST_ACK", &[(Client, FIN), (Server, ACK), (Server, FIN)]),
    ("TIME_WAIT", &[(Server, FIN), (Client, FIN), (Server, ACK)]),
    ("TIME_WAIT", &[(Client, FIN), (Server, FIN), (Client, ACK)]),
    ("CLOSE_WAIT", &[(Server, FIN), (Client, DATA)]),
];
/// From each of them, both ends may fall silent, or one resets (CLOSE).
const LAST_WORDS: [Script; 4] = [&[], &[], &[(Client, RST)], &[(Server, RST)]];
/// UDP is unreplied, replied or assured.
const DATAGRAMS: [Script; 3] = [&[(Client, 0)], &[(Client, 0), (Server, 0)], REQUEST];

/// Lets a client come and go. Returns it if it has used TCP.
fn visit(node: &mut Node, random: &mut StdRng) -> Option<Connection> {
    node.xdp = random.random();
    let mut client = node.client(*WAYS.choose(random).unwrap(), random.random());
    client.is_udp = random.random_ratio(1, 8);
    let (name, script) = if client.is_udp {
        ("UDP", DATAGRAMS.choose(random).unwrap().to_vec())
    } else {
        let (start, states) = if random.random_ratio(1, 8) {
            (vec![], &ATTEMPTS[..])
        } else {
            ([HANDSHAKE, REQUEST].concat(), &ENDINGS[..])
        };
        let (name, ending) = states.choose(random).unwrap();
        (*name, [&start[..], ending, LAST_WORDS.choose(random).unwrap()].concat())
    };
    assert!(client.play(node, &script), "{name}, {script:?}: {client:?}");
    (!client.is_udp).then_some(client)
}

/// An open and two half-closed connections on each way, each with what shows that it works.
fn living(node: &mut Node) -> Vec<(Connection, Script)> {
    let kinds: [(Script, Script); 3] =
        [(&[], PUSH), (&[(Client, FIN), (Server, ACK)], PUSH), (SLEEP, &[(Client, DATA), (Server, ACK)])];
    let open = |(way, (start, proof)): (Way, (Script, Script))| {
        let mut connection = node.open(way);
        assert!(connection.play(node, start));
        (connection, proof)
    };
    WAYS.into_iter().flat_map(|way| kinds.map(|kind| (way, kind))).map(open).collect()
}

/// Lets UDP sessions pause while other clients come. Their servers speak next.
fn pause_udp_sessions(node: &mut Node, day: u32) {
    let sessions = WAYS.map(|way| node.open_udp(way));
    node.wait(20);
    (0..FLOWS / 32).for_each(|_| _ = node.open(Way::Ingress { returns: false }));
    for mut session in sessions {
        assert!(session.play(node, PUSH), "day {day}: {session:?}");
    }
}

/// The floating IP leaves, a backend is replaced, and the address returns. Meanwhile, a proxy has connected again from the same ports.
fn move_address(node: &mut Node, day: u32) {
    let way = Way::Ingress { returns: true };
    let of_proxy = ENDINGS.map(|(_, ending)| {
        let mut connection = node.open(way);
        assert!(connection.play(node, ending));
        connection
    });
    node.replace_backend(way);
    for mut connection in of_proxy {
        assert!(connection.play(node, REQUEST), "day {day}: {connection:?}");
    }
}

/// The flows that keep their slots, of connections with a container on the node.
fn held_slots(node: &Node) -> usize {
    let data_path = &node.services.node.data_path;
    let mut flows = data_path.flows().unwrap();
    flows.retain(|(key, flow)| {
        let published = match key.scope {
            scope::INGRESS => key.destination_port,
            scope::SNAT_REPLY => key.source_port,
            _ => 0,
        };
        published < FIRST_PORT + 2
            && state::is_living(flow.state)
            && data_path.find_flow(*key).unwrap().is_some()
    });
    flows.len()
}

/// Returns the most slots that dead connections of the node's containers have held after two minutes.
fn month(seed: u64, has_agent: bool) -> usize {
    let (mut node, mut random) = (Node::new(), StdRng::seed_from_u64(seed));
    for v6 in [false, true] {
        node.services.float(node_ip(1, v6));
    }
    let mut living = living(&mut node);
    let (needed, mut most, mut former) = (held_slots(&node), 0, Vec::<Connection>::new());
    for day in 1..=30 {
        pause_udp_sessions(&mut node, day);
        if day % 7 == 0 {
            move_address(&mut node, day);
        }
        // Some of yesterday's clients return from the same port: they wake up, or begin anew.
        for mut client in former.into_iter().step_by(10) {
            client.seen = None;
            let script = if random.random() {
                vec![(Client, DATA), (Server, RST)]
            } else {
                [HANDSHAKE, REQUEST, SLEEP].concat()
            };
            assert!(client.play(&mut node, &script), "day {day}, {script:?}: {client:?}");
        }
        former = (0..FLOWS / 2).filter_map(|_| visit(&mut node, &mut random)).collect();
        node.wait(120);
        if has_agent {
            node.sweep(living.iter().map(|it| &it.0));
        }
        most = most.max(held_slots(&node).saturating_sub(needed));
        node.wait(24 * HOUR - 120);
        for (connection, proof) in &mut living {
            assert!(connection.play(&mut node, proof), "day {day}: {connection:?}");
        }
    }
    let shortages = node.services.node.data_path.observer().shortages().unwrap();
    assert!(has_agent || shortages.reclaimed > 0, "the table was never full");
    most
}

#[test]
fn the_table_follows_the_living_connections_for_a_month() {
    assert_eq!(month(1, true), 0);
}

#[test]
fn all_clients_are_served_for_a_month_without_the_agent() {
    let dead = month(2, false);
    assert!(dead > FLOWS as usize / 4, "dead connections had only {dead} slots");
}
