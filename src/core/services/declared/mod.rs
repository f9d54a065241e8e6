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
//! | `labels` | reads a container's labels, and tells its user's from its image's |
//! | `spelling` | knows their keys, and finds mistakes in them |
//! | `identity` | reads those that policies and limits need |
//! | `empty` | finds restrictions without a value |
//! | `members` | finds the containers of each service, and its open ports |
//! | `plan` | decides how the services must change for a container |
//! | `options` | lets labels choose the service's options |
//! | `conflict` | tells applications apart that declare the same service |
//! | `ignored` | explains why a service is not as declared |

mod conflict;
mod empty;
mod identity;
mod ignored;
mod labels;
mod members;
mod options;
mod plan;
mod spelling;
#[cfg(test)]
mod tests;

pub use conflict::Conflict;
pub use empty::{EMPTY_LABEL, empty_restriction, is_empty_restriction};
pub use identity::check_identity;
pub use ignored::{ignored, used_from_image};
pub use labels::{ContainerLabels, Declared, is_declared};
pub use members::Members;
pub use options::{OPTION_LABELS, OptionLabel, keep_chosen, overruled, wanted_options, without_chosen};
pub use plan::{Plan, check, check_constraints, is_within_labels, missing, plan, release};
pub use spelling::{
    HOST_BITS_LABEL, IMAGE_LABELS_LABEL, MISSPELLED_LABEL, PUBLISH_LABEL, SERVICE_LABEL, check_host_bits,
    respell, stored_value,
};
