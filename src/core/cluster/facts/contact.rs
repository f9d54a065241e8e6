//! Decides whose facts a view shows. The data path has the last word: a node keeps its endpoints while it answers echoes,
//! whether its agent is there or not.

use std::collections::BTreeSet;
use std::net::IpAddr;

use overlay_api::model::NodeId;

use super::{FactStore, Presence, View};
use crate::cluster::reachability::Liveness;

/// What gossip and the echoes have found of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Contact {
    /// The state of its agent.
    pub agent: AgentContact,
    /// Whether its data path answers.
    pub liveness: Liveness,
}

/// What gossip has found of another node's agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentContact {
    /// It is a live member, or only suspected.
    Up,
    /// It is not up, but a third node has just delivered its facts.
    OnProbation,
    /// It has just gone, or has said that it will return.
    Held,
    /// It is away.
    Down,
}

impl Contact {
    /// Whether the node's facts hold.
    pub fn is_shown(self) -> bool {
        match self.liveness {
            Liveness::Answers | Liveness::Silent => true,
            Liveness::Unknown => self.agent != AgentContact::Down,
            Liveness::Lost => self.agent == AgentContact::Up,
        }
    }

    const fn presence(self) -> Presence {
        match (self.liveness, self.agent) {
            (Liveness::Lost, _) => Presence::Lost,
            (Liveness::Silent, _) => Presence::Silent,
            (_, AgentContact::Up | AgentContact::OnProbation) => Presence::Present,
            (_, AgentContact::Held | AgentContact::Down) => Presence::Unattended,
        }
    }
}

impl FactStore {
    /// The facts of this node and of the other `members`, and how far each can be relied on.
    pub fn view_of_members(&self, members: &[(NodeId, IpAddr, Contact)], is_settled: bool) -> View {
        let shown = members.iter().filter(|(.., contact)| contact.is_shown());
        let mut view = self.view(&shown.map(|(node, ..)| *node).collect::<BTreeSet<_>>());
        for &(node, addr, contact) in members {
            match self.node_fact(node) {
                Some(fact) if !contact.is_shown() => {
                    view.add_departed(node, fact.clone());
                    continue;
                }
                // Until this node is settled, it removes nothing anyway.
                None if !is_settled => continue,
                // Also if its agent has just come up: its facts follow a moment later.
                None => view.add_unheard(node, addr),
                Some(_) => {}
            }
            view.set_presence(node, contact.presence());
        }
        view.find_lossy(self.me);
        view
    }
}
