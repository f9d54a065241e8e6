//! Who may talk to whom, and who does. Each node enforces the policies of its own containers, so a connection needs the consent of
//! both ends.
//!
//! | module | does |
//! |---|---|
//! | `identity` | says who a container is, and whether a selector matches it |
//! | `selection` | finds a container's policies, and judges one connection by them |
//! | `names` | keeps the DNS names that have led a container to an address |
//! | `rulebook` | compiles policies into the classes and rules that the data path looks up |
//! | `unmatched` | warns of selectors that match nothing |
//! | `talks` | records who has talked to whom, and merges the records of the nodes |
//! | `suggestion` | writes the policies that allow what was recorded |

mod identity;
mod names;
mod rulebook;
mod selection;
mod suggestion;
mod talks;
#[cfg(test)]
mod tests;
mod unmatched;

pub use self::identity::{Identity, announced};
pub use self::names::{MAX_NAMED, NameList, is_opened_by_name, name_id};
pub use self::rulebook::{Class, Id, PortPrefix, RuleEntry, Rulebook};
pub use self::selection::{Judgement, OtherEnd, Selection};
pub use self::suggestion::{name_for, suggest};
pub use self::talks::{Talk, TalkLedger, TalkReport, merge};
pub use self::unmatched::Population;
