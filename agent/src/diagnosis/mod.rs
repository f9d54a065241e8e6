//! Observes this node, and shows what it has seen. Nothing here changes the node.
//!
//! | module | content |
//! |---|---|
//! | [`doctor`] | finds out what is wrong with this node |
//! | `trace` | sends one packet, and follows it through the nodes |
//! | `metrics` | the names of the metrics, and the bound on their series |
//! | `dashboard` | serves the dashboard and the metrics over HTTP; its folder `page` runs in the browser |

pub(crate) mod dashboard;
pub mod doctor;
pub(crate) mod metrics;
pub(crate) mod trace;
