//! The ways around a policy that "What leaks" in `docs/reference/policies.md` admits.

use super::answer::Answer;
use super::names::{Protocol, ServiceName};
use super::policies::Other;
use super::probe::Client;
use super::state::{Container, Model};

impl Model {
    /// Whether a client of a published port may get in by a rule for `host`, because it has the address of the server's host.
    pub(super) fn leaks_as_host(
        &self,
        client: Client,
        service: ServiceName,
        server: &Container,
        protocol: Protocol,
    ) -> Answer {
        let has_address_of_host = match client {
            Client::Visitor(_) => self.has_snat(service),
            Client::Host(host) => (host == server.host).into(),
            Client::Container(id) => (self.containers[&id].host == server.host).into(),
        };
        Answer::Maybe
            & has_address_of_host
            & self.at(server.host, |config| config.lets_in(server, Other::Host, protocol))
    }

    /// Whether a new policy may have misjudged a session that was open, for good. A server that `sends_unasked` seems to have opened
    /// its session, and a client that was cut off counts as `outside`.
    pub(crate) fn may_misjudge_session(&self, sends_unasked: bool) -> bool {
        // A policy that selects a service applies to other containers when the service changes.
        let has_new_policy = !self.is_constant(|config| {
            (!config.policies.is_empty())
                .then(|| (config.policies.clone(), config.services.keys().copied().collect::<Vec<_>>()))
        });
        has_new_policy && (sends_unasked || !self.burst.disturbed.is_empty())
    }
}
