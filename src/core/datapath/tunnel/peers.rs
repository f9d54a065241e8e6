//! The peers that a node's WireGuard device should have, and where their packets go.
//!
//! A node behind NAT may be at several addresses. WireGuard follows a peer to wherever its packets come from, so the agent only
//! chooses while none come: it tries one address after the other.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::{NodeId, Tunnel, TunnelKey, TunnelStage};

use super::{Device, Step, allowed_addresses, endpoints, numbers};
use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// How long a peer may be silent before its next address is tried. WireGuard repeats a handshake every five seconds, and a
/// peer answers an echo about as often.
const PATIENCE: Duration = Duration::from_secs(8);

/// Seconds between packets from behind NAT to a manager. They show a new public address before the node counts as lost.
const KEEPALIVE_TO_MANAGERS: u16 = 1;
/// Seconds between packets that keep a router's mapping, or that ask for a first handshake.
const KEEPALIVE: u16 = 5;

/// What a node remembers of its peers between two plans.
#[derive(Debug, Clone, Default)]
pub struct Peers(BTreeMap<TunnelKey, Search>);

#[derive(Debug, Clone, Default)]
struct Search {
    /// The addresses to try, the most promising first.
    candidates: Vec<SocketAddr>,
    /// How many attempts were made with these.
    attempts: usize,
    /// The peer's counter of bytes, and when that last changed or an attempt began.
    received: u64,
    since: Duration,
    /// Where its packets came from, unless an attempt has begun since.
    found: Option<SocketAddr>,
}

impl Peers {
    /// Returns the steps that give `device` the peers of the node `me`. `now` is a monotonic time.
    pub fn plan(&mut self, intent: &Intent, me: NodeId, device: &Device, now: Duration) -> Vec<Step> {
        let mut steps = Self::removals(intent, me, device);
        let Some(own) = intent.nodes.get(&me) else { return steps };
        let mut before = std::mem::take(&mut self.0);
        let usable = numbers::usable(intent, me);
        for (key, (node, tunnel)) in members(intent, me) {
            let observed = device.peers.get(&key);
            let has_moved = observed.is_none_or(|peer| !peer.allowed.contains(&IpNet::from(node.addr)));
            let mut search =
                before.remove(&key).unwrap_or_else(|| Search { since: now, ..Search::default() });
            if let Some(peer) = observed.filter(|peer| peer.received != search.received) {
                search.received = peer.received;
                search.since = now;
                search.found = peer.endpoint;
            }
            let candidates = endpoints::candidates(intent, own, node, tunnel);
            let has_news = candidates != search.candidates;
            if has_news || has_moved {
                search.candidates = candidates;
                search.attempts = 0;
            }
            let is_due = has_moved
                || has_news && search.found.is_none()
                || now.saturating_sub(search.since) >= PATIENCE;
            let endpoint = is_due.then(|| search.next(now)).flatten();
            let endpoint = endpoint.filter(|next| observed.is_none_or(|peer| peer.endpoint != Some(*next)));
            let keepalive = keepalive(intent, own, node, &search);
            let has_prefix = usable.contains_key(&numbers::number(node.addr));
            let allowed = allowed_addresses(node.addr, has_prefix);
            let is_right = observed.is_some_and(|peer| {
                peer.keepalive == keepalive
                    && peer.allowed.len() == allowed.len()
                    && allowed.iter().all(|it| peer.allowed.contains(it))
            });
            if !is_right || endpoint.is_some() {
                steps.push(Step::PutPeer { key, allowed: node.addr, has_prefix, endpoint, keepalive });
            }
            self.0.insert(key, search);
        }
        steps
    }

    /// Returns only the steps that remove the peers that are no members.
    pub fn removals(intent: &Intent, me: NodeId, device: &Device) -> Vec<Step> {
        let members = members(intent, me);
        device
            .peers
            .keys()
            .filter(|key| !members.contains_key(key))
            .map(|key| Step::RemovePeer(*key))
            .collect()
    }

    /// Where the packets of each peer come from, as far as some do.
    pub fn found(&self) -> BTreeMap<TunnelKey, SocketAddr> {
        self.0.iter().filter_map(|(key, search)| Some((*key, search.found?))).collect()
    }
}

impl Search {
    /// Begins the next attempt.
    fn next(&mut self, now: Duration) -> Option<SocketAddr> {
        let candidate = self.candidates.get(self.attempts % self.candidates.len().max(1)).copied();
        self.attempts += 1;
        self.since = now;
        self.found = None;
        candidate
    }
}

fn members(intent: &Intent, me: NodeId) -> BTreeMap<TunnelKey, (&Node, &Tunnel)> {
    let has_tunnel = intent.encryption().has_tunnel();
    let others = intent.nodes.values().filter(|node| has_tunnel && node.id != me);
    others.filter_map(|node| node.tunnel.as_ref().map(|tunnel| (tunnel.key, (node, tunnel)))).collect()
}

fn keepalive(intent: &Intent, own: &Node, peer: &Node, search: &Search) -> u16 {
    // Only one of two nodes begins at once: handshakes that cross may leave a session that works in one direction, for 15 seconds.
    // The other one follows after a silence, because the first may have a session that it has lost, as with a reboot.
    let begins = own.id < peer.id || search.attempts > 1 && search.found.is_none();
    match own.nat() {
        Some(_) if peer.manager => KEEPALIVE_TO_MANAGERS,
        Some(_) => KEEPALIVE,
        // At later stages, the echoes keep the sessions.
        None if intent.encryption().stage == TunnelStage::Receiving && begins => KEEPALIVE,
        None => 0,
    }
}
