//! Reads a manifest. Its keys are the fields of the API's requests, and its values are written as for the flags.

use overlay_api::model::{
    IFNAME_PREFIX_OPTION, Labels, Multicast, Name, NetworkOptions, Prefix, Publish, ServiceOption,
    ServiceOptions, ServiceOptionsChange, check_ifname_prefix,
};
use overlay_api::{ApiError, NetworkCreate, ServiceCreate};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value as Json;

use super::entry::{EXAMPLE, Entry, labels_of, usual_spelling};
use super::file::{Manifest, invalid, not_yaml};
use super::policy_reader::{PolicyReader, Strictness};
use super::settings::fields;
use super::{floating, kubernetes, misplaced};
use crate::cluster::model::LabelledFields;
use crate::services::declared::{check_on_service, respell};
use crate::services::yaml::{self, Value};

/// Reads the content of the manifest that users know as `file`.
///
/// # Errors
/// The first mistake, with its line and key.
pub fn read(file: &str, content: &str) -> Result<Manifest, ApiError> {
    let documents = yaml::read_documents(content.as_bytes()).map_err(|error| not_yaml(file, &error))?;
    kubernetes::check(file, &documents)?;
    let (value, mut lines) = yaml::only_document(documents).map_err(|error| not_yaml(file, &error))?;
    // A template that has failed must not prune everything.
    if value == Value::Null {
        return Err(invalid(format!("{file}: the file is empty"), EXAMPLE));
    }
    let mut name = None;
    let mut networks = Vec::new();
    let mut services = Vec::new();
    let mut policies = Vec::new();
    let mut floating = Vec::new();
    let top = Entry::top(file, &value, &lines);
    misplaced::check_manifest(&top)?;
    for (key, entry) in top.settings(&["name", "networks", "services", "policies", "addresses"])? {
        match key {
            "name" => name = Some(entry.parse()?),
            "networks" => networks = entry.entries()?.iter().map(network).collect::<Result<_, _>>()?,
            "addresses" => {
                floating = entry.entries()?.iter().map(floating::read).collect::<Result<_, _>>()?;
            }
            "policies" => policies = PolicyReader::new(Strictness::Strict).read_all(&entry)?,
            _ => services = entry.entries()?.iter().map(service).collect::<Result<_, _>>()?,
        }
    }
    // Later errors know only the usual spelling of a setting.
    lines.respell(2, &usual_spelling);
    Ok(Manifest { name, networks, services, policies, floating, file: file.to_owned(), lines })
}

fn network(entry: &Entry<'_>) -> Result<NetworkCreate, ApiError> {
    let mut network = NetworkCreate {
        name: entry.name()?,
        subnets: Vec::new(),
        gateways: Vec::new(),
        options: NetworkOptions::default(),
        labels: Labels::new(),
    };
    let options = fields(&NetworkOptions::default());
    let own = [
        "subnets",
        "gateways",
        "labels",
        "constraints",
        "multicast",
        "shared_addresses",
        "driver",
        "driver_opts",
        "attachable",
    ];
    let known: Vec<&str> = own.into_iter().chain(options.keys().map(String::as_str)).collect();
    for (key, entry) in entry.settings(&known)? {
        match key {
            "subnets" => network.subnets = entry.each(|it| it.parse_as("a subnet, such as 10.1.0.0/16"))?,
            "gateways" => network.gateways = entry.each(|it| it.parse_as("an IP address"))?,
            "labels" => network.labels.extend(labels_of(&entry)?),
            "multicast" => Multicast::add_labels(&mut network.labels, entry.truth()?, []),
            "shared_addresses" => {
                Multicast::add_labels(&mut network.labels, false, entry.each(Entry::parse)?);
            }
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
    let mut service = ServiceCreate {
        name: entry.name()?,
        networks: Vec::new(),
        publish: Vec::new(),
        options: ServiceOptions::default(),
        labels: Labels::new(),
    };
    let options = fields(&ServiceOptions::default());
    let names = ServiceOption::ALL.iter().map(|option| option.name);
    for (key, entry) in
        entry.settings(&Vec::from_iter(["networks", "publish", "labels"].into_iter().chain(names)))?
    {
        match key {
            "networks" => service.networks = entry.each(|it| Ok(it.parse::<Name>()?.to_string()))?,
            "publish" => service.publish = entry.each(port)?,
            "labels" => service.labels.extend(labels_of(&entry)?),
            "constraints" => service.options.constraints = entry.each(Entry::parse)?.into_iter().collect(),
            "allow_from" => {
                let list = entry.each(Entry::text)?.join(",");
                // A manifest may also have spaces inside of a subnet, as in `10.0.0.0 / 8`.
                let list = Some(list.replace(' ', "")).filter(|it| Prefix::list(it).is_ok()).unwrap_or(list);
                service.options.allow_from = entry.parse_text(&list)?;
                Prefix::check_host_bits(&list).map_err(|slip| entry.refuse(slip))?;
            }
            _ if options.contains_key(key) => set_option(&mut service.options, key, &entry)?,
            _ => {
                let (text, mut change) =
                    (entry.each(Entry::text)?.join(","), ServiceOptionsChange::default());
                for option in ServiceOption::ALL.iter().filter(|it| it.name == key) {
                    (option.read)(&text, &mut change).map_err(|error| entry.invalid_value(error))?;
                }
                service.options = service.options.with(change);
            }
        }
    }
    respell(&mut service.labels);
    service.labels.keys().try_for_each(|key| check_on_service(key)).map_err(|slip| entry.refuse(slip))?;
    let labelled = LabelledFields::of_service(&service.labels);
    if let Some(invalid) = labelled.invalid.first() {
        return Err(entry.error(&invalid.cause, invalid.hint));
    }
    let by_labels = service.options.clone().with(labelled.options);
    let contradicts = |it: &&ServiceOption| {
        it.value(&service.options).is_some() && it.differs(&service.options, &by_labels)
    };
    if let Some(ServiceOption { name, label, .. }) = LabelledFields::options().find(contradicts) {
        return Err(entry.error(format!("`{name}` and the label {label} differ"), "remove one of them"));
    }
    if service.networks.is_empty() {
        return Err(entry.error("the service is in no network", "add one, as in `networks: [mynet]`"));
    }
    Ok(service)
}

fn port(entry: &Entry<'_>) -> Result<Publish, ApiError> {
    if !matches!(entry.value, Value::Map(_)) {
        return entry.parse();
    }
    if let Some(mode) = entry.field("mode") {
        mode.require_value("mode", "ingress")?;
    }
    let settings = entry.settings(&["published", "target", "protocol", "mode", "address"])?;
    let parts = settings.iter().map(|(key, entry)| Ok(format!("{key}={}", entry.text()?)));
    let mut parts = parts.collect::<Result<Vec<_>, ApiError>>()?;
    // This key must not be empty, so a template needs a value that stands for all addresses.
    parts.retain(|part| part != "address=0.0.0.0");
    entry.parse_text(&parts.join(","))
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
