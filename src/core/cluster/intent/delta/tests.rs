use proptest::prelude::*;

use super::*;
use crate::cluster::intent::tests::properties::{check, command, with_existing_block};
use crate::cluster::intent::{Command, GrantBlock, State, apply};
use crate::fixtures::{create, create_service, init, node, node_id};

/// Applies the commands to an empty state, ignores errors, and returns the intent.
fn intent(commands: &[Command]) -> Intent {
    let mut state = State::default();
    for command in commands {
        let command = with_existing_block(&state.intent, command);
        let _ = apply(&mut state, &command);
    }
    state.intent
}

/// Grants node `n` a block in network 1.
fn grant(n: u8, subnet: &str) -> Command {
    let (network, node) = (NetworkId::from_bytes([1; 16]), node_id(n));
    Command::GrantBlock(GrantBlock { network, node, subnet: subnet.parse().unwrap(), address: None })
}

/// Commands that create two nodes, two networks, a few blocks and a service.
fn sample() -> Vec<Command> {
    vec![
        init(),
        Command::PutNode(node(2)),
        Command::CreateNetwork(create(1, "one", &["10.1.0.0/16", "fd00:1::/64"])),
        Command::CreateNetwork(create(2, "two", &["10.2.0.0/16"])),
        grant(1, "10.1.0.0/16"),
        grant(2, "10.1.0.0/16"),
        grant(2, "fd00:1::/64"),
        Command::CreateService(create_service(1, "web", &[1, 2], &[])),
    ]
}

fn json(delta: &IntentDelta) -> String {
    serde_json::to_string(delta).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn a_delta_between_any_two_intents_turns_the_old_into_the_new_one(
        old in prop::collection::vec(command(), 0..60),
        new in prop::collection::vec(command(), 0..60),
        is_initialized in any::<[bool; 2]>(),
    ) {
        let first = is_initialized.map(|is_initialized| if is_initialized { vec![init()] } else { Vec::new() });
        let [old, new] = [[&first[0][..], &old].concat(), [&first[1][..], &new].concat()].map(|it| intent(&it));
        let delta = IntentDelta::between(&old, &new);
        let read: IntentDelta = serde_json::from_str(&json(&delta)).unwrap();
        prop_assert_eq!(&read, &delta);

        let mut updated = old;
        prop_assert_eq!(read.apply_to(&mut updated), Ok(()));
        check(&updated);
        prop_assert_eq!(updated, new);
    }
}

#[test]
fn a_delta_contains_only_what_changed() {
    let commands = sample();
    let mut state = State::default();
    for command in &commands {
        let before = state.intent.clone();
        apply(&mut state, command).unwrap();
        let text = json(&IntentDelta::between(&before, &state.intent));
        let fields: BTreeMap<String, serde_json::Value> = serde_json::from_str(&text).unwrap();
        let fields: Vec<&str> = fields.keys().map(String::as_str).collect();
        let expected: &[&str] = match command {
            Command::InitCluster { .. } => &["cluster", "from", "nodes", "version"],
            Command::PutNode(_) => &["from", "nodes", "version"],
            Command::CreateNetwork(_) => &["from", "networks", "version"],
            Command::GrantBlock(_) => &["from", "grants", "version"],
            _ => &["from", "services", "version"],
        };
        assert_eq!(fields, expected, "{text}");
        assert!(text.matches("\"first\"").count() <= 1, "it contains more than the granted block: {text}");
    }
    let same = IntentDelta::between(&state.intent, &state.intent);
    assert_eq!(json(&same), r#"{"from":"1.8","version":8}"#);
}

#[test]
fn a_delta_applies_only_to_its_base_revision() {
    let (old, new) = (intent(&sample()[..3]), intent(&sample()));
    let delta = IntentDelta::between(&old, &new);
    let mut later = intent(&sample()[..4]);
    let before = later.clone();
    let (from, actual) = (Revision { epoch: 1, version: 3 }, Revision { epoch: 1, version: 4 });
    assert_eq!(delta.clone().apply_to(&mut later), Err(WrongBase { from, actual }));
    assert_eq!(later, before);

    let mut another_epoch = old;
    another_epoch.cluster.as_mut().unwrap().epoch = 2;
    assert!(delta.apply_to(&mut another_epoch).is_err());
}

#[test]
fn a_delta_that_removes_a_node_also_removes_its_blocks() {
    let old = intent(&sample());
    let remove = [Command::RemoveNode { id: node_id(2), force: false }];
    let new = intent(&[&sample()[..], &remove].concat());
    let mut updated = old.clone();
    IntentDelta::between(&old, &new).apply_to(&mut updated).unwrap();
    assert!(updated.removed.contains(&node_id(2)) && !updated.nodes.contains_key(&node_id(2)));
    assert_eq!(updated, new);
}

#[test]
fn revisions_are_ordered_by_epoch_first() {
    let parse = |text: &str| text.parse::<Revision>();
    assert!(parse("1.2").unwrap() > parse("0.99").unwrap());
    assert!(parse("1.3").unwrap() > parse("1.2").unwrap());
    assert_eq!(parse("7.42").unwrap().to_string(), "7.42");
    for bad in ["", ".", "1", "1.", "-1.2", "1.2.3", "1.x"] {
        assert_eq!(parse(bad), Err(InvalidRevision), "{bad}");
    }
}

#[test]
fn fields_of_later_versions_are_skipped() {
    let delta = IntentDelta::between(&Intent::default(), &intent(&sample()));
    let mut later = serde_json::to_value(&delta).unwrap();
    later["of_a_later_version"] = 1.into();
    later["networks"]["moved"] = 1.into();
    later["removed"]["moved"] = 1.into();
    assert_eq!(serde_json::from_value::<IntentDelta>(later).unwrap(), delta);
}
