//! The types and the routes of the local API, in one file for each noun.

mod ban;
mod capture;
mod cluster;
mod connection;
mod dashboard;
mod delivery;
mod deployment;
mod docker;
mod doctor;
mod egress;
mod encryption;
mod endpoint;
mod event;
mod exposure;
mod floating;
mod flow;
mod hold;
mod impact;
mod manifest;
mod network;
mod node;
mod policy;
mod service;
mod stats;
mod status;
mod trace;

pub use delivery::{PendingNode, PendingState};
pub use egress::EgressAddress;

macro_rules! export {
    ($($noun:ident),+) => {
        $(pub use $noun::*;)+

        /// Every route of the local API. Each is declared beside its types.
        pub mod routes {
            $(pub use super::$noun::routes::*;)+

            /// Describes each route.
            pub fn all() -> impl Iterator<Item = &'static crate::http::Description> {
                [$(super::$noun::routes::DESCRIPTIONS),+].into_iter().flatten()
            }
        }
    };
}

export!(
    ban, capture, cluster, connection, dashboard, deployment, docker, doctor, encryption, endpoint, event,
    exposure, flow, floating, hold, impact, manifest, network, node, policy, service, stats, status, trace
);
