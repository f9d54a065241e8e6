//! Notices that the other nodes take this node's handshakes for replays, and decides when a new key ends that.
//!
//! WireGuard remembers the greatest timestamp in a peer's handshakes, and ignores those without a greater one. So after a node's
//! clock has stepped back, only its peers can begin a handshake, and they may not know where it is. WireGuard forgets the timestamp
//! only with the peer. Adding the same key again would make recorded handshakes valid again. A new key makes them all worthless,
//! and nodes of every release take it from the intent.
//!
//! Neither side is told of a replay, and the clock may have stepped while no agent ran. So only the effect counts: the managers
//! answer outside of the tunnel, and not in it. A closed port looks the same, so one silence gets one new key.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use overlay_api::model::{NodeId, TunnelKey};

use crate::cluster::facts::{Reporters, View};
use crate::cluster::intent::{Encryption, Intent};
use crate::cluster::model::Node;

/// How long a node seems locked out before it replaces its key. WireGuard tries four handshakes meanwhile.
const LOCKOUT_TIMEOUT: Duration = Duration::from_secs(20);

/// What a node knows of its peers.
pub struct Contacts<'a> {
    /// The node.
    pub me: NodeId,
    /// Its replica of the intent.
    pub intent: &'a Intent,
    /// The facts that it has.
    pub view: &'a View,
    /// The nodes whose agents its gossip takes for alive.
    pub alive: &'a BTreeSet<NodeId>,
    /// Where the packets of each peer come from, as far as some do.
    pub found: &'a BTreeMap<TunnelKey, SocketAddr>,
}

/// What a node's tunnel shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// The managers' packets arrive.
    Open,
    /// They do not, and a new key may help. This counts only while the managers answer outside of the tunnel.
    LockedOut,
    /// Nothing is known, the fault is elsewhere, or a new key would do harm.
    Unknown,
}

/// What a node remembers of its access.
#[derive(Debug, Default)]
pub struct Lockout {
    since: Option<Duration>,
    has_new_key: bool,
}

impl Contacts<'_> {
    /// Judges the tunnel.
    pub fn access(&self) -> Access {
        let Self { me, intent, view, alive, found } = *self;
        let Some(own) = intent.nodes.get(&me).filter(|_| intent.encryption() == Encryption::ON) else {
            return Access::Unknown;
        };
        let is_heard = |node: &&Node| node.tunnel.as_ref().is_some_and(|it| found.contains_key(&it.key));
        let (heard, silent): (Vec<_>, Vec<_>) =
            intent.nodes.values().filter(|node| node.id != me).partition(is_heard);
        let silent_managers = Vec::from_iter(silent.iter().filter(|node| node.manager));
        if silent_managers.len() <= heard.iter().filter(|node| node.manager).count() {
            return Access::Open;
        }
        let reporters = Reporters::new(view);
        // A new key interrupts the sessions that work. Peers begin a handshake with a node that is not behind NAT by themselves.
        let forbids_new_key = |peer: &&Node| {
            let misses = |it: &&&Node| {
                view.node(peer.id).is_some_and(|fact| fact.unreached.contains_key(&it.id))
                    || !reporters.reports_on(peer.id, it.id) && reporters.miss(it.id)
            };
            let blames_managers = peer.nat().is_none() && silent_managers.iter().any(misses);
            own.nat().is_none() || blames_managers || !alive.contains(&peer.id)
        };
        if heard.iter().any(forbids_new_key) { Access::Unknown } else { Access::LockedOut }
    }
}

impl Lockout {
    /// Takes the access at the monotonic time `now`, and returns whether the node should replace its key.
    pub fn needs_new_key(&mut self, access: Access, now: Duration) -> bool {
        self.has_new_key &= access != Access::Open;
        self.since = (access == Access::LockedOut).then(|| self.since.unwrap_or(now));
        let is_due = !self.has_new_key && self.since.is_some_and(|since| now >= since + LOCKOUT_TIMEOUT);
        self.has_new_key |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{apply, encrypted, fact, joins, node_id};

    /// The access of node `me`, which hears these nodes. 1 is the manager, 2 and 3 are servers, and 4 and 5 are behind NAT.
    fn access(
        me: u8,
        heard: &[u8],
        change: impl Fn(&mut Intent, &mut View, &mut BTreeSet<NodeId>),
    ) -> Access {
        let mut intent = encrypted(3);
        let mut view = View::default();
        (4..=5).for_each(|n| drop(apply(&mut intent, &joins(n, Some(n))).unwrap()));
        let mut alive = intent.nodes.keys().copied().collect();
        change(&mut intent, &mut view, &mut alive);
        let found = heard.iter().map(|n| (TunnelKey([*n; 32]), SocketAddr::from(([192, 0, 2, *n], 7945))));
        Contacts { me: node_id(me), intent: &intent, view: &view, alive: &alive, found: &found.collect() }
            .access()
    }

    #[test]
    fn a_node_is_locked_out_if_most_managers_are_silent_and_a_new_key_costs_little() {
        let plain = |me, heard: &[u8]| access(me, heard, |_, _, _| {});
        assert_eq!([plain(4, &[1]), plain(2, &[1]), plain(1, &[])], [Access::Open; 3]);
        assert_eq!([plain(4, &[]), plain(4, &[2, 5]), plain(2, &[])], [Access::LockedOut; 3]);
        assert_eq!(plain(2, &[3]), Access::Unknown, "a server's peers find it by themselves");

        let without_agent = access(4, &[5], |_, _, alive| alive.retain(|node| *node != node_id(5)));
        assert_eq!(without_agent, Access::Unknown, "that peer would not learn the key");
        for (witness, expected) in [(2, Access::Unknown), (5, Access::LockedOut)] {
            let misses_manager_too = access(4, &[witness], |_, view, _| {
                let fact = view.node_view_mut(node_id(witness)).fact.insert(fact(witness, 1500));
                fact.unreached.insert(node_id(1), 0);
            });
            assert_eq!(misses_manager_too, expected);
        }
    }

    #[test]
    fn one_silent_manager_of_three_locks_nobody_out() {
        let of_three = |me, heard: &[u8]| {
            access(me, heard, |intent, _, _| {
                intent.nodes.values_mut().for_each(|node| node.manager = node.nat().is_none());
            })
        };
        assert_eq!([of_three(4, &[1, 2]), of_three(1, &[2])], [Access::Open; 2]);
        assert_eq!([of_three(4, &[1]), of_three(1, &[])], [Access::LockedOut; 2]);
    }

    #[test]
    fn one_unbroken_silence_gets_one_new_key() {
        let mut lockout = Lockout::default();
        let mut keys = |access, seconds: std::ops::Range<u64>| {
            Vec::from_iter(seconds.filter(|it| lockout.needs_new_key(access, Duration::from_secs(*it))))
        };
        assert!(keys(Access::LockedOut, 0..15).is_empty());
        assert!(keys(Access::Unknown, 15..100).is_empty());
        assert_eq!(keys(Access::LockedOut, 100..1000), [120]);
        assert!(keys(Access::Unknown, 1000..1001).is_empty());
        assert!(keys(Access::LockedOut, 1001..2000).is_empty());
        assert!(keys(Access::Open, 2000..2001).is_empty());
        assert_eq!(keys(Access::LockedOut, 2001..3000), [2021]);
    }
}
