//! Leads the tunnel through a private network that two nodes share, if the peer answers there. Providers charge nothing for such
//! traffic, and it is often faster.
//!
//! Only WireGuard's own packets can prove that way. So the node sends them there for a moment, and WireGuard on the peer follows.
//! A way that is blocked loses these packets, so a node tries only peers that it has just added. If a shortcut fails later,
//! [`Peers`](super::Peers) returns to the peer's public address.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use ipnet::IpNet;
use overlay_api::model::NodeId;

use super::{Device, Peer, Step, endpoints, prefix};
use crate::cluster::intent::Intent;
use crate::cluster::model::Node;

/// How long a peer has to answer through a shortcut.
pub const TRIAL: Duration = Duration::from_millis(200);
/// How often each shortcut is tried. A packet that comes by the former way spoils a trial.
const ATTEMPTS: usize = 2;

/// The peers whose shortcuts have yet to be tried.
#[derive(Debug, Clone, Default)]
pub struct Shortcuts(BTreeMap<NodeId, Trials>);

#[derive(Debug, Clone, Default)]
struct Trials {
    begun: usize,
    running: Option<Trial>,
}

#[derive(Debug, Clone, Copy)]
struct Trial {
    shortcut: SocketAddr,
    /// The peer's endpoint and its counter of bytes before the trial.
    former: SocketAddr,
    received: u64,
    end: Duration,
}

/// The private addresses of `peer` on subnets that `own` has. Each node comes with its private addresses. Two nodes behind NAT
/// try each other's anyway.
pub fn shortcuts(intent: &Intent, own: (&Node, &[IpNet]), peer: (&Node, &[IpAddr])) -> Vec<SocketAddr> {
    let (own, subnets) = own;
    let (peer, private) = peer;
    let Some(tunnel) = peer.tunnel.as_ref().filter(|it| it.nat.is_none() || own.nat().is_none()) else {
        return Vec::new();
    };
    let is_neighbour = |address: &IpAddr| {
        subnets.iter().any(|subnet| subnet.contains(address))
            && subnets.iter().all(|it| it.addr() != *address)
    };
    let shared = private.iter().copied().filter(|it| is_neighbour(it) && endpoints::is_fit(intent, *it));
    shared.map(|address| SocketAddr::new(address, tunnel.port)).collect()
}

impl Shortcuts {
    /// Notes the members that are about to become peers of the device.
    pub fn note_new_peers(&mut self, intent: &Intent, device: &Device) {
        let is_new =
            |node: &&Node| node.tunnel.as_ref().is_some_and(|it| !device.peers.contains_key(&it.key));
        self.0.extend(intent.nodes.values().filter(is_new).map(|node| (node.id, Trials::default())));
    }

    /// Returns the steps that begin and end trials. After each step, the peer must get a packet that it answers. `shortcuts_to`
    /// is `None` until a peer answers by its usual way. `now` is a monotonic time.
    pub fn plan(
        &mut self,
        intent: &Intent,
        device: &Device,
        now: Duration,
        shortcuts_to: impl Fn(&Node) -> Option<Vec<SocketAddr>>,
    ) -> Vec<Step> {
        let mut steps = Vec::new();
        self.0.retain(|id, trials| {
            let Some(node) = intent.nodes.get(id) else { return false };
            let key = node.tunnel.as_ref().map(|tunnel| tunnel.key);
            let Some((key, peer)) = key.and_then(|key| Some((key, device.peers.get(&key)?))) else {
                return false;
            };
            let (endpoint, goes_on) = trials.advance(peer, now, || shortcuts_to(node));
            let allowed = node.addr;
            let keepalive = peer.keepalive;
            let has_prefix = peer.allowed.contains(&prefix(allowed));
            steps.extend(endpoint.map(|_| Step::PutPeer { key, allowed, has_prefix, endpoint, keepalive }));
            goes_on
        });
        steps
    }

    /// Whether the next plan is due after [`TRIAL`].
    pub fn is_trying(&self) -> bool {
        self.0.values().any(|trials| trials.running.is_some())
    }
}

impl Trials {
    /// Returns the peer's new endpoint, and whether more is to be done.
    fn advance(
        &mut self,
        peer: &Peer,
        now: Duration,
        shortcuts: impl FnOnce() -> Option<Vec<SocketAddr>>,
    ) -> (Option<SocketAddr>, bool) {
        if let Some(trial) = self.running.take_if(|trial| now >= trial.end) {
            let has_answered = peer.endpoint == Some(trial.shortcut) && peer.received != trial.received;
            return ((!has_answered).then_some(trial.former), !has_answered);
        }
        let (None, Some(former), Some(shortcuts)) = (self.running, peer.endpoint, shortcuts()) else {
            return (None, true);
        };
        let next = shortcuts.get(self.begun / ATTEMPTS).copied().filter(|_| !shortcuts.contains(&former));
        self.begun += 1;
        self.running =
            next.map(|shortcut| Trial { shortcut, former, received: peer.received, end: now + TRIAL });
        (next, next.is_some())
    }
}
