//! Reaches the hosts of the cluster, and finds out what they have of a project.
//!
//! | module | does |
//! |---|---|
//! | `logins` | finds the way to each host |
//! | `host` | runs commands on one host, and asks its Docker and its agent |
//! | `shell` | starts a program on a host, and hides what the host's shell prints |
//! | `watch` | ends the work on a host whose Docker shows no life |
//! | `docker` | lets this machine's Docker and Compose work on a host |
//! | `process` | runs a program of this machine |
//! | `places` | asks a host what it has where a project's data may be |
//! | `survey` | asks the hosts, and keeps the cluster's record of them |

mod docker;
mod host;
mod logins;
mod places;
mod process;
mod shell;
mod survey;
mod watch;

pub(super) use self::host::Host;
pub(super) use self::logins::{Logins, with_recovery};
pub(super) use self::process::{DOCKER, capture, capture_both, pass_through};
pub(super) use self::shell::kill_tree;
pub(super) use self::survey::{Placed, containers, foreign_note, inventory, record};
