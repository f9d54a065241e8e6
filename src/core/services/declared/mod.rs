//! Services that the labels of containers declare.
//!
//! The first container creates its service, marked by [`overlay_api::model::Service::FOLLOWS_LABELS`]. From then on, the service has
//! the ports and networks of all containers that run. Labels never change a service without the mark.
//!
//! The managers learn of a port when a container starts, but not when the last one stops: its host may have failed. So each
//! node opens a port only while the facts show a container that declares it, and the port is free for others meanwhile.
//!
//! | module | does |
//! |---|---|
//! | `members` | finds the containers of each service, and its open ports |
//! | `plan` | decides how the services must change for a container |
//! | `prefer` | lets a label choose the service's preference |
//! | `conflict` | tells applications apart that declare the same service |
//! | `ignored` | explains why a service is not as declared |

mod conflict;
mod ignored;
mod members;
mod plan;
mod prefer;
#[cfg(test)]
mod tests;

pub use conflict::Conflict;
pub use ignored::ignored;
pub use members::Members;
pub use plan::{Plan, check, check_constraints, is_within_labels, missing, plan, release};
