//! The options that are stored and sent as labels, as typed values.
//!
//! The structs of the API can get no further field, so newer options of networks, services and endpoints are labels. This
//! module alone parses them: when a request or a command arrives, and when an object enters a [`TypedMap`] or a map of
//! the intent. Decisions read the typed values, and never the labels.
//!
//! Parsing cannot fail, and changes no label, because stored data must open whole. A wrong value is listed as an
//! [`InvalidLabel`]. Whoever takes new input refuses it, and `doctor` reports one that is stored already.
//!
//! | module | contents |
//! |---|---|
//! | `map` | objects by their ids, with their typed options |
//! | `options` | the options of each kind of object, and how its labels give them |
//! | `awaited`, `egress`, [`reset_after`] | the values of single options |
//! | [`release`] | what a container was made from, and which releases are current on a node |

mod awaited;
mod egress;
mod map;
mod options;
pub mod release;
pub mod reset_after;
#[cfg(test)]
mod tests;

pub use awaited::{AWAIT_LABEL, Awaited};
pub use egress::Egress;
pub use map::{Labelled, TypedMap};
pub(crate) use options::vips;
pub use options::{ALIASES_LABEL, InvalidLabel, TrafficOptions, TypedEndpoint, TypedNetwork, TypedService};
