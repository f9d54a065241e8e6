//! Reports whether the managers can accept changes, as far as this node knows.

use overlayd_cluster::follower::{Majority, ManagerLink};
use overlayd_cluster::managers::Recall;
use overlayd_cluster::store::Store;

use crate::node::state::MemberHandle;

/// Returns whether a majority of the managers answers. The followed manager reports this. If it reported a lost
/// majority before the connection was lost, the result stays "lost".
pub(super) fn majority(link: &ManagerLink, now: u64) -> overlay_api::Majority {
    match link.majority {
        Majority::Lost { since, .. } => {
            overlay_api::Majority::Lost { seconds: now.saturating_sub(since).try_into().unwrap_or(u32::MAX) }
        }
        Majority::Answers if link.reachable => overlay_api::Majority::Answers,
        Majority::Answers | Majority::Unknown => overlay_api::Majority::Unknown,
    }
}

/// Describes why changes are not possible at the moment.
pub(super) fn waiting_for_managers(link: &ManagerLink) -> Option<String> {
    const MEANWHILE: &str = "until then, changes are refused, but traffic goes on";
    match (&link.majority, &link.last_error) {
        (Majority::Lost { cause, .. }, _) => Some(format!(
            "the managers: {cause}; {MEANWHILE}: start overlayd there, or if those managers are lost for good, run \
             `overlayctl cluster init --force-new-cluster` on one that is left"
        )),
        // Another message already says why the node is excluded.
        _ if link.reachable && link.majority == Majority::Answers || link.excluded.is_some() => None,
        _ if link.reachable => {
            Some("the managers: it is not known yet whether a majority of them answers".to_owned())
        }
        (_, Some(cause)) => Some(format!("a manager: {} cannot be reached: {cause}; {MEANWHILE}", link.addr)),
        (_, None) => Some(format!("a manager: none has been reached yet; {MEANWHILE}")),
    }
}

/// Describes what the last recovery has not brought back: what this node keeps by itself, and the nodes that it still calls.
pub(super) fn unrecovered(member: &MemberHandle, store: &Store) -> Vec<String> {
    let silent = Recall::load(store).unwrap_or_default().describe(&member.intent());
    [member.log.leftovers().describe(), silent].concat()
}
