//! Reads what any release has stored. A log replays its old entries for ever, so nothing here ends with an upgrade.
//!
//! | module | reads |
//! |---|---|
//! | [`nodes`] | witnesses, `ephemeral` and `unknown` in the labels of nodes |
//! | [`projects`] | the table of projects in the labels of nodes |
//! | [`options`] | the fields of services and networks in their labels |
//! | [`leases`] | the lease of a start in a label of its endpoint |
//! | `expiry` | an expiry that was interrupted between its commands |

mod expiry;
pub mod leases;
pub mod nodes;
pub mod options;
pub mod projects;
