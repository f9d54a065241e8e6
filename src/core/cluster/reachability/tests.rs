use super::*;
use crate::fixtures::node_id as node;

const fn ms(number: u64) -> Duration {
    Duration::from_millis(number)
}

/// Runs the checks for node 2 from `from` to `end`, with immediate replies if `replies` is set. Returns the number
/// of requests.
fn ask(all: &mut Reachability, from: Duration, end: Duration, replies: bool) -> usize {
    let (mut now, mut requests) = (from, 0);
    while now < end {
        let due = all.due(now);
        requests += due.len();
        if replies && !due.is_empty() {
            all.replied(node(2), [reply(now), None], now);
        }
        now = all.next(now).unwrap();
    }
    requests
}

/// The reply to the largest request of a round.
fn reply(sent_at: Duration) -> Option<Reply> {
    Some(Reply { sent_at, size: 1500 })
}

#[test]
fn the_mtu_of_a_path_is_unknown_once_the_devices_have_another_one() {
    let mut all = Reachability::default();
    all.set_peers(&peer("192.0.2.2"));
    ask(&mut all, ms(1000), ms(2000), true);
    assert_eq!(all.reached(ms(2000)).path_mtus.len(), 1);
    all.set_mtus(&peer("192.0.2.2"));
    assert_eq!(all.reached(ms(2000)).path_mtus.len(), 1);
    let larger = peer("192.0.2.2").into_iter().map(|(node, peer)| (node, Peer { mtu: 9000, ..peer }));
    all.set_mtus(&larger.collect());
    assert_eq!(all.reached(ms(2000)).path_mtus, BTreeMap::new());
}

#[test]
fn a_routers_report_is_checked_at_once_and_a_forged_one_changes_nothing() {
    let (mut all, vtep) = (with_peer(), "192.0.2.2".parse().unwrap());
    ask(&mut all, ms(0), ms(1000), true);
    assert_eq!(all.due(ms(1000)), []);
    assert!(all.too_big(vtep, 1000));
    assert_eq!(ask(&mut all, ms(1000), ms(5000), true), 1);
    assert_eq!(all.reached(ms(5000)).path_mtus[&vtep], 1500);
}

fn peer(vtep: &str) -> BTreeMap<NodeId, Peer> {
    BTreeMap::from([(
        node(2),
        Peer { vtep: vtep.parse().unwrap(), mtu: 1500, is_watched: false, hearsay: Hearsay::default() },
    )])
}

fn with_peer() -> Reachability {
    let mut all = Reachability::default();
    all.set_peers(&peer("192.0.2.2"));
    all
}

#[test]
fn a_peer_is_unknown_until_it_replies_or_the_timeout_is_over() {
    let mut all = with_peer();
    assert_eq!(all.reached(ms(0)).unknown, [node(2)]);
    ask(&mut all, ms(1), ms(2900), false);
    assert_eq!(all.reached(ms(2900)).unknown, [node(2)]);
    assert_eq!(all.reached(ms(3001)).unreached, BTreeMap::from([(node(2), ms(1))]));
    all.replied(node(2), [reply(ms(1)), None], ms(1));
    assert_eq!(all.reached(ms(3001)).reached, 1, "a late reply counts");
}

#[test]
fn a_peer_that_stops_replying_is_unreached_since_the_first_unanswered_request() {
    let mut all = with_peer();
    let asked = ask(&mut all, ms(0), ms(60_000), true);
    assert!((9..=12).contains(&asked), "one request in five seconds: {asked}");
    let silent_since = all.next(ms(60_000)).unwrap();
    let mut after = |from, end| {
        let asked = ask(&mut all, silent_since + ms(from), silent_since + ms(end), false);
        let report = all.reached(silent_since + ms(end));
        (asked, report.liveness[&node(2)], report.unreached.get(&node(2)).copied())
    };
    assert_eq!(after(0, 520), (13, Liveness::Answers, None), "a few lost packets are tolerated");
    assert_eq!(after(520, 560), (1, Liveness::Silent, Some(silent_since)));
    assert_eq!(after(560, 5000).1, Liveness::Lost);
    let (asked, ..) = after(5000, 65_000);
    assert!((9..=12).contains(&asked), "a lost peer is not flooded: {asked}");
    ask(&mut all, silent_since + ms(65_000), silent_since + ms(72_000), true);
    let report = all.reached(silent_since + ms(72_000));
    assert_eq!((report.reached, report.path_mtus.len()), (1, 1));
}

#[test]
fn a_peer_that_another_node_misses_is_asked_at_once() {
    let mut all = with_peer();
    ask(&mut all, ms(0), ms(1000), true);
    let hearsay = Hearsay { missed_since: Some(7), ..Hearsay::default() };
    all.set_peers(
        &peer("192.0.2.2").into_iter().map(|(node, peer)| (node, Peer { hearsay, ..peer })).collect(),
    );
    assert_eq!(ask(&mut all, ms(1000), ms(4000), true), 1);
    assert_eq!(all.reached(ms(4000)).reached, 1, "hearsay is no verdict");
}

#[test]
fn whether_foreign_addresses_arrive_is_unknown_at_first() {
    let mut all = with_peer();
    ask(&mut all, ms(0), ms(19_000), true);
    let report = all.reached(ms(19_000));
    assert_eq!((report.direct.len(), report.not_direct), (0, 0));
    ask(&mut all, ms(20_000), ms(30_000), true);
    assert_eq!(all.reached(ms(30_000)).not_direct, 1);
    all.replied(node(2), [None, reply(ms(29_000))], ms(30_000));
    let report = all.reached(ms(30_000));
    assert_eq!((report.direct.len(), report.not_direct), (1, 0));
}

#[test]
fn replies_without_a_request_are_ignored() {
    let mut all = with_peer();
    all.replied(node(2), [reply(ms(5)), None], ms(5));
    all.replied(node(3), [reply(ms(5)), None], ms(5));
    assert_eq!(all.reached(ms(10)).unknown, [node(2)]);
    all.due(ms(10));
    all.replied(node(2), [reply(ms(11)), None], ms(11));
    assert_eq!(all.reached(ms(20)).unknown, [node(2)]);
}

#[test]
fn a_peers_state_is_reset_when_its_address_changes() {
    let mut all = with_peer();
    ask(&mut all, ms(0), ms(100), true);
    all.set_peers(&peer("192.0.2.2"));
    assert_eq!(all.reached(ms(100)).reached, 1);
    all.set_peers(&peer("192.0.2.3"));
    assert_eq!(all.reached(ms(100)).unknown, [node(2)]);
}

#[test]
fn a_peer_that_stays_dead_is_asked_once_a_minute_until_gossip_hears_of_it() {
    let peers = |has_departed| {
        let hearsay = Hearsay { has_departed, ..Hearsay::default() };
        BTreeMap::from([(
            node(2),
            Peer { vtep: [192, 0, 2, 2].into(), mtu: 1500, is_watched: false, hearsay },
        )])
    };
    let mut all = Reachability::default();
    all.set_peers(&peers(true));
    let asked: Vec<_> = (0..900).filter(|second| !all.due(ms(second * 1000)).is_empty()).collect();
    assert!((10..=12).contains(&asked.iter().filter(|second| **second >= 300).count()), "{asked:?}");
    all.set_peers(&peers(false));
    assert_eq!(all.due(ms(900_000)).len(), 1);
}
