//! Lets VXLAN from the tunnel pass the host's firewall.
//!
//! The BPF programs take most of these packets before the firewall sees them. They leave fragments, and packets that WireGuard has
//! merged, to the VXLAN device, and those pass the hooks `prerouting` and `input`. A rule that applies to just these cannot be
//! intended. So the agent's rule goes to the start of each base chain that drops them, and other chains get none.

use overlay_api::model::NodeId;

use super::packet::{Family, Kind, Matches, TunnelInput};
use super::walk::{Blocker, Walk};
use super::{Hook, Rule, RuleId, Table};
use crate::cluster::intent::Intent;
use crate::config::Config;

/// What must change in a table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TunnelChange {
    /// The agent's rules that go, each with the name of its chain.
    pub(super) removed: Vec<(String, RuleId)>,
    /// The base chains that get a new first rule, each with the port that it accepts.
    pub(super) added: Vec<(String, u16)>,
    pub(super) device: String,
}

impl TunnelChange {
    /// Whether the table is as it should be.
    pub const fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.added.is_empty()
    }
}

impl TunnelInput {
    /// What reaches the node `me` through the tunnel, if it has one. The first stage with a tunnel comes before any node sends.
    pub fn new(config: &Config, intent: &Intent, me: NodeId) -> Option<Self> {
        let own = intent.nodes.get(&me).filter(|_| intent.encryption().has_tunnel())?;
        let (family, others) = (Family::of(own.addr), intent.nodes.values().filter(|node| node.id != me));
        let peers = others.map(|node| node.addr).filter(|peer| Family::of(*peer) == family).collect();
        Some(Self { device: config.tunnel_device.clone(), port: config.data_port, family, peers })
    }
}

impl Table {
    /// Returns how the agent's rules for the tunnel `device` must change, so that they accept `wanted` and nothing else.
    ///
    /// A rule stays where it is until one before it surely drops the packets. Calico and others want to be first in a chain, too.
    pub fn tunnel_change(&self, device: &str, wanted: Option<&TunnelInput>) -> TunnelChange {
        let mut change = TunnelChange { device: device.to_owned(), ..TunnelChange::default() };
        let accepts = |rule: &Rule| {
            wanted.is_some_and(|tunnel| rule.matches(Kind::Tunneled(tunnel, None)) == Matches::Always)
        };
        for base in self.chains_before_sockets() {
            let rules = self.chains[base].rules.iter();
            let own = rules.filter(|rule| rule.is_for_tunnel && rule.names_input(device));
            let returns = if own.clone().any(accepts) { Matches::Sometimes } else { Matches::Always };
            let dropped = wanted.filter(|tunnel| self.drops_tunneled(base, tunnel, returns));
            let removed = own.filter(|rule| dropped.is_some() || !accepts(rule));
            change.removed.extend(removed.map(|rule| (base.to_owned(), rule.id.clone())));
            change.added.extend(dropped.map(|tunnel| (base.to_owned(), tunnel.port)));
        }
        change
    }

    /// Finds what drops the packets of some peer. It is for tables that the agent cannot change.
    pub fn tunnel_blockers(&self, tunnel: &TunnelInput) -> Vec<Blocker> {
        let blocker = |base| {
            let walk = |peer| Walk::new(self, Kind::Tunneled(tunnel, Some(peer)), &[], Matches::Sometimes);
            let path = tunnel.peers.iter().find_map(|peer| walk(*peer).dropped(base))?;
            Some(self.blocker(base, &path, false))
        };
        self.chains_before_sockets().filter_map(blocker).collect()
    }

    fn chains_before_sockets(&self) -> impl Iterator<Item = &str> {
        self.base_chains().filter(|(_, hook)| *hook != Hook::Forward).map(|(name, _)| name)
    }

    /// Whether a base chain drops the packets of a peer, or of a node that has yet to join.
    fn drops_tunneled(&self, base: &str, tunnel: &TunnelInput, returns: Matches) -> bool {
        let mut sources = [None].into_iter().chain(tunnel.peers.iter().copied().map(Some));
        sources.any(|source| {
            Walk::new(self, Kind::Tunneled(tunnel, source), &[], returns).dropped(base).is_some()
        })
    }
}
