//! `overlayctl cluster create`, `node add` and `node upgrade`. They survey servers over SSH, have `overlay-deploy` make a plan,
//! ask the user, and carry the plan out.
//!
//! | module | does |
//! |---|---|
//! | `login` | runs scripts on one server as root |
//! | `fleet` | logs in on many servers, and surveys them |
//! | `release_page` | fetches the packages of a released `overlayctl` |
//! | `packages` | chooses the packages, on this machine or from there |
//! | `plan` | shows a plan or the refusals, and asks |
//! | `watch` | waits until `doctor` is content |
//! | `enrol` | `cluster create` and `node add` |
//! | `upgrade` | `node upgrade` |

mod enrol;
mod fleet;
mod login;
mod packages;
mod plan;
mod release_page;
mod upgrade;
mod watch;

pub(super) use self::enrol::{ADD_EXAMPLES, CREATE_EXAMPLES, add, create};
pub(crate) use self::enrol::{AddArgs, CreateArgs};
pub(crate) use self::upgrade::UpgradeArgs;
pub(super) use self::upgrade::{UPGRADE_EXAMPLES, upgrade};
