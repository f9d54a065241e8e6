//! Tells the attempts of real clients from SYNs with forged sources, which every public port gets.
//!
//! Nothing in a SYN proves that its sender exists: a forger can copy the options and the retransmissions of any operating system.
//! Only a completed handshake does. So a client misses an answer of a published port only if it has had one before.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use overlay_api::model::{Protocol, Publish};

use super::{Attempt, AttemptOutcome, Way};
use crate::cluster::intent::Intent;
use crate::cluster::model::Service;

/// How many clients are remembered, and for how long after their last attempt.
const MAX_KNOWN: usize = 4096;
const MEMORY: Duration = Duration::from_hours(1);

/// The clients that have completed a handshake on a published port, each with that port and the time of its last attempt.
#[derive(Debug, Default)]
pub(super) struct KnownClients(BTreeMap<(IpAddr, u16), Duration>);

impl KnownClients {
    /// Takes an attempt, and returns whether it shows what a real client has seen.
    pub(super) fn admit(&mut self, attempt: &Attempt, intent: &Intent) -> bool {
        if attempt.is_crafted || attempt.is_abandoned() {
            return false;
        }
        match attempt.way {
            Way::Published => attempt.outcome == AttemptOutcome::Answered || can_be_answered(attempt, intent),
            Way::Ingress => self.admit_at_published_port(attempt),
            Way::Outside if publisher(intent, attempt.server).is_some() => {
                self.admit_at_published_port(attempt)
            }
            Way::Served | Way::Inside | Way::Outside => true,
        }
    }

    /// Like [`Self::admit`], at a published port. An unanswered client counts only if it was answered on this very port. If the
    /// backends have never opened it, their nodes hold the resets back, which would look like a lost answer.
    fn admit_at_published_port(&mut self, attempt: &Attempt) -> bool {
        let key = (attempt.client, attempt.server.port());
        let last = self.0.remove(&key);
        let is_known = attempt.outcome == AttemptOutcome::Answered
            || last.is_some_and(|last| attempt.at < last + MEMORY);
        if is_known {
            self.make_room(attempt.at);
            self.0.insert(key, attempt.at);
        }
        is_known || attempt.outcome != AttemptOutcome::Unanswered
    }

    /// Forgets the older half of the time that is remembered, so that few attempts pay for a search.
    fn make_room(&mut self, now: Duration) {
        if self.0.len() >= MAX_KNOWN {
            let oldest = self.0.values().min().copied().unwrap_or(now);
            let middle = oldest + now.saturating_sub(oldest) / 2;
            self.0.retain(|_, last| *last > middle);
        }
    }
}

/// The service that a TCP port leads to, at a node's address or a floating one.
pub fn publisher(intent: &Intent, asked: SocketAddr) -> Option<&Service> {
    let is_of_cluster = intent.nodes.values().any(|node| node.addr == asked.ip())
        || intent.floating.values().any(|floating| floating.ips.contains(&asked.ip()));
    let is_asked = |it: &Publish| it.protocol() == Protocol::Tcp && it.published().contains(asked.port());
    intent.services.values().filter(|_| is_of_cluster).find(|service| service.publish.iter().any(is_asked))
}

/// Whether a backend has a way to answer a client outside. Its kernel drops martian sources, and looks for the addresses of its own
/// subnets among its neighbours.
fn can_be_answered(attempt: &Attempt, intent: &Intent) -> bool {
    let client = attempt.client;
    let is_martian = match client {
        IpAddr::V4(address) => matches!(address.octets()[0], 0 | 127 | 224..240 | 255),
        IpAddr::V6(address) => matches!(address.segments()[0], 0 | 0xfe80..),
    };
    match intent.networks.values().find_map(|network| network.subnet_of(client)) {
        Some(subnet) => client == subnet.gateway && attempt.is_repeated,
        None => !is_martian,
    }
}
