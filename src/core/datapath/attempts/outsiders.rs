//! Finds the clients of published ports whose addresses lie in a network of the service. A backend looks for such a client in its
//! own network, so no answer reaches it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use overlay_api::model::NetworkId;

use super::{Attempt, AttemptOutcome};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// How long a client is remembered, and how many are.
const MEMORY: Duration = Duration::from_mins(1);
const MAX_CLIENTS: usize = 16;
/// The number of unanswered SYNs from which a client counts.
const MIN_SYNS: u32 = 2;

/// The outside clients with an address of a network, each with its number of unanswered SYNs and the time of the last.
#[derive(Debug, Default)]
pub struct Outsiders(BTreeMap<(NetworkId, IpAddr), (u32, Duration)>);

impl Outsiders {
    /// Takes an attempt at a published port of a service.
    pub(super) fn record(&mut self, attempt: &Attempt, service: Option<&Service>, intent: &Intent) {
        let networks = service.iter().flat_map(|it| &it.networks).filter_map(|id| intent.networks.get(id));
        for network in networks.filter(|it| it.subnet_of(attempt.client).is_some()) {
            let key = (network.id, attempt.client);
            self.0.retain(|_, (_, last)| attempt.at < *last + MEMORY);
            if attempt.outcome == AttemptOutcome::Answered {
                self.0.remove(&key);
            } else if attempt.outcome == AttemptOutcome::Unanswered
                && !attempt.is_crafted
                && (self.0.len() < MAX_CLIENTS || self.0.contains_key(&key))
            {
                let (syns, last) = self.0.entry(key).or_default();
                *syns = syns.saturating_add(1 + u32::from(attempt.is_repeated));
                *last = attempt.at;
            }
        }
    }

    /// The clients that get no answer, each with the network that has its address.
    pub fn unanswered(&self, now: Duration) -> Vec<(NetworkId, IpAddr)> {
        let lasting = self.0.iter().filter(|(_, (syns, last))| *syns >= MIN_SYNS && now < *last + MEMORY);
        lasting.map(|(key, _)| *key).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datapath::attempts::{AttemptLocation, Way};
    use crate::fixtures::{World, bare_service};

    #[test]
    fn a_client_with_an_address_of_the_network_counts_while_it_asks_in_vain() {
        let world = World::new();
        let service = bare_service(1, &[&world.network("mynet")]);
        let unanswered = Attempt {
            location: AttemptLocation::Port(8080),
            way: Way::Ingress,
            client: [10, 1, 0, 200].into(),
            server: ([203, 0, 113, 1], 8080).into(),
            backend: None,
            outcome: AttemptOutcome::Unanswered,
            is_repeated: false,
            is_crafted: false,
            at: Duration::ZERO,
        };
        let count = |attempts: &[Attempt], now| {
            let mut outsiders = Outsiders::default();
            attempts.iter().for_each(|it| outsiders.record(it, Some(&service), &world.intent));
            outsiders.unanswered(now).len()
        };
        let repeated = Attempt { is_repeated: true, ..unanswered };
        assert_eq!([count(&[repeated], Duration::ZERO), count(&[unanswered; 2], Duration::ZERO)], [1, 1]);
        assert_eq!(count(&[repeated], MEMORY), 0);
        for harmless in [
            &[unanswered][..],
            &[Attempt { is_crafted: true, ..repeated }],
            &[Attempt { client: [198, 51, 100, 7].into(), ..repeated }],
            &[repeated, Attempt { outcome: AttemptOutcome::Answered, ..unanswered }],
        ] {
            assert_eq!(count(harmless, Duration::ZERO), 0, "{harmless:?}");
        }
    }
}
