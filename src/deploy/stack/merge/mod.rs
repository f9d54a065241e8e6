//! Merges stack files as `docker stack deploy -c a.yml -c b.yml` does, which is not as Compose merges its files.
//!
//! Docker replaces the variables first. Here they stay, and their present values only decide what overrides what.

mod environment;
mod ports;

use std::collections::BTreeSet;

use super::command::Words;
use super::conversion::Conversion;
use super::error::StackError;
use super::variables::{self, Part};
use super::{pairs, storage};
use overlay_core::services::manifest::COMPOSE_KEY;
use overlay_core::services::yaml::{Map, Value};

/// Reads a file that `env_file` names.
type Read<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;

/// Docker cannot tell `false` or 0 in these settings from a setting that is missing.
const FLAGS: [&str; 5] = ["disable", "init", "read_only", "stdin_open", "tty"];
const AMOUNTS: [&str; 12] = [
    "delay",
    "interval",
    "max_failure_ratio",
    "max_replicas_per_node",
    "memory",
    "monitor",
    "pids",
    "start_interval",
    "start_period",
    "stop_grace_period",
    "timeout",
    "window",
];

/// Adds the next file to those that `stack` has.
pub(super) fn add(
    stack: &mut Map,
    file: Map,
    read: Read<'_>,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    for (key, section) in file {
        if let Some(earlier) = stack.get_mut(&key).filter(|_| key == COMPOSE_KEY) {
            policies(&key, earlier, section)?;
            continue;
        }
        if !["services", "networks", "volumes", "configs", "secrets"].contains(&key.as_str()) {
            stack.insert(key, section);
            continue;
        }
        let entries = match section {
            Value::Null => continue,
            Value::Map(entries) => entries,
            _ if key == "services" => return Err(StackError::invalid(key, "there is no list of services")),
            _ => return Err(StackError::invalid(key, "expected a mapping of names to settings")),
        };
        let Value::Map(known) = stack.entry(key.clone()).or_insert(Value::Map(Map::new())) else { continue };
        for (name, entry) in entries {
            let path = format!("{key}.{name}");
            match (key.as_str(), known.get_mut(&name), entry) {
                ("services", Some(Value::Map(base)), Value::Map(next)) => {
                    service(&path, base, next, read, conversion);
                }
                ("services", Some(_), _) => {
                    return Err(StackError::invalid(path, "the service has no settings"));
                }
                // A network, volume, config or secret is replaced as a whole.
                (_, _, entry) => drop(known.insert(name, entry)),
            }
        }
    }
    Ok(())
}

/// Swarm has no way to merge policies, so two files may only add to each other's keys.
fn policies(path: &str, base: &mut Value, next: Value) -> Result<(), StackError> {
    match (base, next) {
        (Value::Map(base), Value::Map(next)) => {
            for (key, next) in next {
                match base.get_mut(&key) {
                    Some(base) => policies(&format!("{path}.{key}"), base, next)?,
                    None => drop(base.insert(key, next)),
                }
            }
            Ok(())
        }
        (base, next) if *base == next => Ok(()),
        _ => Err(StackError::new(
            format!("{path}: an earlier file has another value"),
            "keep it in one of the files",
        )),
    }
}

fn service(path: &str, base: &mut Map, mut next: Map, read: Read<'_>, conversion: &mut Conversion<'_>) {
    environment::merge(path, base, &mut next, read, conversion);
    // Of entries with the same key, the last one stays. That also hits two entries of the earlier file.
    for key in ["ports", "volumes", "configs", "secrets"] {
        let Some(list) = base.get_mut(key).filter(|list| !list.items().is_empty()) else { continue };
        let entries = [list.items(), next.shift_remove(key).unwrap_or_default().items()].concat();
        *list = Value::List(match key {
            "ports" => ports::last_of_each(&format!("{path}.ports"), entries, conversion),
            "volumes" => last_of_each(entries, storage::target, conversion),
            _ => last_of_each(entries, storage::source, conversion),
        });
    }
    settings(path, base, next, conversion);
}

fn last_of_each(
    entries: Vec<Value>,
    key: fn(&Value) -> Option<String>,
    conversion: &Conversion<'_>,
) -> Vec<Value> {
    let known = |text: String| conversion.preview(&text).unwrap_or(text);
    let keyed = entries.into_iter().map(|entry| {
        // A variable may stand for several parts of an entry.
        let whole = entry.text().and_then(|text| conversion.preview(&text));
        let whole = whole.map(|text| Value::from(variables::escaped(&text)));
        (key(whole.as_ref().unwrap_or(&entry)).map(known).unwrap_or_default(), entry)
    });
    keyed.collect::<Map>().into_values().collect()
}

fn settings(path: &str, base: &mut Map, next: Map, conversion: &mut Conversion<'_>) {
    for (key, next) in next.into_iter().filter(|(_, value)| *value != Value::Null) {
        match base.entry(key.clone()).or_default() {
            missing @ Value::Null => *missing = next,
            base => setting(&format!("{path}.{key}"), &key, base, next, conversion),
        }
    }
}

fn setting(path: &str, key: &str, base: &mut Value, next: Value, conversion: &mut Conversion<'_>) {
    match (key, &mut *base, next) {
        ("command" | "entrypoint", _, next) => {
            if !Words::is_empty(path, &next, conversion) {
                *base = next;
            }
        }
        ("labels" | "sysctls" | "options", _, next) => {
            let mut all = pairs::read(Some(base));
            pairs::extend(&mut all, pairs::read(Some(&next)), conversion);
            *base = pairs::write(all);
        }
        ("ulimits", Value::Map(limits), Value::Map(next)) => limits.extend(next),
        ("networks", _, next) => *base = Value::Map(networks(path, base, &next, conversion)),
        ("logging", Value::Map(base), Value::Map(next)) => logging(path, base, next, conversion),
        ("test", _, next) => {
            let what = "Swarm has appended the later file's test to the earlier one, which still decides";
            conversion.remark(path, what);
            *base = Value::List([test_words(base), test_words(&next)].concat());
        }
        ("extra_hosts", _, next) => *base = joined(&hosts(base), &hosts(&next)),
        ("dns" | "dns_search" | "env_file", _, next) | (_, Value::List(_), next) => {
            *base = joined(base.items(), next.items());
        }
        (_, Value::Map(base), Value::Map(next)) => settings(path, base, next, conversion),
        (_, _, next) => match next.text() {
            Some(text) if is_zero(key, &conversion.expanded(&text)) => keep(path, base, &text, conversion),
            _ => *base = next,
        },
    }
}

fn is_zero(key: &str, text: &str) -> bool {
    text.is_empty()
        || FLAGS.contains(&key) && ["false", "no", "n", "off"].contains(&text.to_ascii_lowercase().as_str())
        || AMOUNTS.contains(&key) && text.trim_end_matches(char::is_alphabetic).parse() == Ok(0.0)
}

/// Keeps the earlier value, because `next` counts as missing. If that is an empty variable, it can still override later.
fn keep(path: &str, base: &mut Value, next: &str, conversion: &mut Conversion<'_>) {
    let Some(text) = base.text().filter(|text| text != next) else { return };
    let fits_default = variables::used_in(&text).next().is_none() && !text.contains(['{', '}']);
    match Vec::from_iter(variables::parts(next))[..] {
        [(_, Part::Variable(variable))] if fits_default && conversion.expanded(next).is_empty() => {
            *base = format!("${{{}:-{text}}}", variable.name).into();
        }
        _ => drop(conversion.decide_by(path, next)),
    }
}

/// Swarm appends one list to the other. Compose refuses an entry that is there twice, and the last one counts.
fn joined(base: &[Value], next: &[Value]) -> Value {
    let again: BTreeSet<_> = next.iter().filter_map(Value::text).collect();
    let once = base.iter().filter(|item| item.text().is_none_or(|text| !again.contains(&text)));
    Value::List(once.chain(next).cloned().collect())
}

fn test_words(test: &Value) -> Vec<Value> {
    match test {
        Value::List(words) => words.clone(),
        text => vec!["CMD-SHELL".into(), text.clone()],
    }
}

fn hosts(setting: &Value) -> Vec<Value> {
    let entry = |(host, address): (&str, &Value)| {
        format!("{}:{}", variables::escaped(host), address.text().unwrap_or_default()).into()
    };
    if let Value::List(entries) = setting { entries.clone() } else { setting.entries().map(entry).collect() }
}

/// A service is in the networks of both files. Where both have settings for a network, only the aliases are replaced.
fn networks(path: &str, base: &Value, next: &Value, conversion: &mut Conversion<'_>) -> Map {
    let mut by_key = |setting: &Value| match setting {
        Value::Map(map) => map.clone(),
        list => {
            let keys = list.items().iter().filter_map(Value::text);
            keys.map(|key| (conversion.decide_by(path, &key), Value::Null)).collect()
        }
    };
    let mut networks = by_key(base);
    for (key, next) in by_key(next) {
        match (networks.entry(key).or_default(), next) {
            (_, Value::Null) => {}
            (Value::Map(base), Value::Map(mut next)) => {
                base.shift_remove("aliases");
                base.extend(next.shift_remove_entry("aliases"));
            }
            (base, next) => *base = next,
        }
    }
    networks
}

/// The options of one driver are merged. Another driver replaces them.
fn logging(path: &str, base: &mut Map, mut next: Map, conversion: &mut Conversion<'_>) {
    let driver = |it: &Map| conversion.expanded(&it.get("driver").and_then(Value::text).unwrap_or_default());
    let old = driver(base);
    let new = driver(&next);
    if old != new && !old.is_empty() && !new.is_empty() {
        *base = next;
        return;
    }
    if !base.contains_key("options") && next.shift_remove("options").is_some() {
        conversion.remark(path, "Swarm has ignored the later file's options, as the earlier file has none");
    }
    settings(path, base, next, conversion);
}
