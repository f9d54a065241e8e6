//! What policies let pass, after "What passes" in `docs/reference/policies.md`.

use std::collections::BTreeSet;

use super::answer::Answer;
use super::config::{Config, Peer, Policy, Rule, Selector};
use super::names::Protocol;
use super::state::Container;

/// The other end of a container's connection, as rules see it.
#[derive(Debug, Clone, Copy)]
pub(super) enum Other<'a> {
    Container(&'a Container),
    /// A program of the container's host, or somebody who enters by `network expose`.
    Host,
    Partner,
    /// Anybody else, such as a client of a published port.
    Outside,
}

impl Config {
    /// Whether the container is a backend of the service that it names. The manual does not say what such a container is while
    /// the service is missing, or does not admit it.
    pub(crate) fn is_backend(&self, container: &Container) -> Answer {
        let Some(name) = container.service else { return Answer::No };
        Answer::promised_if(self.services.get(&name).is_some_and(|service| {
            service.network == container.network && self.meets(container.host, service.constraint)
        }))
    }

    /// Whether the policies of a server let this client in.
    pub(super) fn lets_in(&self, server: &Container, client: Other<'_>, protocol: Protocol) -> Answer {
        self.allows(server, |policy| policy.inbound.as_ref(), client, protocol)
    }

    /// Whether the policies of a client let it connect to this server.
    pub(super) fn lets_out(&self, client: &Container, server: Other<'_>, protocol: Protocol) -> Answer {
        self.allows(client, |policy| policy.outbound.as_ref(), server, protocol)
    }

    /// Whether any policy restricts the connections that the container opens.
    pub(super) fn restricts_out(&self, client: &Container) -> Answer {
        let restricting = self.policies.values().filter(|policy| policy.outbound.is_some());
        Answer::any(restricting.map(|policy| self.selects(policy.selector, client)))
    }

    fn allows(
        &self,
        container: &Container,
        direction: impl Fn(&Policy) -> Option<&BTreeSet<Rule>>,
        other: Other<'_>,
        protocol: Protocol,
    ) -> Answer {
        let (mut is_restricted, mut has_rule) = (Answer::No, Answer::No);
        for policy in self.policies.values() {
            let Some(rules) = direction(policy) else { continue };
            let applies = self.selects(policy.selector, container);
            let matches = |Rule(peer, only): &Rule| {
                self.matches(*peer, other) & only.is_none_or(|only| only == protocol)
            };
            is_restricted = is_restricted | applies;
            has_rule = has_rule | applies & Answer::any(rules.iter().map(matches));
        }
        !is_restricted | has_rule
    }

    fn matches(&self, peer: Peer, other: Other<'_>) -> Answer {
        match (peer, other) {
            (Peer::Containers(selector), Other::Container(container)) => self.selects(selector, container),
            (Peer::Any, _)
            | (Peer::Partner, Other::Partner)
            | (Peer::Host, Other::Host)
            | (Peer::Outside, Other::Host | Other::Partner | Other::Outside) => Answer::Yes,
            _ => Answer::No,
        }
    }

    fn selects(&self, selector: Selector, container: &Container) -> Answer {
        match selector {
            Selector::All => Answer::Yes,
            Selector::Tier(tier) => (container.tier == tier).into(),
            Selector::Network(network) => (container.network == network).into(),
            Selector::Service(name) => self.is_backend(container) & (container.service == Some(name)),
        }
    }
}
