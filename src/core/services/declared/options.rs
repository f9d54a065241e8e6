//! The options that the labels of containers choose for their service. The container that has started last has its way,
//! except in [restrictions](super::restrictions).
//!
//! The service gets each such label too. That tells the containers' choice from an operator's, which labels never overrule.

use std::ops::Deref;
use std::sync::LazyLock;

use overlay_api::model::{Labels, ServiceDeclaration, ServiceOption, ServiceOptions, ServiceOptionsChange};

use crate::cluster::intent::ServiceChange;
use crate::cluster::model::{LabelledFields, Service};

/// An option that the label of a container can choose.
pub struct OptionLabel {
    /// The label's key.
    pub key: &'static str,
    option: &'static ServiceOption,
}

/// All such options.
pub static OPTION_LABELS: LazyLock<Vec<OptionLabel>> = LazyLock::new(|| {
    let chosen =
        ServiceOption::ALL.iter().filter(|option| LabelledFields::options().all(|it| it.name != option.name));
    chosen.map(|option| OptionLabel { key: option.label, option }).collect()
});

impl Deref for OptionLabel {
    type Target = ServiceOption;

    fn deref(&self) -> &ServiceOption {
        self.option
    }
}

impl OptionLabel {
    /// The flag of `service update`.
    pub(super) fn flag(&self) -> String {
        match self.name {
            "constraints" => "constraint-add".to_owned(),
            "return_path" => "return".to_owned(),
            name => name.replace('_', "-"),
        }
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
        (label.copy)(wanted, &mut change.options);
        change.labels_rm.push(label.key.to_owned());
        change.labels_add.extend(label.value(wanted).map(|value| (label.key.to_owned(), value)));
    }
    change
}

/// The change that sets those of the `options` whose keys a manifest has.
pub fn named_options(options: &ServiceOptions, has_key: impl Fn(&str) -> bool) -> ServiceOptionsChange {
    let mut change = ServiceOptionsChange::default();
    OPTION_LABELS.iter().filter(|it| has_key(it.name)).for_each(|label| (label.copy)(options, &mut change));
    change
}

/// The options and labels of a service without what its containers have chosen.
pub fn without_chosen(service: &Service) -> (ServiceOptions, Labels) {
    let (mut change, mut labels) = (ServiceOptionsChange::default(), service.shown_labels());
    for label in OPTION_LABELS.iter().filter(|label| label.is_chosen(service)) {
        (label.copy)(&ServiceOptions::default(), &mut change);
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
        (label.copy)(&service.options, &mut change);
        labels.insert(label.key.to_owned(), (label.text)(&service.options));
    }
    *options = options.clone().with(change);
}
