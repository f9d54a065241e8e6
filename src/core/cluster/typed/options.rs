//! The options of networks, services and endpoints that their labels store.
//!
//! The managers apply commands by these values. So what a label means, also a wrong one, must not change within a level.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::{
    Attachment, Bandwidth, Direction, EGRESS_LABEL, Endpoint, Labels, Level, Multicast, Network, Seconds,
    Service, VIP_LABEL,
};

use super::awaited::{AWAIT_LABEL, Awaited};
use super::egress::Egress;
use super::map::Labelled;
use super::reset_after;

/// With this label, the aliases of a service's backends lead to its virtual address.
pub const ALIASES_LABEL: (&str, &str) = ("overlay.aliases", "vip");

/// The options of a network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedNetwork {
    /// What it allows, if it carries broadcasts and multicasts.
    pub multicast: Option<Multicast>,
    /// Why its labels for multicast are wrong. It has no multicast then.
    pub invalid: Option<String>,
}

/// The options of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedService {
    /// What holds for each of its backends.
    pub traffic: TrafficOptions,
    /// The virtual addresses that a user has chosen, or why the list is wrong.
    pub vips: Result<BTreeSet<IpAddr>, String>,
    /// What a new backend must do before it gets clients. With a wrong label, it must listen on any port.
    pub awaited: Option<Awaited>,
    /// Whether the aliases of its backends shall lead to its virtual address.
    pub takes_aliases: bool,
    /// The level that a cluster needs for these options. Older nodes would ignore them.
    pub level: Level,
    /// The labels with a wrong value.
    pub invalid: Vec<InvalidLabel>,
}

/// The options of an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TypedEndpoint {
    /// What holds for its container.
    pub traffic: TrafficOptions,
    /// The labels with a wrong value.
    pub invalid: Vec<InvalidLabel>,
}

/// The options that a container can have by itself, or from its service. One with an [`InvalidLabel`] is `None`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TrafficOptions {
    /// The limit on what it receives.
    pub bandwidth_in: Option<Bandwidth>,
    /// The limit on what it sends.
    pub bandwidth_out: Option<Bandwidth>,
    /// The floating address from which it reaches the outside.
    pub egress: Option<Egress>,
    /// How long connections wait for it while its node does not answer.
    pub reset_after: Option<Duration>,
}

/// A label whose value its option does not take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidLabel {
    /// The label's key.
    pub key: &'static str,
    /// What is wrong. It names the label.
    pub cause: String,
    /// How to write a value.
    pub hint: &'static str,
}

impl TypedNetwork {
    /// Parses the labels of a network.
    pub fn of(labels: &Labels) -> Self {
        match Multicast::of_labels(labels) {
            Ok(multicast) => Self { multicast, invalid: None },
            Err(error) => Self { multicast: None, invalid: Some(error.to_string()) },
        }
    }

    /// The level that a cluster needs for these options. Below it, the managers would not refuse a wrong value.
    pub const fn level(&self) -> Level {
        if self.multicast.is_some() || self.invalid.is_some() { Level::FIFTH } else { Level::BASE }
    }
}

impl TypedService {
    /// Parses the labels of a service.
    pub fn of(labels: &Labels) -> Self {
        let mut parser = Parser { labels, invalid: Vec::new() };
        let traffic = parser.traffic();
        let vips = parser.parse(VIP_LABEL, "give IP addresses, separated by commas", vips);
        let awaited =
            parser.parse(AWAIT_LABEL, "give TCP ports such as 80,443, or any", str::parse::<Awaited>);
        let aliases = parser.parse(ALIASES_LABEL.0, "give it the value vip, or remove it", aliases);
        let of_fifth_level =
            [Bandwidth::label(Direction::In), Bandwidth::label(Direction::Out), EGRESS_LABEL, VIP_LABEL];
        let needs_fifth_level = of_fifth_level.iter().any(|key| labels.contains_key(*key));
        Self {
            traffic,
            vips: vips.unwrap_or(Ok(BTreeSet::new())),
            awaited: awaited.map(|parsed| parsed.unwrap_or(Awaited::AnyPort)),
            takes_aliases: aliases == Some(Ok(())),
            level: if needs_fifth_level { Level::FIFTH } else { Level::BASE },
            invalid: parser.invalid,
        }
    }
}

impl TypedEndpoint {
    /// Parses the labels of an endpoint.
    pub fn of(labels: &Labels) -> Self {
        let mut parser = Parser { labels, invalid: Vec::new() };
        let traffic = parser.traffic();
        Self { traffic, invalid: parser.invalid }
    }
}

impl TrafficOptions {
    const UNSET: Self = Self { bandwidth_in: None, bandwidth_out: None, egress: None, reset_after: None };

    /// The limit on the packets of one direction.
    pub const fn bandwidth(&self, direction: Direction) -> Option<Bandwidth> {
        match direction {
            Direction::In => self.bandwidth_in,
            Direction::Out => self.bandwidth_out,
        }
    }
}

impl Labelled for Network {
    type Typed = TypedNetwork;

    const UNSET: &'static TypedNetwork = &TypedNetwork { multicast: None, invalid: None };

    fn parse_labels(&self) -> TypedNetwork {
        TypedNetwork::of(&self.labels)
    }
}

impl Labelled for Service {
    type Typed = TypedService;

    const UNSET: &'static TypedService = &TypedService {
        traffic: TrafficOptions::UNSET,
        vips: Ok(BTreeSet::new()),
        awaited: None,
        takes_aliases: false,
        level: Level::BASE,
        invalid: Vec::new(),
    };

    fn parse_labels(&self) -> TypedService {
        TypedService::of(&self.labels)
    }
}

impl Labelled for Endpoint {
    type Typed = TypedEndpoint;

    const UNSET: &'static TypedEndpoint =
        &TypedEndpoint { traffic: TrafficOptions::UNSET, invalid: Vec::new() };

    fn parse_labels(&self) -> TypedEndpoint {
        TypedEndpoint::of(&self.labels)
    }
}

impl Labelled for Attachment {
    type Typed = TypedEndpoint;

    const UNSET: &'static TypedEndpoint = Endpoint::UNSET;

    fn parse_labels(&self) -> TypedEndpoint {
        self.endpoint.parse_labels()
    }
}

/// Parses labels, and notes each wrong value.
struct Parser<'a> {
    labels: &'a Labels,
    invalid: Vec<InvalidLabel>,
}

impl Parser<'_> {
    /// `None` if there is no such label.
    fn parse<T, E: Display>(
        &mut self,
        key: &'static str,
        hint: &'static str,
        parse: fn(&str) -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let parsed = parse(self.labels.get(key)?);
        if let Err(error) = &parsed {
            self.invalid.push(InvalidLabel { key, cause: format!("the label {key}: {error}"), hint });
        }
        Some(parsed)
    }

    fn traffic(&mut self) -> TrafficOptions {
        let bandwidth_in = self.bandwidth(Direction::In);
        let bandwidth_out = self.bandwidth(Direction::Out);
        let time = self.parse(reset_after::LABEL, "give a time such as 30s or 5m", reset_after::from_stored);
        TrafficOptions {
            bandwidth_in,
            bandwidth_out,
            egress: self.labels.get(EGRESS_LABEL).map(|text| Egress::new(text)),
            reset_after: time.and_then(Result::ok).map(Seconds::duration),
        }
    }

    fn bandwidth(&mut self, direction: Direction) -> Option<Bandwidth> {
        self.parse(Bandwidth::label(direction), "correct or remove it", Bandwidth::from_stored)?.ok()
    }
}

/// Reads a list of virtual addresses.
pub(crate) fn vips(list: &str) -> Result<BTreeSet<IpAddr>, String> {
    let mut addresses = BTreeSet::new();
    for text in list.split(',') {
        addresses.insert(text.trim().parse().map_err(|_| format!("{text:?} is no IP address"))?);
    }
    Ok(addresses)
}

fn aliases(text: &str) -> Result<(), String> {
    if text == ALIASES_LABEL.1 { Ok(()) } else { Err(format!("{text:?} is not {}", ALIASES_LABEL.1)) }
}
