//! Reads a manifest. Its keys are the fields of the API's requests, and its values are written as for the flags.

use std::fmt::Display;
use std::str::FromStr;

use overlay_api::model::{
    IFNAME_PREFIX_OPTION, Labels, Name, NetworkOptions, Publish, ServiceOptions, check_ifname_prefix,
};
use overlay_api::text::split_hint;
use overlay_api::{ApiError, NetworkCreate, ServiceCreate};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::file::{Manifest, ManifestSource, invalid, not_yaml};
use super::settings::fields;
use crate::services::reset_after;
use crate::services::yaml::{self, Value};

const EXAMPLE: &str = "`overlayctl apply --help` shows an example";

/// The names that flags and Compose files have for some keys.
const ALIASES: [(&str, &str); 7] = [
    ("subnet", "subnets"),
    ("gateway", "gateways"),
    ("network", "networks"),
    ("ports", "publish"),
    ("label", "labels"),
    ("constraint", "constraints"),
    ("return", "return_path"),
];

/// Reads the content of the manifest that users know as `file`.
///
/// # Errors
/// The first mistake, with its line and key.
pub fn read(file: &str, content: &str) -> Result<Manifest, ApiError> {
    let (value, lines) = yaml::read_verbatim(content.as_bytes()).map_err(|error| not_yaml(file, &error))?;
    // A template that has failed must not prune everything.
    if value == Value::Null {
        return Err(invalid(format!("{file}: the file is empty"), EXAMPLE));
    }
    let mut source = ManifestSource { file: file.to_owned(), lines };
    let (mut name, mut networks, mut services) = (None, Vec::new(), Vec::new());
    let top = Entry { source: &source, keys: Vec::new(), item: None, value: &value };
    for (key, entry) in top.settings(&["name", "networks", "services"])? {
        match key {
            "name" => name = Some(entry.parse()?),
            "networks" => networks = entry.entries()?.iter().map(network).collect::<Result<_, _>>()?,
            _ => services = entry.entries()?.iter().map(service).collect::<Result<_, _>>()?,
        }
    }
    // Later errors know only the usual spelling of a setting.
    source.lines.respell(2, &usual_spelling);
    Ok(Manifest { name, networks, services, source })
}

fn usual_spelling(key: &str) -> String {
    ALIASES.iter().find(|(alias, _)| *alias == key).map_or(key, |(_, key)| key).replace('-', "_")
}

fn network(entry: &Entry<'_>) -> Result<NetworkCreate, ApiError> {
    let (subnets, gateways, options, labels) = Default::default();
    let mut network = NetworkCreate { name: entry.name()?, subnets, gateways, options, labels };
    let options = fields(&NetworkOptions::default());
    let own = ["subnets", "gateways", "labels", "constraints", "driver", "driver_opts", "attachable"];
    let known: Vec<&str> = own.into_iter().chain(options.keys().map(String::as_str)).collect();
    for (key, entry) in entry.settings(&known)? {
        match key {
            "subnets" => network.subnets = entry.each(|it| it.parse_as("a subnet, such as 10.1.0.0/16"))?,
            "gateways" => network.gateways = entry.each(|it| it.parse_as("an IP address"))?,
            "labels" => network.labels.extend(labels_of(&entry)?),
            "driver_opts" => driver_options(&mut network, &entry)?,
            "constraints" => network.options.constraints = entry.each(Entry::parse)?.into_iter().collect(),
            "driver" if ["overlay", "overlayd"].contains(&entry.text()?) => {}
            "driver" => return Err(entry.error("Overlay has only overlay networks", "remove this key")),
            // Every container can be attached to every network.
            "attachable" => drop(entry.truth()?),
            _ => set_option(&mut network.options, key, &entry)?,
        }
    }
    if let Some(prefix) = network.labels.get(IFNAME_PREFIX_OPTION) {
        let hint = format!("write it as in `{IFNAME_PREFIX_OPTION}: eth`");
        check_ifname_prefix(prefix).map_err(|error| entry.error(error, hint))?;
    }
    Ok(network)
}

/// Reads the options that a network has in a Compose file.
fn driver_options(network: &mut NetworkCreate, entry: &Entry<'_>) -> Result<(), ApiError> {
    for (key, entry) in entry.settings(&[IFNAME_PREFIX_OPTION, "com.docker.network.driver.mtu"])? {
        match key {
            IFNAME_PREFIX_OPTION => drop(network.labels.insert(key.to_owned(), entry.text()?.to_owned())),
            _ => set_option(&mut network.options, "mtu", &entry)?,
        }
    }
    Ok(())
}

fn service(entry: &Entry<'_>) -> Result<ServiceCreate, ApiError> {
    let (networks, publish, options, labels) = Default::default();
    let mut service = ServiceCreate { name: entry.name()?, networks, publish, options, labels };
    let options = fields(&ServiceOptions::default());
    let own = ["networks", "publish", "labels", "constraints", "prefer", "reset_after"];
    let known: Vec<&str> = own.into_iter().chain(options.keys().map(String::as_str)).collect();
    for (key, entry) in entry.settings(&known)? {
        match key {
            "networks" => service.networks = entry.each(|it| Ok(it.parse::<Name>()?.to_string()))?,
            "publish" => service.publish = entry.each(port)?,
            "labels" => service.labels.extend(labels_of(&entry)?),
            "reset_after" => {
                drop(service.labels.insert(reset_after::LABEL.to_owned(), entry.text()?.to_owned()));
            }
            "constraints" => service.options.constraints = entry.each(Entry::parse)?.into_iter().collect(),
            "prefer" => service.options.prefer = entry.parse()?,
            "allow_from" => {
                service.options.allow_from =
                    entry.parse_text(&entry.each(Entry::text)?.join(",").replace(' ', ""))?;
            }
            _ => set_option(&mut service.options, key, &entry)?,
        }
    }
    reset_after::of_labels(&service.labels)
        .map_err(|error| entry.error(error, "write it as in `reset_after: 1m`"))?;
    if service.networks.is_empty() {
        return Err(entry.error("the service is in no network", "add one, as in `networks: [mynet]`"));
    }
    Ok(service)
}

fn port(entry: &Entry<'_>) -> Result<Publish, ApiError> {
    if !matches!(entry.value, Value::Map(_)) {
        return entry.parse();
    }
    let settings = entry.settings(&["published", "target", "protocol", "mode", "address"])?;
    let parts = settings.iter().map(|(key, entry)| Ok(format!("{key}={}", entry.text()?)));
    entry.parse_text(&parts.collect::<Result<Vec<_>, ApiError>>()?.join(","))
}

/// Reads a mapping, or a list of `KEY=VALUE`.
fn labels_of(entry: &Entry<'_>) -> Result<Labels, ApiError> {
    let pairs = if matches!(entry.value, Value::Map(_)) {
        let entries = entry.entries()?;
        let pairs =
            entries.iter().map(|it| Ok((it.key(), if *it.value == Value::Null { "" } else { it.text()? })));
        pairs.collect::<Result<_, ApiError>>()?
    } else {
        entry.each(|it| it.text().map(|text| text.split_once('=').unwrap_or((text, ""))))?
    };
    if pairs.iter().any(|(key, _)| key.is_empty()) {
        return Err(entry.error("a label has no key", "write labels as in `team: web`"));
    }
    Ok(pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect())
}

/// Sets an option by its name in JSON, so that each new option is a key of manifests too.
fn set_option<T: Serialize + DeserializeOwned>(
    options: &mut T,
    key: &str,
    entry: &Entry<'_>,
) -> Result<(), ApiError> {
    let mut all = fields(options);
    let value = match all.get(key) {
        Some(Json::String(_)) => entry.text()?.into(),
        Some(Json::Bool(_)) => entry.truth()?.into(),
        _ => entry.parse_as::<u64>("a whole number")?.into(),
    };
    let is_number = matches!(value, Json::Number(_));
    all.insert(key.to_owned(), value);
    *options = serde_json::from_value(Json::Object(all)).map_err(|error| {
        if is_number { entry.invalid_value("the number is out of range") } else { entry.invalid_value(error) }
    })?;
    Ok(())
}

/// A value, and where it stands.
struct Entry<'a> {
    source: &'a ManifestSource,
    keys: Vec<&'a str>,
    /// Its position, if it is in a list.
    item: Option<usize>,
    value: &'a Value,
}

impl<'a> Entry<'a> {
    fn key(&self) -> &'a str {
        self.keys.last().copied().unwrap_or_default()
    }

    fn name(&self) -> Result<Name, ApiError> {
        self.key().parse().map_err(|error| self.error(error, "choose another name"))
    }

    fn entries(&self) -> Result<Vec<Self>, ApiError> {
        if !matches!(self.value, Value::Map(_) | Value::Null) {
            return Err(self.error("expected lines of the form `KEY: VALUE`", EXAMPLE));
        }
        let entry = |(key, value)| match self.item {
            Some(_) => Self { keys: self.keys.clone(), value, ..*self },
            None => Self { keys: [&self.keys[..], &[key]].concat(), value, ..*self },
        };
        Ok(self.value.entries().map(entry).collect())
    }

    /// The entries that have a value, each with the one of the `known` keys that it means. Keys that start with `x-` are the
    /// user's, as in Compose files.
    fn settings<'k>(&self, known: &[&'k str]) -> Result<Vec<(&'k str, Self)>, ApiError> {
        let mut settings = Vec::new();
        for (entry, (written, _)) in self.entries()?.into_iter().zip(self.value.entries()) {
            if written.starts_with("x-") {
                continue;
            }
            let key = usual_spelling(written);
            let Some(&key) = known.iter().find(|known| **known == key) else {
                let likeness = |known: &&&str| (strsim::jaro_winkler(&key, known) * 100.0) as u8;
                let nearest = known.iter().max_by_key(likeness).filter(|known| likeness(known) > 80);
                let guess = nearest.map(|known| format!("; did you mean `{known}`?")).unwrap_or_default();
                let hint = format!("the keys here are {}", known.join(", "));
                return Err(entry.error(format!("unknown key {written:?}{guess}"), hint));
            };
            if settings.iter().any(|(earlier, _)| *earlier == key) {
                return Err(
                    entry.error(format!("`{key}` is there twice, in two spellings"), "remove one of them")
                );
            }
            if *entry.value != Value::Null {
                settings.push((key, entry));
            }
        }
        Ok(settings)
    }

    /// Reads each item of a list. A single value is a list of one.
    fn each<T>(&self, read: impl Fn(&Self) -> Result<T, ApiError>) -> Result<Vec<T>, ApiError> {
        let items = self.value.items().iter().enumerate();
        items
            .map(|(item, value)| read(&Self { keys: self.keys.clone(), item: Some(item), value, ..*self }))
            .collect()
    }

    fn text(&self) -> Result<&'a str, ApiError> {
        match self.value {
            Value::Text(text) => Ok(text),
            _ => Err(self.error(
                "expected a single value",
                "put it in quotes if it has brackets, or a colon and a space",
            )),
        }
    }

    /// Ansible writes the words of YAML 1.1.
    fn truth(&self) -> Result<bool, ApiError> {
        match self.text()?.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" => Ok(true),
            "false" | "no" | "off" => Ok(false),
            text => Err(self.invalid_value(format!("{text:?} is neither true nor false"))),
        }
    }

    fn parse<T: FromStr<Err: Display>>(&self) -> Result<T, ApiError> {
        self.parse_text(self.text()?)
    }

    fn parse_text<T: FromStr<Err: Display>>(&self, text: &str) -> Result<T, ApiError> {
        text.parse().map_err(|error| self.invalid_value(error))
    }

    /// As [`Entry::parse`], for types whose errors do not say what is expected.
    fn parse_as<T: FromStr>(&self, expected: &str) -> Result<T, ApiError> {
        let text = self.text()?;
        text.parse().map_err(|_| self.invalid_value(format!("{text:?} is not {expected}")))
    }

    fn invalid_value(&self, cause: impl Display) -> ApiError {
        let cause = cause.to_string();
        let usual = "values are written as for the flags of `overlayctl network create` and `overlayctl service create`";
        let (cause, hint) = split_hint(&cause);
        let hint = hint.unwrap_or(usual);
        self.error(cause, hint)
    }

    fn error(&self, cause: impl Display, hint: impl Into<String>) -> ApiError {
        self.source.locate(&self.keys, self.item, invalid(cause.to_string(), hint))
    }
}
