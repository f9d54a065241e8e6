//! The maps that the intent consists of. Each command makes a new version of the intent, and readers keep earlier ones. So versions
//! share all that they have in common: a copy costs nothing, and a comparison costs what differs.
//!
//! | module | contents |
//! |---|---|
//! | `shared` | a map that shares its entries with its copies |
//! | `indexed` | such a map of networks or services, with their typed options and an index |
//! | `keys` | what that index finds them by |

mod indexed;
mod keys;
mod shared;
#[cfg(test)]
mod tests;

pub use indexed::{Indexed, IndexedMap};
pub use keys::{NetworkKey, ServiceKey};
pub use shared::{Change, SharedMap};
