//! The environment of a service. Swarm reads `env_file` and `environment` of each stack file, and merges the results. For
//! Compose, `environment` wins over every `env_file`, so it loses the variables that a later `env_file` sets.

use std::collections::BTreeMap;

use super::Read;
use crate::stack::conversion::Conversion;
use crate::stack::{pairs, variables};
use overlay_core::services::yaml::{self, Map, Value};

/// Moves the setting `environment` of `next` into `base`.
pub(super) fn merge(
    service_path: &str,
    base: &mut Map,
    next: &mut Map,
    read: Read<'_>,
    conversion: &mut Conversion<'_>,
) {
    let path = format!("{service_path}.environment");
    let mut environment = pairs::read(base.get("environment"));
    let later = pairs::read(next.shift_remove("environment").as_ref());
    let (mut in_earlier_files, _) = in_files(base, read, conversion);
    in_earlier_files.retain(|_, has_value| *has_value);
    let (in_later_files, unread) = in_files(next, read, conversion);
    for file in unread.iter().filter(|_| !environment.is_empty()) {
        let what = format!("cannot read {file}. Remove the variables that it sets, or they now win over it");
        conversion.remark(&path, &what);
    }

    // An empty value overrides nothing.
    environment.retain(|name, _| later.contains_key(name) || in_later_files.get(name) != Some(&true));
    for (name, has_value) in &in_later_files {
        let is_set_anyway = environment.contains_key(name) || later.contains_key(name);
        if !has_value && !is_set_anyway && in_earlier_files.contains_key(name) {
            let what =
                format!("remove the empty {name} from the later file, as Swarm has kept the earlier value");
            conversion.remark(&format!("{service_path}.env_file"), &what);
        }
    }
    let mut overrides = Map::new();
    for (name, value) in later {
        let text = value.text().filter(|text| !text.is_empty()).unwrap_or_else(|| format!("${{{name}}}"));
        let is_empty = variables::is_name(&name)
            && !conversion.has_value(&name)
            && conversion.expanded(&text).is_empty();
        match environment.get_mut(&name) {
            Some(earlier) if is_empty => super::keep(&path, earlier, &text, conversion),
            None if is_empty && in_earlier_files.contains_key(&name) => {
                drop(conversion.decide_by(&path, &text));
            }
            _ => drop(overrides.insert(name, value)),
        }
    }
    pairs::extend(&mut environment, overrides, conversion);
    if !environment.is_empty() || base.contains_key("environment") {
        base.insert("environment".to_owned(), pairs::write(environment));
    }
}

/// Returns whether each variable in the files of `env_file` has a value, and the files that cannot be read.
fn in_files(
    service: &Map,
    read: Read<'_>,
    conversion: &Conversion<'_>,
) -> (BTreeMap<String, bool>, Vec<String>) {
    let mut variables = BTreeMap::new();
    let mut unread = Vec::new();
    let files = service.get("env_file").into_iter().flat_map(Value::items).filter_map(Value::text);
    for file in files.map(|file| conversion.expanded(&file)) {
        let Some(text) = read(&file).and_then(|content| yaml::decode(&content).ok()) else {
            unread.push(file);
            continue;
        };
        let lines = text.lines().map(str::trim_start);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let (name, value) = line.split_once('=').unwrap_or((line, ""));
            variables.insert(name.to_owned(), !value.is_empty() || conversion.has_value(name));
        }
    }
    (variables, unread)
}
