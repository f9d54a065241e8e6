use std::net::IpAddr;

use overlay_api::model::{
    EndpointId, EndpointMode, Level, MacAddr, Nat, NetworkId, NodeId, PortRange, ServiceId, Tunnel,
};

use crate::cluster::intent::{
    Block, Command, CreateService, GrantBlock, GrantMac, Intent, IntentError, ReleaseBlock, ServiceChange,
};
use crate::cluster::model::Node;
use crate::fixtures::{
    apply, cluster, create, create_service, encrypted, network, node, node_id, publish, service, tunnel,
};

const NETWORK: NetworkId = NetworkId::from_bytes([1; 16]);

/// A node whose id is derived from its key.
fn newcomer(n: u8) -> Node {
    Node { key: node_id(n).to_string(), ..node(n) }
}

fn with_network(subnets: &[&str]) -> Intent {
    let mut intent = cluster(3);
    network(&mut intent, create(1, "net", subnets)).unwrap();
    intent
}

/// Checks and applies a command of the worker `n`, as a manager does.
fn propose(intent: &mut Intent, n: u8, command: Command) -> Result<(), IntentError> {
    let command = command.by_worker(node_id(n));
    intent.check_quotas(node_id(n), &command)?;
    apply(intent, &command).map(drop)
}

#[track_caller]
fn assert_refused(outcome: Result<(), IntentError>, words: &str) {
    let error = outcome.unwrap_err();
    assert!(error.to_string().contains(words) && error.hint().is_some(), "{error}");
}

fn grant(n: u8, subnet: &str) -> Command {
    let subnet = subnet.parse().unwrap();
    Command::GrantBlock(GrantBlock { network: NETWORK, node: node_id(n), subnet, address: None })
}

fn numbered_service(number: u16) -> CreateService {
    let id = ServiceId::from_bytes((u128::from(number) << 64).to_be_bytes());
    CreateService { id, ..create_service(0, &format!("s{number}"), &[1], &[]) }
}

#[test]
fn a_node_cannot_take_another_ones_address_or_a_reserved_one() {
    let intent = with_network(&["10.1.0.0/24", "fd00:1::/64"]);
    let check = |addr: &str| {
        let addr: IpAddr = addr.parse().unwrap();
        let moved = intent.check_description(&Node { addr, gossip_port: 1, ..node(3) });
        assert_eq!(intent.check_newcomer(&Node { addr, gossip_port: 1, ..newcomer(4) }, None), moved);
        moved
    };
    assert_refused(check("192.0.2.2"), "host-2 already uses");
    let v4 = ["0.0.0.0", "127.0.0.2", "169.254.0.9", "224.0.0.1", "255.255.255.255", "240.0.0.7", "10.1.0.9"];
    let v6 = ["::", "::1", "::ffff:192.0.2.2", "fe80::1", "ff02::1", "fd6f:7665:726c:6179::7", "fd00:1::9"];
    v4.into_iter().chain(v6).for_each(|addr| assert_refused(check(addr), "no node can have the address"));
    ["198.51.100.7", "241.0.0.7", "2001:db8::7"].into_iter().for_each(|addr| check(addr).unwrap());
    intent.check_newcomer(&Node { addr: node(2).addr, ..newcomer(4) }, Some(node_id(2))).unwrap();
}

#[test]
fn a_node_of_an_encrypted_cluster_cannot_move_to_an_address_that_is_granted_behind_nat() {
    let moved = Node { addr: [241, 0, 0, 7].into(), ..node(2) };
    assert_refused(encrypted(2).check_description(&moved), "the managers grant it");
}

#[test]
fn the_private_address_of_a_node_behind_nat_may_be_that_of_a_member() {
    let (intent, addr) = (encrypted(2), node(2).addr);
    let joining = |tunnel| intent.check_newcomer(&Node { addr, tunnel, ..newcomer(3) }, None);
    joining(None).unwrap();
    joining(Some(Tunnel { nat: Some(Nat::default()), ..tunnel(3) })).unwrap();
    assert_refused(joining(Some(tunnel(3))), "already uses");
}

#[test]
fn from_level_4_on_the_log_itself_keeps_addresses_apart() {
    let mut intent = cluster(3);
    let beside = |gossip_port| Node { addr: node(2).addr, gossip_port, ..node(3) };
    let mut fourth = intent.clone();
    fourth.cluster.as_mut().unwrap().level = Level::FOURTH;
    assert_refused(apply(&mut fourth, &Command::PutNode(beside(1))).map(drop), "already uses");

    // What an earlier level has allowed stays.
    apply(&mut intent, &Command::PutNode(beside(1))).unwrap();
    intent.cluster.as_mut().unwrap().level = Level::FOURTH;
    intent.check_description(&beside(2)).unwrap();
    apply(&mut intent, &Command::PutNode(beside(2))).unwrap();
}

#[test]
fn a_node_cannot_choose_its_id_or_pass_for_another_one() {
    let intent = cluster(3);
    let current = |key: String| Node { key, ..node(4) };
    intent.check_newcomer(&current("04".repeat(32)), None).unwrap();
    let old = Node { version: "0.5.0+ce2c40d.level6".to_owned(), ..newcomer(4) };
    assert_refused(intent.check_newcomer(&old, None), "older than 0.6.0");
    assert_refused(intent.check_newcomer(&current("05".repeat(32)), None), "not derived");
    let id = NodeId::from_bytes([2, 2, 2, 2, 2, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0]);
    assert_refused(
        intent.check_newcomer(&Node { id, key: id.to_string(), ..node(4) }, None),
        "starts like that of host-2",
    );
    for hostname in [node(2).hostname, node_id(2).short(), node_id(2).to_string()] {
        assert_refused(intent.check_description(&Node { hostname, ..node(3) }), "stands for the node host-2");
    }
}

#[test]
fn a_description_has_a_limited_size() {
    let intent = cluster(3);
    let with_subnets =
        |count| Node { underlay: vec!["198.51.100.128/25".parse().unwrap(); count], ..node(3) };
    intent.check_description(&with_subnets(2000)).unwrap();
    assert_refused(intent.check_description(&with_subnets(20_000)), "the limit is 65536");
    assert_refused(intent.check_description(&Node { version: "9".repeat(70_000), ..node(3) }), "65536");
    for hostname in ["a".repeat(254), "a\u{1b}[2J".to_owned()] {
        assert_refused(intent.check_description(&Node { hostname, ..node(3) }), "at most 253 bytes");
    }
}

#[test]
fn a_worker_leaves_addresses_for_the_others() {
    for (subnet, quota) in [("10.1.0.0/23", 384), ("10.1.0.0/20", 3072), ("fd00::/64", 16_384)] {
        let mut intent = with_network(&[subnet]);
        let error = (0..1000).find_map(|_| propose(&mut intent, 2, grant(2, subnet)).err()).unwrap();
        assert_refused(
            Err(error),
            &format!("host-2 would exceed its quota of {quota} addresses of {subnet}"),
        );
        let blocks = &intent.grants[&NETWORK].blocks;
        assert_eq!(blocks.iter().map(|block| block.count).sum::<u32>(), quota);
        assert_refused(propose(&mut intent, 2, Command::CreateService(numbered_service(1))), "addresses");
        propose(&mut intent, 3, grant(3, subnet)).unwrap();
    }
}

#[test]
fn one_worker_can_fill_a_small_subnet() {
    let mut intent = with_network(&["10.1.0.0/24"]);
    let error = (0..1000).find_map(|_| propose(&mut intent, 2, grant(2, "10.1.0.0/24")).err());
    assert!(matches!(error, Some(IntentError::SubnetExhausted { .. })), "{error:?}");
}

#[test]
fn a_worker_above_its_quota_can_give_blocks_back_but_get_none() {
    let mut intent = with_network(&["fd00::/64"]);
    let block = |number: u128| {
        let first = std::net::Ipv6Addr::from_bits(0xfd00 << 112 | number << 8).into();
        Block { node: node_id(2), first, count: 4, granted: 1 }
    };
    intent.grants.entry(NETWORK).or_default().blocks = (1..=32_770).map(block).collect();
    let release = |block| Command::ReleaseBlock(ReleaseBlock { network: NETWORK, block });
    let middle = Block { first: "fd00::101".parse().unwrap(), count: 1, ..block(1) };
    let mac = GrantMac { network: NETWORK, node: node_id(2), mac: MacAddr::locally_administered([9; 6]) };
    for command in [release(middle), Command::GrantMac(mac)] {
        assert_refused(propose(&mut intent, 2, command), "32768 blocks");
    }
    propose(&mut intent, 2, release(block(1))).unwrap();
}

#[test]
fn each_worker_has_a_quota_of_services_and_of_their_size() {
    let mut intent = with_network(&[]);
    let create = |number| {
        let mut request = numbered_service(number);
        request.options.endpoint_mode = EndpointMode::Dnsrr;
        request
    };
    for number in 0..999 {
        apply(&mut intent, &Command::CreateService(create(number)).by_worker(node_id(2))).unwrap();
    }
    // The second one repeats a request whose answer was lost.
    for _ in 0..2 {
        propose(&mut intent, 2, Command::CreateService(create(999))).unwrap();
    }
    assert_refused(propose(&mut intent, 2, Command::CreateService(create(1000))), "quota of 1000 services");

    let large = |number| {
        let labels = [("note".to_owned(), "x".repeat(900_000))].into();
        Command::CreateService(CreateService { labels, ..create(number) })
    };
    (1000..1002).for_each(|number| propose(&mut intent, 3, large(number)).unwrap());
    assert_refused(propose(&mut intent, 3, large(1002)), "bytes of services");
}

#[test]
fn workers_cannot_add_drains_without_end() {
    let mut intent = with_network(&[]);
    let id = service(&mut intent, numbered_service(1)).unwrap().id;
    let endpoint = |number: u128| EndpointId::from_bytes(number.to_be_bytes());
    intent.services.get_mut(&id).unwrap().drained = (1..65_535).map(|number| (endpoint(number), 1)).collect();
    let drain = |number| Command::DrainBackend { service: id, endpoint: endpoint(number), since: Some(1) };
    propose(&mut intent, 2, drain(65_535)).unwrap();
    assert_refused(propose(&mut intent, 2, drain(65_536)), "65535 drained backends");
}

#[test]
fn a_worker_publishes_only_the_ports_that_the_operator_allows() {
    let mut intent = with_network(&[]);
    let id = service(&mut intent, create_service(9, "old", &[1], &[publish("443", 443)])).unwrap().id;
    let ranges = ["8005-8009", "80", "8000-8004", "8002"].map(|range| range.parse().unwrap());
    apply(&mut intent, &Command::SetWorkerPorts(Some(PortRange::merged(ranges.to_vec())))).unwrap();
    let create = |ports| Command::CreateService(create_service(1, "new", &[1], &[publish(ports, 80)]));
    let replace = |port| {
        let old = publish("443", 443);
        let publish_rm = vec![(old.protocol(), old.published())];
        let change = ServiceChange { publish_rm, publish_add: vec![port], ..ServiceChange::default() };
        Command::UpdateService { id, change }
    };
    for command in
        [create("22"), create("8009-8010"), replace(publish("22", 22)), replace(publish("443", 22))]
    {
        assert_refused(propose(&mut intent, 2, command), "allows workers: 80,8000-8009");
    }
    for command in [create("8003-8006"), replace(publish("443", 443)), replace(publish("80", 80))] {
        propose(&mut intent, 2, command).unwrap();
    }
}
