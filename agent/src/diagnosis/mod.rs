//! Observes this node, and shows what it has seen. Nothing here changes the node.
//!
//! | module | content |
//! |---|---|
//! | [`doctor`] | finds out what is wrong with this node |
//! | `trace` | sends one packet, and follows it through the nodes |
//! | `metrics` | the names of the metrics, and the bound on their series |
//! | `reference` | makes the pages of findings, metrics and drop reasons, in a test |
//! | `dashboard` | serves the dashboard and the metrics over HTTP; its folder `page` runs in the browser |

pub(crate) mod dashboard;
pub mod doctor;
pub(crate) mod metrics;
#[cfg(test)]
mod reference;
pub(crate) mod trace;

/// The name and the meaning of the one drop reason that the host's firewall counts, and no BPF program.
pub(crate) const TOO_MANY_CONNECTIONS: (&str, &str) = (
    "too_many_connections",
    "An endpoint opened so many connections to the host and the outside that it would fill the host's connection table; let its \
     program keep connections open, or raise `nf_conntrack_max`.",
);
