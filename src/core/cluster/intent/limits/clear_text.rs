//! Keeps packets from crossing the Internet in clear, unless an operator has asked for that.

use std::net::IpAddr;

use overlay_api::model::{ClearText, ClusterOptions, Level};

use super::refusal;
use crate::cluster::address::placeholder;
use crate::cluster::intent::{Command, Intent, IntentError};
use crate::cluster::model::Node;
use crate::cluster::underlay::is_public;

/// How an operator chooses between encryption and clear text.
pub const CLEAR_TEXT_HINT: &str = "run `overlayctl cluster encryption on` on a manager, and wait for its end; or run \
    `overlayctl cluster encryption off` there, if others may read the containers' packets";

/// Checks the addresses of a cluster in which no operator has chosen encryption or clear text.
///
/// # Errors
/// One of them is public.
pub fn check_all_private(addresses: impl IntoIterator<Item = IpAddr>) -> Result<(), IntentError> {
    addresses.into_iter().find(|address| is_public(*address)).map_or(Ok(()), |address| {
        Err(refusal(
            format!("{address} is a public address, and the cluster does not encrypt"),
            CLEAR_TEXT_HINT,
        ))
    })
}

impl Intent {
    /// The members that have public addresses, unless an operator has chosen encryption or clear text.
    pub fn nodes_exposed_in_clear(&self) -> impl Iterator<Item = &Node> {
        let is_undecided = !self.encryption().wanted && !self.allows_clear_text();
        self.nodes.values().filter(move |node| is_undecided && is_public(node.addr))
    }

    fn allows_clear_text(&self) -> bool {
        self.options().clear_text() == ClearText::Any
    }

    /// Checks a node that asks to join from the address `from`. A private one would send its packets to public members, too.
    pub(crate) fn check_clear_text_of_newcomer(&self, node: &Node, from: IpAddr) -> Result<(), IntentError> {
        let encrypts = self.encryption().wanted && self.encryption().sends();
        if encrypts || self.allows_clear_text() || self.nodes.contains_key(&node.id) {
            return Ok(());
        }
        check_all_private([node.addr, from].into_iter().chain(self.nodes.values().map(|member| member.addr)))
    }

    /// Checks a member's move to `addr`. It may move as soon as encryption is wanted, because that change waits for it.
    ///
    /// # Errors
    /// It leaves a private address for a public one, and no operator has chosen encryption or clear text.
    pub fn check_clear_text_of_move(&self, known: &Node, addr: IpAddr) -> Result<(), IntentError> {
        let swaps_public = known.addr == placeholder(addr) && self.nodes_exposed_in_clear().next().is_some();
        if self.encryption().wanted || self.allows_clear_text() || is_public(known.addr) || swaps_public {
            return Ok(());
        }
        check_all_private([addr])
    }

    /// The commands for `cluster encryption on` or `off`, in their order. A private cluster that merely ends its encryption keeps
    /// its level.
    pub fn commands_for_encryption(&self, wanted: bool) -> Vec<Command> {
        let change = (self.encryption().wanted != wanted).then_some(Command::SetEncryption { wanted });
        let choose = |choice: ClearText| self.command_for(ClusterOptions::from(choice));
        if wanted {
            return change.into_iter().chain(choose(ClearText::Private)).collect();
        }
        let is_choice = self.level() >= Level::EIGHTH
            || self.encryption().is_off()
            || self.nodes.values().any(|node| is_public(node.addr));
        // The managers refuse the change for nodes behind NAT, and nothing may be left of it then.
        let is_choice = is_choice && self.nodes_behind_nat().next().is_none();
        choose(ClearText::Any).filter(|_| is_choice).into_iter().chain(change).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::intent::Encryption;
    use crate::fixtures::{apply, cluster, encrypted, node, node_id};

    const PUBLIC: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(198, 18, 0, 1));

    fn with_public_member(mut intent: Intent) -> Intent {
        intent.nodes.insert(node_id(2), Node { addr: PUBLIC, ..intent.nodes[&node_id(2)].clone() });
        intent
    }

    fn choose(mut intent: Intent, wanted: bool) -> Intent {
        for command in intent.commands_for_encryption(wanted) {
            apply(&mut intent, &command).unwrap();
        }
        intent
    }

    #[test]
    fn a_host_joins_across_the_internet_only_after_a_choice() {
        let (private, public) = (node(3), Node { addr: PUBLIC, ..node(3) });
        let admits = |intent: &Intent| {
            [(&private, private.addr), (&private, PUBLIC), (&public, PUBLIC)]
                .map(|(node, from)| intent.check_clear_text_of_newcomer(node, from).is_ok())
        };
        assert_eq!(admits(&cluster(2)), [true, false, false]);
        assert_eq!(admits(&with_public_member(cluster(2))), [false; 3]);
        assert_eq!(admits(&choose(cluster(2), true)), [true, false, false], "no tunnel is there yet");
        assert_eq!(admits(&choose(cluster(2), false)), [true; 3]);
        assert_eq!(admits(&with_public_member(encrypted(2))), [true; 3]);
    }

    #[test]
    fn a_private_member_moves_to_a_public_address_only_after_a_choice() {
        let moves = |intent: Intent| {
            intent.check_clear_text_of_move(&intent.nodes[&node_id(2)], [198, 18, 0, 2].into()).is_ok()
        };
        assert!(!moves(cluster(2)) && moves(with_public_member(cluster(2))));
        assert!(moves(choose(cluster(2), true)) && moves(choose(cluster(2), false)));
    }

    #[test]
    fn either_command_is_a_choice_and_encryption_ends_that_for_clear_text() {
        let exposed = |intent: &Intent| intent.nodes_exposed_in_clear().count();
        let undecided = with_public_member(cluster(2));
        assert_eq!((exposed(&cluster(2)), exposed(&undecided)), (0, 1));
        let [on, off] = [true, false].map(|wanted| choose(undecided.clone(), wanted));
        assert_eq!((exposed(&on), exposed(&off)), (0, 0));
        assert!(off.encryption() == Encryption::default() && !choose(off, true).allows_clear_text());
        assert_eq!(exposed(&choose(with_public_member(encrypted(2)), false)), 0);
        assert_eq!(encrypted(2).commands_for_encryption(false), [Command::SetEncryption { wanted: false }]);
    }
}
