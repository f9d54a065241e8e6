use overlay_api::model::NetworkOptions;
use proptest::prelude::*;

use super::*;
use crate::cluster::intent::{Command, Reply};
use crate::fixtures::{
    World, apply, attach_request, attachment, cluster, create, create_service, netns, network, node_id,
    service,
};

pub(super) fn random(n: u8) -> Random {
    Random { id: [n; 16], mac: [n; 6] }
}

/// Attaches namespace `n` with random bits made from `n`. Applies the commands for the grants that it needs, like the
/// agent.
pub(super) fn attach(
    world: &mut World,
    request: &overlay_api::EndpointAttach,
    n: u8,
) -> Result<Attachment, AttachError> {
    attach_in(world, request, n.into(), n)
}

fn attach_in(
    world: &mut World,
    request: &overlay_api::EndpointAttach,
    namespace: u64,
    n: u8,
) -> Result<Attachment, AttachError> {
    loop {
        match plan(request, netns(namespace), &world.attach_context(), random(n))? {
            AttachDecision::Ready(attachment) => {
                world.add_local(attachment.clone());
                return Ok(attachment);
            }
            AttachDecision::NeedsGrant(command) => {
                let reply = apply(&mut world.intent, &command)?;
                assert!(matches!(reply, Reply::Block(_)));
            }
        }
    }
}

pub(super) fn refused(world: &World, request: &overlay_api::EndpointAttach) -> String {
    let error = plan(request, netns(9), &world.attach_context(), random(9)).unwrap_err();
    error.to_string()
}

#[test]
fn values_that_the_user_left_out_are_chosen() {
    let mut world = World::new();
    network(&mut world.intent, create(2, "both", &["10.2.0.0/20", "fd00::/64"])).unwrap();
    world.ifnames.insert("eth0".to_owned());
    let attached = attach(&mut world, &attach_request("both", "web"), 7).unwrap();
    assert_eq!(attached.ifname, "eth1");
    assert_eq!(attached.endpoint.mac, MacAddr::from_ip([10, 2, 8, 7].into()));
    assert_eq!(attached.endpoint.ip4, Some("10.2.8.7".parse().unwrap()));
    assert_eq!(attached.endpoint.ip6, Some("fd00::1:7".parse().unwrap()));
}

#[test]
fn values_that_the_user_gave_are_used() {
    let mut world = World::new();
    let request = overlay_api::EndpointAttach {
        ip: Some("10.1.0.9".parse().unwrap()),
        mac: Some("02:00:00:00:00:09".parse().unwrap()),
        ifname: Some("net0".to_owned()),
        aliases: vec!["www".parse().unwrap()],
        ..attach_request("mynet", "web")
    };
    let attached = attach(&mut world, &request, 1).unwrap();
    assert_eq!(attached.endpoint.ip4, request.ip);
    assert_eq!(Some(attached.endpoint.mac), request.mac);
    assert_eq!(attached.ifname, "net0");
    assert_eq!(attached.endpoint.aliases, request.aliases);
}

#[test]
fn a_new_block_is_requested_only_if_no_block_has_a_free_address() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let needed = |address: Option<&str>| {
        AttachDecision::NeedsGrant(Command::GrantBlock(GrantBlock {
            network: mynet.id,
            node: node_id(1),
            subnet: mynet.subnets[0].net,
            address: address.map(|address| address.parse().unwrap()),
        }))
    };
    let with_address = overlay_api::EndpointAttach {
        ip: Some("10.1.0.9".parse().unwrap()),
        ..attach_request("mynet", "web")
    };
    let ask = |world: &World, request: &overlay_api::EndpointAttach| {
        plan(request, netns(99), &world.attach_context(), random(99)).unwrap()
    };
    assert_eq!(ask(&world, &with_address), needed(Some("10.1.0.9")));
    assert_eq!(ask(&world, &attach_request("mynet", "web")), needed(None));
    // A block of a /24 network has four addresses.
    for n in 0..4 {
        attach(&mut world, &attach_request("mynet", &format!("c{n}")), n).unwrap();
    }
    assert_eq!(world.intent.grants[&mynet.id].blocks.len(), 1);
    assert_eq!(ask(&world, &attach_request("mynet", "web")), needed(None));
}

#[test]
fn conflicts_with_existing_objects_are_refused() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    let mut there = attachment(2, &mynet, [10, 1, 0, 2]);
    there.endpoint.aliases = vec!["db".parse().unwrap()];
    world.add_remote(2, there.clone());
    world.ifnames.insert("net0".to_owned());
    apply(
        &mut world.intent,
        &Command::GrantBlock(GrantBlock {
            network: mynet.id,
            node: node_id(3),
            subnet: mynet.subnets[0].net,
            address: Some("10.1.0.3".parse().unwrap()),
        }),
    )
    .unwrap();

    let base = attach_request("mynet", "web");
    let ip = |text: &str| overlay_api::EndpointAttach { ip: Some(text.parse().unwrap()), ..base.clone() };
    let mac = |mac| overlay_api::EndpointAttach { mac: Some(mac), ..base.clone() };
    let ifname = |name: &str| overlay_api::EndpointAttach { ifname: Some(name.to_owned()), ..base.clone() };
    let alias =
        |name: &str| overlay_api::EndpointAttach { aliases: vec![name.parse().unwrap()], ..base.clone() };
    let messages = [
        attach_request("nonet", "web"),
        attach_request("mynet", "c2"),
        attach_request("mynet", "DB"),
        alias("c2"),
        alias("web"),
        ip("10.1.0.2"),
        ip("10.1.0.3"),
        ip("10.1.0.1"),
        ip("10.2.0.5"),
        overlay_api::EndpointAttach { ip6: Some("fd00::5".parse().unwrap()), ..base.clone() },
        mac(there.endpoint.mac),
        mac(MacAddr::gateway(mynet.vni)),
        ifname("net0"),
        ifname("a/b"),
    ]
    .map(|request| refused(&world, &request));
    insta::assert_snapshot!(messages.join("\n"), @r#"
    no network is called "nonet"
    the name c2 is taken in the network mynet, by the endpoint c2 on host-2
    the name DB is taken in the network mynet, by the endpoint c2 on host-2
    the name c2 is taken in the network mynet, by the endpoint c2 on host-2
    the name web is given twice
    the address 10.1.0.2 is taken in the network mynet, by the endpoint c2 on host-2
    10.1.0.3 of the network mynet is in a block of addresses that was granted to the node host-3
    10.1.0.1 is the gateway in the subnet 10.1.0.0/24 of the network mynet
    10.2.0.5 is outside of the subnet 10.1.0.0/24 of the network mynet
    the network mynet has no IPv6 subnet for fd00::5
    the MAC address 02:00:00:00:00:02 is taken in the network mynet, by the endpoint c2 on host-2
    the MAC address 02:6f:76:00:10:01 belongs to the gateway of the network mynet
    the namespace /run/netns/c9 already has an interface called net0
    "a/b" is not a valid interface name: it must not contain '/', ':', '%' or white space
    "#);
    // Another network may have an endpoint with the same name and MAC address.
    let elsewhere =
        overlay_api::EndpointAttach { mac: Some(there.endpoint.mac), ..attach_request("other", "c2") };
    attach(&mut world, &elsewhere, 9).unwrap();
}

#[test]
fn a_namespace_can_be_attached_to_a_network_only_once() {
    let mut world = World::new();
    let options = NetworkOptions { allow_overlap: true, ..NetworkOptions::default() };
    let overlapping =
        crate::cluster::intent::CreateNetwork { options, ..create(2, "twin", &["10.1.0.0/25"]) };
    network(&mut world.intent, overlapping).unwrap();
    network(&mut world.intent, create(3, "other", &["10.2.0.0/24"])).unwrap();
    attach(&mut world, &attach_request("mynet", "web"), 9).unwrap();
    assert_eq!(
        refused(&world, &attach_request("mynet", "web2")),
        "the namespace is already in the network mynet, as the endpoint web"
    );
    assert_eq!(
        refused(&world, &attach_request("twin", "web2")),
        "the namespace is in the network mynet as the endpoint web, and that network's subnets overlap those of twin"
    );
    // The reconciler may not have created the first network's interface yet.
    assert!(!world.ifnames.contains("eth0"));
    let second = attach_in(&mut world, &attach_request("other", "web"), 9, 8).unwrap();
    assert_eq!(second.ifname, "eth1");
}

#[test]
fn a_repeated_request_returns_the_existing_endpoint() {
    let mut world = World::new();
    let request = overlay_api::EndpointAttach {
        aliases: vec!["www".parse().unwrap()],
        ..attach_request("mynet", "web")
    };
    let attached = attach(&mut world, &request, 9).unwrap();
    assert_eq!(
        plan(&request, netns(9), &world.attach_context(), random(8)),
        Ok(AttachDecision::Ready(attached)),
        "a script that attaches at each boot must not fail"
    );
    let otherwise = overlay_api::EndpointAttach { ip: Some("10.1.0.99".parse().unwrap()), ..request };
    assert!(refused(&world, &otherwise).contains("already in the network mynet, as the endpoint web"));
}

#[test]
fn old_facts_about_this_node_are_ignored() {
    let mut world = World::new();
    let gone = attachment(2, &world.network("mynet"), [10, 1, 0, 2]);
    world.add_remote(1, gone);
    let again = overlay_api::EndpointAttach {
        ip: Some("10.1.0.2".parse().unwrap()),
        ..attach_request("mynet", "c2")
    };
    attach(&mut world, &again, 2).unwrap();
}

#[test]
fn errors_have_a_code_and_a_hint() {
    let world = World::new();
    let error =
        plan(&attach_request("nonet", "web"), netns(1), &world.attach_context(), random(1)).unwrap_err();
    let error = overlay_api::ApiError::from(error);
    assert_eq!(error.code, overlay_api::ErrorCode::NotFound);
    assert_eq!(error.error, "no network is called \"nonet\"");
    assert_eq!(error.hint.unwrap(), "`overlayctl network ls` lists the networks");
}

#[test]
fn endpoints_are_found_by_name_or_id() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let other = network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    world.add_local(attachment(0x11, &mynet, [10, 1, 0, 2]));
    let mut twin = attachment(0x12, &other, [10, 2, 0, 2]);
    twin.endpoint.name = "c17".parse().unwrap();
    world.add_remote(2, twin);
    let find = |reference: &str| {
        resolve_endpoint(reference, world.me, &world.intent, &world.view, &world.attachments)
            .map(|found| (found.owner, found.endpoint.id.as_bytes()[0]))
            .map_err(|error| error.to_string())
    };
    assert_eq!(find("mynet/c17"), Ok((node_id(1), 0x11)));
    assert_eq!(find("other/c17"), Ok((node_id(2), 0x12)));
    assert_eq!(find("12"), Ok((node_id(2), 0x12)));
    assert_eq!(find(&"11".repeat(16)), Ok((node_id(1), 0x11)));
    let ambiguous = "matches several endpoints: mynet/c17 (111111111111), other/c17 (121212121212)";
    assert_eq!(find("c17"), Err(format!("\"c17\" {ambiguous}")));
    assert_eq!(find("1"), Err(format!("\"1\" {ambiguous}")));
    for nothing in ["", "c18", "nonet/c17", "13"] {
        assert_eq!(find(nothing), Err(format!("no endpoint is called {nothing:?}")));
    }
}

proptest! {
    /// The nodes don't know each other's endpoints, so only the grants prevent duplicate addresses.
    #[test]
    fn no_address_is_assigned_twice(steps in prop::collection::vec(
        (0usize..3, prop::option::weighted(0.2, 0u8..16), any::<bool>(), any::<[u8; 16]>()), 1..60)
    ) {
        let mut intent = cluster(3);
        network(&mut intent, create(1, "mynet", &["10.1.0.0/26"])).unwrap();
        let mut worlds: Vec<World> =
            (1..=3).map(|n| World { me: node_id(n), intent: intent.clone(), ..World::new() }).collect();
        for (index, (node, wanted, detach, id)) in steps.into_iter().enumerate() {
            let world = &mut worlds[node];
            if detach {
                world.attachments.pop_first();
                continue;
            }
            let request = overlay_api::EndpointAttach {
                ip: wanted.map(|last| [10, 1, 0, last].into()),
                ..attach_request("mynet", &format!("c{index}"))
            };
            let mut mac = [0; 6];
            mac[5] = index as u8;
            let random = Random { id, mac };
            // A node's copy of the cluster's state may be old. Only a new grant is with_address to be up to date.
            while let Ok(outcome) = plan(&request, netns(index as u64), &world.attach_context(), random) {
                match outcome {
                    AttachDecision::Ready(attachment) => {
                        world.add_local(attachment);
                        break;
                    }
                    AttachDecision::NeedsGrant(command) => match apply(&mut intent, &command) {
                        Ok(_) => world.intent = intent.clone(),
                        Err(_) => break,
                    },
                }
            }
            let mut seen = BTreeSet::new();
            for attachment in worlds.iter().flat_map(|world| world.attachments.values()) {
                prop_assert!(seen.insert(attachment.endpoint.ip4), "{:?} twice", attachment.endpoint.ip4);
            }
        }
    }
}

fn request_with_address() -> overlay_api::EndpointAttach {
    overlay_api::EndpointAttach { ip: Some("10.1.0.9".parse().unwrap()), ..attach_request("mynet", "web1") }
}

/// The commands of this node while a majority of the managers is available.
fn take_commands(unused: &mut UnusedGrants, world: &World) -> Vec<Command> {
    unused.take_commands(world.me, &world.intent, &world.attachments)
}

#[test]
fn addresses_that_a_user_chose_are_returned_after_detaching() {
    let mut world = World::new();
    let request = overlay_api::EndpointAttach {
        mac: Some("02:00:00:00:00:09".parse().unwrap()),
        ..request_with_address()
    };
    let attachment = attach(&mut world, &request, 1).unwrap();
    let mut unused = UnusedGrants::default();
    for _ in 0..3 {
        unused.scan(world.me, &world.intent, &world.attachments);
        assert!(!unused.is_due(), "it is in use");
    }
    world.attachments.clear();
    unused.detached(world.me, &world.intent, &attachment.endpoint);
    let commands = take_commands(&mut unused, &world);
    assert_eq!(commands.len(), 2, "the address and the MAC address: {commands:?}");
    unused.detached(world.me, &world.intent, &attachment.endpoint);
    assert_eq!(take_commands(&mut unused, &world), [], "they are already being returned");

    world.released = unused.pending();
    let error = plan(&request, netns(9), &world.attach_context(), random(9)).unwrap_err();
    assert_eq!(
        error.to_string(),
        "the address 10.1.0.9 of the network mynet is being returned to the managers"
    );
    assert!(error.is_transient("host-1"));

    commands.iter().for_each(|command| drop(apply(&mut world.intent, command).unwrap()));
    unused.forget_released(&world.intent);
    world.released = unused.pending();
    world.me = node_id(2);
    let moved = attach(&mut world, &request, 3).unwrap();
    assert_eq!((moved.endpoint.ip4, Some(moved.endpoint.mac)), (request.ip, request.mac));
}

#[test]
fn an_endpoint_that_returns_while_no_manager_is_available_gets_its_address() {
    let mut world = World::new();
    let attachment = attach(&mut world, &request_with_address(), 1).unwrap();
    world.attachments.clear();
    let mut unused = UnusedGrants::default();
    unused.detached(world.me, &world.intent, &attachment.endpoint);
    assert!(unused.is_due());
    world.released = unused.pending();
    let before = world.intent.clone();
    attach(&mut world, &request_with_address(), 2).unwrap();
    assert_eq!(world.intent, before, "no manager was asked");
    assert_eq!(take_commands(&mut unused, &world), [], "it is in use again");
}

#[test]
fn a_repeated_release_does_not_remove_a_later_grant() {
    let mut world = World::new();
    let attachment = attach(&mut world, &request_with_address(), 1).unwrap();
    world.attachments.clear();
    let mut unused = UnusedGrants::default();
    unused.detached(world.me, &world.intent, &attachment.endpoint);
    let commands = take_commands(&mut unused, &world);
    let [command] = commands.as_slice() else { panic!("{commands:?}") };
    apply(&mut world.intent, command).unwrap();

    attach(&mut world, &request_with_address(), 2).unwrap();
    unused.forget_released(&world.intent);
    assert!(unused.pending().is_empty(), "the old grant was returned, and the new one is in use");
    apply(&mut world.intent, command).unwrap();
    let held = world.intent.block_of(attachment.endpoint.network, request_with_address().ip.unwrap().into());
    assert_eq!(held.map(|block| block.node), Some(world.me));
}

#[test]
fn an_unused_address_is_returned_after_the_second_scan() {
    let mut world = World::new();
    attach(&mut world, &request_with_address(), 1).unwrap();
    world.attachments.clear();
    let mut unused = UnusedGrants::default();
    unused.scan(world.me, &world.intent, &world.attachments);
    assert!(!unused.is_due(), "it may be about to be used");
    unused.scan(world.me, &world.intent, &world.attachments);
    assert_eq!(take_commands(&mut unused, &world).len(), 1);
    unused.scan(world.me, &world.intent, &world.attachments);
    assert_eq!(take_commands(&mut unused, &world), [], "it is already being returned");
}

/// Nodes of an earlier release have blocks of 64 addresses and use only one of them.
#[test]
fn unused_parts_of_blocks_are_returned_if_the_network_runs_out_of_addresses() {
    let mut world = World::new();
    let mynet = world.network("mynet");
    let attachment = attach(&mut world, &attach_request("mynet", "web"), 7).unwrap();
    let used: IpAddr = attachment.endpoint.ip4.unwrap().into();
    let scan_twice = |world: &World| {
        let mut unused = UnusedGrants::default();
        unused.scan(world.me, &world.intent, &world.attachments);
        unused.scan(world.me, &world.intent, &world.attachments);
        take_commands(&mut unused, world)
    };
    assert_eq!(scan_twice(&world), [], "the network has enough addresses");
    let grant =
        GrantBlock { network: mynet.id, node: node_id(2), subnet: mynet.subnets[0].net, address: None };
    while apply(&mut world.intent, &Command::GrantBlock(grant.clone())).is_ok() {}
    for command in scan_twice(&world) {
        apply(&mut world.intent, &command).unwrap();
    }
    let blocks = world.intent.grants[&mynet.id].blocks.iter();
    let own: Vec<IpAddr> =
        blocks.filter(|block| block.node == world.me).flat_map(|block| block.addresses()).collect();
    assert_eq!(own, [used]);
    apply(&mut world.intent, &Command::GrantBlock(grant)).unwrap();
}

#[test]
fn grants_that_a_restored_state_lacks_are_requested_again() {
    let mut world = World::new();
    let backup = world.intent.clone();
    let request = overlay_api::EndpointAttach {
        mac: Some("02:00:00:00:00:09".parse().unwrap()),
        ..attach_request("mynet", "web")
    };
    let attachment = attach(&mut world, &request, 1).unwrap();
    assert_eq!(reclaim(world.me, &world.intent, &world.attachments), []);
    world.intent = backup;
    for command in reclaim(world.me, &world.intent, &world.attachments) {
        apply(&mut world.intent, &command).unwrap();
    }
    assert_eq!(world.intent.ungranted_claims(world.me, &attachment.endpoint).next(), None);
    assert_eq!(reclaim(world.me, &world.intent, &world.attachments), []);
}

#[test]
fn the_hint_for_an_address_in_another_nodes_block_lists_free_addresses() {
    let mut world = World::new();
    attach(&mut world, &attach_request("mynet", "web"), 0).unwrap();
    world.me = node_id(2);
    world.attachments.clear();
    let request = overlay_api::EndpointAttach {
        ip: Some("10.1.0.130".parse().unwrap()),
        ..attach_request("mynet", "db")
    };
    let error = plan(&request, netns(2), &world.attach_context(), random(2)).unwrap_err();
    assert!(!error.is_transient("host-2"));
    insta::assert_snapshot!(overlay_api::ApiError::from(error).hint.unwrap(), @"choose one of 10.1.0.2 to 10.1.0.127 or 10.1.0.132 to 10.1.0.254, or leave it out to get a free one");
}

#[test]
fn the_drains_of_a_removed_node_are_forgotten() {
    let mut world = World::new();
    let endpoint = attach(&mut world, &attach_request("mynet", "web"), 1).unwrap().endpoint.id;
    let service = service(&mut world.intent, create_service(1, "shop", &[1], &[])).unwrap().id;
    let drain = |since| Command::DrainBackend { service, endpoint, since };
    apply(&mut world.intent, &drain(Some(1))).unwrap();
    let ends = |n| {
        Vec::from_iter(
            world.intent.drains_on(node_id(n)).iter().map(crate::cluster::intent::BackendDrain::end),
        )
    };
    assert_eq!(ends(1), [drain(None)]);
    assert_eq!(ends(2), []);
}
