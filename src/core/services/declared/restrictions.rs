//! The options that restrict a service: its allowed clients and its constraints. The labels of all running containers hold together,
//! so a container with fewer restrictions widens nothing.

use std::collections::BTreeSet;

use overlay_api::model::{AllowFrom, Endpoint, ServiceOptions};

use super::options::{self, OptionLabel, wanted_options};
use crate::cluster::intent::ServiceChange;
use crate::cluster::model::Service;

/// The list that admits nobody. No packet has this source, and an empty list would admit everybody.
pub const NOBODY: &str = "255.255.255.255/32";

/// Returns the options with the restrictions of these containers added.
pub(super) fn narrowed<'a>(
    options: &ServiceOptions,
    containers: impl IntoIterator<Item = &'a Endpoint>,
) -> ServiceOptions {
    let wanted = containers.into_iter().filter_map(|it| Some(wanted_options(it.declaration()?, &it.labels)));
    wanted.fold(options.clone(), |options, wanted| restricted(options, &wanted))
}

/// Returns the change after which a service has exactly the restrictions of these containers, as far as labels choose them.
pub fn restrict_to(service: &Service, containers: &[&Endpoint]) -> ServiceChange {
    let open = ServiceOptions {
        allow_from: AllowFrom::default(),
        constraints: BTreeSet::new(),
        ..service.options.clone()
    };
    options::change(service, &narrowed(&open, containers.iter().copied()))
}

impl OptionLabel {
    /// Whether this one of the `options` allows something that it does not allow in `other`.
    pub(super) fn is_wider(&self, options: &ServiceOptions, other: &ServiceOptions) -> bool {
        self.differs(options, &restricted(options.clone(), other))
    }
}

fn restricted(mut options: ServiceOptions, other: &ServiceOptions) -> ServiceOptions {
    options.allow_from = in_both(&options.allow_from, &other.allow_from);
    options.constraints.extend(other.constraints.iter().cloned());
    options
}

/// Returns the list that admits the clients of both lists.
pub fn in_both(one: &AllowFrom, other: &AllowFrom) -> AllowFrom {
    one.intersection(other).or_else(|| NOBODY.parse().ok()).unwrap_or_else(|| one.clone())
}
