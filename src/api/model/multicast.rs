//! The options of a network with multicast. Users read and write them as its labels.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::{Endpoint, Invalid, Labels, Name};

/// What a network with multicast allows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Multicast {
    /// The addresses that containers pass among themselves, as VRRP does. Each has the service whose backends may use it.
    pub shared: BTreeMap<IpAddr, Name>,
}

/// A shared address with its service, as in `10.7.0.250=lb`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedAddress(pub IpAddr, pub Name);

impl Multicast {
    /// The label of a network that carries broadcasts and multicasts, with the value `true`.
    pub const LABEL: &str = "overlay.multicast";
    /// The label that lists its [`SharedAddress`]es, separated by commas.
    pub const SHARED_LABEL: &str = "overlay.shared-addresses";
    /// How many of these a network has at most.
    pub const MAX_SHARED: usize = 64;

    /// Reads a network's labels. `None` if it has no multicast.
    ///
    /// # Errors
    /// A value is invalid.
    pub fn of_labels(labels: &Labels) -> Result<Option<Self>, Invalid> {
        let list = labels.get(Self::SHARED_LABEL).into_iter().flat_map(|list| list.split(','));
        let mut shared = BTreeMap::new();
        for item in list.map(str::trim).filter(|item| !item.is_empty()) {
            let SharedAddress(address, service) = item.parse()?;
            if shared.insert(address, service.clone()).is_some_and(|other| other != service) {
                return Err(Invalid::new(format!("{address} is shared with two services")));
            }
            if shared.len() > Self::MAX_SHARED {
                return Err(Invalid::new(format!(
                    "a network has at most {} shared addresses",
                    Self::MAX_SHARED
                )));
            }
        }
        match labels.get(Self::LABEL).map(|value| value.trim().to_ascii_lowercase()).as_deref() {
            Some("true") => Ok(Some(Self { shared })),
            None | Some("false") if shared.is_empty() => Ok(None),
            None | Some("false") => {
                Err(Invalid::new("only a network with multicast can have shared addresses"))
            }
            Some(other) => {
                Err(Invalid::new(format!("the label {} is {other:?}, and not true or false", Self::LABEL)))
            }
        }
    }

    /// Adds the labels for these options. [`Self::of_labels`] tells whether they make sense.
    pub fn add_labels(labels: &mut Labels, is_on: bool, shared: impl IntoIterator<Item = SharedAddress>) {
        let list = Vec::from_iter(shared.into_iter().map(|it| it.to_string())).join(",");
        labels.extend(is_on.then(|| (Self::LABEL.to_owned(), true.to_string())));
        labels.extend((!list.is_empty()).then(|| (Self::SHARED_LABEL.to_owned(), list)));
    }

    /// Removes both labels.
    pub fn remove_labels(labels: &mut Labels) {
        labels.retain(|key, _| key != Self::LABEL && key != Self::SHARED_LABEL);
    }

    /// The shared addresses with their services.
    pub fn into_shared(self) -> impl Iterator<Item = SharedAddress> {
        self.shared.into_iter().map(|(address, service)| SharedAddress(address, service))
    }

    /// The addresses that an endpoint of the network may have beside its own: its link-local one, and those of its service.
    pub fn further_addresses<'a>(&'a self, endpoint: &'a Endpoint) -> impl Iterator<Item = IpAddr> + 'a {
        let service = endpoint.service.as_ref().map(|membership| &membership.service);
        let shared = self.shared.iter().filter(move |(_, name)| Some(*name) == service);
        shared.map(|(address, _)| *address).chain([endpoint.mac.link_local().into()])
    }
}

impl fmt::Display for SharedAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.0, self.1)
    }
}

impl FromStr for SharedAddress {
    type Err = Invalid;

    fn from_str(text: &str) -> Result<Self, Invalid> {
        let invalid =
            || Invalid::new(format!("{text:?} is not an address with a service, such as 10.7.0.250=lb"));
        let (address, service) = text.split_once('=').ok_or_else(invalid)?;
        Ok(Self(address.trim().parse().map_err(|_| invalid())?, service.trim().parse()?))
    }
}
