//! The standby: a process that answers containers' DNS queries while the agent restarts, hangs or is dead.
//!
//! It shares the descriptor of the gateway device with the agent, and whichever of the two starts later gets it from the other.
//! The agent keeps its copy of the names current. The standby reads the device only while the agent does not, and passes on what
//! is not for it, such as the replies to health checks.
//!
//! | module | does |
//! |---|---|
//! | `link` | the messages between the two |
//! | `keeper` | the agent's side: it keeps one standby informed, and starts one if nobody else does |
//! | `process` | the standby's side |
//! | `replies` | adds the routing rules of a container that gets a second interface while the agent is away |

mod keeper;
mod link;
mod process;
mod replies;

pub use self::keeper::Port;
pub(super) use self::keeper::{Keeper, News};
pub use self::process::run;
