//! Decides what `cluster create`, `node add` and `node upgrade` do to servers. A survey reads a server and changes nothing. The
//! surveys of all servers become a plan, or a list of refusals. What a survey could not find out is a refusal too.
//!
//! | module | content |
//! |---|---|
//! | `survey` | the script that reads a server, and what its output means |
//! | `package` | which file a server installs, and the order of versions |
//! | `address` | a server's address in the cluster |
//! | `step` | one change of a server, and the script that makes it |
//! | `firewall` | the rules that a server lacks for the other nodes |
//! | `preparation` | the checks and the steps for a server that is in no cluster |
//! | `prospect` | the cluster that the servers are to be in |
//! | `enrolment` | the plan that makes nodes of servers |
//! | [`upgrade`] | the plan of an upgrade, and the faults that stop it |

mod address;
mod enrolment;
mod firewall;
mod package;
mod preparation;
mod prospect;
mod step;
mod survey;
#[cfg(test)]
mod tests;
pub mod upgrade;

pub use self::address::NodeAddress;
pub use self::enrolment::{Admission, Enrolment, ServerPlan};
pub use self::package::{Package, PackageFormat, PackageKind, Packages};
pub use self::prospect::Prospect;
pub use self::step::{STEPS_SCRIPT, Step};
pub use self::survey::{SURVEY_SCRIPT, Server, Survey, route_source};
