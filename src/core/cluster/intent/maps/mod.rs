//! The maps that the intent consists of. Each command makes a new version of the intent, and readers keep earlier ones. So versions
//! share all that they have in common: a copy costs nothing, and a comparison costs what differs.
//!
//! | module | contents |
//! |---|---|
//! | `indexed` | a [`SharedMap`] of networks or services, with an index |
//! | `keys` | what that index finds them by |

mod indexed;
mod keys;
#[cfg(test)]
mod tests;

pub use crate::cluster::shared::{Change, SharedMap};
pub use indexed::{Indexed, IndexedMap};
pub use keys::{NetworkKey, ServiceKey};
