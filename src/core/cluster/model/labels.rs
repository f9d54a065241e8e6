//! The labels that stand for fields of a service. Users may write them in the place of the fields, and the API shows both.
//!
//! Commands may carry them too, so what a label means must not change. One with a wrong value stays a label. Whoever takes new input
//! refuses it, and `doctor` reports one that is stored already.

use overlay_api::model::{
    Bandwidth, ChosenVips, Direction, EGRESS_LABEL, Labels, OrNone, ResetAfter, ServiceOption,
    ServiceOptions, ServiceOptionsChange, VIP_LABEL,
};

use super::Awaited;

/// With this label, the aliases of a service's backends lead to its virtual address.
pub const ALIASES_LABEL: (&str, &str) = ("overlay.aliases", "vip");

/// The label of a service that has an [`Awaited`].
pub const AWAIT_LABEL: &str = "overlay.await";

/// A label whose value its field does not take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidLabel {
    /// The label's key.
    pub key: &'static str,
    /// What is wrong. It names the label.
    pub cause: String,
    /// How to write a value.
    pub hint: &'static str,
}

/// What the labels of a service, or of a container, say.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct LabelledFields {
    /// The options that they set.
    pub options: ServiceOptionsChange,
    /// See [`Service::awaited`](super::Service::awaited). With a wrong label, a backend must listen on any port.
    pub awaited: Option<Awaited>,
    /// See [`Service::takes_aliases`](super::Service::takes_aliases).
    pub takes_aliases: bool,
    /// The labels with a wrong value.
    pub invalid: Vec<InvalidLabel>,
}

impl LabelledFields {
    /// The labels of the options that a container can have too.
    const OF_CONTAINER: [&str; 4] =
        [Bandwidth::label(Direction::In), Bandwidth::label(Direction::Out), EGRESS_LABEL, ResetAfter::LABEL];

    /// The options of a service that have such a label. For each other option, the label of a container chooses.
    pub fn options() -> impl Iterator<Item = &'static ServiceOption> {
        ServiceOption::ALL.iter().filter(|it| it.label == VIP_LABEL || Self::OF_CONTAINER.contains(&it.label))
    }

    /// Reads the labels of a container.
    pub fn of_container(labels: &Labels) -> Self {
        let mut fields = Self::default();
        let [limit_in, limit_out] = [Direction::In, Direction::Out]
            .map(|it| fields.read(labels, Bandwidth::label(it), "correct or remove it", str::parse));
        let time = fields.read(labels, ResetAfter::LABEL, "give a time such as 30s or 5m", str::parse);
        fields.options.bandwidth_in = limit_in.map(|it| OrNone(Some(it)));
        fields.options.bandwidth_out = limit_out.map(|it| OrNone(Some(it)));
        fields.options.reset_after = time.map(|it| OrNone(Some(it)));
        fields.options.egress = labels.get(EGRESS_LABEL).and_then(|text| text.parse().ok());
        fields
    }

    /// Reads the labels of a service.
    pub fn of_service(labels: &Labels) -> Self {
        let mut fields = Self::of_container(labels);
        let aliases = |text: &str| match text == ALIASES_LABEL.1 {
            true => Ok(()),
            false => Err(format!("{text:?} is not {}", ALIASES_LABEL.1)),
        };
        fields.options.vip =
            fields.read(labels, VIP_LABEL, "give IP addresses, separated by commas", ChosenVips::of_list);
        let awaited = fields.read(labels, AWAIT_LABEL, "give TCP ports such as 80,443, or any", str::parse);
        fields.awaited = labels.get(AWAIT_LABEL).map(|_| awaited.unwrap_or(Awaited::AnyPort));
        fields.takes_aliases =
            fields.read(labels, ALIASES_LABEL.0, "give it the value vip, or remove it", aliases).is_some();
        fields
    }

    /// Gives the options that are at their defaults the values of their labels.
    pub fn fill(&self, options: &mut ServiceOptions) {
        let (labelled, mut change) =
            (ServiceOptions::default().with(self.options.clone()), Default::default());
        for option in Self::options().filter(|it| (it.is_in)(&self.options) && it.value(options).is_none()) {
            (option.copy)(&labelled, &mut change);
        }
        *options = options.clone().with(change);
    }

    /// Whether `key` is one of the labels that were read, and has no wrong value.
    pub fn stands_for(&self, key: &str) -> bool {
        let is_known =
            Self::options().any(|it| it.label == key) || [AWAIT_LABEL, ALIASES_LABEL.0].contains(&key);
        is_known && self.invalid.iter().all(|it| it.key != key)
    }

    fn read<T, E: std::fmt::Display>(
        &mut self,
        labels: &Labels,
        key: &'static str,
        hint: &'static str,
        parse: fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        let note =
            |error| self.invalid.push(InvalidLabel { key, cause: format!("the label {key}: {error}"), hint });
        parse(labels.get(key)?).map_err(note).ok()
    }
}
