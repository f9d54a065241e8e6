//! The flow table. [`overlay_abi::flow_table`] has its layout.
//!
//! | module | does |
//! |---|---|
//! | `lookup` | finds a flow, and gives the caller a copy |
//! | `store` | stores a flow |
//! | `eviction` | chooses the slot of a new flow, and knows who may keep how many |
//! | `partner` | ends the flow of a client's packets together with that of its replies |
//! | `trail` | notes the lookups on which a cached decision depends |
//! | `arrays` | owns the maps |
//!
//! Lookups take no lock. The functions that the verifier would otherwise follow for each call are [global](crate::packet::global).

mod arrays;
mod eviction;
mod lookup;
mod partner;
mod store;
mod trail;

pub use eviction::{has_flows, keep_young};
pub use lookup::{Found, abandon_trail, delete, draft, find, find_expecting, keep, trail};
pub use partner::end_partners;
pub use store::{claim, has_moved_ports, put};
pub use trail::are_unchanged;
