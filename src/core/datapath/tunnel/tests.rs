use overlay_api::model::TunnelStage;

use super::*;
use crate::cluster::intent::Command;
use crate::fixtures::{apply, create, encrypted, joins, network, node, node_id};

/// A node's device, and the agent that plans for it.
struct Agent {
    me: NodeId,
    peers: Peers,
    device: Device,
}

impl Agent {
    fn of(n: u8) -> Self {
        Self { me: node_id(n), peers: Peers::default(), device: Device::default() }
    }

    /// Plans at this second, carries the steps out, and returns their number.
    fn pass(&mut self, intent: &Intent, second: u64) -> usize {
        let steps = self.peers.plan(intent, self.me, &self.device, Duration::from_secs(second));
        self.apply(&steps);
        steps.len()
    }

    fn apply(&mut self, steps: &[Step]) {
        for step in steps {
            match *step {
                Step::PutPeer { key, allowed, has_prefix, endpoint, keepalive } => {
                    let peer = self.device.peers.entry(key).or_default();
                    (peer.allowed, peer.keepalive) = (allowed_addresses(allowed, has_prefix), keepalive);
                    peer.endpoint = endpoint.or(peer.endpoint);
                }
                Step::RemovePeer(key) => drop(self.device.peers.remove(&key)),
                Step::SetSecret(_) | Step::SetPort(_) => unreachable!(),
            }
        }
    }

    fn peer(&mut self, n: u8) -> &mut Peer {
        self.device.peers.get_mut(&TunnelKey([n; 32])).unwrap()
    }

    fn endpoint(&mut self, n: u8) -> String {
        self.peer(n).endpoint.map(|endpoint| endpoint.to_string()).unwrap_or_default()
    }

    fn receives(&mut self, n: u8, from: &str) {
        self.peer(n).received += 32;
        self.peer(n).endpoint = Some(from.parse().unwrap());
    }
}

fn locate(intent: &mut Intent, n: u8, public: &str) {
    apply(intent, &Command::LocateNode { node: node_id(n), public: public.parse().unwrap() }).unwrap();
}

/// A manager, 2 and 3 behind one router, and 4 behind another one.
fn sites() -> Intent {
    let mut intent = encrypted(1);
    for (n, public) in [(2, "203.0.113.1:7945"), (3, "203.0.113.1:1024"), (4, "203.0.113.2:7945")] {
        apply(&mut intent, &joins(n, Some(n))).unwrap();
        locate(&mut intent, n, public);
    }
    intent
}

#[test]
fn each_other_member_is_a_peer_with_its_address_and_its_number_alone() {
    let (mut intent, mut agent) = (encrypted(3), Agent::of(1));
    assert_eq!([0, 1, 100].map(|second| agent.pass(&intent, second)), [2, 0, 0]);
    assert_eq!(agent.peer(2).allowed, ["192.0.2.2/32", "ffd4:bf90:5000::/36"].map(|it| it.parse().unwrap()));
    agent.peer(2).allowed.push("0.0.0.0/0".parse().unwrap());
    intent.nodes.get_mut(&node_id(3)).unwrap().addr = [192, 0, 2, 33].into();
    assert_eq!(agent.pass(&intent, 101), 2);
    assert_eq!((agent.peer(2).allowed.len(), agent.endpoint(3)), (2, "192.0.2.33:7945".into()));
    apply(&mut intent, &Command::RemoveNode { id: node_id(2), force: false }).unwrap();
    agent.pass(&intent, 102);
    assert_eq!(agent.device.peers.into_keys().collect::<Vec<_>>(), [TunnelKey([3; 32])]);
}

#[test]
fn a_peer_of_an_earlier_agent_gets_its_number_and_keeps_its_endpoint() {
    let (intent, mut agent) = (sites(), Agent::of(1));
    agent.pass(&intent, 0);
    agent.receives(4, "203.0.113.9:50000");
    agent.peer(4).allowed.truncate(1);
    let has_peer = |agent: &Agent| {
        translating(&intent, agent.me, &agent.device).values().any(|it| *it == intent.nodes[&node_id(4)].addr)
    };
    assert!(!has_peer(&agent));
    agent.peers = Peers::default();
    assert_eq!(agent.pass(&intent, 1), 1);
    assert!(has_peer(&agent));
    assert_eq!(agent.endpoint(4), "203.0.113.9:50000");
}

#[test]
fn a_number_that_two_nodes_share_is_of_use_to_neither() {
    let (mut intent, twin) = (encrypted(4), IpAddr::from([133, 49, 101, 29]));
    assert_eq!(number(twin), number([192, 0, 2, 2].into()));
    let mut agents = [1, 2].map(Agent::of);
    let mut peers = |intent: &Intent| {
        agents.each_mut().map(|agent| {
            agent.pass(intent, 0);
            let prefixes = agent.device.peers.values().filter(|peer| peer.allowed.len() == 2).count();
            (prefixes, translating(intent, agent.me, &agent.device).len())
        })
    };
    assert_eq!(peers(&intent), [(3, 3), (3, 3)]);
    intent.nodes.get_mut(&node_id(3)).unwrap().addr = twin;
    assert_eq!(peers(&intent), [(1, 1), (0, 0)]);
}

#[test]
fn neighbours_try_their_private_addresses_first_and_others_last() {
    let (intent, mut agent) = (sites(), Agent::of(2));
    let mut tried = |second| {
        agent.pass(&intent, second);
        [3, 4].map(|n| agent.endpoint(n))
    };
    assert_eq!(tried(0), ["192.168.1.3:7945", "203.0.113.2:7945"]);
    assert_eq!(tried(5), ["192.168.1.3:7945", "203.0.113.2:7945"]);
    assert_eq!(tried(10), ["203.0.113.1:1024", "192.168.1.4:7945"]);
    assert_eq!(tried(20), ["203.0.113.1:7945", "203.0.113.2:7945"]);
    assert_eq!(tried(30), ["192.168.1.3:7945", "192.168.1.4:7945"]);
    assert_eq!([1, 3].map(|n| agent.peer(n).keepalive), [1, 5]);
}

#[test]
fn a_peer_stays_where_its_packets_come_from() {
    let (mut intent, mut agent) = (sites(), Agent::of(1));
    agent.pass(&intent, 0);
    assert!(agent.peers.found().is_empty());
    for second in [5, 10, 15] {
        agent.receives(4, "203.0.113.9:50000");
        locate(&mut intent, 4, &format!("203.0.113.9:{second}"));
        agent.pass(&intent, second);
        assert_eq!(agent.endpoint(4), "203.0.113.9:50000");
    }
    assert_eq!(agent.peers.found().into_values().collect::<Vec<_>>(), [agent.peer(4).endpoint.unwrap()]);
    agent.pass(&intent, 25);
    assert_eq!((agent.endpoint(4), agent.peers.found().len()), ("203.0.113.9:15".into(), 0));
}

#[test]
fn a_session_needs_a_recent_handshake() {
    let (intent, mut agent) = (encrypted(3), Agent::of(1));
    agent.pass(&intent, 0);
    agent.peer(2).handshake = Some(Duration::from_secs(1000));
    let lacking = |second| without_session(&intent, agent.me, &agent.device, Duration::from_secs(second));
    assert_eq!(lacking(1100), ["host-3"]);
    assert_eq!(lacking(1200), ["host-2", "host-3"]);
}

#[test]
fn the_mtu_leaves_room_for_headers_and_padding() {
    assert_eq!([1500, 1450, 9000].map(|it| mtu(it, UnderlayFamily::V4)), [1440, 1376, 8928]);
    assert_eq!([1500, 1280].map(|it| mtu(it, UnderlayFamily::V6)), [1408, 1280]);
}

#[test]
fn a_response_is_read_to_its_result() {
    let key = TunnelKey([2; 32]);
    let response = format!(
        "private_key={}\nlisten_port=7945\npublic_key={key}\nprotocol_version=1\nendpoint=[2001:db8::2]:7945\n\
         last_handshake_time_sec=0\nrx_bytes=9\nallowed_ip=192.0.2.2/32\n",
        "01".repeat(32)
    );
    assert_eq!(uapi::parse(&response), Err(uapi::ResponseError::Incomplete));
    assert_eq!(uapi::parse("errno=-98\n\n"), Err(uapi::ResponseError::Refused(98)));
    let peer = Peer {
        allowed: vec!["192.0.2.2/32".parse().unwrap()],
        endpoint: "[2001:db8::2]:7945".parse().ok(),
        received: 9,
        ..Peer::default()
    };
    let device = Device { secret: Some(SecretKey([1; 32])), port: 7945, peers: [(key, peer)].into() };
    assert_eq!(uapi::parse(&format!("{response}errno=0\n\n")), Ok(device));
}

#[test]
fn only_one_of_two_nodes_begins_the_first_handshake() {
    let mut intent = encrypted(3);
    intent.cluster.as_mut().unwrap().encryption.stage = TunnelStage::Receiving;
    let mut agent = Agent::of(2);
    agent.pass(&intent, 0);
    assert_eq!([1, 3].map(|n| agent.peer(n).keepalive), [0, 5]);
}

#[test]
fn the_other_node_begins_the_handshake_if_none_comes() {
    let mut intent = encrypted(3);
    intent.cluster.as_mut().unwrap().encryption.stage = TunnelStage::Receiving;
    let mut agent = Agent::of(3);
    let keepalives = |agent: &mut Agent, second| {
        agent.pass(&intent, second);
        [1, 2].map(|n| agent.peer(n).keepalive)
    };
    assert_eq!(keepalives(&mut agent, 0), [0, 0]);
    agent.receives(1, "192.0.2.1:7945");
    assert_eq!(keepalives(&mut agent, 7), [0, 0]);
    assert_eq!(keepalives(&mut agent, 8), [0, 5]);
    agent.receives(2, "192.0.2.2:7945");
    assert_eq!(keepalives(&mut agent, 9), [0, 0]);
}

#[test]
fn no_packets_go_to_an_unfit_address_that_a_node_calls_its_private_one() {
    for private in [[127, 0, 0, 1], [241, 0, 0, 7], [10, 1, 0, 7]] {
        let mut intent = sites();
        network(&mut intent, create(1, "blue", &["10.1.0.0/24"])).unwrap();
        let tunnel = intent.nodes.get_mut(&node_id(3)).unwrap().tunnel.as_mut().unwrap();
        tunnel.nat.as_mut().unwrap().private = Some(private.into());
        let mut agent = Agent::of(2);
        for second in [0, 10, 20] {
            agent.pass(&intent, second);
            assert!(agent.endpoint(3).starts_with("203.0.113.1:"), "{private:?}");
        }
    }
}

#[test]
fn the_neighbour_of_a_manager_at_home_is_tried_at_their_routers_address() {
    let mut intent = encrypted(1);
    intent.nodes.get_mut(&node_id(1)).unwrap().underlay = vec!["192.168.1.0/24".parse().unwrap()];
    for n in [2, 4] {
        apply(&mut intent, &joins(n, Some(n))).unwrap();
    }
    locate(&mut intent, 4, "203.0.113.2:7945");
    let mut agent = Agent::of(4);
    agent.pass(&intent, 0);
    assert_eq!(agent.endpoint(2), "192.0.2.1:7945");
}

#[test]
fn a_shortcut_stays_only_if_the_peer_answers_through_it() {
    let (intent, private) = (encrypted(3), |n| SocketAddr::from(([10, 0, 0, n], 7945)));
    let (mut agent, mut shortcuts) = (Agent::of(1), Shortcuts::default());
    shortcuts.note_new_peers(&intent, &agent.device);
    agent.pass(&intent, 0);
    let mut pass = |agent: &mut Agent, now| {
        let steps =
            shortcuts.plan(&intent, &agent.device, now, |node| Some(vec![private(node.id.as_bytes()[0])]));
        agent.apply(&steps);
        [2, 3].map(|n| agent.endpoint(n))
    };
    assert_eq!(pass(&mut agent, Duration::ZERO), ["10.0.0.2:7945", "10.0.0.3:7945"]);
    agent.receives(2, "10.0.0.2:7945");
    assert_eq!(pass(&mut agent, TRIAL), ["10.0.0.2:7945", "192.0.2.3:7945"]);
    for round in 2..10 {
        pass(&mut agent, TRIAL * round);
    }
    assert_eq!(pass(&mut agent, TRIAL * 10), ["10.0.0.2:7945", "192.0.2.3:7945"]);
    assert!(!shortcuts.is_trying());
}

#[test]
fn a_shortcut_leads_to_another_host_of_a_shared_subnet() {
    let intent = encrypted(2);
    let own = ["10.0.0.1/24", "172.17.0.1/16"].map(|net| net.parse().unwrap());
    let theirs = [[10, 0, 0, 2], [172, 17, 0, 1], [10, 9, 0, 2]].map(IpAddr::from);
    let [me, peer] = [1, 2].map(|n| &intent.nodes[&node_id(n)]);
    assert_eq!(shortcuts(&intent, (me, &own), (peer, &theirs)), ["10.0.0.2:7945".parse().unwrap()]);
}

/// A host with this address and subnet.
fn host(own: &str) -> Node {
    let own: IpNet = own.parse().unwrap();
    Node { addr: own.addr(), underlay: vec![own.trunc()], ..node(2) }
}

#[test]
fn only_an_ipv6_router_makes_a_host_with_its_own_address_one_behind_nat() {
    for (own, source, manager, expected) in [
        ("2001:db8:7::2/64", "2001:db8:7::2", "2001:db8::1", true),
        ("2001:db8:7::2/64", "2001:db8:7::abcd", "2001:db8::1", true),
        ("203.0.113.2/32", "203.0.113.2", "192.0.2.1", false),
        ("2001:db8:7::2/64", "2001:db8:8::2", "2001:db8::1", false),
        ("2001:db8::2/64", "2001:db8::2", "2001:db8::1", false),
        ("10.0.2.2/24", "10.0.2.2", "10.0.1.1", false),
    ] {
        let may_be = may_be_behind_router(&host(own), source.parse().unwrap(), manager.parse().unwrap());
        assert_eq!(may_be, expected, "{own} as {source}");
    }
}

#[test]
fn the_leader_records_a_nodes_own_address_unless_they_share_its_lan() {
    let at_home = host("2001:db8:7::2/64");
    let is_recorded = |leader| is_of_use_elsewhere(&host(leader), &at_home, at_home.addr);
    assert_eq!(["2001:db8::1/64", "2001:db8:7::1/64"].map(is_recorded), [true, false]);
}
