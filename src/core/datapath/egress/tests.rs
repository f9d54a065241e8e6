use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{Announcement, CONNECTION_LABEL, EGRESS_LABEL, FloatingAddress, Name, Protocol};

use super::*;
use crate::addresses::EgressIpId;
use crate::cluster::facts::Presence;
use crate::datapath::reconcile::floating::{DesiredFloating, EgressIpEntry};
use crate::fixtures::{World, attachment, bare_service, fact, membership, node, node_id, publish};

const OWN: [&str; 2] = ["10.1.0.1", "fd00::1"];
const NOTHING: Option<[Vec<IpAddr>; 2]> = None;

fn ips(texts: &[&str]) -> Vec<IpAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

/// One container on node 1, and the address `front` on node 2.
struct Case {
    world: World,
    paths: EgressPaths,
    egress_ip: EgressIpEntry,
    /// Of the last change.
    is_certain: bool,
}

impl Case {
    fn new(labels: &[(&str, &str)]) -> Self {
        let egress_ip = EgressIpEntry { holder: node(2).addr, families: [true; 2], term: 1 };
        let mut case =
            Self { world: World::new(), paths: EgressPaths::default(), egress_ip, is_certain: false };
        for n in [2, 3] {
            case.world.view.node_view_mut(node_id(n)).fact = Some(fact(n, 1500));
        }
        case.set_address(&["198.51.100.50", "2001:db8::50"]);
        case.set_labels(labels);
        case
    }

    fn set_address(&mut self, texts: &[&str]) {
        let front = FloatingAddress::new(Name::fit("front"), ips(texts), Announcement::Arp);
        self.world.intent.floating.insert(front.name.clone(), front);
    }

    fn set_labels(&mut self, labels: &[(&str, &str)]) {
        let mut container = attachment(1, &self.world.network("mynet"), [10, 1, 0, 1]);
        container.endpoint.ip6 = OWN[1].parse().ok();
        container.endpoint.labels =
            labels.iter().map(|(key, value)| ((*key).into(), (*value).into())).collect();
        self.world.add_local(container);
    }

    /// The addresses whose connections have ended, and those whose connections have moved.
    fn change(&mut self) -> Option<[Vec<IpAddr>; 2]> {
        let World { me, intent, view, attachments, .. } = &self.world;
        let egress_ips =
            BTreeMap::from_iter(intent.floating.values().map(|it| (EgressIpId::of(it), self.egress_ip)));
        let change = self.paths.update(attachments, intent, &egress_ips, (*me, view)).pop()?;
        self.is_certain = change.is_certain;
        Some([change.ended, change.moved])
    }
}

#[test]
fn connections_move_with_the_holder_and_wait_while_it_is_silent() {
    let mut case = Case::new(&[(EGRESS_LABEL, "front")]);
    let moved = Some([vec![], ips(&OWN)]);
    assert_eq!(case.change(), moved);
    assert_eq!(case.change(), NOTHING);
    case.world.view.set_presence(node_id(2), Presence::Unattended);
    assert_eq!(case.change(), NOTHING);
    case.world.view.set_presence(node_id(2), Presence::Silent);
    assert_eq!(case.change(), Some([vec![], vec![]]));
    case.egress_ip.holder = node(3).addr;
    assert_eq!(case.change(), moved);
    assert!(case.is_certain);
    // The address has been elsewhere meanwhile.
    case.egress_ip.term = 4;
    assert_eq!(case.change(), moved);
    assert!(case.is_certain);
}

#[test]
fn nothing_is_reset_when_an_agent_starts_or_the_holder_comes_back() {
    let mut case = Case::new(&[(EGRESS_LABEL, "front")]);
    for presence in [Presence::Present, Presence::Silent, Presence::Present] {
        case.world.view.set_presence(node_id(2), presence);
        assert!(case.change().is_some() && !case.is_certain);
    }
    let mut probing = Probing::of_moved(1..=1, Duration::from_secs(1), false);
    while probing.begin_round() {
        assert_eq!(probing.step(1, node(9).addr, Duration::ZERO), Step::Keepalive);
    }
}

#[test]
fn only_another_source_ends_connections() {
    let mut case = Case::new(&[]);
    let ended = Some([ips(&OWN), vec![]]);
    assert_eq!(case.change(), NOTHING);
    case.egress_ip.holder = node(3).addr;
    assert_eq!(case.change(), NOTHING);
    case.set_labels(&[(CONNECTION_LABEL, "1")]);
    assert_eq!(case.change(), NOTHING);
    case.set_labels(&[(EGRESS_LABEL, "front")]);
    assert_eq!(case.change(), ended);
    case.set_address(&["198.51.100.50", "2001:db8::51"]);
    assert_eq!(case.change(), Some([ips(&OWN[1..]), ips(&OWN[..1])]));
    case.world.intent.floating.clear();
    assert_eq!(case.change(), ended);
    case.set_labels(&[]);
    assert_eq!(case.change(), ended);
}

#[test]
fn only_connections_to_the_outside_are_selected() {
    let mut world = Case::new(&[]).world;
    let network = world.network("mynet");
    let mut service = bare_service(1, &[&network]);
    service.publish.push(publish("8080", 80));
    world.intent.services.insert(service.id, service);
    let mut backend = attachment(1, &network, [10, 1, 0, 1]);
    backend.endpoint.service = membership(1, 1);
    let inside = inside(&world.intent, ["172.17.0.0/16".parse().unwrap()].into_iter());
    let filter = EgressFilter::new(&backend, ips(&OWN[..1]), inside, &world.intent);
    let selects = |own: &str, other: &str| {
        filter.selects(Protocol::Tcp, own.parse().unwrap(), (other.parse::<IpAddr>().unwrap(), 443).into())
    };
    assert!(selects("10.1.0.1:40000", "203.0.113.9"));
    assert!(!selects("10.1.0.1:80", "203.0.113.9") && !selects("172.17.0.3:40000", "203.0.113.9"));
    for other in ["10.1.0.2", "172.17.0.2", "198.51.100.50", "169.254.169.254", &node(2).addr.to_string()] {
        assert!(!selects("10.1.0.1:40000", other), "{other}");
    }
}

#[test]
fn a_silent_connection_is_reset_early_only_if_its_partner_answers_another() {
    let [before, moved_at, after] = [1, 2, 3].map(Duration::from_secs);
    let [partner, other] = [[203, 0, 113, 1], [203, 0, 113, 2]].map(IpAddr::from);
    let mut probing = Probing::of_moved(1..=3, moved_at, true);
    assert_eq!(probing.step(1, partner, after), Step::Keepalive);
    assert!(!probing.awaits(1));
    let mut keepalives = |socket, partner| {
        (0..1000).take_while(|_| probing.step(socket, partner, before) == Step::Keepalive).count()
    };
    assert_eq!([keepalives(2, partner), keepalives(3, other)], [4, 75]);
    assert_eq!(Probing::of_ended(1..=1).step(1, partner, after), Step::Reset);

    let mut clients = Probing::of_clients(1..=2, moved_at, true);
    clients.step(1, partner, after);
    assert_eq!((0..1000).take_while(|_| clients.step(2, partner, before) == Step::Keepalive).count(), 75);
}

#[test]
fn a_holders_entries_are_outdated_once_another_node_has_had_the_address() {
    let front = FloatingAddress::new(Name::fit("front"), ips(&["198.51.100.50"]), Announcement::Arp);
    let (id, ip) = (EgressIpId::of(&front), *front.ips.first().unwrap());
    let held = |holder, term| DesiredFloating {
        sources: [(ip, id)].into(),
        egress_ips: [(id, EgressIpEntry { holder: node(holder).addr, families: [true, false], term })].into(),
        ..DesiredFloating::default()
    };
    let after = |history: &[DesiredFloating]| {
        let mut holdings = Holdings::default();
        history.iter().fold(None, |_, floating| holdings.update(floating, node(1).addr))
    };
    let lost = Some(OutdatedEntries { lost: [ip].into(), ..OutdatedEntries::default() });
    let regained = Some(OutdatedEntries { regained: [ip].into(), ..OutdatedEntries::default() });
    assert_eq!(after(&[held(1, 1), held(2, 2)]), lost);
    assert_eq!(after(&[held(1, 1), DesiredFloating::default()]), lost, "it was removed");
    assert_eq!(after(&[held(2, 2)]), lost, "it moved while the agent was away");
    assert_eq!(after(&[held(1, 1), held(1, 3)]), regained);
    assert_eq!(after(&[held(1, 1)]), None, "the agent has restarted");
    for [first, second] in [[(1, 1), (1, 1)], [(2, 1), (1, 2)], [(2, 1), (3, 2)]] {
        assert_eq!(after(&[held(first.0, first.1), held(second.0, second.1)]), None);
    }
}
