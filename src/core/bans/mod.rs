//! Bans keep clients from published ports. Those of managers are intent. Those of workers are facts, so that they need no manager.
//!
//! | module | does |
//! |---|---|
//! | `list` | reads the files of lists |
//! | `crowdsec` | reads the decisions of CrowdSec |
//! | `hosts` | remembers the addresses and bridges of the nodes' hosts |
//! | `protected` | knows the addresses whose ban would shut out more than one client |
//! | `local` | remembers the bans of workers, and knows which they may make |
//! | `request` | decides what a user's request changes |
//! | `entries` | has the entries of the data path, and the writes from one table to the next |
//! | `index` | finds bans by their ids, and compiles those that change |
//! | `table` | compiles all bans for the data path |

mod crowdsec;
mod entries;
mod hosts;
mod index;
mod list;
mod local;
mod protected;
mod request;
mod table;
#[cfg(test)]
mod tests;

pub use self::entries::{BanEntry, BanKey, BanTable, Step};
pub use self::hosts::Hosts;
pub use self::list::{BanList, ListFile, read_list, write_list};
pub use self::local::LocalBans;
pub use self::protected::Protected;
pub use self::request::{Asker, Decision};
pub use self::table::{BanSources, BanTables};

/// The name of the drop reason.
pub const BANNED: &str = "banned";
