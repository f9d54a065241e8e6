use overlay_api::model::{EndpointId, HELD_LABEL, MacAddr};

use super::*;
use crate::cluster::intent::{Command, GrantMac, ReleaseBlock};
use crate::cluster::model::Attachment;
use crate::cluster::shared::SharedMap;
use crate::containers::attach::{AttachDecision, UnusedGrants, plan, reclaim};
use crate::fixtures::{World, apply, attach_request, attachment, netns, node_id, set_zone, zone_a};

/// Attaches an endpoint on node `n`, applies the grants that this needs, and announces the endpoint.
fn attach(world: &mut World, n: u8, name: &str) -> Endpoint {
    let here =
        World { me: node_id(n), attachments: SharedMap::default(), view: View::default(), ..world.clone() };
    let mut here = here;
    loop {
        let random = crate::containers::attach::Random { id: [n; 16], mac: [n; 6] };
        match plan(&attach_request("mynet", name), netns(n.into()), &here.attach_context(), random).unwrap() {
            AttachDecision::Ready(attachment) => {
                world.intent = here.intent;
                world.add_remote(n, attachment.clone());
                return attachment.endpoint;
            }
            AttachDecision::NeedsGrant(command) => drop(apply(&mut here.intent, &command).unwrap()),
        }
    }
}

/// The names of the endpoints in the granted view.
fn visible_names(view: &mut GrantedView, world: &World) -> Vec<String> {
    let (intent, announced) = (Arc::new(world.intent.clone()), Arc::new(world.view.clone()));
    let granted = view.update(&intent, &announced);
    assert_eq!(
        granted,
        GrantedView::default().update(&intent, &announced),
        "the view depends on earlier updates"
    );
    granted.endpoints().map(|(_, endpoint)| endpoint.name.to_string()).collect()
}

#[test]
fn endpoints_with_claims_of_another_node_are_left_out() {
    let mut world = World::new();
    let victim = attach(&mut world, 2, "victim");
    let own = attach(&mut world, 1, "thief");
    let mut view = GrantedView::default();
    assert_eq!(visible_names(&mut view, &world), ["thief", "victim"]);
    let foreign: MacAddr = "02:00:00:00:00:09".parse().unwrap();
    let thefts = [
        (Endpoint { ip4: victim.ip4, ..own.clone() }, Claim::Address(victim.ip4.unwrap().into())),
        (Endpoint { mac: victim.mac, ..own.clone() }, Claim::Mac(victim.mac)),
        (Endpoint { mac: foreign, ..own.clone() }, Claim::Mac(foreign)),
        (Endpoint { id: victim.id, ..own.clone() }, Claim::Id(victim.id)),
        (Endpoint { ip4: None, ..own.clone() }, Claim::Mac(own.mac)),
    ];
    for (theft, claim) in thefts {
        let facts = world.view.node_view_mut(node_id(1));
        facts.endpoints = SharedMap::from_iter([(theft.id, theft.clone())]);
        assert_eq!(visible_names(&mut view, &world), ["victim"]);
        let ungranted: Vec<_> = view.ungranted_endpoints().collect();
        assert_eq!(ungranted, [(node_id(1), &UngrantedEndpoints { endpoint: theft, claim, endpoints: 1 })]);
    }
    world.view.node_view_mut(node_id(1)).endpoints = SharedMap::from_iter([(own.id, own)]);
    assert_eq!(visible_names(&mut view, &world), ["thief", "victim"]);
}

/// The MAC address is derived from the last 32 bits of an address. An IPv6 address can end with the same bits as
/// another endpoint's IPv4 address, and must not give a claim on that endpoint's MAC address.
#[test]
fn an_ipv6_address_gives_no_claim_on_a_mac_address_derived_from_ipv4() {
    let mut world = World::new();
    world.intent.networks.values_mut().for_each(|network| {
        network.subnets.push(overlay_api::model::Subnet::new("fd00::/64".parse().unwrap(), None).unwrap());
    });
    let victim = attach(&mut world, 2, "victim");
    let mut thief = attach(&mut world, 1, "thief");
    let ipv6 = std::net::Ipv6Addr::from_bits(0xfd00 << 112 | u128::from(victim.ip4.unwrap().to_bits()));
    let subnet = "fd00::/64".parse().unwrap();
    let grant = crate::cluster::intent::GrantBlock {
        network: victim.network,
        node: node_id(1),
        subnet,
        address: Some(ipv6.into()),
    };
    apply(&mut world.intent, &Command::GrantBlock(grant)).unwrap();
    (thief.ip4, thief.ip6, thief.mac) = (None, Some(ipv6), victim.mac);
    thief.id = EndpointId::new([1; 16], victim.network, ipv6.into());
    world.view.node_view_mut(node_id(1)).endpoints = SharedMap::from_iter([(thief.id, thief)]);
    assert_eq!(visible_names(&mut GrantedView::default(), &world), ["victim"]);
}

#[test]
fn endpoints_appear_when_their_grant_arrives_and_disappear_when_it_is_released() {
    let mut world = World::new();
    let before = world.intent.clone();
    let endpoint = attach(&mut world, 2, "late");
    let granted = std::mem::replace(&mut world.intent, before);
    let mut view = GrantedView::default();
    assert_eq!(visible_names(&mut view, &world), [""; 0]);
    world.intent = granted;
    assert_eq!(visible_names(&mut view, &world), ["late"]);
    assert_eq!(view.ungranted_endpoints().count(), 0);

    let block = *world.intent.block_of(endpoint.network, endpoint.ip4.unwrap().into()).unwrap();
    let release = ReleaseBlock { network: endpoint.network, block };
    apply(&mut world.intent, &Command::ReleaseBlock(release)).unwrap();
    assert_eq!(visible_names(&mut view, &world), [""; 0]);
}

#[test]
fn a_mac_address_that_a_user_chose_is_granted_to_one_node() {
    let mut world = World::new();
    let mut endpoint = attach(&mut world, 2, "own");
    endpoint.mac = "02:00:00:00:00:09".parse().unwrap();
    let grant = |n: u8, mac: MacAddr| {
        Command::GrantMac(GrantMac { network: endpoint.network, node: node_id(n), mac })
    };
    let mac = endpoint.mac;
    apply(&mut world.intent, &grant(2, mac)).unwrap();
    let refused = |intent: &mut Intent, mac| apply(intent, &grant(1, mac)).unwrap_err().to_string();
    let vni = world.network("mynet").vni;
    let messages = [mac, MacAddr::gateway(vni), MacAddr::from_ip(endpoint.ip4.unwrap().into())]
        .map(|mac| refused(&mut world.intent, mac));
    insta::assert_snapshot!(messages.join("\n"), @r"
    the MAC address 02:00:00:00:00:09 of the network mynet was granted to the node host-2
    the MAC address 02:6f:76:00:10:01 belongs to the gateway of the network mynet
    the MAC address 06:6f:0a:01:00:82 is reserved for the endpoint with the IP address that it is derived from
    ");
    world.view.node_view_mut(node_id(2)).endpoints = SharedMap::from_iter([(endpoint.id, endpoint)]);
    assert_eq!(visible_names(&mut GrantedView::default(), &world), ["own"]);
}

#[test]
fn facts_that_are_granted_completely_are_shared_with_the_announced_view() {
    let mut world = World::new();
    attach(&mut world, 2, "honest");
    let thief = attach(&mut world, 1, "thief");
    let stolen = Endpoint { ip4: Some([10, 1, 0, 200].into()), ..thief };
    world.view.node_view_mut(node_id(1)).endpoints = SharedMap::from_iter([(stolen.id, stolen)]);
    let announced = Arc::new(world.view);
    let granted = GrantedView::default().update(&Arc::new(world.intent), &announced);
    let facts = |view: &View| {
        view.node_views().find(|(node, _)| *node == node_id(2)).map(|(_, facts)| Arc::clone(facts))
    };
    assert!(Arc::ptr_eq(&facts(&announced).unwrap(), &facts(&granted).unwrap()));
}

#[test]
fn endpoints_are_ignored_while_their_node_does_not_meet_the_constraints_of_their_network() {
    let (mut world, mut view) = (World::new(), GrantedView::default());
    attach(&mut world, 2, "inside");
    attach(&mut world, 3, "outside");
    set_zone(&mut world.intent, 2, "a");
    // The facts stay the same throughout.
    let announced = Arc::new(world.view.clone());
    let mut names = |intent: &Intent| {
        let granted = view.update(&Arc::new(intent.clone()), &announced);
        [&*granted, &granted.only_ignored()]
            .map(|it| it.endpoints().map(|(_, it)| it.name.as_str()).collect::<String>())
    };
    assert_eq!(names(&world.intent), ["insideoutside", ""]);
    world.intent.networks.values_mut().for_each(|network| network.options.constraints = zone_a());
    assert_eq!(names(&world.intent), ["inside", "outside"]);
    set_zone(&mut world.intent, 2, "b");
    set_zone(&mut world.intent, 3, "a");
    assert_eq!(names(&world.intent), ["outside", "inside"]);
}

#[test]
fn a_held_endpoint_stays_while_its_address_moves_to_another_node() {
    let (mut world, mut view) = (World::new(), GrantedView::default());
    let mut endpoint = attach(&mut world, 2, "db");
    let give_up = UnusedGrants::default().give_up(node_id(2), &world.intent, [&endpoint].into_iter());
    endpoint.labels.insert(HELD_LABEL.to_owned(), String::new());
    let held = Attachment { endpoint: endpoint.clone(), ..attachment(1, &world.network("mynet"), [0; 4]) };
    world.add_remote(2, held.clone());
    world.add_remote(3, held.clone());
    let mut owners = |world: &World| {
        let granted = view.update(&Arc::new(world.intent.clone()), &Arc::new(world.view.clone()));
        assert_eq!(view.ungranted_endpoints().count(), 0);
        Vec::from_iter(granted.endpoints().map(|(node, _)| node))
    };
    assert_eq!(owners(&world), [node_id(2)]);
    give_up.iter().for_each(|command| drop(apply(&mut world.intent, command).unwrap()));
    assert_eq!(owners(&world), [node_id(2), node_id(3)]);
    for command in reclaim(node_id(3), &world.intent, [(&endpoint.id, &held)]) {
        apply(&mut world.intent, &command).unwrap();
    }
    assert_eq!(owners(&world), [node_id(3)]);

    // No node could be granted the gateway's address.
    let network = world.network("mynet");
    let gateway = network.subnets[0].gateway;
    assert!(!world.intent.is_free(Claim::Address(gateway), network.id, node_id(2)));
}
