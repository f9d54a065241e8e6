//! The options that the labels of containers choose for their service. The container that has started last has its way,
//! except in [restrictions](super::restrictions).
//!
//! The service gets each such label too. That tells the containers' choice from an operator's, which labels never overrule.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::str::FromStr;

use overlay_api::model::{
    Constraint, Labels, PREFER_LABEL, Service, ServiceDeclaration, ServiceOptions, ServiceOptionsChange,
};

use crate::cluster::intent::ServiceChange;

/// The label of one option. Its values are those of the option's flag.
pub struct OptionLabel {
    /// The label's key.
    pub key: &'static str,
    /// The flag of `service update`.
    pub(super) flag: &'static str,
    /// The value that stands for the option.
    pub(super) text: fn(&ServiceOptions) -> String,
    /// Sets the option in a change.
    pub(super) read: fn(&str, &mut ServiceOptionsChange) -> Result<(), String>,
    pub(super) is_in: fn(&ServiceOptionsChange) -> bool,
}

macro_rules! option_labels {
    ($($field:ident: $key:expr, $flag:literal, $read:expr, $text:expr;)+) => {
        /// One label for each option.
        pub const OPTION_LABELS: &[OptionLabel] = &[$(OptionLabel {
            key: $key,
            flag: $flag,
            text: |options| $text(&options.$field),
            read: |text, change| {
                change.$field = Some($read(text)?);
                Ok(())
            },
            is_in: |change| change.$field.is_some(),
        },)+];

        // This fails to compile if an option has no label.
        const _: fn(ServiceOptions) = |ServiceOptions { $($field: _,)+ }| ();
    };
}

option_labels! {
    endpoint_mode: "overlay.endpoint-mode", "endpoint-mode", word, ToString::to_string;
    source_ip: "overlay.source-ip", "source-ip", word, ToString::to_string;
    return_path: "overlay.return-path", "return", word, ToString::to_string;
    allow_from: "overlay.allow-from", "allow-from", word, ToString::to_string;
    affinity: "overlay.affinity", "affinity", word, ToString::to_string;
    stop_grace_period: "overlay.stop-grace-period", "stop-grace-period", word, ToString::to_string;
    unavailable: "overlay.unavailable", "unavailable", word, ToString::to_string;
    health: "overlay.health", "health", word, ToString::to_string;
    health_interval: "overlay.health-interval", "health-interval", word, ToString::to_string;
    health_timeout: "overlay.health-timeout", "health-timeout", word, ToString::to_string;
    health_retries: "overlay.health-retries", "health-retries", word, ToString::to_string;
    health_start_period: "overlay.health-start-period", "health-start-period", word, ToString::to_string;
    prefer: PREFER_LABEL, "prefer", word, ToString::to_string;
    constraints: "overlay.constraints", "constraint-add", constraints, join;
}

fn word<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error: T::Err| error.to_string())
}

/// A constraint may contain spaces.
fn constraints(text: &str) -> Result<BTreeSet<Constraint>, String> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty()).map(word).collect()
}

fn join(constraints: &BTreeSet<Constraint>) -> String {
    Vec::from_iter(constraints.iter().map(ToString::to_string)).join(",")
}

impl OptionLabel {
    /// The label's value, unless the option has its default.
    pub(super) fn value(&self, options: &ServiceOptions) -> Option<String> {
        Some((self.text)(options)).filter(|text| *text != (self.text)(&ServiceOptions::default()))
    }

    /// Whether the option differs between the two.
    pub(super) fn differs(&self, one: &ServiceOptions, other: &ServiceOptions) -> bool {
        (self.text)(one) != (self.text)(other)
    }

    /// The key of the service's label that [records](super::operator) an operator's choice.
    pub(super) fn record(&self) -> String {
        self.key.replacen('.', ".operator.", 1)
    }

    /// Whether the service has this option from its containers.
    pub(super) fn is_chosen(&self, service: &Service) -> bool {
        service.follows_labels() && service.labels.get(self.key) == Some(&(self.text)(&service.options))
    }

    /// Whether containers may choose this option of the service.
    pub(super) fn is_open(&self, service: &Service) -> bool {
        let is_unset = self.value(&service.options).is_none() && !service.labels.contains_key(&self.record());
        self.is_chosen(service) || service.follows_labels() && is_unset
    }

    /// Lets a change give the option the value that it has in `options`.
    fn copy(&self, options: &ServiceOptions, change: &mut ServiceOptionsChange) {
        let copied = (self.read)(&(self.text)(options), change);
        debug_assert_eq!(copied, Ok(()), "{}", self.key);
    }
}

/// The options that a container wants. `labels` are those of its endpoint.
pub fn wanted_options(declaration: &ServiceDeclaration, labels: &Labels) -> ServiceOptions {
    let start = ServiceOptions { prefer: declaration.prefer, ..ServiceOptions::default() };
    read_options(&start, |label| labels.get(label.key))
}

/// The options that the service has from its containers. The others have their defaults.
pub(super) fn chosen_options(service: &Service) -> ServiceOptions {
    read_options(&ServiceOptions::default(), |label| {
        service.labels.get(label.key).filter(|_| label.is_chosen(service))
    })
}

/// Changes the `options` for which there is a valid text.
pub(super) fn read_options<'a>(
    options: &ServiceOptions,
    text: impl Fn(&OptionLabel) -> Option<&'a String>,
) -> ServiceOptions {
    let mut change = ServiceOptionsChange::default();
    for (label, text) in OPTION_LABELS.iter().filter_map(|label| Some((label, text(label)?))) {
        drop((label.read)(text, &mut change));
    }
    options.clone().with(change)
}

/// The labels that stand for these options.
pub(super) fn labels_of(options: &ServiceOptions) -> Labels {
    OPTION_LABELS.iter().filter_map(|label| Some((label.key.to_owned(), label.value(options)?))).collect()
}

/// The change that gives the service the `wanted` options, as far as containers may choose them.
pub(super) fn change(service: &Service, wanted: &ServiceOptions) -> ServiceChange {
    change_of(service, wanted, |label| label.differs(wanted, &service.options))
}

/// The part of a change that labels can have caused, among its options and labels.
pub(super) fn permitted(service: &Service, asked: &ServiceChange) -> ServiceChange {
    let wanted = ServiceOptions::default().with(asked.options.clone());
    change_of(service, &wanted, |label| (label.is_in)(&asked.options))
}

fn change_of(
    service: &Service,
    wanted: &ServiceOptions,
    is_meant: impl Fn(&OptionLabel) -> bool,
) -> ServiceChange {
    let mut change = ServiceChange::default();
    for label in OPTION_LABELS.iter().filter(|label| is_meant(label) && label.is_open(service)) {
        label.copy(wanted, &mut change.options);
        change.labels_rm.push(label.key.to_owned());
        change.labels_add.extend(label.value(wanted).map(|value| (label.key.to_owned(), value)));
    }
    change
}

/// The change that sets those of the `options` whose keys a manifest has.
pub fn named_options(options: &ServiceOptions, has_key: impl Fn(&str) -> bool) -> ServiceOptionsChange {
    let mut change = ServiceOptionsChange::default();
    let is_named =
        |label: &&OptionLabel| has_key(&label.key.trim_start_matches("overlay.").replace('-', "_"));
    OPTION_LABELS.iter().filter(is_named).for_each(|label| label.copy(options, &mut change));
    change
}

/// The options and labels of a service without what its containers have chosen.
pub fn without_chosen(service: &Service) -> (ServiceOptions, Labels) {
    let (mut change, mut labels) = (ServiceOptionsChange::default(), service.labels.clone());
    for label in OPTION_LABELS.iter().filter(|label| label.is_chosen(service)) {
        label.copy(&ServiceOptions::default(), &mut change);
        labels.remove(label.key);
    }
    (service.options.clone().with(change), labels)
}

/// Adds what the containers of a service have chosen to the options that an operator has left at their defaults, and has not `named`.
pub fn keep_chosen(
    service: &Service,
    named: &ServiceOptionsChange,
    options: &mut ServiceOptions,
    labels: &mut Labels,
) {
    let mut change = ServiceOptionsChange::default();
    for label in OPTION_LABELS
        .iter()
        .filter(|it| it.is_chosen(service) && it.value(options).is_none() && !(it.is_in)(named))
    {
        label.copy(&service.options, &mut change);
        labels.insert(label.key.to_owned(), (label.text)(&service.options));
    }
    *options = options.clone().with(change);
}
