use std::net::IpAddr;
use std::sync::Arc;

use overlay_api::model::{Ban, BanTarget, ClusterOptions, Endpoint, NetworkId, ServiceId, TunnelKey};

use super::*;
use crate::cluster::intent::{
    BanCommand, Block, Command, GrantBlock, NodeChange, ReleaseBlock, Reply, State,
};
use crate::cluster::model::Node;
use crate::fixtures::{
    apply, attachment, cluster, create, create_service, encrypted, network, node, node_id, publish, service,
};

const NOW: u64 = 1_000_000;
/// The restoring host, which is new to the cluster.
const ME: u8 = 99;

fn witness(n: u8, intent: &Intent) -> Witness {
    Witness { node: node_id(n), addr: node(n).addr, intent: Arc::new(intent.clone()), is_forked: false }
}

fn recover_from(old: &Intent, witnesses: &[(u8, &Intent)]) -> Recovered {
    let witnesses: Vec<Witness> = witnesses.iter().map(|(n, intent)| witness(*n, intent)).collect();
    recover(old, node_id(ME), &witnesses, NOW)
}

fn grant(intent: &mut Intent, network: &str, n: u8, address: Option<[u8; 4]>) -> Block {
    let network = intent.network(network).unwrap();
    let (network, subnet, address) = (network.id, network.subnets[0].net, address.map(IpAddr::from));
    match apply(intent, &Command::GrantBlock(GrantBlock { network, node: node_id(n), subnet, address })) {
        Ok(Reply::Block(block)) => block,
        other => panic!("{other:?}"),
    }
}

fn owner(intent: &Intent, network: &str, address: IpAddr) -> Option<NodeId> {
    intent.block_of(intent.network(network).unwrap().id, address).map(|block| block.node)
}

/// Four nodes, the network `old`, and the service `old` in it.
fn backup() -> Intent {
    let mut intent = cluster(4);
    network(&mut intent, create(1, "old", &["10.1.0.0/24"])).unwrap();
    service(&mut intent, create_service(1, "old", &[1], &[publish("80", 80)])).unwrap();
    intent
}

/// The backup with the network `new`, the service `new` in it, and blocks of the nodes 2 and 3 there.
fn later() -> Intent {
    let mut intent = backup();
    network(&mut intent, create(2, "new", &["10.2.0.0/24"])).unwrap();
    service(&mut intent, create_service(2, "new", &[2], &[publish("81", 80)])).unwrap();
    grant(&mut intent, "new", 2, None);
    grant(&mut intent, "new", 3, None);
    intent
}

fn without_old(mut intent: Intent) -> Intent {
    apply(&mut intent, &Command::RemoveService { id: ServiceId::from_bytes([1; 16]) }).unwrap();
    apply(&mut intent, &Command::RemoveNetwork { id: NetworkId::from_bytes([1; 16]) }).unwrap();
    intent
}

#[test]
fn without_newer_witnesses_nothing_changes() {
    let old = later();
    let cases: [&[(u8, &Intent)]; 3] = [&[], &[(2, &old)], &[(2, &backup()), (3, &backup())]];
    for witnesses in cases {
        let recovered = recover_from(&old, witnesses);
        assert_eq!((&recovered.intent, recovered.report), (&old, RecoveryReport::default()));
    }
}

#[test]
fn witnesses_that_agree_bring_everything_back() {
    let later = later();
    let Recovered { intent, report, epoch, .. } = recover_from(&backup(), &[(2, &later), (3, &later)]);
    assert_eq!((intent, epoch), (later, NOW));
    assert_eq!(
        report.recovered,
        ["addresses of host-2, host-3 in network new", "network new", "service new"]
    );
}

#[test]
fn a_later_limit_on_the_ports_of_workers_is_named() {
    let mut later = later();
    apply(&mut later, &Command::SetWorkerPorts(Some(vec!["80".parse().unwrap()]))).unwrap();
    let Recovered { intent, report, .. } = recover_from(&backup(), &[(2, &later), (3, &later)]);
    assert_eq!(intent.worker_ports(), None);
    assert!(report.unrecovered.iter().any(|line| line.contains("--worker-ports 80`")), "{report:?}");
}

#[test]
fn each_option_that_was_set_or_reset_since_is_named() {
    for option in ClusterOptions::ALL {
        let wanted = ClusterOptions::parse(option.key, option.example).unwrap();
        let with_option = |mut intent: Intent| {
            intent.cluster.as_mut().unwrap().set_options(wanted.clone());
            intent
        };
        let defaults = ClusterOptions::default().with_defaults();
        let (_, default) = defaults.given().find(|(it, _)| *it == option).unwrap();
        for (old, later, value) in
            [(backup(), with_option(later()), option.example), (with_option(backup()), later(), &default)]
        {
            let Recovered { intent, report, .. } = recover_from(&old, &[(2, &later), (3, &later)]);
            assert_eq!(intent.options(), old.options());
            let command = format!("cluster update --{} {value}`", option.flag);
            assert!(report.unrecovered.iter().any(|line| line.ends_with(&command)), "{report:?}");
        }
    }
}

#[test]
fn a_witness_that_lags_takes_nothing_away() {
    let recovered = recover_from(&backup(), &[(2, &later()), (4, &backup())]).intent;
    assert_eq!((recovered.networks, recovered.services), (later().networks, later().services));
}

#[test]
fn what_was_removed_stays_removed_unless_one_witness_contradicts_the_other() {
    let (old, removed) = (backup(), without_old(backup()));
    for witnesses in [&[(2, &removed)][..], &[(2, &removed), (3, &removed), (4, &old)]] {
        assert_eq!(recover_from(&old, witnesses).report.removed, ["network old", "service old"]);
    }
    assert_eq!(recover_from(&old, &[(2, &removed), (3, &old)]).intent.networks, old.networks);
}

#[test]
fn a_network_that_was_made_again_wins_and_the_other_is_named() {
    let mut again = without_old(backup());
    let new = network(&mut again, create(7, "old", &["10.1.0.0/24"])).unwrap();
    let Recovered { intent, report, .. } = recover_from(&backup(), &[(2, &again), (3, &backup())]);
    assert_eq!(intent.network("old"), Ok(&new));
    assert!(report.unrecovered[0].starts_with("the network old as host-3 has it"), "{report:?}");
}

#[test]
fn one_word_adds_no_member_and_no_role_and_removes_nobody() {
    let mut forged = later();
    apply(&mut forged, &Command::PutNode(node(9))).unwrap();
    apply(&mut forged, &Command::SetRole { node: node_id(2), manager: true }).unwrap();
    apply(&mut forged, &Command::PutNode(Node { addr: node(8).addr, ..node(3) })).unwrap();
    apply(&mut forged, &Command::RemoveNode { id: node_id(4), force: true }).unwrap();
    let Recovered { intent, report, .. } = recover_from(&backup(), &[(2, &forged)]);
    assert_eq!((intent.nodes, intent.removed), (backup().nodes, BTreeSet::new()));
    assert!(report.unrecovered[0].contains("the removal of node host-4"), "{report:?}");
}

#[test]
fn one_word_gives_and_takes_no_address_of_another_node() {
    let mut old = backup();
    let held = grant(&mut old, "old", 3, None);
    let mut honest = old.clone();
    let newer = grant(&mut honest, "old", 4, None);
    let mut forged = honest.clone();
    let given = grant(&mut forged, "old", 3, Some([10, 1, 0, 9]));
    let vip = old.service("old").unwrap().vips[0].address;
    let blocks = &mut forged.grants.values_mut().next().unwrap().blocks;
    blocks.iter_mut().filter(|block| **block != given).for_each(|block| block.node = node_id(2));
    blocks.extend([given, Block { first: vip, node: node_id(2), ..given }]);
    blocks.push(Block { first: IpAddr::from([0xff; 16]), count: u32::MAX, node: node_id(2), granted: 0 });
    let thief = service(&mut honest.clone(), create_service(5, "thief", &[1], &[])).unwrap();
    forged.services.insert(thief.id, thief.clone());
    forged.services.get_mut(&thief.id).unwrap().vips[0].address = held.first;

    let intent = recover_from(&old, &[(2, &forged), (4, &honest)]).intent;
    assert_eq!(owner(&intent, "old", held.first), Some(node_id(3)));
    for address in [newer.first, given.first, vip] {
        assert_eq!(owner(&intent, "old", address), None, "{address}");
    }
    assert_eq!(intent.service("thief").unwrap().vips, thief.vips);
}

#[test]
fn an_address_that_has_moved_follows() {
    let mut old = backup();
    let block = grant(&mut old, "old", 2, Some([10, 1, 0, 9]));
    let mut new = old.clone();
    let network = NetworkId::from_bytes([1; 16]);
    apply(&mut new, &Command::ReleaseBlock(ReleaseBlock { network, block })).unwrap();
    grant(&mut new, "old", 3, Some([10, 1, 0, 9]));
    assert_eq!(
        owner(&recover_from(&old, &[(2, &new), (3, &new)]).intent, "old", block.first),
        Some(node_id(3))
    );
}

#[test]
fn a_node_that_has_joined_since_is_a_worker_if_two_others_know_it_and_none_knows_its_removal() {
    let mut joined = backup();
    apply(&mut joined, &Command::PutNode(Node { manager: true, ..node(5) })).unwrap();
    let alone = recover_from(&backup(), &[(2, &joined), (5, &joined)]);
    assert!(alone.intent.nodes == backup().nodes && alone.report.unrecovered[0].starts_with("node host-5"));
    let intent = recover_from(&backup(), &[(2, &joined), (3, &joined), (5, &joined)]).intent;
    assert_eq!(intent.nodes[&node_id(5)], node(5));

    let mut removed = joined.clone();
    for n in [4, 5] {
        apply(&mut removed, &Command::RemoveNode { id: node_id(n), force: true }).unwrap();
    }
    let intent = recover_from(&backup(), &[(2, &removed), (3, &removed), (4, &joined), (5, &joined)]).intent;
    assert_eq!((intent.nodes, intent.removed), (removed.nodes, removed.removed));
}

#[test]
fn the_gossip_keys_in_use_stay_and_the_epoch_rises_above_all_credible_ones() {
    let with = |epoch, key: &str| {
        let mut intent = later();
        let cluster = intent.cluster.as_mut().unwrap();
        (cluster.epoch, cluster.gossip.keys) = (epoch, [(0, key.repeat(32))].into());
        intent
    };
    let recovered = recover_from(&backup(), &[(2, &with(NOW + 5, "01")), (3, &with(u64::MAX, "02"))]);
    let gossip = recovered.intent.cluster.unwrap().gossip;
    assert_eq!((recovered.epoch, &gossip.keys[&0], gossip.wanted), (NOW + 6, &"01".repeat(32), true));
    assert_eq!(recover_from(&backup(), &[(2, &with(1, "xx"))]).intent.cluster, backup().cluster);
}

fn endpoint_in_new(intent: &Intent) -> Endpoint {
    attachment(1, intent.network("new").unwrap(), [10, 2, 0, 128]).endpoint
}

fn leftovers(before: &Intent, after: &Intent, endpoints: &[Endpoint]) -> Leftovers {
    let mut leftovers = Leftovers::of(before, NOW);
    leftovers.prune(node_id(2), after, endpoints, NOW);
    leftovers
}

#[test]
fn a_node_keeps_what_its_endpoints_use_until_the_managers_have_it() {
    let (later, mut restored) = (later(), backup());
    assert!(leftovers(&later, &restored, &[]).is_empty());
    let endpoints = [endpoint_in_new(&later)];
    assert!(leftovers(&later, &later, &endpoints).is_empty());
    let mut kept = leftovers(&later, &restored, &endpoints);
    assert_eq!(kept.add_to(&restored), Intent { version: restored.version, ..later.clone() });

    for command in kept.commands() {
        apply(&mut restored, &command).unwrap();
    }
    assert_eq!((&restored.networks, &restored.services), (&later.networks, &later.services));
    kept.prune(node_id(2), &restored, &endpoints, NOW);
    let blocks: Vec<Block> = kept.add_to(&restored).grants.into_values().flat_map(|it| it.blocks).collect();
    let owners: Vec<NodeId> = blocks.iter().map(|block| block.node).collect();
    assert_eq!(owners, [node_id(3)], "the node asks for its own addresses, and still accepts the other's");
    kept.prune(node_id(2), &restored, &endpoints, NOW + 3600);
    assert!(kept.is_empty());
}

#[test]
fn a_leftover_gives_way_to_what_was_made_since() {
    let (later, mut restored) = (later(), backup());
    let other = network(&mut restored, create(3, "new", &["10.2.0.0/24"])).unwrap();
    service(&mut restored, create_service(3, "other", &[3], &[publish("81", 80)])).unwrap();
    let intent = leftovers(&later, &restored, &[endpoint_in_new(&later)]).add_to(&restored);
    let kept = &intent.networks[&NetworkId::from_bytes([2; 16])];
    assert!(intent.network("new") == Ok(&other) && kept.vni != other.vni);
    assert!(intent.service("new").unwrap().publish.is_empty());
}

#[test]
fn a_node_that_is_down_stays_drained_if_two_others_know_it() {
    use overlay_api::model::Availability::{Active, Drain};
    let mut drained = backup();
    let change = NodeChange { availability: Some(Drain), ..Default::default() };
    apply(&mut drained, &Command::UpdateNode { node: node_id(4), change, at: 7 }).unwrap();
    let after = |witnesses: &[_]| recover_from(&backup(), witnesses).intent.nodes[&node_id(4)].availability;
    assert_eq!([after(&[(2, &drained)]), after(&[(2, &drained), (3, &drained)])], [Active, Drain]);
    assert_eq!(
        after(&[(2, &drained), (3, &drained), (4, &backup())]),
        Drain,
        "it was cut off when it was drained"
    );
    let report = recover_from(&backup(), &[(2, &drained), (3, &backup())]).report;
    assert!(report.unrecovered[0].ends_with("node update host-4 --availability drain`"), "{report:?}");
}

#[test]
fn constraints_come_back_with_the_level_and_the_labels_that_two_nodes_confirm() {
    let mut later = later();
    later.cluster.as_mut().unwrap().level = Level::EIGHTH;
    later.networks.values_mut().for_each(|it| it.options.constraints = crate::fixtures::zone_a());
    crate::fixtures::set_zone(&mut later, 2, "a");
    let mut forged = later.clone();
    crate::fixtures::set_zone(&mut forged, 4, "a");
    forged.version += 1;
    let Recovered { intent, report, .. } = recover_from(&backup(), &[(2, &later), (3, &later), (4, &forged)]);
    let mut expected = later.nodes.clone();
    let doubted = expected.get_mut(&node_id(4)).unwrap();
    doubted.unknown = Some(labels::UNCONFIRMED_LABELS.to_owned());
    assert_eq!((intent.level(), &intent.nodes), (Level::EIGHTH, &expected));
    assert!(report.recovered.iter().any(|it| it.starts_with("level 8")), "{report:?}");
    assert!(report.unrecovered.iter().any(|it| it.starts_with("the labels of node host-4")), "{report:?}");

    // One word does not lock out the nodes that do not support the level.
    let intent = recover_from(&backup(), &[(2, &backup()), (4, &forged)]).intent;
    assert_eq!(intent.level(), backup().level());
}

#[test]
fn a_witness_cannot_describe_itself_as_the_managers_would_not_let_it() {
    let old = backup();
    let lies = [
        Node { hostname: "host-3".to_owned(), ..node(2) },
        Node { hostname: "a\nb".to_owned(), ..node(2) },
        Node { addr: [127, 0, 0, 1].into(), ..node(2) },
        Node { addr: [10, 1, 0, 7].into(), ..node(2) },
    ];
    for lie in lies {
        let mut replica = old.clone();
        replica.nodes.insert(lie.id, lie.clone());
        let liar = Witness { addr: lie.addr, ..witness(2, &replica) };
        assert_eq!(recover(&old, node_id(ME), &[liar], NOW).intent.nodes, old.nodes, "{lie:?}");
    }
}

#[test]
fn one_of_several_witnesses_cannot_turn_encryption_on() {
    let (old, mut encrypted) = (backup(), later());
    encrypted.cluster.as_mut().unwrap().encryption = Encryption::ON;
    let Recovered { intent, report, .. } = recover_from(&old, &[(2, &encrypted), (3, &old)]);
    assert!(intent.encryption().is_off());
    assert!(report.unrecovered.iter().any(|line| line.contains("cluster encryption on")), "{report:?}");
    for witnesses in [&[(2, &encrypted)][..], &[(2, &encrypted), (3, &encrypted), (4, &old)]] {
        assert!(recover_from(&old, witnesses).intent.encryption().wanted);
    }
}

#[test]
fn a_node_that_is_away_gets_the_key_that_two_witnesses_know() {
    let with_key = |byte| {
        let mut intent = encrypted(4);
        intent.nodes.get_mut(&node_id(4)).unwrap().tunnel.as_mut().unwrap().key = TunnelKey([byte; 32]);
        intent.version += u64::from(byte);
        intent
    };
    let (in_clear, first, replaced, invented) = (cluster(4), with_key(4), with_key(40), with_key(41));
    let key = |old, witnesses: &[_]| {
        recover_from(old, witnesses).intent.nodes[&node_id(4)].tunnel.as_ref().map(|tunnel| tunnel.key.0[0])
    };
    assert_eq!(key(&in_clear, &[(2, &first), (3, &first)]), Some(4));
    assert_eq!(key(&first, &[(1, &invented), (2, &replaced), (3, &replaced)]), Some(40));
    assert_eq!(key(&first, &[(2, &invented), (3, &first)]), Some(4));
    assert_eq!(key(&first, &[(2, &replaced), (3, &replaced), (4, &invented)]), Some(41), "its own word");

    let taken = Intent { version: replaced.version, ..with_key(3) };
    assert_eq!(key(&first, &[(2, &taken), (3, &taken)]), Some(4), "node 3 has that key");
    let is_named = |witnesses: &[_]| {
        recover_from(&first, witnesses).report.unrecovered.iter().any(|it| it.contains("tunnel key"))
    };
    assert!(is_named(&[(2, &replaced), (3, &first)]) && is_named(&[(2, &taken), (3, &taken)]));
    assert!(!is_named(&[(2, &replaced), (3, &replaced)]) && !is_named(&[(2, &invented), (4, &replaced)]));
}

#[test]
fn a_lost_history_comes_back_although_the_manager_has_overtaken_it() {
    let overtaken = Intent { version: later().version + 20, ..backup() };
    let forked = |n| Witness { is_forked: true, ..witness(n, &later()) };
    let intent = recover(&overtaken, node_id(1), &[forked(2), forked(3)], NOW).intent;
    assert_eq!((&intent.services, &intent.grants), (&later().services, &later().grants));
    assert!(intent.version > overtaken.version);

    let outnumbered = [forked(2), witness(3, &overtaken), witness(4, &overtaken)];
    assert_eq!(recover(&overtaken, node_id(1), &outnumbered, NOW).intent, overtaken);
}

fn in_dmz(mut intent: Intent, n: u8) -> Intent {
    crate::fixtures::set_zone(&mut intent, n, "dmz");
    intent.version += 1;
    intent
}

#[test]
fn a_node_that_has_joined_since_and_is_away_gets_the_labels_that_two_nodes_know_or_is_unknown() {
    let mut joined = backup();
    apply(&mut joined, &Command::PutNode(node(5))).unwrap();
    let labelled = in_dmz(joined.clone(), 5);
    let returned = |witnesses: &[_]| {
        let Recovered { mut intent, absent, .. } = recover_from(&backup(), witnesses);
        let state = State { absent, ..State::without_secrets(intent.clone()) };
        crate::fixtures::propose(&mut intent, crate::membership::recovered(&state, node(5), NOW).into());
        intent.nodes[&node_id(5)].clone()
    };
    assert_eq!(
        returned(&[(2, &labelled), (3, &labelled), (4, &joined)]).labels,
        labelled.nodes[&node_id(5)].labels
    );
    assert!(returned(&[(2, &joined), (3, &joined)]).labels.is_empty());
    assert!(returned(&[(2, &labelled), (3, &joined), (4, &joined)]).is_unknown());
}

#[test]
fn a_member_whose_last_labels_are_lost_is_unknown_even_if_one_witness_alone_knows_it() {
    let (old, labelled) = (backup(), in_dmz(backup(), 4));
    let mut expired = labelled.clone();
    apply(&mut expired, &Command::RemoveNode { id: node_id(4), force: false }).unwrap();
    apply(&mut expired, &Command::ForgetNodes([node_id(4)].into())).unwrap();
    for (witnesses, is_unknown) in [
        (&[(2, &expired), (3, &expired)][..], true),
        (&[(2, &expired), (4, &old)], true),
        (&[(2, &labelled)], true),
        (&[(2, &old), (3, &old), (4, &labelled)], true),
        (&[(2, &labelled), (3, &labelled), (4, &old)], false),
        (&[(2, &expired), (3, &old)], true),
        (&[(2, &labelled), (3, &old)], true),
        (&[(2, &labelled), (3, &old), (4, &old)], true),
        (&[(2, &old), (3, &old)], false),
    ] {
        let Recovered { intent, report, .. } = recover_from(&old, witnesses);
        assert_eq!(intent.nodes[&node_id(4)].is_unknown(), is_unknown, "{report:?}");
        assert_eq!(report.unrecovered.iter().any(|line| line.ends_with("--confirm`")), is_unknown);
    }
}

#[test]
fn a_member_that_was_away_with_the_only_copy_of_its_labels_becomes_unknown() {
    let mut restored = backup();
    assert_eq!(leftovers(&later(), &restored, &[]).doubt(&node(2)), None);
    let command = leftovers(&in_dmz(backup(), 2), &restored, &[]).doubt(&node(2)).unwrap();
    crate::fixtures::propose(&mut restored, command);
    assert!(restored.nodes[&node_id(2)].is_unknown());
}

#[test]
fn what_is_taken_back_and_affects_traffic_is_named() {
    let named = |old: &Intent, witnesses: &[(u8, &Intent)]| {
        recover_from(old, witnesses).report.unrecovered.join("\n")
    };
    let encrypted = encrypted(4);
    let in_clear = Intent { version: encrypted.version + 1, ..cluster(4) };
    let text = named(&encrypted, &[(2, &in_clear), (3, &in_clear)]);
    assert!(text.contains("UDP port 7945") && text.ends_with("cluster encryption off`"), "{text}");

    let (old, mut changed) = (backup(), later());
    changed.services.values_mut().for_each(|service| service.publish.clear());
    let text = named(&old, &[(2, &changed), (3, &old), (4, &old)]);
    assert!(text.contains("the last change of the service old"), "{text}");
    let text = named(&old, &[(2, &without_old(backup())), (3, &old)]);
    assert!(text.contains("the removal of the network old"), "{text}");

    let mut by_role = backup();
    by_role
        .networks
        .values_mut()
        .for_each(|it| it.options.constraints = ["node.role==manager".parse().unwrap()].into());
    let text = named(&by_role, &[(2, &by_role), (3, &by_role)]);
    assert!(text.contains("constraints of network old; `overlayctl node promote host-1`"), "{text}");
}

fn open_to(clients: &str, constraints: &[&str]) -> Intent {
    let mut intent = backup();
    let constraints: BTreeSet<_> = constraints.iter().map(|it| it.parse().unwrap()).collect();
    intent.networks.values_mut().for_each(|it| it.options.constraints.clone_from(&constraints));
    intent.services.values_mut().for_each(|it| it.options.allow_from = clients.parse().unwrap());
    intent.cluster.as_mut().unwrap().level = Level::FOURTH;
    intent
}

#[test]
fn one_word_narrows_a_restriction_but_does_not_widen_it() {
    let old = open_to("10.0.0.0/8", &["node.labels.zone!=dmz"]);
    let newer = |intent| Intent { version: old.version + 1, ..intent };
    for wider in ["any", "10.0.0.0/7", "10.0.0.0/8,192.0.2.1"].map(|it| newer(open_to(it, &[]))) {
        let Recovered { intent, report, .. } = recover_from(&old, &[(2, &wider)]);
        assert_eq!((&intent.services, &intent.networks), (&old.services, &old.networks));
        assert!(report.unrecovered.join("\n").contains("the last change of the service old"), "{report:?}");
        let Recovered { intent, .. } = recover_from(&old, &[(2, &wider), (3, &wider)]);
        assert_eq!((&intent.services, &intent.networks), (&wider.services, &wider.networks));
    }
    let narrower = newer(open_to("10.1.0.0/16", &["node.labels.zone==db"]));
    let Recovered { intent, .. } = recover_from(&old, &[(2, &narrower)]);
    assert_eq!((&intent.services, &intent.networks), (&narrower.services, &narrower.networks));
}

#[test]
fn a_restriction_that_only_a_late_node_had_is_named_until_a_user_changes_it() {
    let constraints = ["node.labels.zone!=dmz"];
    let (restored, mut lost) = (open_to("any", &constraints), LostRestrictions::default());
    let late = leftovers(&open_to("10.0.0.0/8", &constraints), &restored, &[]);
    lost.add("host-2", &late.restrictions, &restored, NOW);
    let texts = lost.describe(&restored, NOW + 3600);
    assert!(
        matches!(&texts[..], [it] if it.starts_with("--allow-from of the service old: host-2")),
        "{texts:?}"
    );
    assert!(lost.describe(&open_to("10.1.0.0/16", &constraints), NOW).is_empty());
    assert!(lost.describe(&restored, NOW + 25 * 3600).is_empty());
}

#[test]
fn a_restriction_that_a_user_has_lifted_since_the_recovery_is_no_loss() {
    let (restored, present) = (open_to("10.0.0.0/8", &[]), open_to("any", &[]));
    for (late, losses) in [(&restored, 0), (&open_to("10.1.0.0/16", &[]), 1)] {
        let newer =
            leftovers(late, &present, &[]).restrictions.newer_than(Some(&Restrictions::of(&restored)));
        let mut lost = LostRestrictions::default();
        lost.add("host-2", &newer, &present, NOW);
        assert_eq!(lost.describe(&present, NOW).len(), losses);
    }
}

/// The intent after a node with the intent `late` has returned. It was `restored` at first, and is `present` by then.
fn after_return(late: &Intent, restored: &Intent, present: &Intent) -> Intent {
    after_call(late, &mut Restrictions::of(restored), present)
}

/// As [`after_return`], with the restrictions that were `recovered` so far.
fn after_call(late: &Intent, recovered: &mut Restrictions, present: &Intent) -> Intent {
    let mut intent = present.clone();
    let kept = leftovers(late, present, &[]);
    let newer = kept.restrictions.newer_than(Some(recovered));
    for command in kept.former.unwrap_or_default().commands(present, recovered, &newer, NOW) {
        apply(&mut intent, &command).unwrap();
    }
    recovered.regain(&newer, &intent);
    intent
}

fn banning(clients: &str) -> Intent {
    let mut intent = open_to(clients, &[]);
    let add = vec![Ban::new(BanTarget::Prefix("203.0.113.66/32".parse().unwrap()), "root@host-2", NOW)];
    apply(&mut intent, &Command::Ban(BanCommand { add, now: NOW, ..BanCommand::default() })).unwrap();
    intent
}

#[test]
fn a_second_late_node_does_not_bring_back_what_a_user_has_lifted_after_the_first() {
    let (restored, late) = (open_to("any", &[]), banning("10.0.0.0/8"));
    let mut recovered = Restrictions::of(&restored);
    let narrowed = after_call(&late, &mut recovered, &restored);
    assert_eq!((&narrowed.services, &narrowed.bans), (&late.services, &late.bans));
    assert_eq!(after_call(&late, &mut recovered, &restored), restored);
}

#[test]
fn a_late_node_does_not_bring_back_a_recovered_ban_that_a_user_has_lifted() {
    let intent = after_return(&banning("10.0.0.0/8"), &banning("any"), &open_to("any", &[]));
    assert_eq!(intent.services, open_to("10.0.0.0/8", &[]).services);
    assert!(intent.bans.is_empty());
}

#[test]
fn a_node_gives_up_a_service_that_a_user_has_removed_in_the_new_epoch() {
    let later = later();
    let mut kept = leftovers(&later, &backup(), &[endpoint_in_new(&later)]);
    let has_service =
        |kept: &Leftovers| kept.commands().iter().any(|it| matches!(it, Command::CreateService(_)));
    assert!(has_service(&kept));
    kept.give_up(&Vec::from_iter(later.services.keys().copied()));
    assert!(!has_service(&kept));
}

#[test]
fn a_late_node_narrows_clients_and_constraints_but_widens_none_and_yields_to_a_user() {
    let (one, two) = (&["node.labels.zone!=dmz"][..], &["node.labels.zone!=dmz", "node.labels.rack!=7"][..]);
    for (restored, late, expected) in [
        (open_to("any", &[]), open_to("10.0.0.0/8", one), open_to("10.0.0.0/8", one)),
        (open_to("10.0.0.0/8", one), open_to("10.1.0.0/16,192.0.2.1", two), open_to("10.1.0.0/16", two)),
        (open_to("10.1.0.0/16", two), open_to("10.0.0.0/8", one), open_to("10.1.0.0/16", two)),
        (open_to("10.1.0.0/16", one), open_to("any", &["node.role==worker"]), open_to("10.1.0.0/16", one)),
        (open_to("10.1.0.0/16", one), open_to("10.2.0.0/16", one), open_to("10.1.0.0/16", one)),
    ] {
        let intent = after_return(&late, &restored, &restored);
        assert_eq!((&intent.services, &intent.networks), (&expected.services, &expected.networks));
    }
    let changed = open_to("10.0.0.0/8", one);
    assert_eq!(after_return(&open_to("10.1.0.0/16", two), &open_to("any", &[]), &changed), changed);
}

#[test]
fn a_late_node_brings_back_only_the_policies_that_open_nothing() {
    let with = |policies: &[(&str, &str, &[&str])]| {
        let mut intent = backup();
        for (name, selector, rules) in policies {
            let mode = overlay_api::model::PolicyMode::Enforce;
            let mut policy =
                overlay_api::model::Policy::new(name.parse().unwrap(), selector.parse().unwrap(), mode);
            policy.incoming = Some(rules.iter().map(|rule| rule.parse().unwrap()).collect());
            intent.policies.insert(policy.name.clone(), policy);
        }
        intent
    };
    let db = ("db", "service=db", &["service=api", "service=web"][..]);
    let restored = with(&[db]);
    for (late, comes_back) in [
        (with(&[("db", "service=db", &["service=api"])]), true),
        (with(&[db, ("cache", "service=cache", &["service=api"])]), true),
        (with(&[db, ("closed", "all", &[])]), true),
        (with(&[("db", "service=db", &["service=mail"])]), false),
        (with(&[("db", "service=other", &[])]), false),
        (with(&[db, ("open", "project=shop", &["service=mail"])]), false),
    ] {
        let expected = if comes_back { &late } else { &restored };
        assert_eq!(after_return(&late, &restored, &restored).policies, expected.policies);
    }
}
