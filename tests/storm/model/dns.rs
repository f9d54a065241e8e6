//! What names lead to, after `docs/reference/names.md`.

use std::net::IpAddr;

use super::answer::Answer;
use super::names::{Family, ServiceName};
use super::state::{Container, Model};

/// A name, and for each address whether the answer has it. The answer has no other address.
pub(crate) struct Lookup {
    pub(crate) name: String,
    pub(crate) addresses: Vec<(IpAddr, Answer)>,
}

impl Model {
    /// The names that a container looks up.
    pub(crate) fn lookups(&self, asker: &Container) -> Vec<Lookup> {
        let is_served = self.uses_endpoint(asker.host, asker.host, asker.network);
        let address = |container: &Container, is_listed: Answer| {
            let is_neighbour = self.uses_endpoint(asker.host, container.host, container.network)
                & (container.network == asker.network);
            (container.addresses.get(Family::V4), is_listed & is_neighbour & is_served)
        };
        let mut lookups: Vec<_> = self
            .present()
            .map(|container| Lookup {
                name: container.id.to_string(),
                addresses: vec![address(container, Answer::Yes)],
            })
            .collect();
        for name in ServiceName::ALL {
            let exists =
                self.config().services.get(&name).is_some_and(|service| service.network == asker.network);
            let vip = (name.vip(asker.network).get(Family::V4), is_served & exists);
            let is_listed = |backend: &Container| {
                self.selects_backend(asker.host, name, backend)
                    & Answer::promised_if(!self.may_be_avoided(backend.host))
            };
            let backends = self.present().map(|backend| address(backend, is_listed(backend))).collect();
            lookups.push(Lookup { name: name.to_string(), addresses: vec![vip] });
            lookups.push(Lookup { name: format!("tasks.{name}"), addresses: backends });
        }
        lookups
    }
}
