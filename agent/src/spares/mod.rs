//! Starts and stops this host's spares. [`overlay_core::spares`] decides.
//!
//! | module | does |
//! |---|---|
//! | `keeper` | takes this node's part in the elections, and reserves the spares' addresses |
//! | `docker` | tells the other nodes that this host's Docker is down, and which containers have exited since |
//! | `status` | keeps what both have reported, for the event loop to announce |

pub(crate) mod docker;
mod keeper;
pub(crate) mod status;

pub(crate) use self::keeper::Keeper;
