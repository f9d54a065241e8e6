//! Reads, compares and writes the policies of a manifest.

use std::collections::BTreeSet;

use overlay_api::model::{Direction, Name, Policy, PolicyMode, Rule, Selector};
use overlay_api::{ApiError, Difference};

use super::entry::{Entry, labels_of};
use super::file::{ManifestSource, not_yaml};
use super::settings::item_differences;
use crate::services::yaml::{self, Map, Value};

const DIRECTIONS: [Direction; 2] = [Direction::In, Direction::Out];

/// Reads the settings of a policy that stand in another kind of file. An error names the key, and the caller adds the place.
pub fn read_policy(name: Name, settings: &serde_json::Value) -> Result<Policy, ApiError> {
    let (value, _) = yaml::read_verbatim(settings.to_string().as_bytes())
        .map_err(|error| not_yaml(name.as_str(), &error))?;
    read_named(
        name,
        &Entry { source: &ManifestSource::default(), keys: Vec::new(), item: None, value: &value },
    )
}

/// Writes a manifest that has only these policies.
pub fn of_policies(policies: &[Policy]) -> String {
    let all = policies.iter().map(|policy| (policy.name.to_string(), Value::Map(write(policy))));
    yaml::write(&Map::from_iter([("policies".to_owned(), Value::Map(all.collect()))]))
}

pub(super) fn read(entry: &Entry<'_>) -> Result<Policy, ApiError> {
    read_named(entry.name()?, entry)
}

fn read_named(name: Name, entry: &Entry<'_>) -> Result<Policy, ApiError> {
    let (mut policy, mut selector) = (Policy::new(name, Selector::default(), PolicyMode::default()), None);
    for (key, entry) in entry.settings(&["for", "in", "out", "mode", "labels"])? {
        match key {
            "for" => selector = Some(entry.parse()?),
            "in" => policy.incoming = Some(rules(&entry, Direction::In)?),
            "out" => policy.outgoing = Some(rules(&entry, Direction::Out)?),
            "mode" => policy.mode = entry.parse()?,
            _ => policy.labels = labels_of(&entry)?,
        }
    }
    let missing = || {
        entry.error(
            "the policy does not say whom it is for",
            "add a line such as `for: service=web`, or `for: all`",
        )
    };
    policy.selector = selector.ok_or_else(missing)?;
    policy.check().map_err(|error| entry.error(error, "`overlayctl apply --help` shows an example"))?;
    Ok(policy)
}

fn rules(entry: &Entry<'_>, direction: Direction) -> Result<Vec<Rule>, ApiError> {
    if entry.text().is_ok_and(|text| text == Rule::NONE) {
        return Ok(Vec::new());
    }
    check_commas(entry)?;
    Ok(entry.each(|item| rule(item, direction))?.concat())
}

/// In brackets, a comma ends an item. So `[project=shop,service=web]` would allow all of the project, and that service of any other.
fn check_commas(list: &Entry<'_>) -> Result<(), ApiError> {
    let texts = list.each(|item| Ok(item.text().unwrap_or_default()))?;
    let key = |text: &str| text.split_once('=').map(|(key, _)| key.trim_end_matches('!').to_owned());
    let is_suspect = |(_, pair): &(usize, &[&str])| {
        !pair[0].contains(' ') && key(pair[0]).zip(key(pair[1])).is_some_and(|(one, other)| one != other)
    };
    for (place, pair) in texts.windows(2).enumerate().filter(is_suspect) {
        let joined = pair.join(",");
        if list.source.line(&list.keys, list.item.or(Some(place))).contains(&joined) {
            let hint = format!(
                "write \"{joined}\" in quotes if both must hold, or else put a space after the comma"
            );
            return Err(
                list.error(format!("YAML reads {joined} as two items, of which each is enough"), hint)
            );
        }
    }
    Ok(())
}

/// Reads a rule as the flags have it, or a mapping with one or several peers.
fn rule(entry: &Entry<'_>, direction: Direction) -> Result<Vec<Rule>, ApiError> {
    let rules = if matches!(entry.value, Value::Map(_)) {
        of_mapping(entry, direction)?
    } else {
        vec![entry.parse()?]
    };
    rules.iter().try_for_each(|rule| rule.check(direction)).map_err(|error| entry.invalid_value(error))?;
    Ok(rules)
}

fn of_mapping(entry: &Entry<'_>, direction: Direction) -> Result<Vec<Rule>, ApiError> {
    let (peer_key, mut peers, mut ports) = (direction.peer_key(), Vec::new(), None);
    // In braces, a comma ends a value. The rest becomes a key without a value, and leaving it out would allow more.
    if let Some((key, _)) = entry.value.entries().find(|(_, value)| **value == Value::Null) {
        let hint = format!(
            "give it one, and put a value with commas in quotes, as in `{peer_key}: \"project=shop,service=web\"`"
        );
        return Err(entry.error(format!("{key:?} has no value"), hint));
    }
    for (key, entry) in entry.settings(&[peer_key, "ports"])? {
        if key == peer_key {
            check_commas(&entry)?;
            peers = entry.each(Entry::parse)?;
        } else {
            let lists =
                entry.each(|it| Rule::parse_ports(it.text()?).map_err(|error| it.invalid_value(error)))?;
            ports = Some(lists.into_iter().flatten().collect());
        }
    }
    if peers.is_empty() {
        return Err(entry.error(
            "the rule has no other end",
            format!("add one, as in `{peer_key}: service=web`, or `{peer_key}: any`"),
        ));
    }
    Ok(peers.into_iter().map(|peer| Rule::new(peer, ports.clone())).collect())
}

/// What must change, so that a policy is as wanted.
pub fn differences(present: Option<&Policy>, wanted: &Policy) -> Vec<Difference> {
    item_differences(&present.map(settings).unwrap_or_default(), &settings(wanted))
}

/// Its keys with their values, one for each rule.
pub(super) fn settings(policy: &Policy) -> BTreeSet<(String, String)> {
    let closed =
        DIRECTIONS.into_iter().filter(|direction| policy.rules(*direction).is_some_and(<[_]>::is_empty));
    let closed = closed.map(|direction| (direction.to_string(), Rule::NONE.to_owned()));
    let rules = policy.all_rules().map(|(direction, rule)| (direction.to_string(), rule.to_string()));
    let labels = policy.labels.iter().map(|(key, value)| (format!("labels.{key}"), value.clone()));
    let own = [("for".to_owned(), policy.selector.to_string()), ("mode".to_owned(), policy.mode.to_string())];
    own.into_iter().chain(closed).chain(rules).chain(labels).collect()
}

/// A policy as `export` writes it.
pub(super) fn write(policy: &Policy) -> Map {
    let mut all = Map::from_iter([("for".to_owned(), policy.selector.to_string().into())]);
    all.extend(
        (policy.mode != PolicyMode::default()).then(|| ("mode".to_owned(), policy.mode.as_str().into())),
    );
    for direction in DIRECTIONS {
        let rule = |rule: &Rule| {
            let ports = rule
                .ports
                .as_ref()
                .map(|all| Value::List(all.iter().map(|it| Value::Literal(it.to_string())).collect()));
            let peer = (direction.peer_key().to_owned(), rule.peer.to_string().into());
            Value::Map([peer].into_iter().chain(ports.map(|ports| ("ports".to_owned(), ports))).collect())
        };
        all.extend(
            policy
                .rules(direction)
                .map(|rules| (direction.to_string(), Value::List(rules.iter().map(rule).collect()))),
        );
    }
    let labels = policy.labels.iter().map(|(key, value)| (key.clone(), value.as_str().into()));
    all.extend((!policy.labels.is_empty()).then(|| ("labels".to_owned(), Value::Map(labels.collect()))));
    all
}
