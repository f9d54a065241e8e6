//! Tests of the model's own logic and of histories, and one short storm. A model that allowed everything would let every storm pass.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::checks::is_explained;
use crate::dice::Dice;
use crate::model::{
    Answer, Availability, Client, Config, Constraint, Container, ContainerId, Family, Fate, Floating,
    GRACE_PERIOD, HARM_MEMORY, Host, Member, Model, NetworkName, Policy, PolicyName, PortMode, Probe,
    Protocol, ReturnPath, Selector, Server, Service, ServiceName, Target, Tier, Visitor, Zone,
};
use crate::shape::Shape;
use crate::steps::Generator;
use crate::{History, Tally};

const CLIENT: ContainerId = ContainerId(1);
const SERVER: ContainerId = ContainerId(2);
const PROBE: Probe = Probe {
    client: Client::Container(CLIENT),
    target: Target::Container(SERVER),
    family: Family::V6,
    protocol: Protocol::Tcp,
};

/// A whole cluster with a client of the tier `front` on n2, and a server of the tier `back` on n3.
fn model() -> Model {
    let members = Host::ALL.map(|host| (host, Member::new(host == Host::N1, false))).into();
    let networks = [(NetworkName::Red, Some(Constraint::NotDmz))].into();
    let mut model = Model::new(Config { members, networks, ..Config::default() }, None, Instant::now());
    for (id, host, tier) in [(CLIENT, Host::N2, Tier::Front), (SERVER, Host::N3, Tier::Back)] {
        let (network, addresses) = (NetworkName::Red, NetworkName::Red.addresses(128 + id.0 as u8));
        model
            .containers
            .insert(id, Container { id, host, network, service: None, tier, addresses, is_gone: false });
    }
    model
}

/// Makes the only policy one that closes the server's `in`, or the client's `out`.
fn close(model: &mut Model, tier: Tier) {
    let closed = |end| (tier == end).then(Default::default);
    let policy =
        Policy { selector: Selector::Tier(tier), inbound: closed(Tier::Back), outbound: closed(Tier::Front) };
    model.change(|config| config.policies = [(PolicyName::First, policy)].into());
}

fn passes(model: &Model) -> Answer {
    model.passes(PROBE, Server::Container(SERVER))
}

#[test]
fn a_change_may_hold_at_once_and_must_hold_after_the_burst() {
    let mut model = model();
    assert!(model.must_answer(PROBE));
    close(&mut model, Tier::Back);
    assert_eq!((passes(&model), passes(&model.healed())), (Answer::Maybe, Answer::No));
}

#[test]
fn a_connection_stays_denied_only_while_the_same_node_denies_it() {
    let mut model = model();
    close(&mut model, Tier::Back);
    model.settle();
    model.change(|config| config.is_encrypted = true);
    assert_eq!(passes(&model), Answer::No);
    // The server's node may have the new version while the client's node has the old one.
    close(&mut model, Tier::Front);
    assert_eq!(passes(&model), Answer::Maybe);
}

#[test]
fn neither_a_label_nor_its_loss_meets_a_constraint_against_it() {
    for (zone, is_unknown) in [(Some(Zone::Dmz), false), (None, true)] {
        let mut model = model();
        model.change(|config| config.update_member(Host::N3, |it| *it = Member { zone, is_unknown, ..*it }));
        assert_eq!(passes(&model.healed()), Answer::No);
    }
}

#[test]
fn only_faults_on_its_own_path_excuse_a_session() {
    let mut model = model();
    let fate = |model: &Model| model.fate(PROBE, Server::Container(SERVER));
    model.burst.unattended.extend(Host::ALL);
    model.burst.disturbed.insert(Host::N1);
    assert_eq!(fate(&model), Fate::Flows);
    model.burst.disturbed.insert(Host::N3);
    assert_eq!(fate(&model), Fate::Survives);
    model.burst.rebooted.insert(Host::N3);
    assert_eq!(fate(&model), Fate::MayEnd);
}

const SIBLING: ContainerId = ContainerId(3);
const BALANCED: Probe = Probe { target: Target::Vip(ServiceName::Web, NetworkName::Red), ..PROBE };
const FLOATING: Probe = Probe {
    client: Client::Visitor(Visitor::Partner),
    target: Target::FloatingPort(ServiceName::Web, Floating::Arp),
    ..PROBE
};

/// The same cluster, in which the server and a sibling on n4 are the backends of a service. The host n1 has a floating IP.
fn model_with_service() -> Model {
    let mut model = model();
    let service = Service {
        network: NetworkName::Red,
        publish: Some(PortMode::Ingress),
        is_private: false,
        snat: true,
        return_path: ReturnPath::Auto,
        prefers_local: false,
        affinity: false,
        egress: None,
        constraint: None,
        is_limited: false,
        is_patient: false,
        by_label: false,
    };
    let server = Container { service: Some(ServiceName::Web), ..model.containers[&SERVER] };
    let sibling =
        Container { id: SIBLING, host: Host::N4, addresses: NetworkName::Red.addresses(200), ..server };
    model.containers.extend([(SERVER, server), (SIBLING, sibling)]);
    model.holders.insert(Floating::Arp, [Host::N1].into());
    settled(model, |config| {
        config.services.insert(ServiceName::Web, service);
        config.addresses.insert(Floating::Arp, None);
    })
}

fn settled(mut model: Model, edit: impl FnOnce(&mut Config)) -> Model {
    model.change(edit);
    model.settle();
    model
}

fn wait(model: &mut Model, seconds: u64) {
    model.advance_to(model.now + Duration::from_secs(seconds));
}

/// Cuts a host off from the others for so many seconds, and lets a minute pass.
fn after_partition(mut model: Model, host: Host, seconds: u64) -> Model {
    model.burst.partitioned.insert(host);
    model
        .faults
        .blocked
        .extend(Host::ALL.into_iter().filter(|other| *other != host).map(|other| (other, host)));
    wait(&mut model, seconds);
    model.faults.blocked.clear();
    wait(&mut model, 0);
    wait(&mut model, 60);
    model
}

fn lose_packets(model: &mut Model, host: Host) {
    model.faults.lossy.insert(host);
    wait(model, 30);
    model.faults.lossy.clear();
    wait(model, 0);
}

fn fate(model: &Model, probe: Probe) -> Fate {
    model.fate(probe, Server::Container(SERVER))
}

#[test]
fn a_balanced_session_outlasts_a_short_fault_and_one_on_another_path() {
    let after = |host, seconds| fate(&after_partition(model_with_service(), host, seconds), BALANCED);
    assert_eq!(after(Host::N4, 30), Fate::Flows);
    assert_eq!([after(Host::N2, 2), after(Host::N3, 2)], [Fate::Survives; 2]);
    assert_eq!([after(Host::N2, 5), after(Host::N3, 5)], [Fate::MayEnd; 2]);
    let mut model = model_with_service();
    lose_packets(&mut model, Host::N3);
    assert_eq!(fate(&model, BALANCED), Fate::Survives);
}

#[test]
fn a_patient_service_and_a_single_backend_keep_sessions_longer_unless_their_node_expires() {
    let after = |model: &Model, seconds| fate(&after_partition(model.clone(), Host::N3, seconds), BALANCED);
    let patient = settled(model_with_service(), |config| {
        config.services.values_mut().for_each(|service| service.is_patient = true);
    });
    assert_eq!([after(&patient, 100), after(&patient, 120)], [Fate::Survives, Fate::MayEnd]);
    let mut single = model_with_service();
    single.containers.remove(&SIBLING);
    assert_eq!([after(&single, 800), after(&single, 900)], [Fate::Survives, Fate::MayEnd]);
    let ephemeral = settled(single, |config| config.update_member(Host::N3, |it| it.is_ephemeral = true));
    assert_eq!([after(&ephemeral, 7), after(&ephemeral, 10)], [Fate::Survives, Fate::MayEnd]);
}

#[test]
fn a_loss_moves_a_floating_ip_only_from_that_host_and_only_for_a_while() {
    let mut model = model_with_service();
    lose_packets(&mut model, Host::N5);
    assert_eq!(fate(&model, FLOATING), Fate::Flows);
    // The first loss is forgotten after half a minute, and a relapse after twice that time.
    for seconds in [30, 60] {
        lose_packets(&mut model, Host::N1);
        wait(&mut model, seconds - 1);
        model.settle();
        wait(&mut model, 1);
        assert_eq!(fate(&model, FLOATING), Fate::MayEnd);
        model.settle();
        assert_eq!(fate(&model, FLOATING), Fate::Flows);
    }
}

#[test]
fn a_drain_ends_a_session_only_after_the_grace_period() {
    let drains: [fn(&mut Config); 2] = [
        |config| _ = config.drained.insert(SERVER),
        |config| config.update_member(Host::N3, |it| it.availability = Availability::Drain),
    ];
    for drain in drains {
        let mut model = model_with_service();
        let end = |model: &Model| model.end_of_grace(BALANCED, Server::Container(SERVER));
        let expected = model.now + GRACE_PERIOD - Duration::from_secs(1);
        model.change(drain);
        wait(&mut model, 10);
        model.change(|config| config.is_encrypted = true);
        assert_eq!((fate(&model, BALANCED), end(&model)), (Fate::MayEnd, Some(expected)));
        close(&mut model, Tier::Back);
        assert_eq!(end(&model), None);
    }
}

#[test]
fn a_finding_is_excused_only_at_the_place_of_its_cause_and_only_for_a_while() {
    let explained = |model: &Model| {
        let findings = [
            ("packet_loss", "n3", None, "c2"),
            ("packet_loss", "n4", None, "c3"),
            ("clients_unanswered", "n3", None, "c2"),
            ("clients_unanswered", "n4", None, "c3"),
            ("connections_fail", "n2", Some("web"), "c1"),
            ("published_port_fails", "n1", Some("web"), "c2"),
        ];
        findings.map(|(kind, node, service, endpoint)| {
            let place = json!({"nodes": [node], "service": service, "endpoints": [endpoint]});
            is_explained(model, &json!({"kind": kind, "summary": "", "place": place}), true)
        })
    };
    let mut model = model_with_service();
    model.note_harm();
    assert_eq!(explained(&model), [false; 6]);
    // Only the client and the server are left to talk to each other.
    model.containers.remove(&SIBLING);
    lose_packets(&mut model, Host::N3);
    model.note_harm();
    model.settle();
    assert_eq!(explained(&model), [true, false, true, false, true, true]);
    wait(&mut model, HARM_MEMORY.as_secs());
    assert_eq!(explained(&model), [false; 6]);
}

#[test]
fn a_flaw_of_the_configuration_excuses_only_its_own_finding() {
    let model = settled(model_with_service(), |config| {
        config.update_member(Host::N3, |it| it.zone = Some(Zone::Dmz));
        config.addresses.insert(Floating::Hook, Some(Constraint::InLan));
    });
    let is_asked_for = |kind: &str, node: &str, address: &str| {
        let (summary, place) =
            (format!("the floating IP {address}"), json!({"nodes": [node], "endpoints": []}));
        is_explained(&model, &json!({"kind": kind, "summary": summary, "place": place}), false)
    };
    assert!(is_asked_for("constraint_unmet", "n3", "") && !is_asked_for("constraint_unmet", "n4", ""));
    assert!(
        is_asked_for("address_unannounced", "n1", "hook")
            && !is_asked_for("address_unannounced", "n1", "arp")
    );
}

#[test]
fn a_storm_that_demands_little_is_below_the_floors() {
    let check = |model: &Model, fate| {
        let mut tally = Tally::default();
        tally.count_step(model);
        tally.count_burst(model, [(fate, true)]);
        tally.check_floors().map_err(|error| error.to_string())
    };
    let mut model = model_with_service();
    assert_eq!(check(&model, Fate::Survives), Ok(()));
    assert!(check(&model, Fate::MayEnd).unwrap_err().contains("0 % of the sessions had to survive"));
    model.containers.clear();
    assert!(
        check(&model, Fate::Survives).unwrap_err().contains("0 % of the probes after bursts had to pass")
    );
}

/// A cluster with a service, and with enough containers.
fn full_model() -> Model {
    let mut model = model_with_service();
    for id in (10..14).map(ContainerId) {
        model.containers.insert(id, Container { id, ..model.containers[&CLIENT] });
    }
    model
}

/// How many of 200 steps have a text at this place of their JSON.
fn count_steps(model: &Model, pointer: &str) -> usize {
    let mut generator = Generator::new(Dice::new(1));
    let steps = (0..200).map(|_| serde_json::to_value(generator.next(model)).unwrap());
    steps.filter(|step| step.pointer(pointer).is_some_and(serde_json::Value::is_string)).count()
}

#[test]
fn a_service_without_a_backend_is_likely_to_get_one() {
    let mut model = full_model();
    let usual = count_steps(&model, "/container/attach/service");
    model.containers.values_mut().for_each(|container| container.service = None);
    assert!(count_steps(&model, "/container/attach/service") > 3 * usual.max(1));
}

#[test]
fn a_policy_that_shuts_everything_is_likely_to_go() {
    let removals = |selector| {
        let policy = Policy { selector, inbound: Some(Default::default()), outbound: None };
        let model = settled(full_model(), |config| config.policies = [(PolicyName::First, policy)].into());
        count_steps(&model, "/policy/remove")
    };
    assert!(removals(Selector::All) > 3 * removals(Selector::Service(ServiceName::Api)).max(1));
}

fn history(seed: u64, steps: usize) -> History {
    let (mut dice, model) = (Dice::new(seed), model());
    let shape = Shape::draw(&mut dice);
    let mut generator = Generator::new(dice);
    History {
        shape,
        lines: (1..=steps).map(|number| (number % 10 != 0).then(|| generator.next(&model))).collect(),
    }
}

#[test]
fn a_history_reads_back_also_as_an_editor_saves_it() {
    for seed in 0..20 {
        let history = history(seed, 100);
        let edited = format!("\u{feff}# a comment\r\n{}\r\n", history.to_string().replace('\n', " \r\n"));
        assert_eq!(edited.parse::<History>().unwrap(), history);
    }
    let error = format!("{}{{\"fault\":\"flood\"}}", history(0, 1)).parse::<History>().unwrap_err();
    assert_eq!(error.to_string(), "line 3 is not a step");
}

#[test]
fn shrinking_keeps_only_the_steps_that_a_failure_needs() {
    let long = history(1, 100);
    let needed = [3, 42, 77].map(|index| long.lines[index].clone());
    let fails = |history: &History| {
        let mut lines = history.lines.iter();
        Some(needed.iter().all(|step| lines.any(|line| line == step)))
    };
    assert_eq!(long.clone().shrink(fails).lines, needed);
    assert_eq!(long.clone().shrink(|_| None), long);
}

#[test]
#[ignore = "needs root"]
fn a_short_storm_passes() {
    let history: History = include_str!("short.jsonl").parse().unwrap();
    let report = crate::replay(&history, crate::Ending::Quick, &|line| println!("{line}"));
    print!("{}", report.tally);
    if let Err(error) = report.result.and_then(|()| report.tally.check_floors()) {
        panic!("{error:#}\nhint: run: make storm REPLAY=tests/storm/short.jsonl");
    }
}
