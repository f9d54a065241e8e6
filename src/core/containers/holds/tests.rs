use overlay_api::HoldAction::{Adopt, Begin, GiveUp, Release, Renew};
use overlay_api::model::{CONNECTION_LABEL, ContainerInfo, Health, HealthState, Seconds};

use super::*;
use crate::fixtures::{World, attachment, membership, netns, node_id};

const SECOND: Duration = Duration::from_secs(1);

/// A backend whose container is `shop-db-1`.
fn database(world: &World) -> Attachment {
    let mut database = attachment(5, &world.network("mynet"), [10, 1, 0, 5]);
    let info = ContainerInfo { dns_names: vec!["shop-db-1".to_owned()], ..ContainerInfo::default() };
    let Endpoint { aliases, labels, container_info, service, .. } = &mut database.endpoint;
    (*aliases, *container_info, *service) = (vec![Name::fit("db")], Some(info), membership(1, 1));
    labels.extend(
        [(CONNECTION_LABEL, "1"), (IDENTITY_LABEL, "shop/db")]
            .map(|(key, value)| (key.to_owned(), value.to_owned())),
    );
    database
}

fn request(action: HoldAction) -> HoldRequest {
    let mut request = HoldRequest::new(Name::fit("hold"), action);
    request.endpoints = vec![EndpointId::from_bytes([5; 16])];
    request
}

fn change(holds: &mut Holds, world: &World, request: &HoldRequest, second: u32) -> Result<(), ApiError> {
    holds.change(request, (world.me, &world.attachments), &world.view, SECOND * second)
}

fn held_database() -> (World, Holds) {
    let (mut world, mut holds) = (World::new(), Holds::default());
    world.add_local(database(&world));
    change(&mut holds, &world, &request(Begin), 0).unwrap();
    (world, holds)
}

fn shown(holds: &Holds, world: &World) -> Vec<Endpoint> {
    let shown = holds.show(&Arc::new(world.attachments.clone()), &world.intent);
    assert_eq!(shown.deadlines.len(), shown.endpoints.values().filter(|it| it.endpoint.is_held()).count());
    shown.endpoints.values().map(|it| it.endpoint.clone()).collect()
}

#[test]
fn an_endpoint_looks_the_same_from_its_container_to_the_successor() {
    let (mut world, mut holds) = held_database();
    let at_first = shown(&holds, &world);
    assert!(at_first[0].is_held());

    let mut stopping = database(&world);
    stopping.endpoint.container_info.as_mut().unwrap().state = ContainerState::Stopping;
    world.add_local(stopping);
    assert_eq!(shown(&holds, &world), at_first);
    world.attachments.clear();
    assert_eq!(shown(&holds, &world), at_first);

    let mut successor = Attachment { netns: netns(6), ..database(&world) };
    let Endpoint { aliases, container_info, service, .. } = &mut successor.endpoint;
    *container_info = Some(ContainerInfo { health: Some(HealthState::Starting), ..ContainerInfo::default() });
    service.as_mut().unwrap().health = Some(Health::starting(0));
    aliases.clear();
    world.add_local(successor.clone());
    assert_eq!(shown(&holds, &world), at_first);

    change(&mut holds, &world, &request(Release), 1).unwrap();
    assert_eq!(shown(&holds, &world), [successor.endpoint]);
}

#[test]
fn a_successor_is_held_in_all_its_networks_and_a_stranger_in_none() {
    let (mut world, holds) = held_database();
    let mut further = Attachment { netns: netns(5), ..attachment(6, &world.network("mynet"), [10, 1, 0, 6]) };
    further.endpoint.name = Name::fit("further");
    world.add_local(further);
    assert!(shown(&holds, &world).iter().all(Endpoint::is_held));

    world.attachments.clear();
    let stranger = attachment(7, &world.network("mynet"), [10, 1, 0, 5]);
    world.add_local(stranger.clone());
    assert_eq!(shown(&holds, &world), [stranger.endpoint]);
}

#[test]
fn a_hold_ends_without_renewals_and_at_its_limit() {
    let (world, mut holds) = held_database();
    assert_eq!(holds.next_end(), Some(HoldRequest::LEASE.duration()));
    change(&mut holds, &world, &request(Renew), HoldRequest::LEASE.0).unwrap();
    assert_eq!(holds.next_end(), None);

    for (limit, expected) in
        [(None, HOLD_TIME), (Some(Seconds(20)), Seconds(20)), (Some(Seconds(u32::MAX)), HOLD_TIME)]
    {
        let (mut holds, mut begin) = (Holds::default(), request(Begin));
        begin.limit = limit;
        change(&mut holds, &world, &begin, 0).unwrap();
        let has_ended = |second: &u32| {
            change(&mut holds, &world, &request(Renew), *second).unwrap();
            holds.next_end().is_none()
        };
        assert_eq!((1..100).find(has_ended), Some(expected.0));
    }
}

#[test]
fn only_a_held_endpoint_without_a_container_passes_to_another_node() {
    let (mut world, mut holds) = held_database();
    assert_eq!(change(&mut holds, &world, &request(GiveUp), 1).unwrap_err().code, ErrorCode::Conflict);
    world.attachments.clear();
    change(&mut holds, &world, &request(GiveUp), 1).unwrap();
    assert_eq!((holds.kept().count(), shown(&holds, &world).len()), (0, 1));

    let (mut target, mut adopted) = (World { me: node_id(2), ..World::new() }, Holds::default());
    target.add_remote(1, database(&world));
    change(&mut adopted, &target, &request(Adopt), 1).unwrap();
    assert_eq!(adopted.next_end(), None);
    target.add_remote(1, Attachment { endpoint: shown(&holds, &world).remove(0), ..database(&world) });
    change(&mut adopted, &target, &request(Adopt), 1).unwrap();
    assert_eq!((adopted.kept().count(), shown(&adopted, &target)), (1, shown(&holds, &world)));
}

#[test]
fn only_requests_from_before_the_hold_are_awaited() {
    // The times are those since the client's and the server's last data, and the age of the hold, in milliseconds.
    for (case, received, sent, age, is_open) in [
        ("idle in a pool", Some(3000), Some(2990), 100, false),
        ("answered at once", Some(300), Some(300), 100, false),
        ("never used", None, None, 100, false),
        ("the first request", Some(3000), None, 2500, true),
        ("a later request", Some(3000), Some(9000), 2500, true),
        ("a download", Some(3000), Some(10), 2500, true),
        ("an upload", Some(10), Some(3000), 2500, true),
        ("a login", Some(20), Some(10), 300, true),
        ("a busy pool", Some(5), Some(20), 1200, false),
        ("a long poll", Some(20_000), Some(30_000), 100, false),
    ] {
        let since = |time: Option<u64>| Duration::from_millis(time.unwrap_or(3000));
        let activity = Activity {
            since_received: since(received),
            since_sent: since(sent),
            has_received: received.is_some(),
            has_sent: sent.is_some(),
            is_sending: false,
        };
        assert_eq!(activity.has_open_request(Duration::from_millis(age)), is_open, "{case}");
    }
}
