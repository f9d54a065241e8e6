//! Up to 0.6.0, a lease was JSON in a label of its endpoint.

use crate::cluster::model::Attachment;

/// Moves the lease of a stored attachment into its field.
pub fn move_to_field(attachment: &mut Attachment) {
    if let Some(json) = attachment.endpoint.labels.remove("docker.lease") {
        attachment.lease = serde_json::from_str(&json).ok();
    }
}
