//! The flow table. [`overlay_abi::flow_table`] has its layout.
//!
//! | module | does |
//! |---|---|
//! | `lookup` | finds a flow, and gives the caller a copy |
//! | `glance` | does that faster in the commonest cases, for XDP |
//! | `store` | stores a flow |
//! | `eviction` | chooses the slot of a new flow, and knows who may keep how many |
//! | `partner` | tells the flow of a client's packets what that of its replies knows |
//! | `waiting_room` | keeps new flows for which a full table has no slot |
//! | `tasks` | notes what must be done for a flow at the program's end |
//! | `trail` | notes the lookups on which a cached decision depends |
//! | `renewal` | keeps the flows of a cached decision from expiring |
//! | `arrays` | owns the maps |
//!
//! Lookups take no lock. The functions that the verifier would otherwise follow for each call are [global](crate::packet::global).

mod arrays;
mod eviction;
pub mod glance;
mod lookup;
mod partner;
mod renewal;
mod store;
pub mod tasks;
mod trail;
mod waiting_room;

pub use eviction::{LONG_IDLE, has_flows, is_half_closed, keep_young, larger};
pub use lookup::{
    Found, abandon_trail, complete_trail, delete, draft, find, find_expecting, keep, reread, shorten_trail,
    start_trail,
};
pub use partner::tell_partners;
pub use renewal::renew_flow;
pub use store::{admit_flow, carry, claim, has_moved_ports, put, put_found};
pub use trail::are_unchanged;
