//! Whether a user can move a floating address to a node, and whether that has happened.

use overlay_api::model::{Announcement, NodeId};
use overlay_api::{ApiError, ErrorCode};

use super::Overview;
use crate::cluster::facts::Ineligibility;

impl Overview<'_> {
    /// Whether this node alone announces the address.
    pub fn is_on(&self, node: NodeId) -> bool {
        self.announcers().map(|it| it.node.id).eq([node])
    }

    /// How often the hook of a node has failed in a row.
    pub fn hook_failures(&self, node: NodeId) -> u32 {
        self.peers.get(node).map_or(0, |it| it.hook().failures)
    }

    /// Checks that the address can move to a node, and would stay there.
    ///
    /// # Errors
    /// The reason why not.
    pub fn check_move(&self, node: NodeId) -> Result<(), ApiError> {
        let name = &self.address.name;
        let refusal = |cause: String, hint: String| {
            let text = format!("{name} cannot move to {}: {cause}", self.intent.hostname(node));
            Err(ApiError::new(ErrorCode::Conflict, text).hint(hint))
        };
        if self.address.announce == Announcement::Bgp && self.claim.is_none() {
            let hint = format!(
                "choose the nodes with `overlayctl address update {name} --constraint-add CONSTRAINT`"
            );
            return refusal("all nodes that can serve it announce it by BGP".to_owned(), hint);
        }
        let Some(target) = self.peers.get(node).filter(|it| it.is_candidate) else {
            let hint = format!(
                "choose another node, or see `overlayctl address inspect {name}` for the constraints"
            );
            return refusal(format!("it {}", Ineligibility::Unmet), hint);
        };
        let fitter = || {
            let fitter = self.candidates().find(|it| it.is_able() && it.fitness.exceeds(&target.fitness))?;
            let lack = target.fitness.lack_beside(&fitter.fitness)?;
            Some(format!("{lack}, so {} would take the address", fitter.node.hostname))
        };
        match self.ineligibility(target).or_else(fitter) {
            Some(cause) => refusal(format!("it {cause}"), "fix that, or choose another node".to_owned()),
            None => Ok(()),
        }
    }
}
