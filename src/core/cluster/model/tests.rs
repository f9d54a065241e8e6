use overlay_api::model::{
    self as api, EGRESS_LABEL, Labels, Level, Multicast, ServiceId, ServiceOptions, ServiceOptionsChange,
    VIP_LABEL,
};

use super::*;
use crate::cluster::intent::{
    Batch, Command, CreateNetwork, CreateService, Intent, IntentDelta, IntentError, MulticastError,
    ServiceChange, ServiceError,
};
use crate::cluster::{codec, migrations, upgrade};
use crate::fixtures::{self, World, bare_service};

const WRONG: [(&str, &str); 6] = [
    ("overlay.bandwidth.in", "10M"),
    ("overlay.bandwidth.out", ""),
    ("overlay.reset-after", "1h"),
    ("overlay.vip", "10.1.0.9, ten"),
    ("overlay.await", "80;443"),
    ("overlay.aliases", "VIP"),
];

/// Valid labels, as a user may spell them and as Overlay does.
const VALID: [(&str, &str, &str); 6] = [
    ("overlay.bandwidth.in", " 1.5 Gbit/s", "1500mbit"),
    ("overlay.bandwidth.out", "1mbit", "1mbit"),
    ("overlay.reset-after", "60s ", "1m"),
    ("overlay.vip", " 10.1.0.200", "10.1.0.200"),
    ("overlay.await", "443, 80,80", "80,443"),
    ("overlay.aliases", "vip", "vip"),
];

const ID: ServiceId = ServiceId::from_bytes([1; 16]);

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn options() -> ServiceOptions {
    let json =
        r#"{"bandwidth_in": "1.5gbit", "bandwidth_out": "1mbit", "reset_after": "1m", "vip": "10.1.0.200"}"#;
    serde_json::from_str(json).unwrap()
}

fn intent_at(level: Level) -> Intent {
    let mut intent = World::new().intent;
    intent.nodes.values_mut().for_each(|node| node.version = Level::version_of_build("1a2b3c4"));
    intent.cluster.as_mut().unwrap().level = level;
    intent
}

/// A cluster with a service and a network whose labels have set all fields.
fn labelled(level: Level) -> Intent {
    let mut intent = intent_at(level);
    let of_service = labels(&VALID.map(|(key, odd, _)| (key, odd)));
    fixtures::service(
        &mut intent,
        CreateService { labels: of_service, ..fixtures::create_service(1, "web", &[1], &[]) },
    )
    .unwrap();
    let of_network = labels(&[(Multicast::LABEL, "TRUE"), (Multicast::SHARED_LABEL, "10.77.0.250=web")]);
    fixtures::network(
        &mut intent,
        CreateNetwork { labels: of_network, ..fixtures::create(77, "lan", &["10.77.0.0/24"]) },
    )
    .unwrap();
    intent
}

fn update(intent: &mut Intent, change: ServiceChange) -> Service {
    let command = upgrade::options::as_labels(Command::UpdateService { id: ID, change }, intent.level());
    fixtures::apply(intent, &command).unwrap();
    intent.services[&ID].clone()
}

#[test]
fn the_rise_moves_labels_into_fields_and_users_still_see_them() {
    let mut intent = labelled(Level::SEVENTH);
    let before = intent.services[&ID].clone();
    assert_eq!((&before.options, before.labels.len()), (&options(), VALID.len()));
    fixtures::apply(&mut intent, &Command::RaiseLevel(Level::EIGHTH)).unwrap();

    let (service, network) = (&intent.services[&ID], intent.network("lan").unwrap());
    assert_eq!(*service, Service { labels: Labels::new(), ..before });
    assert_eq!((&service.awaited, service.takes_aliases), (&Some(Awaited::Ports([80, 443].into())), true));
    assert_eq!((network.labels.len(), network.multicast.as_ref().unwrap().shared.len()), (0, 1));
    assert_eq!(intent.services, labelled(Level::EIGHTH).services);
    assert_eq!(intent.networks, labelled(Level::EIGHTH).networks);

    let (shown, shown_network) = (api::Service::from(service.clone()), api::Network::from(network.clone()));
    assert_eq!(shown.labels, labels(&VALID.map(|(key, _, usual)| (key, usual))));
    assert_eq!(shown_network.labels[Multicast::SHARED_LABEL], "10.77.0.250=web");
    assert_eq!((&Service::from(shown), &Network::from(shown_network)), (service, network));
}

#[test]
fn a_follower_gets_the_fields_at_each_level() {
    for level in [Level::SEVENTH, Level::EIGHTH] {
        let (mut replica, intent) = (intent_at(level), labelled(level));
        let sent = codec::encode(&IntentDelta::between(&replica, &intent)).unwrap();
        codec::decode::<IntentDelta>(&sent).unwrap().apply_to(&mut replica).unwrap();
        assert_eq!((&replica.services, &replica.networks), (&intent.services, &intent.networks));
    }
}

#[test]
fn level_7_stores_and_sends_only_labels() {
    let intent = labelled(Level::SEVENTH);
    let create = CreateService { options: options(), ..fixtures::create_service(2, "db", &[1], &[]) };
    let options: ServiceOptionsChange =
        serde_json::from_str(r#"{"egress": "front", "vip": "auto"}"#).unwrap();
    let commands = [
        Command::CreateService(create.clone()),
        Command::Batch(Batch { put_services: vec![create], ..Batch::default() }),
        Command::UpdateService { id: ID, change: ServiceChange { options, ..ServiceChange::default() } },
    ];
    let sent = commands.map(|command| upgrade::options::as_labels(command, Level::SEVENTH));
    let json = serde_json::to_string(&(&intent.services, &intent.networks, sent)).unwrap();
    for field in [
        "bandwidth_in",
        "bandwidth_out",
        "egress",
        "vip",
        "reset_after",
        "awaited",
        "takes_aliases",
        "multicast",
    ] {
        assert!(!json.contains(&format!("\"{field}\":")), "{field} is in {json}");
    }
    assert_eq!(json.matches("\"overlay.bandwidth.in\":\"1500mbit\"").count(), 2, "{json}");
    assert!(
        json.contains(
            r#""labels_rm":["overlay.egress","overlay.vip"],"labels_add":{"overlay.egress":"front"}"#
        )
    );
}

#[test]
fn a_field_and_its_label_are_one_thing_at_each_level() {
    for level in [Level::SEVENTH, Level::EIGHTH] {
        let mut intent = labelled(level);
        let by_field =
            |json| ServiceChange { options: serde_json::from_str(json).unwrap(), ..ServiceChange::default() };
        let shown = |service: Service| {
            let label = service.shown_labels().remove("overlay.bandwidth.in");
            assert_eq!(label, service.options.bandwidth_in.0.map(|it| it.to_string()));
            assert_eq!(service.options.bandwidth_out, options().bandwidth_out);
            label.unwrap_or_default()
        };
        assert_eq!(shown(update(&mut intent, by_field(r#"{"bandwidth_in": "2mbit"}"#))), "2mbit");
        let labels_add = labels(&[("overlay.bandwidth.in", "3mbit")]);
        assert_eq!(
            shown(update(&mut intent, ServiceChange { labels_add, ..ServiceChange::default() })),
            "3mbit"
        );
        assert_eq!(shown(update(&mut intent, by_field(r#"{"bandwidth_in": "none"}"#))), "");
        let labels_rm = VALID.map(|(key, ..)| key.to_owned()).into();
        let service = update(&mut intent, ServiceChange { labels_rm, ..ServiceChange::default() });
        assert_eq!((service.shown_labels(), service.options), Default::default());
    }
}

#[test]
fn a_wrong_value_stays_a_label_until_its_option_is_set() {
    let fields = LabelledFields::of_service(&labels(&WRONG));
    assert_eq!(Vec::from_iter(fields.invalid.iter().map(|it| it.key)), WRONG.map(|(key, _)| key));
    for InvalidLabel { key, cause, hint } in &fields.invalid {
        assert!(cause.starts_with(&format!("the label {key}: \"")) && !hint.is_empty(), "{cause}");
    }
    assert_eq!(LabelledFields::of_container(&labels(&WRONG)).invalid, fields.invalid[..3]);

    let mut intent = intent_at(Level::EIGHTH);
    let mut service =
        Service { labels: labels(&WRONG), ..bare_service(1, &[intent.network("mynet").unwrap()]) };
    service.read_labels(Level::EIGHTH);
    assert_eq!((&service.labels, &service.options), (&labels(&WRONG), &ServiceOptions::default()));
    assert_eq!((&service.awaited, service.takes_aliases), (&Some(Awaited::AnyPort), false));
    intent.services.insert(ID, service);
    let options =
        serde_json::from_str(r#"{"bandwidth_in": "none", "bandwidth_out": "1mbit", "vip": "auto"}"#).unwrap();
    assert_eq!(update(&mut intent, ServiceChange { options, ..ServiceChange::default() }).labels.len(), 3);
}

#[test]
fn a_stored_lease_leaves_its_label() {
    let mut attachment = fixtures::attachment(1, &World::new().network("mynet"), [10, 1, 0, 1]);
    attachment.endpoint.labels = labels(&[("docker.lease", r#"{"since":7,"connection":"c0ffee"}"#)]);
    migrations::leases::move_to_field(&mut attachment);
    let lease = Lease { since: 7, connection: Some("c0ffee".to_owned()), ..Lease::default() };
    assert_eq!((attachment.lease, attachment.endpoint.labels), (Some(lease), Labels::new()));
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
