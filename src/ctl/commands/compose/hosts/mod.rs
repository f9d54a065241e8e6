//! Reaches the hosts of the cluster, and finds out what they have of a project.
//!
//! | module | does |
//! |---|---|
//! | `logins` | finds the way to each host |
//! | `host` | runs commands on one host, and asks its Docker and its agent |
//! | `process` | runs a program of this machine |
//! | `survey` | asks the hosts, and keeps the cluster's record of them |

mod host;
mod logins;
mod process;
mod survey;

pub(super) use self::host::Host;
pub(super) use self::logins::Logins;
pub(super) use self::process::{DOCKER, capture, capture_both, pass_through};
pub(super) use self::survey::{Placed, containers, foreign_note, inventory, record};
