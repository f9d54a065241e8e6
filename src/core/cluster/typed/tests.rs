use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Bandwidth, EGRESS_LABEL, Endpoint, EndpointId, Labels, Level, Multicast, Network, Service, ServiceId,
    VIP_LABEL,
};

use super::*;
use crate::cluster::codec;
use crate::cluster::intent::{
    Command, CreateNetwork, CreateService, IndexedMap, Intent, IntentDelta, IntentError, MulticastError,
    ServiceError,
};
use crate::fixtures::{self, World, bare_service};

const WRONG: [(&str, &str); 6] = [
    ("overlay.bandwidth.in", "10M"),
    ("overlay.bandwidth.out", ""),
    ("overlay.reset-after", "1h"),
    ("overlay.vip", "10.1.0.9, ten"),
    ("overlay.await", "80;443"),
    ("overlay.aliases", "VIP"),
];

/// Valid labels that Overlay itself would spell in another way.
const ODD: [(&str, &str); 5] = [
    ("overlay.bandwidth.in", " 1.5 Gbit/s"),
    ("overlay.reset-after", "60s "),
    ("overlay.vip", "FD00:0::9 , 10.1.0.9"),
    ("overlay.await", "443, 80,80"),
    ("overlay.egress", " 192.0.2.50"),
];

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn service(n: u8, pairs: &[(&str, &str)]) -> Service {
    Service { labels: labels(pairs), ..bare_service(n, &[]) }
}

fn id(n: u8) -> ServiceId {
    ServiceId::from_bytes([n; 16])
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

#[test]
fn other_labels_set_no_option() {
    let others = labels(&[("overlay.colour", "red"), ("traefik.enable", "true")]);
    assert_eq!(TypedNetwork::of(&others), *Network::UNSET);
    assert_eq!(TypedService::of(&others), *Service::UNSET);
    assert_eq!(TypedEndpoint::of(&others), *Endpoint::UNSET);
}

#[test]
fn each_spelling_gives_its_value() {
    let typed = TypedService::of(&labels(&ODD));
    assert_eq!(typed.invalid, []);
    assert_eq!(typed.traffic.bandwidth_in.map(Bandwidth::bits), Some(1_500_000_000));
    assert_eq!(typed.traffic.bandwidth_out, None);
    assert_eq!(typed.traffic.reset_after, Some(Duration::from_mins(1)));
    assert_eq!(typed.vips, Ok([ip("10.1.0.9"), ip("fd00::9")].into()));
    assert_eq!(typed.awaited, Some(Awaited::Ports([80, 443].into())));
    assert_eq!(typed.traffic, TypedEndpoint::of(&labels(&ODD)).traffic);
    assert_eq!(typed.traffic.egress.unwrap().ip, Some(ip("192.0.2.50")));
    assert_eq!(" Any".parse(), Ok(Awaited::AnyPort));
    assert!(Egress::new("None ").is_off && !Egress::new("front").is_off);
}

#[test]
fn each_wrong_value_is_listed_with_its_label() {
    let typed = TypedService::of(&labels(&WRONG));
    assert_eq!(Vec::from_iter(typed.invalid.iter().map(|it| it.key)), WRONG.map(|(key, _)| key));
    for InvalidLabel { key, cause, hint } in &typed.invalid {
        assert!(cause.starts_with(&format!("the label {key}: \"")) && !hint.is_empty(), "{cause}");
    }
    assert_eq!(TypedEndpoint::of(&labels(&WRONG)).invalid, typed.invalid[..3]);
    for text in ["", "80,", "65536", "http", "80-90"] {
        assert!(text.parse::<Awaited>().is_err(), "{text}");
    }
}

#[test]
fn a_wrong_value_has_the_effect_that_it_has_on_nodes_of_earlier_releases() {
    let typed = TypedService::of(&labels(&WRONG));
    assert_eq!(typed.traffic, Service::UNSET.traffic);
    assert_eq!(typed.awaited, Some(Awaited::AnyPort));
    assert!(!typed.takes_aliases);
    let levels = WRONG.map(|label| TypedService::of(&labels(&[label])).level.0);
    assert_eq!(levels, [5, 5, 2, 5, 2, 2]);

    let network = TypedNetwork::of(&labels(&[(Multicast::LABEL, "yes")]));
    assert_eq!(network.level(), Level::FIFTH);
    assert!(network.multicast.is_none() && network.invalid.is_some());
    assert_eq!(TypedNetwork::of(&labels(&[(Multicast::LABEL, "false")])).level(), Level::BASE);
}

#[test]
fn stored_labels_are_written_back_byte_for_byte() {
    let plain =
        BTreeMap::from([(id(1), service(1, &WRONG)), (id(2), service(2, &ODD)), (id(3), service(3, &[]))]);
    let stored = codec::encode(&plain).unwrap();
    let opened: IndexedMap<ServiceId, Service> = codec::decode_exact(&stored).unwrap();
    assert_eq!(codec::encode(&opened).unwrap(), stored);
    assert_eq!(serde_json::to_string(&opened).unwrap(), serde_json::to_string(&plain).unwrap());
    for (id, service) in &plain {
        assert_eq!(*opened.typed(*id), TypedService::of(&service.labels));
    }
    assert_eq!(opened.with_options().count(), 2);
}

#[test]
fn the_options_of_a_service_follow_each_change_of_the_intent() {
    let mut map = IndexedMap::from_iter([(id(1), service(1, &[ALIASES_LABEL]))]);
    assert!(map.typed(id(1)).takes_aliases);
    map.get_mut(&id(1)).unwrap().labels.clear();
    assert!(!map.typed(id(1)).takes_aliases);
    map.values_mut().for_each(|it| it.labels = labels(&[ALIASES_LABEL]));
    assert!(map.typed(id(1)).takes_aliases);

    let takers: [fn(&mut IndexedMap<ServiceId, Service>); 3] =
        [|map| drop(map.insert(id(1), service(1, &[]))), |map| drop(map.remove(&id(1))), IndexedMap::clear];
    for take_away in takers {
        let mut changed = map.clone();
        take_away(&mut changed);
        assert_eq!(changed.typed(id(1)), Service::UNSET);
        assert_eq!(changed.with_options().count(), 0);
    }
}

#[test]
fn the_options_of_an_endpoint_follow_each_change_of_its_map() {
    let mut attachment = fixtures::attachment(1, &World::new().network("mynet"), [10, 1, 0, 1]);
    attachment.endpoint.labels = labels(&ODD);
    let id = attachment.endpoint.id;
    let plain = BTreeMap::from([(id, attachment.endpoint)]);
    let stored = codec::encode(&plain).unwrap();
    let mut map: TypedMap<EndpointId, Endpoint> = codec::decode_exact(&stored).unwrap();
    assert_eq!(codec::encode(&map).unwrap(), stored);
    assert_eq!(*map.typed(id), TypedEndpoint::of(&labels(&ODD)));

    map.get_mut(&id).unwrap().labels.clear();
    assert_eq!(map.typed(id), Endpoint::UNSET);
    map.values_mut().for_each(|it| it.labels = labels(&WRONG));
    assert_eq!(*map.typed(id), TypedEndpoint::of(&labels(&WRONG)));
    map.pop_first();
    assert_eq!(map.typed(id), Endpoint::UNSET);
    assert_eq!(map.with_options().count(), 0);
}

#[test]
fn a_follower_gets_the_options_with_each_delta() {
    let mut intent = World::new().intent;
    let mut replica = intent.clone();
    for pairs in [&ODD[..], &WRONG[..], &[]] {
        intent.services.insert(id(1), service(1, pairs));
        let sent = codec::encode(&IntentDelta::between(&replica, &intent)).unwrap();
        codec::decode::<IntentDelta>(&sent).unwrap().apply_to(&mut replica).unwrap();
        assert_eq!(*replica.services.typed(id(1)), TypedService::of(&labels(pairs)));
    }
}

fn intent_at(level: Level) -> Intent {
    let mut intent = World::new().intent;
    intent.cluster.as_mut().unwrap().level = level;
    intent
}

/// Managers of earlier releases have accepted and refused these entries, and each manager must come to the same result.
#[test]
fn the_log_refuses_only_the_wrong_values_that_it_always_has() {
    let create = |level, label| {
        let request =
            CreateService { labels: labels(&[label]), ..fixtures::create_service(1, "web", &[1], &[]) };
        fixtures::service(&mut intent_at(level), request).map(|service| service.labels)
    };
    for label in WRONG.into_iter().chain([(EGRESS_LABEL, "none")]) {
        assert_eq!(create(Level::FOURTH, label), Ok(labels(&[label])));
        let expected = match label.0 {
            VIP_LABEL => {
                Err(ServiceError::InvalidVip { what: "\" ten\" is no IP address".to_owned() }.into())
            }
            EGRESS_LABEL => Err(Intent::default().floating_address("none").unwrap_err()),
            _ => Ok(labels(&[label])),
        };
        assert_eq!(create(Level::FIFTH, label), expected);
    }

    let request = fixtures::create(2, "lan", &["10.2.0.0/24"]);
    let command =
        Command::CreateNetwork(CreateNetwork { labels: labels(&[(Multicast::LABEL, "yes")]), ..request });
    assert!(fixtures::apply(&mut intent_at(Level::FOURTH), &command).is_ok());
    let refused = fixtures::apply(&mut intent_at(Level::FIFTH), &command);
    assert!(matches!(refused, Err(IntentError::Multicast(MulticastError::Invalid { .. }))), "{refused:?}");
}
