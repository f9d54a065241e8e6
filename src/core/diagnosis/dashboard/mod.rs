//! What the dashboard knows beyond the intent and the facts, and whom it answers.
//!
//! | module | is |
//! |---|---|
//! | `history` | the traffic that one node has forwarded in the last minutes |
//! | `survey` | the reports of all nodes: whom to ask next, and their sums |
//! | `map` | who talks to whom, as boxes and arrows with their places |
//! | `hosts` | the names under which the dashboard may be asked for |

mod history;
mod hosts;
mod journal;
mod map;
mod survey;

pub use history::{History, Rate, Recent, STEP, STEPS};
pub use hosts::is_own_host;
pub use journal::Journal;
pub use map::{Map, MapQuery};
pub use survey::{NodeReport, Path, Sums, Survey};
