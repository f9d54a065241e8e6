//! Services that the labels of containers declare.
//!
//! The first container creates its service, marked by [`crate::cluster::model::Service::FOLLOWS_LABELS`]. From then on, the service has
//! the ports and networks of all containers that run. Labels never change a service without the mark, nor what an operator has named.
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
//! | `restrictions` | lets the restrictions of all containers hold together |
//! | `operator` | records what an operator has taken over |
//! | `conflict` | tells applications apart that declare the same service |
//! | `ignored` | explains why a service is not as declared |

mod conflict;
mod empty;
mod identity;
mod ignored;
mod labels;
mod members;
mod operator;
mod options;
mod plan;
mod restrictions;
mod spelling;
#[cfg(test)]
mod tests;

pub use conflict::Conflict;
pub use empty::{EMPTY_LABEL, empty_restriction, is_empty_restriction};
pub use identity::check_identity;
pub use ignored::{ignored, used_from_image};
pub use labels::{ContainerLabels, Declared, is_declared};
pub use members::Members;
pub use operator::{OPERATORS_NETWORKS, check_obeyed, check_service_labels, is_disposable, take_over};
pub use options::{OPTION_LABELS, OptionLabel, keep_chosen, named_options, wanted_options, without_chosen};
pub use plan::{Plan, check, check_constraints, is_within_labels, missing, plan, release};
pub use restrictions::{NOBODY, in_both, restrict_to};
pub use spelling::{
    ALLOW_FROM, DOCKER_PORTS_LABEL, HOST_BITS_LABEL, IMAGE_LABELS_LABEL, MISSPELLED_LABEL, PUBLISH_LABEL,
    SERVICE_LABEL, check_host_bits, check_on_service, check_spelling, meant_restriction, options_in, respell,
    stored_value,
};
