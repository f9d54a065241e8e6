//! Remembers the addresses of removed containers, for the next container of the same name. Programs such as nginx look a name up
//! only once, and on a bridge, a recreated container gets the address that has just become free. The addresses of a
//! [held](crate::containers::holds) endpoint go to no other container, because its clients repeat their SYNs to them.

use std::collections::VecDeque;
use std::net::IpAddr;

use overlay_api::model::{Endpoint, NetworkId};

use super::stage;

/// The number of containers that are remembered.
const CAPACITY: usize = 1024;

/// The latest containers that have given up their reservations, the oldest first. Their addresses are free: other containers get
/// them when the node has no others.
#[derive(Debug, Clone, Default)]
pub struct Vacated {
    vacancies: VecDeque<Vacancy>,
    held: Vec<Endpoint>,
}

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
        let network = endpoint.network;
        let addresses = endpoint.addresses().collect();
        self.vacancies.retain(|it| it.network != network || it.container != container);
        if self.vacancies.len() == CAPACITY {
            self.vacancies.pop_front();
        }
        self.vacancies.push_back(Vacancy { network, container: container.to_owned(), addresses });
    }

    /// The addresses that the last container of this name had.
    pub(super) fn of(&self, network: NetworkId, container: &str) -> Option<&[IpAddr]> {
        let vacancy = self.vacancies.iter().find(|it| it.network == network && it.container == container)?;
        Some(&vacancy.addresses)
    }

    pub(super) fn addresses_in(&self, network: NetworkId) -> impl Iterator<Item = IpAddr> {
        self.vacancies
            .iter()
            .filter(move |it| it.network == network)
            .flat_map(|it| it.addresses.iter().copied())
    }

    /// Sets the endpoints that are held.
    pub fn hold(&mut self, endpoints: Vec<Endpoint>) {
        self.held = endpoints;
    }

    pub(super) fn held_in(&self, network: NetworkId) -> impl Iterator<Item = &Endpoint> {
        self.held.iter().filter(move |it| it.network == network)
    }

    /// The addresses that a container of this name may inherit, the best first. Compose may give a successor another number.
    pub(super) fn heritage(&self, network: NetworkId, container: &str) -> Vec<Vec<IpAddr>> {
        let is_dynamic = |it: &&Endpoint| !it.addresses().any(|address| stage::is_static(it, address));
        let named =
            self.held_in(network).filter(is_dynamic).filter_map(|it| Some((it.dns_names().next()?, it)));
        let mut alike =
            Vec::from_iter(named.filter(|(name, _)| without_number(name) == without_number(container)));
        alike.sort_by_key(|(name, _)| *name != container);
        alike.into_iter().map(|(_, it)| it.addresses().collect()).collect()
    }
}

fn without_number(container: &str) -> &str {
    container
        .rsplit_once('-')
        .filter(|(_, number)| number.parse::<u32>().is_ok())
        .map_or(container, |(rest, _)| rest)
}
