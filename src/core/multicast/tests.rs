use overlay_api::NetworkUpdate;
use overlay_api::model::{Level, Multicast, SharedAddress};

use super::*;
use crate::cluster::facts::{FactStore, View};
use crate::cluster::intent::{Command, CreateNetwork, GrantBlock, Reply};
use crate::cluster::model::Network;
use crate::datapath::reconcile::groups::{EVERYBODY, GroupSources, GroupTables, MAX_RECEIVERS};
use crate::datapath::reconcile::tables::{Destination, Tables};
use crate::fixtures::{self, World, apply, attachment, create, create_service, fact, membership, node_id};

const GROUP: [u8; 4] = [239, 1, 1, 1];

/// A world whose network `lan` has multicast, and shares these addresses.
fn world(shared: &str) -> (World, Network) {
    let mut world = World::new();
    world.intent.cluster.as_mut().unwrap().level = Level::FIFTH;
    let labels = [(Multicast::LABEL, "true"), (Multicast::SHARED_LABEL, shared)]
        .map(|(key, it)| (key.to_owned(), it.to_owned()));
    let request = CreateNetwork { labels: labels.into(), ..create(2, "lan", &["10.2.0.0/24"]) };
    let network = fixtures::network(&mut world.intent, request).unwrap();
    (world, network)
}

/// The tables for the endpoints of the world. The first byte of a local one's id is its device.
fn desired(world: &World, network: &Network, view: &View, observed: &GroupTables) -> GroupTables {
    let mut tables = Tables::default();
    for (node, endpoint) in world.view.endpoints_with(world.me, &world.attachments) {
        let local = Destination::Local { ifindex: endpoint.id.as_bytes()[0].into() };
        let to = world
            .view
            .node(node)
            .map_or(local, |fact| Destination::Remote { vtep: fact.vtep, forward: false });
        tables.fdb.insert((network.vni, endpoint.mac), to);
    }
    let (World { me, intent, attachments, .. }, memberships) = (world, &Memberships::default());
    GroupSources { me: *me, intent, view, complete: true, attachments, memberships, tables: &tables, rate: 1 }
        .desired(observed)
}

#[test]
fn a_join_counts_at_once_and_a_leave_later() {
    let ((mut world, lan), mut memberships, at) = (world(""), Memberships::default(), Duration::from_secs);
    let member = attachment(1, &lan, [10, 2, 0, 2]);
    world.add_local(member.clone());
    world.add_local(attachment(2, &world.network("mynet"), [10, 1, 0, 2]));
    assert_eq!(memberships.due(&world.intent, &world.attachments, at(0)), [&member]);
    let joined = ["239.1.1.1", "224.0.0.251", "ff02::1:ff00:2", "ff01::1"].map(|it| it.parse().unwrap());
    assert!(memberships.set(&member, &joined.into(), at(0)));
    assert_eq!(memberships.announced(), [(lan.id, GROUP.into())].into());
    assert!(memberships.due(&world.intent, &world.attachments, at(1)).is_empty());
    memberships.has_reported(member.endpoint.id);
    assert_eq!(memberships.due(&world.intent, &world.attachments, at(1)), [&member]);
    assert!(!memberships.set(&member, &BTreeSet::new(), at(1)));
    assert_eq!(memberships.next_due(), Some(at(3)));
    assert!(memberships.set(&member, &BTreeSet::new(), at(3)) && memberships.announced().is_empty());
}

#[test]
fn groups_travel_as_facts_and_need_no_whole_pass() {
    let (mut store, mut fact) = (FactStore::new(node_id(2), 1), fact(2, 1500));
    let mut view_of = |fact: &_| {
        store.announce(fact, &[]);
        store.view(&[node_id(2)].into())
    };
    let before = view_of(&fact);
    fact.groups.insert((world("").1.id, GROUP.into()));
    let after = view_of(&fact);
    assert_eq!(
        (after.node(node_id(2)), after.only_endpoints_changed(&before)),
        (Some(&fact), Some(vec![node_id(2)]))
    );
}

#[test]
fn a_peer_gets_a_group_if_it_has_an_endpoint_and_keeps_it_while_its_facts_are_unknown() {
    let (mut world, lan) = world("10.2.0.250=s1");
    fixtures::service(&mut world.intent, create_service(1, "s1", &[2], &[])).unwrap();
    let mut backend = attachment(2, &lan, [10, 2, 0, 3]);
    backend.endpoint.service = membership(1, 1);
    world.add_local(attachment(1, &lan, [10, 2, 0, 2]));
    world.add_remote(2, backend.clone());
    for n in [2, 3] {
        let facts = world.view.node_view_mut(node_id(n));
        facts.fact.get_or_insert(fact(n, 1500)).groups.insert((lan.id, GROUP.into()));
    }
    let known = desired(&world, &lan, &world.view, &GroupTables::default());
    assert_eq!(known.groups[&(lan.vni, GROUP.into())].peers, [fact(2, 1500).vtep].into());
    assert_eq!(Vec::from_iter(known.shared.iter().map(|(.., mac)| *mac)), [None, Some(backend.endpoint.mac)]);
    assert_eq!(desired(&world, &lan, &View::default(), &known), known);

    world.view.node_view_mut(node_id(2)).fact = Some(fact(2, 1500));
    world.intent.services.values_mut().for_each(|it| it.options.constraints = fixtures::zone_a());
    let left = desired(&world, &lan, &world.view, &known);
    assert_eq!((left.groups.get(&(lan.vni, GROUP.into())), left.shared.len()), (None, 1));
}

#[test]
fn receivers_beyond_the_limit_are_noted() {
    let (mut world, lan) = world("");
    world.add_local(attachment(0, &lan, [10, 2, 0, 2]));
    for n in 0..=MAX_RECEIVERS as u16 {
        let ([high, low], mut endpoint) = (n.to_be_bytes(), attachment(1, &lan, [10, 2, 0, 3]).endpoint);
        endpoint.mac = overlay_api::model::MacAddr::locally_administered([2, 0, 0, 1, high, low]);
        let facts =
            world.view.node_view_mut(overlay_api::model::NodeId::from_bytes(u128::from(n).to_be_bytes()));
        facts.fact.insert(fact(2, 1500)).vtep = [172, 16, high, low].into();
        facts.endpoints.insert(endpoint.id, endpoint);
    }
    let everybody =
        &desired(&world, &lan, &world.view, &GroupTables::default()).groups[&(lan.vni, EVERYBODY)];
    assert_eq!((everybody.peers.len(), everybody.lacks), (MAX_RECEIVERS, [false, true]));
}

#[test]
fn no_block_and_no_service_gets_a_shared_address() {
    let (mut world, lan) = world("10.2.0.127=lb, 10.2.0.130=lb");
    let shared = lan.multicast.clone().unwrap().shared;
    let service = fixtures::service(&mut world.intent, create_service(1, "web", &[2], &[])).unwrap();
    assert!(!shared.contains_key(&service.vips[0].address));
    let grant = Command::GrantBlock(GrantBlock {
        network: lan.id,
        node: node_id(1),
        subnet: lan.subnets[0].net,
        address: None,
    });
    while let Ok(Reply::Block(_)) = apply(&mut world.intent, &grant) {}
    assert!(shared.keys().all(|address| world.intent.block_of(lan.id, *address).is_none()));
    assert!(world.intent.block_of(lan.id, [10, 2, 0, 140].into()).is_some());
}

#[test]
fn two_changes_that_have_seen_the_same_network_both_count() {
    let (mut world, lan) = world("10.2.0.200=old");
    let command = |add: &str, remove: &[&str]| {
        let (mut change, SharedAddress(address, service)) = (NetworkUpdate::default(), add.parse().unwrap());
        change.shared_addresses_add.insert(address, service);
        change.shared_addresses_rm.extend(remove.iter().map(|it| it.parse::<IpAddr>().unwrap()));
        Command::of_update(&lan, change).unwrap()
    };
    assert_eq!(command("10.2.0.200=old", &[]), None);
    let commands =
        [command("10.2.0.201=a", &["10.2.0.200"]), command("10.2.0.202=b", &[])].map(Option::unwrap);
    let version = world.intent.version;
    for command in commands.iter().cycle().take(4) {
        apply(&mut world.intent, command).unwrap();
    }
    assert_eq!(world.intent.networks[&lan.id].labels[Multicast::SHARED_LABEL], "10.2.0.201=a,10.2.0.202=b");
    assert_eq!(world.intent.version, version + 2, "a command that arrives again changes nothing");

    let error = apply(&mut world.intent, &command("10.2.0.1=a", &[]).unwrap()).unwrap_err();
    assert!(error.hint().unwrap().contains("10.2.0.2 to 10.2.0.200"), "{error:?}");
}

#[test]
fn another_spelling_of_the_same_options_is_no_change() {
    let (_, mut lan) = world("10.2.0.200=old");
    let turn = |lan: &Network, is_on| {
        let mut change = NetworkUpdate::default();
        change.multicast = Some(is_on);
        Command::of_update(lan, change).unwrap().is_some()
    };
    for (label, is_on) in [("false", false), ("True", true)] {
        lan.labels = [(Multicast::LABEL.to_owned(), label.to_owned())].into();
        lan.multicast = is_on.then(Multicast::default);
        assert_eq!([turn(&lan, is_on), turn(&lan, !is_on)], [false, true], "{label}");
    }
}
