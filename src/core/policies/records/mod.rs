//! Connection records: who has talked to whom. Each node keeps them for its own containers, as long as a policy selects these. Times
//! are in seconds since the Unix epoch.
//!
//! | module | does |
//! |---|---|
//! | `record` | has the types that nodes store and send |
//! | `sighting` | gives the other end of a connection the name that a rule would use |
//! | `table` | counts the records of one workload, and sums up those that are too many |
//! | `seen` | reads the records, and judges them by any policies |
//! | `eviction` | decides which records of ended containers make room |
//! | `ledger` | keeps the tables of a node |
//! | `merge` | adds the records of all nodes up, for people |

mod eviction;
mod ledger;
mod merge;
mod record;
mod seen;
mod sighting;
mod table;

pub use self::eviction::Census;
pub use self::ledger::ConnectionLedger;
pub use self::merge::{merge, odd_name_warnings};
pub use self::record::{ConnectionRecord, ConnectionReport};
pub(super) use self::record::{End, Fate, Tally, overlap};
pub(super) use self::seen::{Admission, Seen, seen};
pub use self::sighting::{Outcome, Sighting};
pub(super) use self::table::MANY_CLIENTS;
