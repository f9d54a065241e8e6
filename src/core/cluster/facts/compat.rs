//! What 0.2.0 to 0.4.0 have exported, and Overlay itself no longer calls.

use overlay_api::model::{EndpointId, NodeId};

use super::View;

impl View {
    /// What speaks against giving clients to a backend on `node`, for users.
    pub fn doubt(&self, node: NodeId, backend: EndpointId) -> Option<&'static str> {
        let ejected = || {
            self.is_ejected_on_any_port(node, backend).then_some("ejected: it has left clients unanswered")
        };
        self.presence(node)
            .doubt()
            .or_else(ejected)
            .or_else(|| self.is_lossy(node).then_some("its node loses packets"))
    }
}
