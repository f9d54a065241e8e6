//! Remembers the addresses of removed containers, for the next container of the same name. Programs such as nginx look a name up
//! only once, and on a bridge, a recreated container gets the address that has just become free.

use std::collections::VecDeque;
use std::net::IpAddr;

use overlay_api::model::{Endpoint, NetworkId};

/// The number of containers that are remembered.
const CAPACITY: usize = 1024;

/// The latest containers that have given up their reservations, the oldest first. Their addresses are free: other containers get
/// them when the node has no others.
#[derive(Debug, Clone, Default)]
pub struct Vacated(VecDeque<Vacancy>);

#[derive(Debug, Clone)]
struct Vacancy {
    network: NetworkId,
    container: String,
    addresses: Vec<IpAddr>,
}

impl Vacated {
    /// Records an endpoint that a step has removed.
    pub fn record(&mut self, endpoint: &Endpoint) {
        let Some(container) = endpoint.dns_names().next() else { return };
        let (network, addresses) = (endpoint.network, endpoint.addresses().collect());
        self.0.retain(|it| it.network != network || it.container != container);
        if self.0.len() == CAPACITY {
            self.0.pop_front();
        }
        self.0.push_back(Vacancy { network, container: container.to_owned(), addresses });
    }

    /// The addresses that the last container of this name had.
    pub(super) fn of(&self, network: NetworkId, container: &str) -> Option<&[IpAddr]> {
        let vacancy = self.0.iter().find(|it| it.network == network && it.container == container)?;
        Some(&vacancy.addresses)
    }

    pub(super) fn addresses_in(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.0.iter().filter(move |it| it.network == network).flat_map(|it| it.addresses.iter().copied())
    }
}
