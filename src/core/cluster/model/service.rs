//! Services, as the intent has them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use overlay_api::model::{
    self as api, Endpoint, EndpointId, Labels, Level, Name, NetworkId, Publish, ServiceDeclaration,
    ServiceId, ServiceOptions, ServiceOptionsChange, Vip,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{ALIASES_LABEL, AWAIT_LABEL, Awaited, LabelledFields};

/// A service. It does not list its backends: each endpoint names the service that it is a backend of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Service {
    /// Its id.
    pub id: ServiceId,
    /// Its name, unique in the cluster.
    pub name: Name,
    /// Its networks, at least one.
    pub networks: Vec<NetworkId>,
    /// The published ports. A port of one protocol belongs to at most one service.
    pub publish: Vec<Publish>,
    /// How it serves its clients.
    pub options: ServiceOptions,
    /// The virtual addresses: one for each network and address family, or none for the endpoint mode `dnsrr`.
    pub vips: Vec<Vip>,
    /// The drained backends, with the time when each was drained, in seconds since the Unix epoch.
    pub drained: BTreeMap<EndpointId, u64>,
    /// The user's labels, and those that record what containers and operators have chosen.
    pub labels: Labels,
    /// What a new backend must do before it gets clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaited: Option<Awaited>,
    /// Whether the aliases of its backends shall lead to its virtual address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub takes_aliases: bool,
}

impl Service {
    /// The label of a service that the labels of containers have made.
    pub const FOLLOWS_LABELS: (&str, &str) = ("overlay.follows", "labels");

    /// The label of such a service with the ports that an operator has added or removed, as in `53/udp,8000-8010/tcp`.
    pub const OPERATORS_PORTS: &str = "overlay.operator.ports";

    /// Whether its ports and networks are those that its containers declare. Otherwise it is an operator's.
    pub fn follows_labels(&self) -> bool {
        Self::marks_as_following(&self.labels)
    }

    /// Whether a service with these labels of its own [follows those of containers](Self::follows_labels).
    pub fn marks_as_following(labels: &Labels) -> bool {
        let (key, value) = Self::FOLLOWS_LABELS;
        labels.get(key).is_some_and(|found| found == value)
    }

    /// Whether the labels of containers decide if this port is published.
    pub fn leaves_to_labels(&self, port: &Publish) -> bool {
        let is_named = |(range, protocol): (&str, &str)| {
            protocol.parse() == Ok(port.protocol())
                && range.parse().is_ok_and(|range| port.published().first_shared(range).is_some())
        };
        let named = self.labels.get(Self::OPERATORS_PORTS).map_or("", String::as_str);
        self.follows_labels() && !named.split(',').filter_map(|item| item.split_once('/')).any(is_named)
    }

    /// Whether a published port leads to a backend with this declaration. One that names no port serves them all.
    pub fn leads_to(&self, port: &Publish, declaration: Option<&ServiceDeclaration>) -> bool {
        declaration.is_none_or(|it| {
            it.publish.is_empty() || it.publish.contains(port) || !self.leaves_to_labels(port)
        })
    }

    /// Whether `endpoint` is a backend of this service. The caller checks that the endpoint's node is alive.
    pub fn is_backend(&self, endpoint: &Endpoint) -> bool {
        endpoint.service.as_ref().is_some_and(|membership| membership.service == self.name)
            && self.networks.contains(&endpoint.network)
    }

    /// When a backend was drained, if it is. Drains from format 1 name only the [`EndpointId::random_half`], because the
    /// managers do not know the other one.
    pub fn drained_since(&self, backend: EndpointId) -> Option<u64> {
        self.drained.get(&backend.random_half()).or_else(|| self.drained.get(&backend)).copied()
    }

    /// Returns the service's virtual addresses in `network`.
    pub fn vips_in(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.vips.iter().filter(move |vip| vip.network == network).map(|vip| vip.address)
    }
}

/// The [labels that stand for fields](LabelledFields). Below level 8 they stay among the labels, and are stored in their fields' place.
impl Service {
    /// Its labels as users see them.
    pub fn shown_labels(&self) -> Labels {
        let options = LabelledFields::options().filter_map(|it| Some((it.label, it.value(&self.options)?)));
        let awaited = self.awaited.as_ref().map(|it| (AWAIT_LABEL, it.to_string()));
        let aliases = self.takes_aliases.then(|| (ALIASES_LABEL.0, ALIASES_LABEL.1.to_owned()));
        let fields = options.chain(awaited).chain(aliases).map(|(key, value)| (key.to_owned(), value));
        fields.chain(self.labels.clone()).collect()
    }

    /// Gives each field that is unset the value of its label.
    pub fn read_labels(&mut self, level: Level) {
        let fields = LabelledFields::of_service(&self.labels);
        fields.fill(&mut self.options);
        let is_set = |key: &str| {
            LabelledFields::options().any(|it| it.label == key && it.value(&self.options).is_some())
        };
        self.labels.retain(|key, _| level < Level::EIGHTH || !(fields.stands_for(key) || is_set(key)));
        self.awaited = self.awaited.take().or(fields.awaited);
        self.takes_aliases |= fields.takes_aliases;
    }

    /// Unsets the fields whose labels have these keys.
    pub fn unset(&mut self, has_key: impl Fn(&str) -> bool) {
        let mut defaults = ServiceOptionsChange::default();
        for option in LabelledFields::options().filter(|it| has_key(it.label)) {
            (option.copy)(&ServiceOptions::default(), &mut defaults);
        }
        self.options = self.options.clone().with(defaults);
        self.awaited.take_if(|_| has_key(AWAIT_LABEL));
        self.takes_aliases &= !has_key(ALIASES_LABEL.0);
    }
}

impl Serialize for Service {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut stored = self.clone();
        stored.unset(|key| self.labels.contains_key(key));
        Self::serialize(&stored, serializer)
    }
}

impl<'de> Deserialize<'de> for Service {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut service = Self::deserialize(deserializer)?;
        service.read_labels(Level::SEVENTH);
        Ok(service)
    }
}

impl From<Service> for api::Service {
    fn from(service: Service) -> Self {
        let labels = service.shown_labels();
        let Service { id, name, networks, publish, options, vips, drained, .. } = service;
        Self { id, name, networks, publish, options, vips, drained, labels }
    }
}

impl From<api::Service> for Service {
    fn from(
        api::Service { id, name, networks, publish, options, vips, drained, labels }: api::Service,
    ) -> Self {
        let mut service = Self {
            id,
            name,
            networks,
            publish,
            options,
            vips,
            drained,
            labels,
            awaited: None,
            takes_aliases: false,
        };
        service.read_labels(Level::SUPPORTED);
        service
    }
}
