//! Decides how `compose move` brings services and their data to another host. At each moment, one copy of the data counts, and
//! only its host may start containers.
//!
//! | module | decides |
//! |---|---|
//! | `plan` | which services move, and from where |
//! | `checks` | whether the target can run them as they run now |
//! | `copies` | which volumes and directories are copied, and whether the target has room for them |
//! | `records` | what each step writes into the footprints |
//! | `placeholder` | how a new container gets the copies of anonymous volumes |
//! | `steps` | the order of the steps, and what follows a failure |

use super::{CopyState, MoveMark};

mod checks;
mod copies;
mod placeholder;
mod plan;
mod records;
mod steps;

pub use self::copies::{CopyContent, CopyKind, DataCopy, FreeSpace};
pub use self::placeholder::placeholder;
pub use self::plan::{MovePlan, MoveRequest, plan_move};
pub use self::records::revive_old_copy;
pub use self::steps::{MoveEvent, MoveOutcome, MoveState, MoveStep};
