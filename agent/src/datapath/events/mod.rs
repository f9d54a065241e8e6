//! Collects this node's events, and hands them to `overlayctl monitor` and to traces. Every queue here has a limit, and nothing
//! waits for a reader: what does not fit is counted.
//!
//! | module | does |
//! |---|---|
//! | `outlet` | queues the events of one reader |
//! | `hub` | knows who wants what, and tells the BPF programs |
//! | `pump` | gives names to what was observed, and records the changes of the cluster |
//! | `peers` | brings the events of other nodes to a manager |

mod hub;
mod outlet;
pub(crate) mod peers;
mod pump;

pub use self::hub::Events;
pub(crate) use self::outlet::Outlet;
pub(crate) use self::pump::start;
