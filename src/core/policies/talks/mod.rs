//! Who has talked to whom. Each node records that for its own containers, as long as a policy selects them. Times are in seconds since
//! the Unix epoch.
//!
//! | module | does |
//! |---|---|
//! | `record` | has the types that nodes store and send |
//! | `sighting` | gives the other end of a connection the name that a rule would use |
//! | `table` | counts the talks of one workload, and sums up those that are too many |
//! | `seen` | reads the records, and judges them by any policies |
//! | `ledger` | keeps the tables of a node |
//! | `merge` | adds the records of all nodes up, for people |

mod ledger;
mod merge;
mod record;
mod seen;
mod sighting;
mod table;

pub use self::ledger::TalkLedger;
pub use self::merge::{merge, odd_name_warnings};
pub(super) use self::record::{End, Fate, Tally, overlap};
pub use self::record::{Talk, TalkReport};
pub(super) use self::seen::{Admission, Seen, seen};
pub use self::sighting::{Outcome, Sighting};
pub(super) use self::table::MANY_CLIENTS;
