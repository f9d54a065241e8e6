//! Traces: who sends which packet where, and what the nodes' reports about it mean.
//!
//! The agent carries a trace out in the order of these modules.
//!
//! | module | has |
//! |---|---|
//! | `evidence` | what nodes are asked, what they answer, and what a worker may see of it |
//! | `target` | the destination as users write it |
//! | `sender` | the sender that a user means |
//! | `report` | the steps so far, and the verdict |
//! | `name` | the first step: from a name to an address |
//! | `plan` | the packet, and the nodes that may see it |
//! | `floating` | the node that gets it, if it is for a floating address |
//! | `listeners` | whether a program listens where the packet arrives |
//! | `path` | the packet's way, from the events of the nodes |
//! | `egress` | the floating address from which it is to leave |
//! | `policy` | the policy that stops the packet or its name |
//! | `verdict` | why the way ends where it does |

mod egress;
mod evidence;
mod floating;
mod listeners;
mod name;
mod path;
mod plan;
mod policy;
mod report;
mod sender;
mod target;
#[cfg(test)]
mod tests;
mod verdict;

pub use self::evidence::{
    FIRST_PROBE_PORT, Inspection, Inspections, Lookup, Outcome, Probe, ProbeSource, Sent, Sightings,
    visible_to,
};
pub use self::path::Path;
pub use self::plan::Plan;
pub use self::report::Report;
pub use self::sender::Sender;
pub use self::target::{Host, Target};
