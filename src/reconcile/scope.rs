//! Decides how much of a pass new facts need.

use crate::facts::View;
use crate::model::NodeId;

/// Returns the other nodes whose endpoints have changed since the view `before`, if that concerns nothing but the FDB and the
/// neighbour table of the node `me`. Returns `None` if a node itself or a backend has changed.
pub fn only_endpoints(me: NodeId, before: &View, view: &View) -> Option<Vec<NodeId>> {
    let mut nodes = view.only_endpoints_changed(before)?;
    // A node takes its own endpoints from its attachments.
    nodes.retain(|node| *node != me);
    let backends = |view, node| View::endpoints_of(view, node).filter(|endpoint| endpoint.service.is_some());
    nodes.iter().all(|node| backends(before, *node).eq(backends(view, *node))).then_some(nodes)
}
