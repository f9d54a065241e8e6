//! Tells a lost majority of the managers from one that only does not agree in time. `--force-new-cluster` beside managers that
//! work splits the cluster, so only an established loss gets that hint.

use std::collections::BTreeSet;

use overlay_api::model::NodeId;

use super::kinds::FindingKind;
use crate::cluster::facts::View;

/// The hint for managers that do not agree, unless [`is_majority_lost`].
pub const NO_AGREEMENT_HINT: &str = "try again; if it lasts, check the managers' agents, their disks and the network \
     between them: `overlayctl doctor` names what it finds";

/// The hint if [`is_majority_lost`].
pub const LOST_MAJORITY_HINT: &str = "start overlayd on the managers that do not answer, or repair the network between \
     them; if they are lost for good, run `overlayctl cluster init --force-new-cluster` on one that is left";

/// The way on for a worker that reaches no manager.
pub(super) const LOST_MANAGERS_HINT: &str = "if all managers are lost for good, run `overlayctl cluster restore FILE` with a backup, \
     or else `overlayctl cluster recover` on one worker";

/// Whether gossip confirms that some `managers` are left, but no majority. A manager is left if its agent is `alive`, unless it
/// announces that its role does not run. So a slow disk or a closed port 2377 is no loss.
pub fn is_majority_lost(managers: &BTreeSet<NodeId>, alive: &BTreeSet<NodeId>, view: &View) -> bool {
    let has_stopped = |id: NodeId| {
        let mut symptoms = view.node(id).into_iter().flat_map(|node| &node.report.symptoms);
        symptoms.any(|symptom| FindingKind::ManagerStopped.is(&symptom.kind))
    };
    let left = managers.intersection(alive).filter(|id| !has_stopped(**id)).count();
    (1..=managers.len() / 2).contains(&left)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_majority_is_lost_if_at_most_half_of_the_managers_are_left() {
        let first = |count: u8| (0..count).map(|number| NodeId::from_bytes([number; 16])).collect();
        let is_lost = |(alive, managers)| is_majority_lost(&first(managers), &first(alive), &View::default());
        assert_eq!([(1, 2), (1, 3), (2, 4)].map(is_lost), [true; 3]);
        assert_eq!([(1, 1), (2, 3), (9, 3), (0, 3)].map(is_lost), [false; 4]);
    }
}
