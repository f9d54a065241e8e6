//! The forms that the API had in the builds of 0.1.0, and keeps beside today's. Programs import them from [`crate::former`].
//!
//! In 3b8f79e, the options of networks and services were fields of the object itself. Responses have them there and in
//! `options`, and requests may use either place. Later options are only in `options`. Clients send only today's form,
//! because an agent of 98b5dfd refuses the other one. Nothing here is stored or sent to another node.

mod requests;
mod responses;
#[cfg(test)]
mod tests;

pub use requests::{FlowQueryBody, NetworkCreateBody, ProtocolFilter, ServiceCreateBody, ServiceUpdateBody};
pub use responses::{NetworkBody, ServiceBody, adapt_services_for_overlayctl, approximate_for_3b8f79e};
