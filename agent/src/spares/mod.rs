//! Starts and stops this host's spares. [`overlay_core::spares`] decides.
//!
//! | module | does |
//! |---|---|
//! | `keeper` | takes this node's part in the elections, and reserves the spares' addresses |
//! | `cover` | lets other nodes' spares stand in before a node is drained or shuts down |

pub(crate) mod cover;
mod keeper;

pub(crate) use self::keeper::Keeper;
