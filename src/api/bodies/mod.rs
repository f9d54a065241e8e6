//! The JSON of networks and services as the agent reads and writes it. Programs import these types from [`crate::former`].
//!
//! Some options are also fields of the object itself. Responses have them there and in `options`, and requests may use either
//! place. Nothing here is stored or sent to another node.

mod requests;
mod responses;
#[cfg(test)]
mod tests;

pub use requests::{FlowQueryBody, NetworkCreateBody, ProtocolFilter, ServiceCreateBody, ServiceUpdateBody};
pub use responses::{NetworkBody, ServiceBody};
