//! Finds out who talks to whom. The reconciler enforces the policies, and the gateway applies them to DNS.
//!
//! | module | does |
//! |---|---|
//! | `enforcement` | decides which policies a pass enforces, while the gateway resolves their names |
//! | `delivery` | asks the nodes whether they have the current policies |
//! | `quarantine` | asks the nodes whether they have forgotten former containers |
//! | `ends` | finds out who the ends are of the connections that the data path has counted |
//! | `recorder` | reads these connections, and stores them |
//! | `open` | reads the connections that containers have open |
//! | `records` | collects the connection records of all nodes |

pub(crate) mod delivery;
mod ends;
pub(crate) mod enforcement;
pub(crate) mod open;
pub(crate) mod quarantine;
pub(crate) mod recorder;
pub(crate) mod records;
