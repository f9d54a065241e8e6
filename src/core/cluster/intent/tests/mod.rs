mod blocks;
mod members;
pub(super) mod properties;
mod services;
mod trust;

use std::net::IpAddr;

use overlay_api::model::NetworkOptions;

use super::*;
use crate::fixtures::{apply, cluster, create, init, network, node, node_id};

fn grant(intent: &mut Intent, network: &Network, n: u8, address: Option<&str>) -> Result<Block, IntentError> {
    let request = GrantBlock {
        network: network.id,
        node: node_id(n),
        subnet: network.subnets[0].net,
        address: address.map(|address| address.parse().unwrap()),
    };
    match apply(intent, &Command::GrantBlock(request))? {
        Reply::Block(block) => Ok(block),
        other => panic!("{other:?}"),
    }
}

fn text(block: Block) -> String {
    format!("{}+{}", block.first, block.count)
}

#[test]
fn init_cluster_comes_first_and_only_once() {
    let mut intent = Intent::default();
    assert_eq!(apply(&mut intent, &Command::PutNode(node(1))), Err(IntentError::NotInitialized));
    assert_eq!(apply(&mut intent, &init()), Ok(Reply::Done));
    assert_eq!(intent.version, 1);
    assert_eq!(apply(&mut intent, &init()), Err(IntentError::AlreadyInitialized));
}

#[test]
fn putting_an_unchanged_node_keeps_the_version() {
    let mut intent = cluster(2);
    let before = intent.clone();
    apply(&mut intent, &Command::PutNode(node(2))).unwrap();
    assert_eq!(intent, before);
    let renamed = Node { hostname: "other".to_owned(), ..node(2) };
    apply(&mut intent, &Command::PutNode(renamed)).unwrap();
    assert_eq!(intent.version, before.version + 1);
}

#[test]
fn nodes_that_conflict_with_networks_or_nodes_are_refused() {
    let mut intent = cluster(2);
    network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
    let mut refuse = |node: Node| {
        let error = apply(&mut intent, &Command::PutNode(node)).unwrap_err();
        assert!(error.hint().is_some());
        error.to_string()
    };
    assert_eq!(
        refuse(Node { underlay: vec!["10.0.0.0/8".parse().unwrap()], ..node(3) }),
        "the node host-3 has an interface in the subnet 10.0.0.0/8, which overlaps 10.1.0.0/24 of the network mynet"
    );
    assert_eq!(
        refuse(Node { addr: "2001:db8::3".parse().unwrap(), ..node(3) }),
        "the node host-3 advertises 2001:db8::3, and the node host-1 192.0.2.1: all nodes must use one address family"
    );
    assert_eq!(
        refuse(Node { addr: node(2).addr, ..node(3) }),
        "the node host-2 already uses the address 192.0.2.2 with gossip port 7946"
    );
    apply(&mut intent, &Command::PutNode(Node { addr: node(2).addr, gossip_port: 7947, ..node(3) })).unwrap();
}

#[test]
fn the_default_pool_skips_subnets_in_use() {
    let mut intent = cluster(1);
    let underlay = vec!["10.0.0.0/20".parse().unwrap(), "10.0.32.0/24".parse().unwrap()];
    apply(&mut intent, &Command::PutNode(Node { underlay, ..node(1) })).unwrap();
    let first = network(&mut intent, create(1, "a", &[])).unwrap();
    let second = network(&mut intent, create(2, "b", &["fd00::/64"])).unwrap();
    let subnets = |network: &Network| {
        network.subnets.iter().map(|subnet| format!("{} {}", subnet.net, subnet.gateway)).collect::<Vec<_>>()
    };
    assert_eq!(subnets(&first), ["10.0.16.0/20 10.0.16.1"]);
    assert_eq!(subnets(&second), ["10.0.48.0/20 10.0.48.1", "fd00::/64 fd00::1"]);
    assert_eq!((first.vni.get(), second.vni.get()), (4097, 4098));
}

#[test]
fn an_exhausted_default_pool_is_an_error() {
    let mut intent = cluster(1);
    apply(&mut intent, &Command::PutNode(Node { underlay: vec!["10.0.0.0/8".parse().unwrap()], ..node(1) }))
        .unwrap();
    let error = network(&mut intent, create(1, "a", &[])).unwrap_err();
    insta::assert_snapshot!(error, @"the default pool 10.0.0.0/8 has no free /20 left: each overlaps a network or a node's interface");
}

#[test]
fn a_new_network_gets_the_lowest_free_vni() {
    let mut intent = cluster(1);
    let first = network(&mut intent, create(1, "a", &[])).unwrap();
    network(&mut intent, create(2, "b", &[])).unwrap();
    apply(&mut intent, &Command::RemoveNetwork { id: first.id }).unwrap();
    assert_eq!(network(&mut intent, create(3, "c", &[])).unwrap().vni, first.vni);
}

#[test]
fn a_repeated_create_network_creates_one_network() {
    let mut intent = cluster(1);
    let first = network(&mut intent, create(1, "a", &[])).unwrap();
    let version = intent.version;
    assert_eq!(network(&mut intent, create(1, "a", &[])), Ok(first));
    assert_eq!(intent.version, version);
}

#[test]
fn invalid_networks_are_refused() {
    let mut intent = cluster(1);
    network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
    let before = intent.clone();
    let mut refuse = |change: &dyn Fn(&mut CreateNetwork), subnets: &[&str]| {
        let mut request = create(2, "other", subnets);
        change(&mut request);
        let error = network(&mut intent, request).unwrap_err();
        assert_eq!(intent, before, "{error}");
        error.to_string()
    };
    let unchanged = |_: &mut CreateNetwork| {};
    let messages = [
        refuse(&|request| request.name = "mynet".parse().unwrap(), &[]),
        refuse(&unchanged, &["10.1.0.0/16"]),
        refuse(&unchanged, &["192.0.2.0/25"]),
        refuse(&|request| request.options.allow_overlap = true, &["192.0.2.0/25"]),
        refuse(&unchanged, &["10.2.0.0/24", "10.3.0.0/24"]),
        refuse(&unchanged, &["10.2.0.7/24"]),
        refuse(&|request| request.gateways = vec!["10.9.0.1".parse().unwrap()], &["10.2.0.0/24"]),
        refuse(
            &|request| request.gateways = ["10.2.0.1", "10.2.0.2"].map(|text| text.parse().unwrap()).into(),
            &["10.2.0.0/24"],
        ),
        refuse(&|request| request.options.mtu = Some(575), &["10.2.0.0/24"]),
        refuse(&|request| request.options.mtu = Some(1279), &["10.2.0.0/24", "fd00::/64"]),
        refuse(&|request| request.options.mtu = Some(65486), &["10.2.0.0/24"]),
    ];
    insta::assert_snapshot!(messages.join("\n"), @r"
    a network called mynet exists already
    the subnet 10.1.0.0/16 overlaps 10.1.0.0/24 of the network mynet
    the subnet 192.0.2.0/25 overlaps 192.0.2.0/24, the subnet of an interface of the node host-1
    the subnet 192.0.2.0/25 overlaps 192.0.2.0/24, the subnet of an interface of the node host-1
    two subnets of one family, 10.2.0.0/24 and 10.3.0.0/24: a network has at most one of IPv4 and one of IPv6
    10.2.0.7/24 has host bits set; the subnet is 10.2.0.0/24
    the gateway 10.9.0.1 is in none of the network's subnets (10.2.0.0/24)
    two gateways, 10.2.0.1 and 10.2.0.2, are in the subnet 10.2.0.0/24: a subnet has one gateway
    the MTU 575 is out of range: this network's MTU can be 576 to 65485 bytes
    the MTU 1279 is out of range: this network's MTU can be 1280 to 65485 bytes
    the MTU 65486 is out of range: this network's MTU can be 576 to 65485 bytes
    ");
}

#[test]
fn a_network_may_overlap_others_only_with_allow_overlap() {
    let mut intent = cluster(1);
    network(&mut intent, create(1, "a", &["10.1.0.0/24"])).unwrap();
    let options = NetworkOptions { allow_overlap: true, ..NetworkOptions::default() };
    let request = CreateNetwork { options, ..create(2, "b", &["10.1.0.0/24"]) };
    network(&mut intent, request).unwrap();
    assert!(matches!(
        network(&mut intent, create(3, "c", &["10.1.0.0/24"])),
        Err(IntentError::NetworkOverlap { .. })
    ));
}

#[test]
fn removing_a_network_drops_its_grants() {
    let mut intent = cluster(1);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
    grant(&mut intent, &mynet, 1, None).unwrap();
    apply(&mut intent, &Command::RemoveNetwork { id: mynet.id }).unwrap();
    assert_eq!(intent.grants, Default::default());
    assert_eq!(
        apply(&mut intent, &Command::RemoveNetwork { id: mynet.id }),
        Err(IntentError::NoSuchNetwork { reference: mynet.id.to_string() })
    );
}

#[test]
fn blocks_start_in_the_middle_and_wrap_around() {
    let mut intent = cluster(2);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/20"])).unwrap();
    assert_eq!(text(grant(&mut intent, &mynet, 1, None).unwrap()), "10.1.8.0+64");
    assert_eq!(text(grant(&mut intent, &mynet, 2, None).unwrap()), "10.1.8.64+64");
    for _ in 0..30 {
        grant(&mut intent, &mynet, 1, None).unwrap();
    }
    assert_eq!(text(grant(&mut intent, &mynet, 2, None).unwrap()), "10.1.0.0+64");
}

#[test]
fn the_last_addresses_are_granted_in_smaller_blocks() {
    let mut intent = cluster(2);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/25"])).unwrap();
    // 10.1.0.64 is taken, so the first aligned block of two addresses starts at 10.1.0.66.
    grant(&mut intent, &mynet, 2, Some("10.1.0.64")).unwrap();
    let blocks: Vec<Block> = std::iter::from_fn(|| grant(&mut intent, &mynet, 1, None).ok()).collect();
    assert_eq!(text(blocks[0]), "10.1.0.66+2");
    // Every block contains at least one address that an endpoint can have.
    assert!(
        blocks.iter().all(|block| block.addresses().any(|address| mynet.subnets[0].is_endpoint(address)))
    );
    let addresses = blocks.iter().flat_map(Block::addresses);
    let usable = addresses.filter(|address| mynet.subnets[0].is_endpoint(*address)).count();
    assert_eq!(usable, 128 - 3 - 1);
    assert_eq!(
        grant(&mut intent, &mynet, 1, None).unwrap_err().to_string(),
        "the subnet 10.1.0.0/25 of the network mynet has no free address left to grant"
    );
}

#[test]
fn a_requested_address_is_granted_unless_it_is_taken() {
    let mut intent = cluster(2);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/20"])).unwrap();
    assert_eq!(text(grant(&mut intent, &mynet, 1, Some("10.1.0.9")).unwrap()), "10.1.0.9+1");
    let block = grant(&mut intent, &mynet, 1, None).unwrap();
    let before = intent.clone();
    assert_eq!(grant(&mut intent, &mynet, 1, Some("10.1.8.9")), Ok(block));
    assert_eq!(
        grant(&mut intent, &mynet, 2, Some("10.1.8.9")).unwrap_err().to_string(),
        "10.1.8.9 of the network mynet is in a block of addresses that was granted to the node host-1"
    );
    for bad in ["10.1.0.0", "10.1.0.1", "10.1.15.255", "10.2.0.1", "fd00::1"] {
        let error = grant(&mut intent, &mynet, 1, Some(bad)).unwrap_err();
        assert!(matches!(error, IntentError::NotForEndpoints { .. }), "{bad}: {error}");
    }
    assert_eq!(intent, before);
}

#[test]
fn ipv6_blocks_start_at_short_addresses() {
    let mut intent = cluster(1);
    let mut mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/24", "fd00::/64"])).unwrap();
    mynet.subnets.remove(0);
    assert_eq!(text(grant(&mut intent, &mynet, 1, None).unwrap()), "fd00::1:0+64");
    assert_eq!(text(grant(&mut intent, &mynet, 1, None).unwrap()), "fd00::1:40+64");
    assert_eq!(text(grant(&mut intent, &mynet, 1, Some("fd00::2")).unwrap()), "fd00::2+1");
}

#[test]
fn pick_returns_the_first_free_address_from_a_random_start() {
    let mut intent = cluster(1);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/20"])).unwrap();
    grant(&mut intent, &mynet, 1, None).unwrap();
    let grants = &intent.grants[&mynet.id];
    let pick = |used: &[&str], random: u128| {
        let used = used.iter().map(|address| address.parse().unwrap()).collect();
        grants
            .pick(node_id(1), &mynet.subnets[0], BTreeSet::clone(&used), random.to_be_bytes())
            .map(|address| address.to_string())
    };
    assert_eq!(pick(&[], 5).unwrap(), "10.1.8.5");
    assert_eq!(pick(&["10.1.8.5"], 64 + 5).unwrap(), "10.1.8.6");
    assert_eq!(pick(&["10.1.8.63"], 63).unwrap(), "10.1.8.0");
    let all: Vec<String> = (0..64).map(|last| format!("10.1.8.{last}")).collect();
    assert_eq!(pick(&all.iter().map(String::as_str).collect::<Vec<_>>(), 9), None);
    assert_eq!(grants.pick(node_id(2), &mynet.subnets[0], [], [0; 16]), None);
}

#[test]
fn block_of_finds_the_block_of_an_address() {
    let mut intent = cluster(1);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/20"])).unwrap();
    grant(&mut intent, &mynet, 1, None).unwrap();
    let is_granted = |address: &str| intent.block_of(mynet.id, address.parse::<IpAddr>().unwrap()).is_some();
    assert!(is_granted("10.1.8.0") && is_granted("10.1.8.63"));
    assert!(!is_granted("10.1.7.255") && !is_granted("10.1.8.64") && !is_granted("fd00::1"));
}
