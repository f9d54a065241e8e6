//! Tells from the nodes' advertisements where a floating address is.
//!
//! | module | tells |
//! |---|---|
//! | `faults` | what is wrong with it |
//! | `moving` | whether a user can move it |

mod faults;
mod moving;

use overlay_api::FloatingRow;
use overlay_api::model::{Availability, FloatingAddress, MacAddr, NodeId};

pub use self::faults::{AddressFault, AddressFaultKind, unmet_constraints};
use super::key;
use super::peers::{ElectionPeer, ElectionPeers};
use crate::cluster::facts::{Claim, Ineligibility, View};
use crate::cluster::intent::Intent;

/// How many causes a warning names.
const MAX_CAUSES: usize = 3;
/// The number of failures in a row from which a holder's hook is reported to users.
const NOTABLE_FAILURES: u32 = 2;

/// A floating address as one node's facts show it.
pub struct Overview<'a> {
    address: &'a FloatingAddress,
    intent: &'a Intent,
    view: &'a View,
    peers: ElectionPeers<'a>,
    claim: Option<Claim>,
}

/// Who announces an address, why it has last moved, and who cannot announce it.
pub fn overview(address: &FloatingAddress, intent: &Intent, view: &View) -> FloatingRow {
    Overview::of(address, intent, view).row()
}

impl<'a> Overview<'a> {
    /// Gathers what the nodes say about an address.
    pub fn of(address: &'a FloatingAddress, intent: &'a Intent, view: &'a View) -> Self {
        let claim = intent
            .nodes
            .keys()
            .filter_map(|node| view.node(*node)?.advertisements.get(&key(address))?.claim)
            .max();
        Self { address, intent, view, peers: ElectionPeers::from_view(address, intent, view), claim }
    }

    /// Returns the address's row for the local API.
    pub fn row(&self) -> FloatingRow {
        let mut row = FloatingRow::from(self.address.clone());
        row.reason = self.claim.map(|claim| claim.reason);
        row.moved_at = self.claim.map(|claim| claim.since);
        row.nodes = self.nodes();
        row.witnesses = self.peers.witnesses().map(|witness| witness.node.hostname.clone()).collect();
        row.witnesses.sort();
        row.rival = self.conflicting_mac().map(|mac| mac.to_string());
        let is_drained = |it: &ElectionPeer<'_>| it.node.availability == Availability::Drain;
        row.is_leaving =
            self.announcers().any(is_drained) && self.candidates().any(|it| it.is_able() && !is_drained(it));
        let obstacles =
            self.candidates().filter_map(|it| Some((it.node.hostname.clone(), self.limitation(it)?)));
        row.obstacles = obstacles.collect();
        let warning = |fault: AddressFault| {
            let mut parts = vec![fault.kind.summary(self.address.name.as_str())];
            parts.extend(fault.causes.chunks(MAX_CAUSES).next().map(|first| first.join("; ")));
            parts.join(": ")
        };
        row.warnings = self.faults().into_iter().map(warning).collect();
        let name = &self.address.name;
        row.warnings
            .extend(self.conflicting_mac().map(|mac| format!("another machine answers for {name}: {mac}")));
        row
    }

    /// The host names of the nodes that announce it.
    pub fn nodes(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.announcers().map(|it| it.node.hostname.clone()));
        names.sort();
        names
    }

    /// A node that announces it, if possible the `preferred` one.
    pub fn announcer(&self, preferred: NodeId) -> Option<NodeId> {
        self.announcers().map(|it| it.node.id).max_by_key(|node| *node == preferred)
    }

    /// Whether this node announces the address, and another one is able to.
    pub fn can_leave(&self, node: NodeId) -> bool {
        self.announcers().any(|it| it.node.id == node)
            && self.candidates().any(|it| it.node.id != node && it.is_able())
    }

    /// Whether a candidate announces the address, and all candidates have tested themselves.
    pub fn is_in_place(&self) -> bool {
        self.announcers().any(|it| it.is_candidate) && !self.candidates().any(|it| self.is_undecided(it))
    }

    /// Returns the MAC address of another machine that the holder has heard answer for the address.
    fn conflicting_mac(&self) -> Option<MacAddr> {
        let holder = self.peers.get(self.claim?.holder).filter(|it| it.answers == Some(true))?;
        MacAddr::new(holder.last?.rival?).ok()
    }

    fn candidates(&self) -> impl Iterator<Item = &ElectionPeer<'a>> {
        self.peers.nodes.iter().filter(|it| it.is_candidate)
    }

    fn announcers(&self) -> impl Iterator<Item = &ElectionPeer<'a>> {
        let may = |it: &&ElectionPeer<'a>| self.claim.is_none_or(|claim| claim.holder == it.node.id);
        self.peers.nodes.iter().filter(|it| it.answers == Some(true) && it.announces()).filter(may)
    }

    /// Whether a node will say in a moment how fit it is.
    fn is_undecided(&self, it: &ElectionPeer<'_>) -> bool {
        let is_starting = it.is_attended && it.fitness.ineligibility == Some(Ineligibility::NotReady);
        it.answers == Some(true) && (is_starting || self.view.is_restarting(it.node.id))
    }

    /// Why a candidate cannot take the address. The text follows its name.
    fn ineligibility(&self, it: &ElectionPeer<'_>) -> Option<String> {
        match it.advertisement() {
            _ if it.answers != Some(true) => Some("does not answer".to_owned()),
            None => Some("has an agent that is away or starting".to_owned()),
            Some(_) => it.fitness.ineligibility.map(|ineligibility| ineligibility.to_string()),
        }
    }

    /// Why a candidate cannot take the address, or could not do all that the holder does. The text follows its name.
    fn limitation(&self, it: &ElectionPeer<'_>) -> Option<String> {
        let is_notable = it.hook().failures >= if it.announces() { NOTABLE_FAILURES } else { 1 };
        self.ineligibility(it)
            .or_else(|| is_notable.then(|| Ineligibility::HookFails.to_string()))
            .or_else(|| it.fitness.lack_beside(&self.announcers().next()?.fitness))
    }
}
