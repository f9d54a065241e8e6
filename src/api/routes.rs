//! Every route of the local API. Each is declared beside its types.

use crate::http::Description;

macro_rules! routes_of {
    ($($noun:ident),+) => {
        $(pub use crate::$noun::routes::*;)+

        /// Describes each route.
        pub fn all() -> impl Iterator<Item = &'static Description> {
            [$(crate::$noun::routes::DESCRIPTIONS),+].into_iter().flatten()
        }
    };
}

routes_of!(
    capture, cluster, dashboard, docker, doctor, encryption, endpoint, event, flow, manifest, network, node,
    service, stats, status, trace
);
