//! What becomes of containers' open connections to the outside when their way there changes.
//!
//! Only the holder of a floating address knows the connections that leave from it. A new holder picks one up from the first packet
//! that the container sends, and drops the partner's until then. So the container's node sends a keepalive for each.
//!
//! | module | does |
//! |---|---|
//! | `paths` | finds the endpoints whose way out has changed, and what that means for their connections |
//! | `filter` | tells an endpoint's connections to the outside from its others |
//! | `probing` | decides which connections get another keepalive, and which are reset |
//! | `holdings` | finds the addresses for which a holder's own entries are outdated |

mod filter;
mod holdings;
mod paths;
mod probing;
#[cfg(test)]
mod tests;

pub use self::filter::{EgressFilter, inside};
pub use self::holdings::{Holdings, OutdatedEntries};
pub use self::paths::{EgressPaths, PathChange};
pub use self::probing::{Probing, ROUND_INTERVAL, Step};
