//! Tests of the model's own logic and of histories, and one short storm. A model that allowed everything would let every storm pass.

use crate::History;
use crate::dice::Dice;
use crate::model::{
    Answer, Client, Config, Constraint, Container, ContainerId, Family, Fate, Host, Member, Model,
    NetworkName, Policy, PolicyName, Probe, Protocol, Selector, Server, Target, Tier, Zone,
};
use crate::shape::Shape;
use crate::steps::Generator;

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
    let mut model = Model::new(Config { members, networks, ..Config::default() }, None);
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
    let report = crate::draw(1, 30, crate::Ending::Quick, &|line| println!("{line}"));
    if let Err(error) = report.result {
        panic!("{error:#}\nhint: save this history, and run: make storm REPLAY=FILE\n{}", report.history);
    }
}
