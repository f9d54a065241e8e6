//! Who may talk to whom, and who does. Each node enforces the policies of its own containers, so a connection needs the consent of
//! both ends.
//!
//! | module | does |
//! |---|---|
//! | `identity` | says who a container is, and whether a selector matches it |
//! | `per_container` | keeps what was computed for each container, until a change concerns it |
//! | `selection` | finds a container's policies, and judges one connection by them |
//! | `delivery` | tells whether a node has the current policies |
//! | `names` | decides which addresses the DNS names of a container open, and for how long |
//! | `rulebook` | compiles policies into the security identities and rules that the data path looks up |
//! | `unmatched` | warns of selectors that match nothing |
//! | `records` | keeps the connection records of a node, and merges those of all nodes |
//! | `suggestion` | writes the policies that allow what was recorded |
//! | `edits` | decides which command carries out a change of policies |
//! | `impact` | tells which connections a change denies and allows, and how to take it back |

mod delivery;
mod edits;
mod identity;
mod impact;
mod names;
mod per_container;
mod records;
mod rulebook;
mod selection;
mod suggestion;
#[cfg(test)]
mod tests;
mod unmatched;

pub use self::delivery::{Delivery, HeldPolicies, Lag, Pending, Placement};
pub use self::edits::{EditPlan, check_opening, check_spelling};
pub(crate) use self::identity::container_key;
pub use self::identity::{Announced, Identity};
pub use self::impact::{Evidence, OpenConnection, OpenReport, PolicyDifference, RunningContainer, impact};
pub(crate) use self::names::METADATA;
pub use self::names::{
    Answer, Answers, LookupOutcome, MAX_NAMED, NameList, NameRules, NamedEntry, NamedTable, Question,
    ResolvedNames, Searches, Tenure, Upkeep, Upstream, WILDCARD_CAVEAT, exact_name, has_exact_names,
    is_free_reverse_lookup, is_opened_by_name, is_reverse, name_id, name_warnings, new_exact_names,
};
pub use self::per_container::PerContainer;
pub use self::records::{
    Census, ConnectionLedger, ConnectionRecord, ConnectionReport, Outcome, Sighting, merge, odd_name_warnings,
};
pub use self::rulebook::{FORWARDED_VNI, Id, PortPrefix, RuleEntry, Rulebook, SecurityIdentity};
pub(crate) use self::selection::{GROUPS, is_group};
pub use self::selection::{Judgement, OtherEnd, Selection};
pub use self::suggestion::{name_for, suggest};
pub use self::unmatched::Population;
