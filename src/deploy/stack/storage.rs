//! Volumes, secrets and configs.

use std::collections::{BTreeMap, BTreeSet};

use super::conversion::Conversion;
use super::error::StackError;
use super::templates::{self, Place};
use super::variables;
use overlay_core::services::yaml::{Map, Value, map};

/// The name of a network, volume, secret or config that exists outside of the stack, if it is such a one. Older files
/// write the name below `external`.
pub(super) fn external_name(
    path: &str,
    key: &str,
    definition: &Value,
    conversion: &mut Conversion<'_>,
) -> Result<Option<Value>, StackError> {
    let name = match definition.get("external") {
        Some(external @ Value::Map(_)) => external.get("name"),
        flag if conversion.resolve_flag(&format!("{path}.external"), flag)? => None,
        _ => return Ok(None),
    };
    Ok(Some(name.or(definition.get("name")).cloned().unwrap_or_else(|| variables::escaped(key).into())))
}

/// What a mount has before its first colon, or in `source`: the key of a volume, or a path on the host.
pub(super) fn source(mount: &Value) -> Option<String> {
    match mount {
        Value::Text(text) => variables::split(text, ':').first().map(|source| (*source).to_owned()),
        _ => mount.get("source")?.text(),
    }
}

/// Where a container has a volume, a config or a secret.
pub(super) fn target(mount: &Value) -> Option<String> {
    match mount {
        Value::Text(text) => variables::split(text, ':').into_iter().take(2).next_back().map(str::to_owned),
        _ => mount.get("target")?.text(),
    }
}

/// Gives each volume the name that it had in Swarm, so that it keeps its data under any project name.
pub(super) fn convert_volumes(
    volumes: &mut Map,
    services: &Map,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    let mut users: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (name, service) in services {
        for source in service.get("volumes").into_iter().flat_map(Value::items).filter_map(source) {
            users.entry(conversion.expanded(&source)).or_default().insert(name);
        }
    }
    for (key, volume) in volumes {
        let path = format!("volumes.{key}");
        if let Some(name) = external_name(&path, key, volume, conversion)? {
            conversion
                .remark(&path, "Compose needs this volume on each host that mounts it; Swarm created it");
            *volume = map([("name", name), ("external", true.into())]);
        } else {
            let mut settings = if let Value::Map(settings) = volume { settings.clone() } else { Map::new() };
            settings.shift_remove("external");
            let name = volume.get("name").and_then(Value::text).unwrap_or_default();
            if conversion.preview(&name).is_some_and(|name| name.is_empty()) {
                conversion.decide_by(&path, &name);
                settings.insert("name".to_owned(), variables::escaped(&conversion.scoped(key)).into());
            }
            if settings.shift_remove("x-cluster-spec").is_some() {
                conversion.remark(&path, "only Swarm has cluster volumes: mount the storage on each host");
            }
            *volume = Value::Map(settings);
        }
        let only_user = users.get(key).filter(|users| users.len() == 1).and_then(BTreeSet::first);
        let service = only_user.map(|service| conversion.scoped(service));
        templates::convert(&path, volume, Place { service: service.as_deref(), is_mount: true }, conversion);
    }
    Ok(())
}

/// Makes a file of each secret or config, as only Swarm stores them. `kind` is the name of the section.
pub(super) fn convert_files(
    kind: &str,
    files: &mut Map,
    conversion: &mut Conversion<'_>,
) -> Result<(), StackError> {
    for (key, definition) in files {
        let path = format!("{kind}.{key}");
        let is_external = external_name(&path, key, definition, conversion)?.is_some();
        if definition.get("template_driver").is_some() {
            conversion
                .remark(&path, "Compose does not replace the templates in this file: write their values");
        }
        if is_external || definition.get("driver").is_some() {
            let file = format!("./{kind}/{key}");
            conversion.remark(&path, &format!("only Swarm stores it: write its content to {file}"));
            *definition = map([("file", variables::escaped(&file).into())]);
        } else if let Value::Map(settings) = definition {
            settings.retain(|key, _| key != "external" && key != "template_driver");
            if let Some(file) = settings.get("file").and_then(Value::text) {
                conversion.remark(&path, &format!("the container's user must be able to read {file}"));
            }
        }
    }
    Ok(())
}

/// Compose mounts a secret or config with the owner and mode that its file has on the host.
pub(super) fn remark_on_permissions(path: &str, references: &Value, conversion: &mut Conversion<'_>) {
    let has_permissions =
        |reference: &&Value| ["uid", "gid", "mode"].iter().any(|key| reference.get(key).is_some());
    for source in references.items().iter().filter(has_permissions).filter_map(source) {
        conversion
            .remark(path, &format!("Compose ignores uid, gid and mode: give them to the file of {source}"));
    }
}
