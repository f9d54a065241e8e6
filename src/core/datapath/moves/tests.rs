use overlay_api::model::Name;

use super::*;
use crate::cluster::facts::{Advertisement, NodeFact, Presence};
use crate::datapath::reconcile::floating::FloatingEntry;
use crate::fixtures::{cluster, fact, node_id};

const FRONT: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 51, 100, 50));
const CLIENT: &str = "203.0.113.9:40000";

/// Node 1 of three.
struct Case {
    moves: Moves,
    intent: Intent,
    view: View,
    floating: DesiredFloating,
    now: Duration,
}

impl Case {
    fn new(announce: Announcement) -> Self {
        let mut intent = cluster(3);
        intent
            .floating
            .insert(Name::fit("front"), FloatingAddress::new(Name::fit("front"), [FRONT], announce));
        let mut view = View::default();
        (1..=3).for_each(|node| view.node_view_mut(node_id(node)).fact = Some(fact(node, 1500)));
        Self {
            moves: Moves::default(),
            intent,
            view,
            floating: DesiredFloating::default(),
            now: Duration::ZERO,
        }
    }

    /// What has changed when this node has the address, a minute after the last call.
    fn held_by(&mut self, holder: Option<u8>) -> AddressChanges {
        self.floating.entries.insert(FRONT, FloatingEntry { holder: holder.map(vtep), ..Default::default() });
        self.now += Duration::from_secs(60);
        let Self { intent, view, floating, now, .. } = self;
        self.moves.update(&MoveInput { me: node_id(1), vtep: vtep(1), intent, view, floating, now: *now })
    }
}

fn vtep(node: u8) -> IpAddr {
    fact(node, 1500).vtep
}

/// The flow of the replies to a client that has this port after SNAT.
fn snat_flow(client: &str, port: u16, idle_seconds: u64) -> FlowEntry {
    FlowEntry {
        idle: Duration::from_secs(idle_seconds),
        scope: FlowScope::SnatReply,
        protocol: FlowProtocol::Tcp,
        vni: None,
        from: (FRONT, 443).into(),
        to: (FRONT, port).into(),
        translated: client.parse().ok(),
        via: None,
        backend: None,
        state: FlowState::Established,
    }
}

/// The flow of a backend's replies to a client without SNAT.
fn reply_flow(protocol: FlowProtocol, asked: IpAddr) -> FlowEntry {
    FlowEntry {
        scope: FlowScope::Reply,
        protocol,
        vni: Vni::new(100).ok(),
        from: "10.1.0.2:80".parse().unwrap(),
        to: CLIENT.parse().unwrap(),
        translated: Some((asked, 443).into()),
        ..snat_flow(CLIENT, 0, 0)
    }
}

fn affected(changes: &AddressChanges, flow: &FlowEntry) -> Affected {
    let mut affected = Affected::default();
    changes.collect(flow, &["172.17.0.0/16".parse().unwrap()], &mut affected);
    affected
}

/// The node that is told of a client whose flow has been idle for so long.
fn heir(changes: &AddressChanges, idle_seconds: u64) -> Option<IpAddr> {
    affected(changes, &snat_flow(CLIENT, 40000, idle_seconds)).introductions.first().map(|it| it.to)
}

#[test]
fn only_another_holder_is_a_move() {
    let mut case = Case::new(Announcement::Hook);
    let first = case.held_by(Some(1));
    assert!(!first.is_empty() && !first.is_certain && heir(&first, 0).is_none());
    assert!([Some(1), None, Some(1), None].into_iter().all(|holder| case.held_by(holder).is_empty()));
    let moved = case.held_by(Some(2));
    assert!(moved.is_certain && heir(&moved, 3600) == Some(vtep(2)));
}

#[test]
fn a_former_holder_introduces_again_only_the_clients_that_it_has_served_since() {
    let mut case = Case::new(Announcement::Arp);
    case.held_by(Some(1));
    case.held_by(Some(2));
    let moved_on = case.held_by(Some(3));
    assert_eq!([59, 61].map(|idle| heir(&moved_on, idle)), [Some(vtep(3)), None]);
    case.view.node_view_mut(node_id(1)).fact = Some(NodeFact { shuts_down: true, ..fact(1, 1500) });
    let shutdown = case.held_by(Some(3));
    assert_eq!([59, 61].map(|idle| heir(&shutdown, idle)), [Some(vtep(3)), None]);
    assert!(case.held_by(Some(3)).is_empty());
}

#[test]
fn a_holder_leads_replies_to_itself_again_when_the_former_one_falls_silent() {
    let mut case = Case::new(Announcement::Arp);
    case.held_by(Some(2));
    assert_eq!(heir(&case.held_by(Some(1)), 0), None);
    case.view.set_presence(node_id(3), Presence::Silent);
    assert!(case.held_by(Some(1)).is_empty());
    case.view.set_presence(node_id(2), Presence::Silent);
    let silence = case.held_by(Some(1));
    assert_eq!([120, 130].map(|idle| heir(&silence, idle)), [Some(vtep(1)), None]);
    assert!(case.held_by(Some(1)).is_empty());
}

#[test]
fn the_clients_of_a_node_without_a_route_are_introduced_to_one_with_a_route() {
    let mut case = Case::new(Announcement::Bgp);
    for (node, announces) in [(2, false), (3, true)] {
        let advertisements = [(FRONT, Advertisement { announces, ..Advertisement::default() })].into();
        case.view.node_view_mut(node_id(node)).fact = Some(NodeFact { advertisements, ..fact(node, 1500) });
    }
    case.floating.for_bgp.insert(FRONT);
    let announced = case.held_by(None);
    assert_eq!(heir(&announced, 0), None);
    let next_way = |via| {
        let flow = FlowEntry { via, ..reply_flow(FlowProtocol::Udp, FRONT) };
        affected(&announced, &flow).introductions.first().map(|it| it.to)
    };
    assert_eq!([None, Some(vtep(2)), Some(vtep(3))].map(next_way), [None, Some(vtep(1)), None]);
    case.floating.for_bgp.clear();
    assert_eq!(heir(&case.held_by(None), 0), Some(vtep(3)));
}

#[test]
fn clients_on_the_host_and_those_with_another_port_are_not_introduced() {
    let changes = Case::new(Announcement::Arp).held_by(Some(2));
    let closed = FlowEntry { state: FlowState::Fin, ..snat_flow(CLIENT, 40000, 0) };
    let others = [("240.0.0.7:40000", 40000), ("172.17.0.2:40000", 40000), (CLIENT, 40001)];
    for flow in others.map(|(client, port)| snat_flow(client, port, 0)).into_iter().chain([closed]) {
        assert_eq!(affected(&changes, &flow), Affected::default(), "{flow:?}");
    }
}

#[test]
fn a_backends_node_keeps_tcp_alive_after_a_move_and_ends_all_after_a_removal() {
    let counts = |changes: &AddressChanges, protocol, asked: IpAddr| {
        let Affected { moved, ended, .. } = affected(changes, &reply_flow(protocol, asked));
        [moved.len(), ended.len()]
    };
    let flows = [(FlowProtocol::Tcp, FRONT), (FlowProtocol::Udp, FRONT), (FlowProtocol::Tcp, vtep(2))];
    let mut case = Case::new(Announcement::Arp);
    let mut moved = case.held_by(Some(2));
    moved.add_removed([FRONT].into_iter(), &case.intent);
    assert_eq!(flows.map(|(protocol, asked)| counts(&moved, protocol, asked)), [[1, 0], [0, 0], [0, 0]]);
    let mut removed = AddressChanges::default();
    removed.add_removed([FRONT].into_iter(), &cluster(3));
    assert_eq!(flows.map(|(protocol, asked)| counts(&removed, protocol, asked)), [[0, 1], [0, 1], [0, 0]]);
}
