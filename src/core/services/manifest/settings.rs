//! The settings of networks and services under their keys in a manifest, and the differences between them.

use std::collections::BTreeSet;

use indexmap::IndexMap;
use overlay_api::model::{Labels, Multicast, Protocol, Publish, PublishMode, Subnet};
use overlay_api::{Difference, NetworkCreate, ServiceCreate};
use serde::Serialize;
use serde_json::Value as Json;

use super::file::OWNER;
use crate::cluster::intent::Intent;
use crate::cluster::model::{LabelledFields, Network, Service};
use crate::services::yaml::{Map, Value};

/// The request that makes this network.
pub(super) fn network_request(network: &Network) -> NetworkCreate {
    NetworkCreate {
        name: network.name.clone(),
        subnets: network.subnets.iter().map(|subnet| subnet.net).collect(),
        gateways: network.subnets.iter().map(|subnet| subnet.gateway).collect(),
        options: network.options.clone(),
        labels: network.shown_labels(),
    }
}

/// The request that makes this service.
pub(super) fn service_request(intent: &Intent, service: &Service) -> ServiceCreate {
    let networks = service.networks.iter().filter_map(|id| intent.networks.get(id));
    ServiceCreate {
        name: service.name.clone(),
        networks: networks.map(|network| network.name.to_string()).collect(),
        publish: service.publish.clone(),
        options: service.options.clone(),
        labels: service.shown_labels(),
    }
}

/// What a request means for a network that exists. Without an IPv4 subnet, the present one is as good as any.
pub(super) fn completed(request: &NetworkCreate, present: &Network) -> NetworkCreate {
    let mut request =
        NetworkCreate { labels: keep_owner(&request.labels, &present.labels), ..request.clone() };
    let ipv4 = present.subnets.iter().find(|subnet| subnet.gateway.is_ipv4());
    let kept = ipv4.filter(|_| !request.subnets.iter().any(|net| net.addr().is_ipv4()));
    let given = request.subnets.iter().filter_map(|net| Subnet::new(*net, None).ok());
    for subnet in given.chain(kept.copied()) {
        if !request.gateways.iter().any(|gateway| subnet.net.contains(gateway)) {
            request.gateways.push(subnet.gateway);
        }
    }
    request.subnets.extend(kept.map(|subnet| subnet.net));
    request
}

/// An object stays with the manifest that has created it, unless the wanted labels name another one.
pub(super) fn keep_owner(wanted: &Labels, present: &Labels) -> Labels {
    let owner = present.get_key_value(OWNER);
    owner.into_iter().chain(wanted).map(|(key, value)| (key.clone(), value.clone())).collect()
}

/// All settings of a network or a service.
pub(super) struct Settings {
    all: Map,
    /// The keys whose values need not be written.
    defaults: BTreeSet<String>,
}

impl Settings {
    pub(super) fn of_network(network: &NetworkCreate) -> Self {
        let lists = [("subnets", list(&network.subnets)), ("gateways", list(&network.gateways))];
        let mut labels = network.labels.clone();
        let multicast = Multicast::of_labels(&labels).unwrap_or_default();
        if multicast.is_some() {
            Multicast::remove_labels(&mut labels);
        }
        let mut settings = Self::new(lists, &network.options, &labels);
        if let Some(multicast) = multicast {
            settings.all.insert("multicast".to_owned(), Value::Literal(true.to_string()));
            let shared = Vec::from_iter(multicast.into_shared());
            settings.all.extend((!shared.is_empty()).then(|| ("shared_addresses".to_owned(), list(&shared))));
        }
        let usual: Vec<Subnet> =
            network.subnets.iter().filter_map(|net| Subnet::new(*net, None).ok()).collect();
        if network.gateways.iter().all(|gateway| usual.iter().any(|subnet| subnet.gateway == *gateway)) {
            settings.defaults.insert("gateways".to_owned());
        }
        settings
    }

    pub(super) fn of_service(service: &ServiceCreate) -> Self {
        let ports: Vec<String> = service.publish.iter().map(port).collect();
        let (mut options, mut labels) = (service.options.clone(), service.labels.clone());
        let fields = LabelledFields::of_service(&labels);
        fields.fill(&mut options);
        for option in LabelledFields::options().filter(|it| fields.stands_for(it.label)) {
            labels.remove(option.label);
        }
        Self::new([("networks", list(&service.networks)), ("publish", list(&ports))], &options, &labels)
    }

    fn new<T: Serialize + Default>(lists: [(&str, Value); 2], options: &T, labels: &Labels) -> Self {
        let mut all: Map = lists.into_iter().map(|(key, list)| (key.to_owned(), list)).collect();
        let mut defaults: BTreeSet<String> =
            all.iter().filter(|(_, list)| list.items().is_empty()).map(|(key, _)| key.clone()).collect();
        let usual = fields(&T::default());
        for (key, value) in fields(options) {
            defaults.extend((usual.get(&key) == Some(&value)).then(|| key.clone()));
            let value = match value {
                Json::Null => Value::Null,
                Json::String(text) => Value::Text(text),
                Json::Array(items) => list(items.iter().filter_map(Json::as_str)),
                other => Value::Literal(other.to_string()),
            };
            all.insert(key, value);
        }
        defaults.extend(labels.is_empty().then(|| "labels".to_owned()));
        all.insert("labels".to_owned(), mapping(labels));
        Self { all, defaults }
    }

    /// The settings that a manifest must have.
    pub(super) fn without_defaults(mut self) -> Map {
        self.all.retain(|key, _| !self.defaults.contains(key));
        self.all
    }

    /// What must change, so that these settings are the wanted ones.
    pub(super) fn differences(&self, wanted: &Self) -> Vec<Difference> {
        differences(&self.all, &wanted.all)
    }

    /// Returns each key that has a value, with that value.
    pub(super) fn into_pairs(self, with_defaults: bool) -> BTreeSet<(String, String)> {
        texts(&if with_defaults { self.all } else { self.without_defaults() }).into_iter().collect()
    }

    /// The settings of a new object.
    pub(super) fn into_new(self) -> Vec<Difference> {
        differences(&Map::new(), &self.without_defaults())
    }
}

/// The options by their names in JSON.
pub(super) fn fields(options: &impl Serialize) -> serde_json::Map<String, Json> {
    match serde_json::to_value(options) {
        Ok(Json::Object(fields)) => fields,
        _ => serde_json::Map::new(),
    }
}

fn differences(from: &Map, to: &Map) -> Vec<Difference> {
    let from = texts(from);
    let to = texts(to);
    let keys = to.keys().chain(from.keys().filter(|key| !to.contains_key(*key)));
    keys.map(|key| Difference { key: key.clone(), from: from.get(key).cloned(), to: to.get(key).cloned() })
        .filter(|difference| difference.from != difference.to)
        .collect()
}

/// Each setting that has a value, as a text. The order of a list means nothing.
fn texts(settings: &Map) -> IndexMap<String, String> {
    let mut texts = IndexMap::new();
    for (key, value) in settings {
        if let Value::Map(labels) = value {
            texts.extend(
                labels.iter().filter_map(|(label, value)| Some((format!("{key}.{label}"), value.text()?))),
            );
        } else if !value.items().is_empty() {
            let items: BTreeSet<String> = value.items().iter().filter_map(Value::text).collect();
            texts.insert(key.clone(), Vec::from_iter(items).join(" "));
        }
    }
    texts
}

/// The items as a list of their texts.
pub(super) fn list(items: impl IntoIterator<Item = impl ToString>) -> Value {
    Value::List(items.into_iter().map(|item| item.to_string().into()).collect())
}

/// Labels as a mapping.
pub(super) fn mapping(labels: &Labels) -> Value {
    Value::Map(labels.iter().map(|(key, value)| (key.clone(), value.as_str().into())).collect())
}

/// Published ports as `--publish` takes them.
fn port(port: &Publish) -> String {
    let published = port.published();
    let target = port.targets();
    let protocol = port.protocol();
    let mode = port.mode();
    if mode != PublishMode::default() {
        let address = port.address().map(|address| format!(",address={address}")).unwrap_or_default();
        return format!("published={published},target={target},protocol={protocol},mode={mode}{address}");
    }
    let address = match port.address() {
        Some(address) if address.is_ipv6() => format!("[{address}]:"),
        Some(address) => format!("{address}:"),
        None => String::new(),
    };
    let protocol = if protocol == Protocol::default() { String::new() } else { format!("/{protocol}") };
    format!("{address}{published}:{target}{protocol}")
}

/// Compares keys with their values. Each item of a list that comes or goes is one difference, and their order means nothing.
pub(super) fn item_differences(
    from: &BTreeSet<(String, String)>,
    to: &BTreeSet<(String, String)>,
) -> Vec<Difference> {
    let gone =
        from.difference(to).cloned().map(|(key, value)| Difference { key, from: Some(value), to: None });
    let new =
        to.difference(from).cloned().map(|(key, value)| Difference { key, from: None, to: Some(value) });
    let mut all = Vec::from_iter(gone.chain(new));
    all.sort_by(|one, other| one.key.cmp(&other.key));
    all
}
