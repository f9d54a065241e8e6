//! Splits a release into an outline, which any host may read, and the settings of each service, which may have passwords.
//!
//! The outline has the digest of each service's settings. These have a random salt, so the digest helps nobody to guess them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use overlay_core::cluster::model::release::revision_id;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::ReleasePart;
use crate::compose::json::{items, section, text};
use crate::compose::{POLICIES_KEY, sha256};

/// The keys of a service that bear on where the others run.
const OUTLINE_KEYS: [&str; 22] = [
    "build",
    "configs",
    "container_name",
    "depends_on",
    "deploy",
    "devices",
    "expose",
    "image",
    "ipc",
    "labels",
    "links",
    "network_mode",
    "networks",
    "pid",
    "platform",
    "ports",
    "profiles",
    "pull_policy",
    "scale",
    "secrets",
    "volumes",
    "volumes_from",
];

/// The sections with definitions that services mount. A config may have its content there, and a volume the password of a file server.
const MOUNTED: [&str; 3] = ["configs", "secrets", "volumes"];

#[derive(Default, Serialize, Deserialize)]
struct Settings {
    salt: String,
    /// The outline has only its id.
    #[serde(default)]
    revision: String,
    /// The service and the definitions that it mounts, by their sections and keys.
    sections: BTreeMap<String, Map<String, Value>>,
    variables: BTreeMap<String, String>,
    copies: BTreeMap<PathBuf, String>,
}

impl ReleasePart {
    /// Gives each service its settings and their digest, unless it has a digest. `seed` is random and secret.
    pub(super) fn seal(&mut self, seed: &str) {
        let document = Value::Object(parse(&self.outputs[0]));
        for (name, service) in self.services.iter_mut().filter(|(_, service)| service.digest.is_empty()) {
            let own = &document["services"][name];
            let mut settings = Settings { revision: service.revision.clone(), ..Settings::default() };
            settings.sections.entry("services".to_owned()).or_default().insert(name.clone(), own.clone());
            for kind in MOUNTED {
                for source in items(&own[kind]).iter().map(|mount| text(&mount["source"])) {
                    let definition = &document[kind][source];
                    if !definition.is_null() {
                        let section = settings.sections.entry(kind.to_owned()).or_default();
                        section.insert(source.to_owned(), definition.clone());
                    }
                    let variable = text(&definition["environment"]).to_owned();
                    settings.variables.extend(self.variables.get(&variable).map(|it| (variable, it.clone())));
                    let path =
                        PathBuf::from(definition["file"].as_str().unwrap_or(source).replace("$$", "$"));
                    settings.copies.extend(self.copies.get(&path).map(|sum| (path, sum.clone())));
                }
            }
            settings.salt = sha256(format!("{}{seed}", json!(settings)));
            let text = json!(settings).to_string();
            service.digest = sha256(&text);
            self.settings.insert(name.clone(), text);
        }
    }

    /// Leaves only the outline.
    pub(super) fn conceal(&mut self) {
        self.outputs = self.outputs.each_ref().map(|output| outline(parse(output)));
        self.services.values_mut().for_each(|it| it.revision = revision_id(&it.revision).to_owned());
        self.variables.clear();
        self.copies.clear();
        self.settings.clear();
    }

    /// Completes an outline with those of its settings that are `available`, by their digests.
    pub(super) fn open(&mut self, available: &BTreeMap<String, &String>) {
        let mut document = parse(&self.outputs[0]);
        for (name, service) in &mut self.services {
            let Some(text) = available.get(&service.digest) else { continue };
            let Ok(settings) = serde_json::from_str::<Settings>(text) else { continue };
            // A forged outline must not get the settings of one service to the hosts of another.
            if !settings.sections.get("services").is_some_and(|services| services.contains_key(name)) {
                continue;
            }
            for (kind, entries) in settings.sections {
                section(&mut document, &kind).extend(entries);
            }
            if !settings.revision.is_empty() {
                service.revision = settings.revision;
            }
            self.variables.extend(settings.variables);
            self.copies.extend(settings.copies);
            self.settings.insert(name.clone(), (*text).clone());
        }
        self.outputs[0] = Value::Object(document).to_string();
    }
}

fn parse(output: &str) -> Map<String, Value> {
    serde_json::from_str(output).unwrap_or_default()
}

fn outline(mut document: Map<String, Value>) -> String {
    let retain = |value: Option<&mut Value>, keeps: fn(&str) -> bool| {
        if let Some(Value::Object(map)) = value {
            map.retain(|key, _| keeps(key));
        }
    };
    document.retain(|key, _| {
        ["name", "services", "networks", POLICIES_KEY].iter().chain(&MOUNTED).any(|kept| kept == key)
    });
    for service in section(&mut document, "services").values_mut() {
        retain(Some(service), |key| OUTLINE_KEYS.contains(&key));
        retain(service.get_mut("labels"), |key| key.starts_with("overlay."));
        retain(service.get_mut("build"), |_| false);
    }
    for kind in MOUNTED {
        for definition in section(&mut document, kind).values_mut() {
            retain(Some(definition), |key| {
                ["name", "file", "environment", "external", "driver", "driver_opts"].contains(&key)
            });
            retain(definition.get_mut("driver_opts"), |key| key == "type");
        }
    }
    Value::Object(document).to_string()
}
