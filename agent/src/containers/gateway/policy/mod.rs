//! Applies policies to names outside the cluster.
//!
//! | module | does |
//! |---|---|
//! | `lookup` | judges a container's query, and opens the addresses in the answer |
//! | `journal` | records the lookups, without the variants that search domains make |
//! | `renewal` | resolves names for the containers, and closes the addresses that these no longer need |
//! | `resolve` | asks a resolver for the addresses of a name |

mod journal;
mod lookup;
mod renewal;
mod resolve;

pub(crate) use self::journal::Journal;
pub(super) use self::lookup::Lookup;
pub(crate) use self::renewal::Renewal;
pub(crate) use self::resolve::resolve_names;
