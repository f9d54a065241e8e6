//! Tests of events, and the small cluster that the tests of traces use, too.

use std::sync::Arc;
use std::time::Duration;

use overlay_api::model::{
    Endpoint, EndpointId, Health, HealthState, ServiceMembership, Tunnel, TunnelKey, Weight,
};
use overlay_api::{Event, EventKind, EventQuery};

use super::*;
use crate::cluster::facts::{Presence, View};
use crate::cluster::intent::Encryption;
use crate::fixtures::{self, World, attachment, create, create_service, node_id, publish};

/// `c1` is on this node. `c2` on host-2 is the backend of `db`, which publishes 8080:80. `c3` on host-3 is in `other`.
pub(crate) fn world() -> World {
    let mut world = World::new();
    let other = fixtures::network(&mut world.intent, create(2, "other", &["10.2.0.0/24"])).unwrap();
    fixtures::service(&mut world.intent, create_service(1, "db", &[1], &[publish("8080", 80)])).unwrap();
    let mynet = world.network("mynet");
    world.add_local(attachment(1, &mynet, [10, 1, 0, 101]));
    let mut backend = attachment(2, &mynet, [10, 1, 0, 102]);
    backend.endpoint.service = Some(ServiceMembership::new("db".parse().unwrap(), Weight::default()));
    world.add_remote(2, backend);
    world.add_remote(3, attachment(3, &other, [10, 2, 0, 103]));
    world
}

pub(crate) fn roster(world: &World) -> Roster<'_> {
    Roster::new(world.me, &world.intent, &world.view, &world.attachments)
}

pub(crate) fn vip(world: &World) -> std::net::IpAddr {
    world.intent.service("db").unwrap().vips[0].address
}

/// A SYN in `mynet`. Each end has the number of the endpoint with its MAC address, or 0.
pub(crate) fn syn(
    world: &World,
    (sender, source): (u8, &str),
    (receiver, destination): (u8, &str),
) -> Headers {
    Headers {
        source: source.parse().unwrap(),
        destination: destination.parse().unwrap(),
        protocol: protocol::TCP,
        flags: tcp::SYN,
        source_mac: [2, 0, 0, 0, 0, sender],
        destination_mac: [2, 0, 0, 0, 0, receiver],
        vni: Some(world.network("mynet").vni.get()),
        peer: None,
    }
}

pub(crate) fn seen(micros: u64, origin: Origin, arrived: Headers, fate: Fate) -> PacketEvent {
    PacketEvent { at: Duration::from_micros(micros), origin, arrived, fate }
}

pub(crate) fn dropped(reason: &str) -> Fate {
    Fate::Dropped { reason: reason.to_owned(), meaning: "Why.".to_owned() }
}

#[test]
fn packets_have_names_and_are_found_by_each_of_them() {
    let world = world();
    let roster = roster(&world);
    let asked = syn(&world, (1, "10.1.0.101:40000"), (0, &format!("{}:80", vip(&world))));
    let left = syn(&world, (1, "10.1.0.101:40000"), (2, "10.1.0.102:80"));
    let flow = roster.packet_event(0, &seen(0, Origin::Endpoint, asked, Fate::Sent(left))).unwrap();
    assert_eq!(flow.message, "tcp c1:40000 -> db:80, to c2 on host-2");
    let drop =
        |origin, arrived| roster.packet_event(0, &seen(0, origin, arrived, dropped("why"))).unwrap().message;
    let client = Headers { vni: None, ..syn(&world, (0, "[2001:db8::9]:5"), (0, "192.0.2.1:8080")) };
    assert_eq!(drop(Origin::Device, client), "tcp [2001:db8::9]:5 -> host-1:8080, service db: why");
    let forged = syn(&world, (1, "10.1.0.102:5"), (0, "10.1.0.1:6"));
    assert_eq!(drop(Origin::Endpoint, forged), "tcp c1 as 10.1.0.102:5 -> gateway:6: why");

    let matches = |json: &str| {
        let query: EventQuery = serde_json::from_str(json).unwrap();
        Filter::new(&query, &roster).map(|(filter, notices)| (filter.matches(&flow), notices.len())).ok()
    };
    for (query, expected) in [
        ("{}", Some((true, 0))),
        (r#"{"endpoint": "c1", "service": "db", "network": "mynet", "node": "host-1"}"#, Some((true, 0))),
        (r#"{"endpoint": "mynet/c2", "kinds": ["dns", "flow"]}"#, Some((true, 0))),
        (r#"{"endpoint": "0202"}"#, Some((true, 0))),
        (r#"{"endpoint": "other/c2"}"#, Some((false, 0))),
        (r#"{"endpoint": "c3"}"#, Some((false, 0))),
        (r#"{"kinds": ["drop"]}"#, Some((false, 0))),
        (r#"{"node": "host-2"}"#, Some((false, 0))),
        (r#"{"service": "gone"}"#, Some((false, 1))),
        (r#"{"service": "no name"}"#, None),
        (r#"{"endpoint": "other/c2", "network": "mynet"}"#, None),
    ] {
        assert_eq!(matches(query), expected, "{query}");
    }
}

#[test]
fn a_change_says_which_backend_went_and_why() {
    let state = |world: &World| ClusterState {
        intent: Arc::new(world.intent.clone()),
        view: Arc::new(world.view.clone()),
    };
    let changes = |change: &dyn Fn(&mut World)| {
        let (before, mut after) = (world(), world());
        change(&mut after);
        let events = state(&before).changes_to(&state(&after), 0);
        events.into_iter().map(|event| event.message).collect::<Vec<_>>()
    };
    fn backend(world: &mut World) -> &mut Endpoint {
        world.view.node_view_mut(node_id(2)).endpoints.values_mut().next().unwrap()
    }
    assert_eq!(changes(&|_| {}), [""; 0]);
    assert_eq!(
        changes(&|world| {
            let health = Health {
                state: HealthState::Unhealthy,
                error: Some("refused".to_owned()),
                ..Health::starting(0)
            };
            backend(world).service.as_mut().unwrap().health = Some(health);
        }),
        ["backend c2 of db in mynet is unhealthy: refused"]
    );
    assert_eq!(
        changes(&|world| world.view.node_view_mut(node_id(2)).endpoints.clear()),
        ["backend c2 of db in mynet is gone: it was detached, or its network namespace has ended"]
    );
    assert_eq!(
        changes(&|world| {
            let kept = world.view.node_view_mut(node_id(3)).clone();
            world.view = View::default();
            *world.view.node_view_mut(node_id(3)) = kept;
        }),
        [
            "node host-2 is down: neither its agent nor its data path answers",
            "backend c2 of db in mynet is gone: its node is down"
        ]
    );
    assert_eq!(
        changes(&|world| world.view.set_presence(node_id(2), Presence::Silent)),
        ["node host-2 is silent: its data path does not answer"]
    );
    assert_eq!(
        changes(&|world| {
            let service = world.intent.services.values_mut().next().unwrap();
            service.drained.insert(EndpointId::from_bytes([2; 16]), 1);
            service.publish.clear();
        }),
        ["service db was changed: --publish 8080:80 -> (unset)", "backend c2 of db in mynet was drained"]
    );
    assert_eq!(
        changes(&|world| world.intent.cluster.as_mut().unwrap().encryption = Encryption::ON),
        ["encryption is on"]
    );
    let with_key = |byte| {
        let mut world = world();
        world.intent.nodes.get_mut(&node_id(2)).unwrap().tunnel =
            Some(Tunnel { key: TunnelKey([byte; 32]), port: 7945, nat: None });
        state(&world)
    };
    assert_eq!(with_key(1).changes_to(&with_key(2), 0)[0].message, "node host-2 has a new key");
}

#[test]
fn the_history_is_bounded_and_says_what_it_lacks() {
    let mut history = History::new(100);
    assert!(history.gap(99).is_some() && history.gap(100).is_none());
    (0..History::CAPACITY as u64 + 5).for_each(|n| history.push(Event::new(200 + n, EventKind::Change, "")));
    assert_eq!(history.since(0).count(), History::CAPACITY);
    assert_eq!(history.gap(100).map(|notice| notice.time_ms), Some(204));
}
