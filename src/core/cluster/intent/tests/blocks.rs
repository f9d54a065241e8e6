//! Tests that a subnet's addresses suffice for many nodes.

use proptest::prelude::*;
use proptest::sample::select;

use crate::cluster::intent::*;
use crate::fixtures::{cluster, create, network, node, node_id};

/// Assigns an address to one more endpoint of `node`, and requests a new block if the node has no free address. Returns
/// whether the endpoint got an address.
fn assign_address(intent: &mut Intent, network: &Network, node: NodeId, used: &mut BTreeSet<IpAddr>) -> bool {
    let subnet = network.subnets[0];
    let pick = |intent: &Intent, used: &BTreeSet<IpAddr>| {
        intent
            .grants
            .get(&network.id)
            .and_then(|grants| grants.pick(node, &subnet, used.iter().copied(), [0; 16]))
    };
    let address = pick(intent, used).or_else(|| {
        let grant = GrantBlock { network: network.id, node, subnet: subnet.net, address: None };
        crate::fixtures::apply(intent, &Command::GrantBlock(grant)).ok()?;
        pick(intent, used)
    });
    address.is_some_and(|address| used.insert(address))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn a_subnet_serves_as_many_nodes_as_it_has_addresses(
        subnet in select(&["10.1.0.0/24", "10.1.0.0/25", "10.1.0.64/27", "10.1.0.0/29", "10.1.0.0/30"][..]),
    ) {
        let hosts = subnet.parse::<ipnet::IpNet>().unwrap().hosts().count();
        let mut intent = cluster(hosts as u8 - 1);
        let mynet = network(&mut intent, create(1, "mynet", &[subnet])).unwrap();
        let mut used = BTreeSet::new();
        for n in 1..hosts {
            let got_address = assign_address(&mut intent, &mynet, node_id(n as u8), &mut used);
            prop_assert!(got_address, "only {} of {} nodes got an address", n - 1, hosts - 1);
        }
    }
}

/// Clusters have up to 1,000 nodes. The first nodes get large blocks, but enough addresses stay for the others.
#[test]
fn a_default_network_serves_a_thousand_nodes_that_join_one_after_the_other() {
    let mut intent = cluster(1);
    let mynet = network(&mut intent, create(1, "mynet", &[])).unwrap();
    let mut used = BTreeSet::new();
    for n in 0..1000u16 {
        let mut id = [0; 16];
        id[..2].copy_from_slice(&n.to_be_bytes());
        let id = NodeId::from_bytes(id);
        intent.nodes.insert(id, Node { id, ..node(1) });
        assert!(assign_address(&mut intent, &mynet, id, &mut used), "only {n} of 1000 nodes got an address");
    }
}

#[test]
fn blocks_only_double_the_nodes_addresses_when_few_are_free() {
    let mut intent = cluster(100);
    let mynet = network(&mut intent, create(1, "mynet", &["10.1.0.0/24"])).unwrap();
    let mut used = BTreeSet::new();
    let granted: Vec<u32> = (0..9)
        .map(|_| {
            assert!(assign_address(&mut intent, &mynet, node_id(1), &mut used));
            intent.grants[&mynet.id].blocks.iter().map(|block| block.count).sum()
        })
        .collect();
    assert_eq!(granted, [1, 2, 4, 4, 8, 8, 8, 8, 16]);
}
