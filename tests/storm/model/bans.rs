//! Who is banned, after `docs/how-to/ban.md`.

use serde::{Deserialize, Serialize};

use super::answer::Answer;
use super::config::Config;
use super::names::{Host, ServiceName, Visitor};
use super::probe::Client;
use super::state::Model;

/// A ban of both addresses of a visitor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Ban {
    /// A manager has made it, for one service or for all.
    Single(Visitor, Option<ServiceName>),
    /// The only list has the stranger.
    List(Option<ServiceName>),
    /// This worker has banned the stranger.
    OfWorker(Host, ServiceName),
    /// A worker's ban that may have ended: the worker has joined as a new node, or a manager may not have heard of the ban.
    Orphaned(ServiceName),
}

impl Model {
    /// Whether this host drops the packets between a client and the published port of a service.
    pub(super) fn bans(&self, host: Host, client: Client, name: ServiceName) -> Answer {
        let Client::Visitor(visitor) = client else { return Answer::No };
        let holds = |config: &Config, ban: &Ban| {
            // A node that joins may get the bans of workers a moment after the ports.
            let is_member = config.members.contains_key(&host);
            let (banned, service, is_certain) = match *ban {
                Ban::Single(banned, service) => (banned, service, true),
                Ban::List(service) => (Visitor::Stranger, service, true),
                Ban::OfWorker(worker, service) => {
                    let holds = config.may_serve(worker, service) && !self.may_have_expired(worker);
                    (Visitor::Stranger, Some(service), is_member && holds)
                }
                Ban::Orphaned(service) => (Visitor::Stranger, Some(service), false),
            };
            Answer::promised_if(is_certain)
                & (banned == visitor && service.is_none_or(|service| service == name))
        };
        self.at(host, |config| Answer::any(config.bans.iter().map(|ban| holds(config, ban))))
    }
}

impl Config {
    /// Whether the constraints let the host have a backend of the service.
    pub(crate) fn may_serve(&self, host: Host, name: ServiceName) -> bool {
        self.services
            .get(&name)
            .is_some_and(|it| self.meets(host, it.constraint) && self.admits(host, it.network))
    }
}
