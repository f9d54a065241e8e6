//! The objects that nodes store, send and decide by. The local API shows them as types of `overlay_api`, and converts at its edge.
//!
//! | module | contents |
//! |---|---|
//! | `service`, `network`, `node` | the intent's objects |
//! | `labels` | the labels that users read and write in the place of a field |
//! | `awaited` | what a new backend must do before it gets clients |
//! | `attachment` | a local endpoint, with what only its own node knows |
//! | `traffic` | the options that the labels of a container give it |
//! | [`release`] | what a container was made from, and which releases are current on a node |

mod attachment;
mod awaited;
mod labels;
mod network;
mod node;
pub mod release;
mod service;
#[cfg(test)]
mod tests;
mod traffic;

pub use attachment::{Attachment, Lease, NetnsId, NetnsRef};
pub use awaited::Awaited;
pub use labels::{ALIASES_LABEL, AWAIT_LABEL, InvalidLabel, LabelledFields};
pub use network::Network;
pub use node::Node;
pub use service::Service;
pub use traffic::Traffic;
